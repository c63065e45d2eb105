# The documentation site, which `make site` builds. Its navigation comes from docs/README.md.
site_name: cohort
site_url: !ENV [SITE_URL, ""]
repo_url: https://github.com/cohortd/cohort
edit_uri: ""
strict: true
use_directory_urls: false # so that the pages also work without a server
hooks: [packaging/site/hooks.py]
extra_css: [packaging/site/style.css]

theme:
  name: material
  font: false

markdown_extensions:
  - pymdownx.superfences
  - pymdownx.tasklist
  - toc:
      permalink: true

"""MkDocs hooks that build the site from pages that are written for GitHub.

The site has the layout of the repository, so relative links between pages need no change. Links to other files lead to
the repository. Every warning fails the build.
"""

import logging
import posixpath
import re
from pathlib import Path
from urllib.parse import unquote

from mkdocs.structure.files import File, Files
from pymdownx.slugs import slugify

log = logging.getLogger("mkdocs.hooks")

PUBLISHED = ["*.md", "docs/**/*.md", "docs/**/*.png", "docs/**/*.svg", "packaging/site/style.css"]
CODE_OR_LINK = re.compile(r"^ *```.*?^ *```$|`[^`\n]*`|\]\((?P<path>[^)\s#:]+)(?P<anchor>#[^)\s]*)?\)", re.M | re.S)


def root(config):
    return Path(config.config_file_path).parent


def resolve(source, link):
    return posixpath.normpath(posixpath.join(posixpath.dirname(source), link))


def on_config(config):
    """Derives the navigation from the headings and lists of the index."""
    config.mdx_configs["toc"]["slugify"] = slugify(case="lower")  # GitHub's anchors

    index = "docs/README.md"
    config.nav = [{"Overview": "README.md"}, {"Contents": index}]
    sections = [config.nav]
    for line in (root(config) / index).read_text().splitlines():
        if heading := re.match(r"#(#+) (.*)", line):
            del sections[len(heading[1]):]
            pages = []
            sections[-1].append({heading[2]: pages})
            sections.append(pages)
        elif item := re.match(r"- \[(.+?)\]\((.+?)\)", line):
            sections[-1].append({item[1]: resolve(index, item[2])})


def on_files(files, config):
    """Replaces the contents of docs/ with the published files, by their paths in the repository."""
    result = Files([f for f in files if not Path(f.abs_src_path).is_relative_to(config.docs_dir)])
    base = root(config)
    for pattern in PUBLISHED:
        for path in sorted(base.glob(pattern)):
            result.append(File(str(path.relative_to(base)), str(base), config.site_dir, config.use_directory_urls))
    return result


def on_page_markdown(markdown, page, config, files):
    def link_to_repository(match):
        if not match["path"]:
            return match[0]
        target = resolve(page.file.src_uri, match["path"])
        if files.get_file_from_path(target):
            return match[0]
        if target.startswith(("..", "/")) or not (root(config) / target).exists():
            log.warning("%s links to %s, which is not in the repository", page.file.src_uri, target)
        return f"]({config.repo_url}/blob/main/{target}{match['anchor'] or ''})"

    return "\n".join(convert_dialect(CODE_OR_LINK.sub(link_to_repository, markdown)))


def convert_dialect(markdown):
    """Yields the lines of GitHub's Markdown in the stricter form that Python-Markdown requires."""
    columns = []  # the column of the text of each open list item
    in_code = False
    for line in markdown.splitlines():
        text = line.lstrip()
        indent = len(line) - len(text)
        while text and columns and indent < columns[-1]:
            columns.pop()
        if columns:
            line = "    " * len(columns) + line[columns[-1]:]

        if text.startswith("```"):
            in_code = not in_code
            line = re.sub(r"(```\w+) (\S+)$", r'\1 title="\2"', line)
        elif in_code:
            pass
        elif marker := re.match(r"(-|\d{1,2}\.) ", text):
            columns.append(indent + marker.end())
            yield ""
        elif text.startswith("|"):
            line = re.sub(r"`[^`]*`", lambda code: code[0].replace(r"\|", "|"), line)
        yield line


def on_env(env, config, files):
    """Checks the anchors of links, which MkDocs 1.4 does not."""
    pages = {f.dest_uri: f.page.content for f in files.documentation_pages()}
    for name, content in pages.items():
        for path, anchor in re.findall(r'<a href="([^":#]*)#([^"]+)"', content):
            target = resolve(name, path) if path else name
            if f'id="{unquote(anchor)}"' not in pages.get(target, ""):
                log.warning("%s links to %s#%s, but there is no such heading", name, target, anchor)

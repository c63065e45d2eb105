contact_links:
  - name: Security vulnerability
    url: https://github.com/cohortd/cohort/security/advisories/new
    about: Report it privately, not in an issue.

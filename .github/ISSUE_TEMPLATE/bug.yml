name: Bug report
description: cohort does not do what its documentation says.
body:
  - type: markdown
    attributes:
      value: This report is public. Remove secrets, and any names and addresses that you want to keep private.
  - type: textarea
    id: problem
    attributes:
      label: Problem
      description: What did you do, what did you expect, and what happened?
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `cohort version` and `uname -srm`.
    validations:
      required: true
  - type: textarea
    id: status
    attributes:
      label: Status
      description: The output of `sudo cohort status --json`, if a node is running.
      render: json
  - type: textarea
    id: logs
    attributes:
      label: Configuration and logs
      description: The relevant lines of the configuration and of `journalctl -u cohort`.
      render: text

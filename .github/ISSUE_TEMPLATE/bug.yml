name: Bug report
description: Something does not work as the manual says. For a vulnerability, follow SECURITY.md instead.
body:
  - type: textarea
    id: steps
    attributes:
      label: What did you run, what happened, and what did you expect?
      description: Paste the commands with their output, but no join token. Does the same work on Docker's bridge?
    validations:
      required: true
  - type: textarea
    id: hosts
    attributes:
      label: Hosts
      description: The output of `dpkg-query -W plait`, and each host's system, provider, firewall and version of Docker.
    validations:
      required: true
  - type: textarea
    id: diagnosis
    attributes:
      label: Diagnosis
      description: The output of `plait status` and `plait doctor`, and of `plait why A B` if A can't reach B.
      render: text
  - type: textarea
    id: bundle
    attributes:
      label: Support bundle
      description: >-
        Run `plait bundle` on an affected host, and attach the archive. It has your names, addresses, rules and logs,
        and this issue is public, so read it first.

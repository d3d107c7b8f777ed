---
galaxy_info:
  author: Plait's developers
  description: Installs Plait, writes the agent's options, and creates or joins a cluster.
  license: Apache-2.0
  min_ansible_version: "2.16"
  platforms: [{name: Debian}, {name: Ubuntu}]

---
namespace: plait
name: cluster
version: 0.6.0
readme: README.md
description: Installs and upgrades a cluster of Plait, and deploys Compose projects to it.
authors: [Plait's developers]
license_file: LICENSE
tags: [linux, networking]
build_ignore: [requirements.*, .ansible, .ansible-lint]

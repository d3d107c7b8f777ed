# Runs `make ci` with each datapath. actionlint has checked this workflow, but it has never run.
name: CI

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        datapath: [kernel, userspace]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # Tests build earlier commits.
          persist-credentials: false
      - uses: ./.github/actions/debian
        with:
          command: PLAIT_LAB_DATAPATH=${{ matrix.datapath }} .ci/run

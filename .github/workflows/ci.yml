# Runs `make test`. actionlint has checked this workflow, but it has never run.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # Tests build earlier commits.
          persist-credentials: false
      - name: Load the kernel's modules, which a container can't do
        run: sudo modprobe --all openvswitch wireguard vxlan geneve ip_gre tun nf_tables br_netfilter sch_netem
      # scripts/setup installs Debian's packages, and the labs need namespaces and cgroups.
      - name: Test on Debian 12
        run: |
          docker run --rm --init --privileged --cgroupns=host --tmpfs /dev/shm:exec,size=6g \
            --volume /lib/modules:/lib/modules:ro --volume "$PWD:/source:ro" debian:12 sh -ec '
              apt-get update
              apt-get install --yes --no-install-recommends ca-certificates git make
              cp -r /source /plait
              /plait/.ci/run'

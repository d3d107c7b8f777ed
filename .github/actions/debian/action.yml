name: Run on Debian 12
description: >-
  Runs a command in a copy of the checkout, in a privileged Debian 12 container on the runner's kernel. scripts/setup
  installs Debian's packages, and the labs need namespaces and cgroups. The folder dist is copied back.

inputs:
  command:
    description: A command line for sh.
    required: true

runs:
  using: composite
  steps:
    - name: Load the kernel's modules, which a container can't do
      shell: bash
      run: |
        # The image lacks the rarer modules, such as vrf. Ubuntu's archive may have dropped the package of this kernel.
        sudo apt-get update
        sudo apt-get install --yes --no-install-recommends "linux-modules-extra-$(uname -r)" ||
          echo "::warning::Tests that need a module of linux-modules-extra are skipped or fail."
        sudo modprobe --all openvswitch wireguard vxlan geneve ip_gre tun nf_tables br_netfilter sch_netem
    - name: Allow user namespaces, because tests run the demo as an ordinary user
      shell: bash
      run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
    - name: Run the command
      shell: bash
      env:
        COMMAND: ${{ inputs.command }}
      run: |
        mkdir -p dist
        docker run --rm --init --privileged --cgroupns=host --tmpfs /dev/shm:exec,size=6g --env COMMAND \
          --volume /lib/modules:/lib/modules:ro --volume "$PWD:/source:ro" --volume "$PWD/dist:/dist" debian:12 sh -ec '
            apt-get update
            apt-get install --yes --no-install-recommends ca-certificates git make
            cp -r /source /plait
            cd /plait
            sh -ec "$COMMAND"
            cp -rT dist /dist'

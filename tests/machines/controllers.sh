# shellcheck shell=bash
# The machines of the guide to hosts without an agent, as containers: the managers h1 and h5, and the servers h2 and h4.

. tests/machines/containers.sh
hosts="h1 h2 h4 h5"
released= # No trial upgrades.
# The guides ask for this on kernels without the module.
OWN_VALUES=
genl ctrl get name ovs_datapath >/dev/null 2>&1 || OWN_VALUES='/^plait host add/s/$/ --datapath netdev/'

offer_installer() {
    local host
    for host in $hosts; do cp packaging/install.sh "$place/$host/root"; done
}

offer_compose() { # $1: servers, whose own repository lacks it
    local host
    scripts/setup compose
    for host in $1; do install -D -t "$place/$host/usr/local/lib/docker/cli-plugins" .venv/bin/docker-compose; done
}

copy_script() { cp "$place/h1/root/$1/join.sh" "$place/$1/root"; } # $1: host

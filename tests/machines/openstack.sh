# shellcheck shell=bash
# The hosts of the guide to OpenStack, as containers. The controller h1 has Debian 13 with its own Neutron. The network
# nodes h2 and h3 have a second NIC in 203.0.113.0/24, and the compute host h4 has none.

. tests/machines/containers.sh
released= # No trial upgrades.
network_nodes="h2 h3"

build_controller() { # Debian's Neutron is installed, and the guide's packages are on offer.
    local root=$cache/trixie-neutron
    build_base trixie
    ! { recipe && declare -f build_controller; } | cmp -s - "$root.ready" || return 0
    say "installing Debian's Neutron"
    rm -rf "$root"
    cp -a "$cache/trixie" "$root"
    echo "deb $(debian_mirror) trixie main" >"$root/etc/apt/sources.list.d/mirror.list"
    install -m 755 <(printf '#!/bin/sh\nexit 101\n') "$root/usr/sbin/policy-rc.d"
    inside "$root" sh -ec 'apt-get update
        apt-get install --no-install-recommends neutron-api mariadb-server python3-openstackclient
        systemctl disable neutron-api
        apt-get install --no-install-recommends --download-only -o Dir::Cache::archives=/var/local/packages \
            acl python3-pip python3-click python3-grpcio python3-msgspec python3-protobuf python3-structlog
        rm /etc/apt/sources.list.d/mirror.list /usr/sbin/policy-rc.d
        cd /var/local/packages; apt-ftparchive packages . >Packages; apt-get update; apt-get clean' >/dev/null
    { recipe && declare -f build_controller; } >"$root.ready"
}

create() { # $1: host
    if [ "$1" = h1 ]; then
        in_turn build_controller
        cp -a "$cache/trixie-neutron" "$place/$1"
    else
        in_turn build_base bookworm
        cp -a "$cache/bookworm" "$place/$1"
    fi
    prepare "$1" "$place/$1"
    cp packaging/install.sh "$(command -v busybox)" "$place/$1/root"
    static_address eth1 "$(address_of "$1")" 192.0.2.1 >"$place/$1/etc/network/interfaces.d/eth1"
    [[ $network_nodes != *$1* ]] || printf 'auto eth2\niface eth2 inet manual\n' >"$place/$1/etc/network/interfaces.d/eth2"
    connect "$1"
}

connect() { # $1: host
    new_namespace "$1"
    on_wire ip link add "$1" type veth peer name eth1 address "$(mac_of "$1")" netns "$run-$1"
    ip netns exec "$run-$1" ethtool -K eth1 tx off >/dev/null
    plug_in "$1" switch
    [[ $network_nodes = *$1* ]] || return 0
    quietly on_wire ip link show outside || lay_external_network
    ! quietly on_wire ip link show "$1-out" || on_wire ip link del "$1-out"
    on_wire ip link add "$1-out" master outside up type veth peer name eth2 netns "$run-$1"
}

lay_external_network() {
    on_wire ip link add outside address 52:54:00:00:01:03 up type bridge
    on_wire ip address add 203.0.113.1/24 dev outside
    on_wire ethtool -K outside tx off >/dev/null
    ip -n "$far" route add 203.0.113.0/24 via 198.51.100.1
}

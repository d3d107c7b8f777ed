# shellcheck shell=bash
# A cloud with ML2/OVS, as containers with Debian 13 and its Neutron. All hosts have guests. h1 is also the controller, and
# h2 and h3 are the network nodes, with a second NIC in 203.0.113.0/24.

. tests/machines/openstack.sh
hosts="h1 h2 h3"

build_cloud() { # Neutron's servers and agents are installed, and disabled.
    local root=$cache/trixie-ml2ovs
    build_controller
    ! { cat "$cache/trixie-neutron.ready" && declare -f build_cloud; } | cmp -s - "$root.ready" || return 0
    say "installing the agents of Debian's Neutron"
    rm -rf "$root"
    cp -a "$cache/trixie-neutron" "$root"
    echo "deb $(debian_mirror) trixie main" >"$root/etc/apt/sources.list.d/mirror.list"
    install -m 755 <(printf '#!/bin/sh\nexit 101\n') "$root/usr/sbin/policy-rc.d"
    inside "$root" sh -ec 'apt-get update
        apt-get install --no-install-recommends neutron-rpc-server rabbitmq-server openvswitch-switch \
            neutron-openvswitch-agent neutron-l3-agent neutron-dhcp-agent neutron-metadata-agent \
            keepalived radvd haproxy conntrack iputils-arping isc-dhcp-client ethtool curl
        systemctl disable mariadb rabbitmq-server neutron-rpc-server keepalived radvd haproxy \
            neutron-openvswitch-agent neutron-l3-agent neutron-dhcp-agent neutron-metadata-agent
        rm /etc/apt/sources.list.d/mirror.list /usr/sbin/policy-rc.d
        apt-get update; apt-get clean' >/dev/null
    { cat "$cache/trixie-neutron.ready" && declare -f build_cloud; } >"$root.ready"
}

create() { # $1: host; its address is on a bridge, as the userspace datapath needs it for tunnels
    local page=docs/how-to/datapath.md
    in_turn build_cloud
    cp -a "$cache/trixie-ml2ovs" "$place/$1"
    prepare "$1" "$place/$1"
    cp packaging/install.sh "$(command -v busybox)" "$place/$1/root"
    block $page "$(grep -n '^```interfaces' $page | cut -d: -f1)" |
        sed "s/br-ex/br-phy/g; s/192.0.2.11/$(address_of "$1")/; s/$(mac_of h1)/$(mac_of "$1")/" \
            >"$place/$1/etc/network/interfaces.d/br-phy"
    [[ $network_nodes != *$1* ]] || printf 'auto eth2\niface eth2 inet manual\n' >"$place/$1/etc/network/interfaces.d/eth2"
    connect "$1"
}

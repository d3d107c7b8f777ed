# shellcheck shell=bash
# Containers as hosts, in networks with the shapes of providers'. Each has Docker. The wire stands for the internet.
#
#   h1   as on AWS         172.30.0.11 in a VPC with an MTU of 9001, translated 1:1 to 203.0.113.11
#   h2   as on Oracle      172.30.0.12 and 203.0.113.12 in the same VPC; its firewall rejects input and forwarding
#   h3   as on Hetzner     203.0.113.133/32 with a point-to-point gateway, 2001:db8:3::1, and 10.0.0.3 on a private NIC
#   h4   without IPv4      2001:db8:4::1, and 10.0.0.4 in h3's private network, which has an MTU of 1450; Debian 13
#   h5   at home           10.77.0.2 behind the NAT 192.0.2.3, and 2001:db8:5::1 behind the router's firewall

. tests/machines/containers.sh
hosts="h1 h2 h3 h4 h5"
needs+=" docker shop"
routers="vpc private"

at() { ip netns exec "$run-$1" "${@:2}"; } # $1: a host, a router or `wire`

configure() { tr ';' '\n' <<<"$2" | at "$1" ip -batch -; } # $2: commands of ip(8)

cable() { # $1, $2: a namespace and its device; $3, $4: the other end; $5: the MTU
    at "$1" ip link add name "$2" mtu "$5" up type veth peer name "$4" mtu "$5" netns "$run-$3"
    at "$3" ip link set dev "$4" up
    at "$1" ethtool -K "$2" tx off >/dev/null
    at "$3" ethtool -K "$4" tx off >/dev/null
}

lay_routers() {
    local router
    stop_process tcpdump
    for router in $routers; do
        ip netns add "$run-$router"
        at "$router" sysctl -qw net.ipv4.ip_forward=1
    done
    at wire sysctl -qw net.ipv6.conf.all.forwarding=1
    cable wire vpc vpc internet 1500
    configure wire 'address add 203.0.113.1/30 dev vpc; route add 203.0.113.0/25 via 203.0.113.2
        route add blackhole default'
    configure far 'route add 203.0.113.0/24 via 198.51.100.1'
    configure vpc 'link add subnet up type bridge; address add 172.30.0.1/20 dev subnet
        address add 203.0.113.2/30 dev internet; route add default via 203.0.113.1'
    at vpc nft -f - <<'END'
table ip gateway {
    counter hairpin {}
    chain in {
        type filter hook prerouting priority raw
        iifname internet ip saddr 203.0.113.11-203.0.113.12 udp dport 7952 counter name hairpin
        iifname internet ip daddr set ip daddr map { 203.0.113.11 : 172.30.0.11, 203.0.113.12 : 172.30.0.12 }
    }
    chain out {
        type filter hook postrouting priority srcnat
        oifname internet ip saddr set ip saddr map { 172.30.0.11 : 203.0.113.11, 172.30.0.12 : 203.0.113.12 }
    }
}
END
    at wire nft -f - <<'END'
table ip6 home { chain in { type filter hook forward priority filter; oifname home ct state new drop; }; }
table ip home { chain own { type filter hook input priority filter; ip daddr 192.0.2.3 drop; }; }
END
}

give_ipv6() { # $1: host, $2: the wire's device
    configure wire "address add fe80::1/64 dev $2 nodad; route add 2001:db8:${1#h}::/64 dev $2"
    configure "$1" "address add 2001:db8:${1#h}::1/64 dev eth1 nodad; route add ::/0 via fe80::1 dev eth1"
}

connect() { # $1: host
    local number=${1#h}
    new_namespace "$1"
    case $1 in
    h1 | h2)
        cable vpc "$1" "$1" eth1 9001
        configure vpc "link set $1 master subnet"
        configure "$1" "address add 172.30.0.1$number/20 dev eth1; route add default via 172.30.0.1"
        ;;&
    h2)
        at h2 iptables-nft-restore <<'END'
*filter
-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p icmp -j ACCEPT
-A INPUT -i lo -j ACCEPT
-A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT
-A INPUT -j REJECT --reject-with icmp-host-prohibited
-A FORWARD -j REJECT --reject-with icmp-host-prohibited
COMMIT
END
        ;;
    h3 | h4)
        cable wire "$1" "$1" eth1 1500
        give_ipv6 "$1" "$1"
        cable private "$1" "$1" eth2 1450
        configure private "address add 10.0.0.1 peer 10.0.0.$number dev $1"
        configure "$1" "address add 10.0.0.$number/32 dev eth2; route add 10.0.0.0/16 via 10.0.0.1 dev eth2 onlink"
        ;;&
    h3)
        configure wire 'address add 203.0.113.129 peer 203.0.113.133 dev h3'
        configure h3 'address add 203.0.113.133 peer 203.0.113.129 dev eth1; route add default via 203.0.113.129'
        ;;
    h5)
        cable wire h5 h5 eth1 1500
        plug_in h5 home
        configure h5 'address add 10.77.0.2/24 dev eth1; route add default via 10.77.0.1'
        give_ipv6 h5 home
        ;;
    esac
}

forward_ports_home() { # The owner of h5 lets other hosts in, so that it can be a manager.
    at wire nft -f - <<'END'
table ip home {
    chain ports { type nat hook prerouting priority dstnat; iifname != home ip daddr 192.0.2.3 meta l4proto { tcp, udp } th dport 7950-7955 dnat to 10.77.0.2; }
}
insert rule ip home in ct status dnat accept
insert rule ip6 home in meta l4proto { tcp, udp } th dport 7950-7955 accept
END
}

build_with_docker() { # $1: release
    local root=$cache/$1-docker more=
    build_base "$1"
    ! is_built "$root" || return 0
    rm -rf "$root"
    cp -a "$cache/$1" "$root"
    [ "$1" = bookworm ] || more=docker-cli
    install -m 755 <(printf '#!/bin/sh\nexit 101\n') "$root/usr/sbin/policy-rc.d"
    inside "$root" apt-get install --no-install-recommends docker.io python3 jq curl $more >/dev/null
    rm "$root/usr/sbin/policy-rc.d"
    recipe >"$root.ready"
}

pack_light_shop() {
    pack_shop
    sed -i '/plait.http:/d' "$place/shop/compose.yaml" # No host has a proxy.
    # Five hosts share this machine's processors.
    sed -i 's/interval: 2s/interval: 15s/; s/timeout: 5s/timeout: 30s/' "$place"/shop/{compose,storage}.yaml
}

create() { # $1: host
    local release=bookworm
    [ "$1" != h1 ] || { lay_routers; pack_light_shop; }
    [ "$1" != h4 ] || release=trixie
    in_turn build_with_docker $release
    cp -a "$cache/$release-docker" "$place/$1"
    prepare "$1" "$place/$1"
    cp -al "$place/shop" "$place/$1/root"
    connect "$1"
}

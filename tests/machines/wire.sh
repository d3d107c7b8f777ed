# shellcheck shell=bash
# The provider's network. It has no route to the internet.
#
#   h1 192.0.2.11, h2 .12, h4 .14 -- switch --+-- gateway, DHCP, DNS 192.0.2.1 -- far.example 198.51.100.10
#   h3 10.77.0.2 -- home -- NAT 192.0.2.3 ----+
#
# The switch drops all frames of a host but those with its one MAC and its one address.

wire=$run-wire
far=$run-far

on_wire() { ip netns exec "$wire" "$@"; }

mac_of() { echo "52:54:00:00:00:1${1#h}"; }

address_of() { echo "192.0.2.1${1#h}"; }

in_background() { # $1: a name; the others: a command that runs until stop_process
    setsid "${@:2}" </dev/null >"$place/$1.log" 2>&1 &
    echo "$! $(started_at $!)" >"$place/$1.process"
    disown
}

started_at() { awk '{ sub(/.*\) /, ""); if ($1 != "Z") print $20 }' "/proc/$1/stat" 2>/dev/null; }

is_running() { # $1: a name; the time of its start distinguishes the process from a later one with its id
    local pid start
    [ -e "$place/$1.process" ] && read -r pid start <"$place/$1.process" && [ "$(started_at "$pid")" = "$start" ]
}

stop_process() { # $1: a name, $2: a signal
    ! is_running "$1" || kill "-${2:-TERM}" "$(cut -d ' ' -f 1 "$place/$1.process")"
    while is_running "$1"; do sleep 0.1; done
}

lay_wire() {
    local bridge host leases=()
    ip netns add "$wire"
    ip netns add "$far"
    on_wire sysctl -qw net.ipv4.ip_forward=1
    on_wire ip link add far type veth peer name eth0 netns "$far"
    # Without a MAC of its own a bridge takes a port's, so one host's reboot would cut the others off their gateway.
    on_wire ip -batch - <<'END'
link add switch address 52:54:00:00:01:01 type bridge
link add home address 52:54:00:00:01:02 type bridge
address add 192.0.2.1/24 dev switch
address add 192.0.2.3/24 dev switch
address add 10.77.0.1/24 dev home
address add 198.51.100.1/24 dev far
link set lo up
END
    for bridge in switch home far; do
        on_wire ip link set $bridge up
        # On a real wire, all packets have their checksums.
        on_wire ethtool -K $bridge tx off >/dev/null
    done
    ip -n "$far" -batch - <<'END'
address add 198.51.100.10/24 dev eth0
link set eth0 up
route add 192.0.2.0/24 via 198.51.100.1
END
    on_wire nft -f - <<'END'
table ip home {
    chain out { type nat hook postrouting priority srcnat; ip saddr 10.77.0.0/24 snat to 192.0.2.3; }
    chain in { type filter hook forward priority filter; oifname home ct state new drop; }
}
table bridge provider { chain from_hosts { type filter hook prerouting priority filter; }; }
END
    for host in $hosts; do
        leases+=("--dhcp-host=$(mac_of "$host"),$(address_of "$host")")
    done
    in_background dnsmasq ip netns exec "$wire" dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file= \
        --no-resolv --no-hosts --local=/#/ --host-record=far.example,example.com,198.51.100.10 --leasefile-ro --no-ping \
        --host-record=shop.example.com,192.0.2.11 \
        --dhcp-authoritative --dhcp-range=192.0.2.0,static --dhcp-range=10.77.0.0,static "${leases[@]}" \
        "--dhcp-host=$(mac_of h3),10.77.0.2"
    in_background far ip netns exec "$far" busybox httpd -f -h "$place/site"
    in_background tcpdump ip netns exec "$wire" tcpdump -Z root -Uni any -w "$place/capture" ip or ip6
}

plug_in() { # $1: host, whose device is in the wire's namespace; $2: switch or home
    local addresses
    addresses="{ 0.0.0.0, $(address_of "$1") }"
    on_wire ip link set "$1" master "$2" up
    [ "$2" = home ] || on_wire nft -f - <<END
add rule bridge provider from_hosts iifname $1 ether saddr != $(mac_of "$1") counter drop
add rule bridge provider from_hosts iifname $1 arp saddr ip != $addresses counter drop
add rule bridge provider from_hosts iifname $1 ip saddr != $addresses counter drop
END
}

remove_wire() {
    local name
    for name in client dnsmasq far pebble tcpdump; do
        stop_process $name
    done
    for name in wire far ${routers:-}; do
        [ -e "/run/netns/$run-$name" ] || continue
        # A daemon outlives its namespace's name, and the laptop's wireguard-go would keep its socket from the next run.
        ip netns pids "$run-$name" | xargs --no-run-if-empty kill 2>/dev/null || true
        ip netns del "$run-$name"
    done
}

the_wire_carried_nothing_in_the_clear() {
    say "the wire has carried no byte of tenants, store or gossip in the clear"
    # The mesh and its relays, the tunnels of devices, then etcd, joining and the API, which have TLS.
    local mesh='udp port 7952 or udp portrange 51820-51921' devices='udp port 7953'
    local tls='tcp portrange 2379-2380 or tcp portrange 7950-7951 or tcp portrange 7954-7955'
    # The traffic of the hosts with the provider and with the internet, and ICMP errors.
    local public='host 198.51.100.10 or port 53 or udp portrange 67-68 or net 224.0.0.0/4 or net ff00::/8
        or port 5355 or icmp6 or icmp[icmptype] == 3 or (icmp and (host 192.0.2.1 or host 10.77.0.1))'
    local encrypted clear
    is_running tcpdump || fail "the capture has ended: $(cat "$place/tcpdump.log")"
    encrypted=$(tcpdump -nr "$place/capture" "$mesh" 2>/dev/null | wc -l)
    [ "$encrypted" -gt 0 ] || fail "the capture has no packet of the mesh"
    # Other ports; then keys of the store, names of devices, certificates, pings and pages, on the encrypted ports.
    clear=$(
        tcpdump -nr "$place/capture" "not ($mesh or $tls or $public)" 2>/dev/null
        tcpdump -nr "$place/capture" -w - "$mesh or $devices or $tls" 2>/dev/null |
            grep -aoF -e plait/v1/ -e veth-web-h -e 'BEGIN CERTIFICATE' -e '*+,-./01234567' -e 'it works' || true
    )
    [ -z "$clear" ] || fail "this passed in the clear: $(head -n 20 <<<"$clear")"
    echo "$encrypted packets of the mesh, and none in the clear"
}

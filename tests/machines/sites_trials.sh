# shellcheck shell=bash
# The section "Join two sites" of the guide to EVPN, word for word. Then its tunnel shrinks, fails and returns.
# "Separate two sites" follows, also word for word.

guide=docs/how-to/evpn.md

all_trials() {
    each_site_has_a_cluster
    the_sites_are_joined
    large_packets_pass_or_get_their_error
    the_agents_restart_without_a_loss
    the_sessions_return_after_an_outage
    the_border_waits_for_a_late_tunnel
    the_wire_carried_only_wireguard
    the_sites_are_separated
    the_sites_are_joined_again
    a_host_that_leaves_keeps_nothing_of_it
}

each_site_has_a_cluster() {
    offer_bgp gobgpd
    on_each "$hosts" 'sh install.sh init'
}

the_sites_are_joined() {
    # The reader copies the keys that the first block has printed. sed reads them when it reaches the later blocks.
    local host script=
    for host in $hosts; do
        script+="/KEY_OF_${host^^}/s|.*|echo PublicKey = \$(wg pubkey <$place/$host/etc/wireguard/sites.key)|e;"
    done
    OWN_VALUES=$script walk $guide '^## Join two sites'
    on_each "$hosts" 'plait status --wait 60; plait doctor'
}

sites_meet() {
    local host
    eventually h3 'ip netns exec web-3 ping -c 1 -W 1 10.1.0.10'
    # After a short outage, a session can still end when the path is back, because TCP repeats late.
    for host in $hosts; do
        eventually "$host" 'plait status && plait bgp neighbors | grep established'
    done
}

large_packets_pass_or_get_their_error() {
    local ping='ip netns exec web-3 ping -c 1 -W 2 -M do 10.1.0.10'
    say "a packet of the network's MTU passes, and gets an ICMP error once the tunnel is smaller"
    on h3 <<<"ip netns exec web-3 cat /sys/class/net/eth0/mtu | grep -x 1370; $ping -s 1342"
    on_each "$hosts" 'ip link set sites mtu 1340'
    eventually h3 "$ping -s 1342 2>&1 | grep -E 'mtu ?= ?1290'"
    on h3 <<<"$ping -s 1262"
    # h1's endpoint does not know that MTU yet.
    install "$(command -v busybox)" "$place/h1/root"
    install "$(command -v busybox)" "$place/h3/root"
    cp "$place/site/large" "$place/h1/root"
    on h1 <<<'systemd-run --quiet ip netns exec web-1 /root/busybox httpd -f -h /root'
    eventually h3 'ip netns exec web-3 timeout 10 ./busybox wget -qO large http://10.1.0.10/large'
    cmp "$place/site/large" "$place/h3/root/large"
}

the_agents_restart_without_a_loss() {
    say "no ping is lost while both agents restart"
    pings_begin h3 'ip netns exec web-3 ping -i 0.05 10.1.0.10'
    on_each "$hosts" 'systemctl restart plait-agent; plait status --wait 60'
    pings_end h3
}

the_sessions_return_after_an_outage() {
    local host
    say "the path between the sites fails"
    on_wire nft 'add table ip cut; add chain ip cut wire { type filter hook forward priority -1; policy drop; }'
    eventually h3 "plait status | grep 'BGP neighbor 10.99.0.1 has no session'"
    on_wire nft 'delete table ip cut'
    sites_meet
    for host in $hosts; do
        say "the tunnel of $host goes down and up"
        on "$host" <<<'systemctl stop wg-quick@sites'
        eventually "$host" "plait status | grep 'no device has its border address'"
        on h3 <<<'! ip netns exec web-3 ping -c 2 -W 1 10.1.0.10'
        on "$host" <<<'plait status || true; systemctl start wg-quick@sites'
        sites_meet
    done
    say "nftables is flushed, and Open vSwitch restarts"
    on h3 <<<'nft flush ruleset; systemctl restart openvswitch-switch'
    sites_meet
}

the_border_waits_for_a_late_tunnel() {
    say "h3 boots without its tunnel"
    on h3 <<<'systemctl disable wg-quick@sites'
    reboot_host h3
    eventually h3 "plait status | grep 'no device has its border address 10.99.0.3'"
    on h3 <<<'systemctl start wg-quick@sites
        ip netns add web-3; plait port plug web-3 --network web --netns web-3'
    sites_meet
}

the_wire_carried_only_wireguard() {
    local others='net 224.0.0.0/4 or net ff00::/8 or icmp6 or port 53 or icmp[icmptype] == 3
        or (icmp and (host 192.0.2.1 or host 10.77.0.1))' clear
    say "the wire has carried only WireGuard between the sites"
    is_running tcpdump || fail "the capture has ended: $(cat "$place/tcpdump.log")"
    [ "$(tcpdump -nr "$place/capture" 'udp port 51820 and host 192.0.2.3' 2>/dev/null | wc -l)" -gt 100 ] ||
        fail "the capture has no tunnel through the NAT"
    clear=$(
        tcpdump -nr "$place/capture" "not (udp port 51820 or $others)" 2>/dev/null
        tcpdump -nr "$place/capture" -w - 2>/dev/null | grep -aoF -e '*+,-./01234567' -e 'GET /large' || true
    )
    [ -z "$clear" ] || fail "this passed in the clear: $(head -n 20 <<<"$clear")"
}

the_sites_are_separated() {
    local host
    walk $guide '^## Separate two sites'
    say "each site keeps its endpoint, and nothing of the border"
    for host in $hosts; do
        eventually "$host" '! { nft list tables; ip link; ovs-vsctl show; } | grep -E "border|: sites:"'
        eventually "$host" '! ss -Hltn sport = :179 | grep .'
        on "$host" <<<"plait port list | grep web-${host#h} | grep -w up; plait status --wait 60; plait doctor"
    done
    on h3 <<<'! ip netns exec web-3 ping -c 2 -W 1 10.1.0.10'
}

the_sites_are_joined_again() { # The last trial needs an open border.
    local host
    on h1 <<<'ip netns pids web-1 | xargs -r kill' # The web server of the large packets.
    for host in $hosts; do
        on "$host" <<<"plait port unplug web-${host#h}; ip netns delete web-${host#h}; plait network delete web --force"
    done
    the_sites_are_joined
}

a_host_that_leaves_keeps_nothing_of_it() {
    on h3 <<<'plait port unplug web-3; plait cluster leave --force
        ip link show sites
        ! { nft list tables; ip link; ovs-vsctl show; } | grep border'
}

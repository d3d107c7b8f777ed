# shellcheck shell=bash
# The guide to EVPN, word for word. The trials only offer its packages, and look at the result.

guide=docs/how-to/evpn.md

all_trials() {
    two_clusters_are_installed
    walk $guide '^## (Prepare|Add|Share|FRR|Verify|Route)'
    the_sessions_outlast_the_agent
    an_overruled_option_is_reported
    no_plain_tunnel_joined_two_members
    the_border_is_closed
}

two_clusters_are_installed() {
    local host
    offer_bgp gobgpd frr
    on_each 'h1 h2' 'apt-get install docker.io >/dev/null 2>&1'
    pull_images 'h1 h2'
    for host in h1 h2; do
        install -D -t "$place/$host/usr/local/lib/docker/cli-plugins" .venv/bin/docker-compose
    done
    on_each 'h1 h5' 'sh install.sh init'
    on h2 <<<"sh install.sh join $(token)"
}

the_sessions_outlast_the_agent() {
    say "the rack loses no ping while an agent restarts"
    pings_begin h9 'ip netns exec m1 ping -i 0.05 10.1.0.10'
    on h1 <<<'systemctl restart plait-agent; plait status --wait 60; plait gossip members | grep "^h2 *alive"'
    pings_end h9
}

an_overruled_option_is_reported() {
    on h2 <<<"echo 'reach = \"watch,evpn\"' >>/etc/plait/plait.toml"
    eventually h1 'plait status -o json | grep option-overruled'
    on h2 <<<'sed -i /^reach/d /etc/plait/plait.toml'
}

no_plain_tunnel_joined_two_members() {
    local tunnels='udp port 4789 or udp portrange 7948-7949'
    on h2 <<<'ip netns add web-3; plait port plug web-3 --network web --netns web-3
        for address in 10.1.0.10 10.1.0.209; do ip netns exec web-3 ping -c 3 -w 20 $address; done'
    [ -n "$(tcpdump -nr "$place/capture" "($tunnels) and host 192.0.2.12" 2>/dev/null)" ] || fail "no tunnel was captured"
    [ -z "$(tcpdump -nr "$place/capture" "($tunnels) and host 192.0.2.11 and host 192.0.2.12" 2>/dev/null)" ] ||
        fail "a plain tunnel has joined h1 and h2"
}

the_border_is_closed() {
    walk $guide '^## Undo it'
    eventually h1 '! pgrep -x gobgpd'
    on h9 <<<'! ip netns exec m1 ping -c 2 -W 1 10.1.0.10'
    on h1 <<<'plait status --wait 60'
}

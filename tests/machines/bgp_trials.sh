# shellcheck shell=bash
# The guide to hosts that share only BGP, word for word. Its containers ping each other, and the wire is captured.

guide=docs/how-to/bgp-hosts.md
docker_hosts="h1 h2 h5"

all_trials() {
    the_packages_are_offered
    walk $guide '^## Prepare'
    pull_images "$docker_hosts"
    walk $guide '^## (Join|Share|Start|Verify|Add)'
    a_moved_container_is_reached
    both_hosts_report_a_duplicate
    walk $guide '^## Use route reflectors'
    the_provider_admits_frrs_addresses
    walk $guide '^## (Use an eBGP|Run FRR)'
    a_dead_host_disturbs_no_other
    frr_has_its_port_after_the_boot
    a_closed_port_is_reported
    a_dead_hosts_container_is_replaced
    no_request_crossed_the_wire
    walk $guide '^## Undo it'
    eventually h1 '! pgrep -x gobgpd'
    on h5 <<<"! $(in_client) ping -c 2 -W 1 10.1.1.1"
    all_is_well h1 h5
}

the_packages_are_offered() {
    local host
    mkdir -p "$place/bgp/partial"
    apt-get -qq install --download-only --no-install-recommends -o Debug::NoLocking=1 \
        -o "Dir::State::status=$place/h6/var/lib/dpkg/status" -o "Dir::Cache=$place/bgp" -o Dir::Cache::archives=. gobgpd frr
    for host in $hosts; do
        install -D -m 644 -t "$place/$host/var/local/packages/bgp" "$place"/bgp/*.deb
    done
    on_each "$hosts" 'cd /var/local/packages; apt-ftparchive packages bgp >>Packages; apt-get update'
    for host in $docker_hosts; do
        cp packaging/install.sh "$place/$host/root"
        install -D -t "$place/$host/usr/local/lib/docker/cli-plugins" .venv/bin/docker-compose
    done
    move_nics_to_bridges "$docker_hosts"
}

all_is_well() { on_each "$*" 'plait status --wait 60'; }

in_client() { echo "nsenter -n -t \$(docker inspect -f '{{.State.Pid}}' shop-client-1)"; }

watch_api() { # $1: hosts, whose clients ping the address of the service api until report_move
    on_each "$1" "rm -f api; systemd-run --quiet --collect --unit=api -p StandardOutput=file:/root/api \
        $(in_client) ping -D -i 0.05 10.1.0.10
        until grep -qs 'bytes from' api; do [ \$SECONDS -lt 60 ]; sleep 0.2; done"
}

report_move() { # $1: the new host of api, $2: the hosts of watch_api
    local host started first_reply
    started=$(on "$1" <<<"date -d \$(docker inspect -f '{{.State.StartedAt}}' shop-api-1) +%s.%N")
    first_reply="awk -F '[][]' '/bytes from/ { if (last && \$2 - last > gap) gap = \$2 - last; last = \$2 }
        last > $started { printf \"%.2f s after its start, and had no reply for %.1f s\", last - $started, gap; exit }' api"
    for host in $2; do
        eventually "$host" "$first_reply | grep ."
        say "the client on $host reached api on $1 $(on "$host" <<<"systemctl stop api; $first_reply")"
    done
}

no_duplicate_is_reported() { # $1: hosts, which are asked for 20 s
    # shellcheck disable=SC2016
    on_each "$1" 'while [ $SECONDS -lt 20 ]; do if plait status -o json | grep border-duplicate; then exit 1; fi; sleep 1; done'
}

a_moved_container_is_reached() {
    watch_api "$docker_hosts"
    walk $guide '^## Move'
    report_move h2 "$docker_hosts"
    all_is_well "$docker_hosts"
}

both_hosts_report_a_duplicate() {
    walk $guide '^## Find'
    eventually h2 'plait status | grep "10.1.0.10 .* 192.0.2.15"'
    walk $guide '^### Remove'
    all_is_well "$docker_hosts"
    on_each "$docker_hosts" "$(in_client) ping -c 3 -w 20 10.1.0.10"
}

# No container starts beside these pings, because the userspace datapath can lose a packet at any change of a link.
a_dead_host_disturbs_no_other() {
    say "h2 loses its power, and returns after its routes have ended"
    pings_begin h1 "$(in_client) ping -i 0.05 10.1.5.1"
    cut_power h2
    eventually h1 '! plait network foreign web | grep 192.0.2.12'
    eventually h5 '! plait network foreign web | grep 192.0.2.12'
    pings_end h1
    power_on h2
    await_boot h2
    on h2 <<<'plait status --wait 120; cd shop; docker compose up -d api'
    on_each 'h1 h5' "$(in_client) ping -c 3 -w 60 10.1.0.10"
}

the_provider_admits_frrs_addresses() {
    on_wire nft 'insert rule bridge provider from_hosts arp saddr ip { 192.0.2.112, 203.0.113.2 } accept
        insert rule bridge provider from_hosts ip saddr { 192.0.2.112, 203.0.113.2 } accept'
}

frr_has_its_port_after_the_boot() {
    eventually h2 'ss -4Hltnp sport = :179 | grep -w bgpd'
    eventually h6 'ping -c 1 -W 1 203.0.113.2'
    all_is_well "$docker_hosts"
}

a_closed_port_is_reported() {
    say "the wire drops the VXLAN to h5"
    on_wire nft 'add table bridge cut; add chain bridge cut wire { type filter hook forward priority -1; }
        add rule bridge cut wire ip daddr 192.0.2.15 udp dport 4789 drop'
    eventually h1 "plait status | grep 'tunnels to VTEP 192.0.2.15'"
    eventually h5 "plait status | grep 'tunnels to VTEP 192.0.2.11'"
    on_wire nft 'delete table bridge cut'
    all_is_well "$docker_hosts"
}

a_dead_hosts_container_is_replaced() {
    say "h2 loses its power again, and its container is started on h5 at once"
    watch_api 'h1 h5'
    cut_power h2
    on h5 <<<'cd shop; docker compose up -d api'
    no_duplicate_is_reported 'h1 h5'
    report_move h5 'h1 h5'
    on h1 <<<"docker run --rm --network shop_default alpine ping -c 3 -w 20 10.1.5.1"
    on h5 <<<"docker exec shop-client-1 busybox timeout 20 wget -qO- http://far.example/"
    all_is_well h1 h5
}

no_request_crossed_the_wire() {
    local tunnels requests
    on h1 <<<"$(in_client) ping -c 3 -W 1 10.1.2.99 || $(in_client) ping -c 3 -W 1 fd00:1::2:99 || true"
    tunnels=$(tcpdump -ntr "$place/capture" udp port 4789 2>/dev/null)
    grep -q 'ICMP6, echo' <<<"$tunnels" || fail "no tunnel was captured"
    # An announcement is a request for the sender's own address.
    requests=$(grep -E 'who-has|neighbor solicitation' <<<"$tunnels" | grep -vE 'who-has ([0-9.]+) .*tell \1,' || true)
    [ -z "$requests" ] || fail "these requests crossed the wire: $(head <<<"$requests")"
    say "the wire carried $(grep -c 'echo request' <<<"$tunnels") pings, and no ARP or ND request"
}

# shellcheck shell=bash
# Trials of virtual machines: reboots, power cuts, other software and a purge. The trials follow each other.
#
# The containers are the tutorial's `one` on h1 and `two` on h2, and `three` on h3.

all_trials() {
    remember_the_fresh_hosts
    the_tutorial_works
    threaded_napi_is_turned_off
    a_name_is_served_by_https
    each_host_reboots
    a_member_reboots_while_the_manager_is_off
    the_power_is_cut
    beside_ufw
    beside_firewalld
    beside_nftables
    a_laptop_joins
    beside_tailscale
    beside_a_vpn
    network_services_restart
    dependencies_restart
    the_mesh_fails_closed
    an_address_comes_late
    an_address_changes
    three_managers
    each_host_reboots
    the_power_is_cut
    purging_restores_the_hosts
    the_firewalls_are_switched_off
    the_released_package_is_upgraded
    the_wire_carried_nothing_in_the_clear
}

# -- the checks

traffic_flows() { # From outside to the service at both public hosts, and from there between all containers and out.
    local via=cgi-bin/fetch path
    fetches http://192.0.2.11/large && fetches http://192.0.2.12/large || return
    for path in two three shop far.example "two/$via?three" "two/$via?far.example" "three/$via?far.example"; do
        fetches "http://192.0.2.11:8080/$via?$path/large" || return
    done
}

all_recovers() { # without a command from anybody
    local began=$SECONDS
    (within 120 "traffic flows" traffic_flows) || fail "no answer from $(cat "$place/unanswered")"
    echo "traffic flows after $(((SECONDS - began) / slower)) s"
    on h1 <<<'plait status --wait 90 >status || { cat status; exit 1; }; tail -n 1 status'
}

works_or_is_reported() { # $1: host, $2: a command that may break it
    on "$1" <<<"$2"
    if on "$1" <<<'sleep 10; plait status'; then
        traffic_flows || fail "all is well, but no answer from $(cat "$place/unanswered")"
        echo "traffic flows"
        return
    fi
    on "$1" <<'END'
plait doctor >findings && exit 1
cat findings
remedy=$(sed -n 's/^  remedy: allow [^:]* on this host[^:]*: //p' findings | head -n 1)
echo "pasting: ${remedy:?the doctor has printed no command}"
bash -ec "$remedy"
END
    all_recovers
}

describe_host() { # Print all that a purge has to restore.
    on "$1" <<'END'
set +e
# The purge names the devices of the kernel's GRE module, which can't be deleted.
ip -o link | cut -d ' ' -f 2 | grep -vE '^(gre|gretap|erspan)0@'
ip netns list
ip route show table all | grep -vE 'ens3|docker0| lo '
ip rule
ovs-vsctl list-br
nft list tables
{ iptables-save; ip6tables-save; ufw show added; } | grep -iE 'plait|wg-|795[0-9]|2379'
cat /etc/docker/daemon.json 2>/dev/null
find /etc /run /usr/bin /usr/lib/systemd /var/lib -xdev -maxdepth 4 -iname '*plait*' | sort
pgrep -af 'plait[ .]|etcd ' | grep -v pgrep
exit 0
END
}

# -- installation

remember_the_fresh_hosts() {
    local host
    for host in $hosts; do
        on "$host" <<<'echo "$(hostname): Debian $(cat /etc/debian_version), Linux $(uname -r), $(ovs-vswitchd -V | head -n 1)"'
        describe_host "$host" >"$place/$host.fresh"
    done
    pull_images "$hosts"
}

the_tutorial_works() {
    follow docs/reference/installation.md '^## Install by hand' 'h2 h3'
    follow docs/tutorial/two-servers.md '^### Publish a web server'
    on h3 <<<'docker network create -d plait --ipam-driver plait -o plait.network=web web
        docker run -d --restart always --name three --network web nginx'
    all_recovers
    say "the hosts use the kernel's datapath and WireGuard, and the doctor finds nothing"
    on_each "$hosts" 'ovs-appctl dpif/show | grep ^system@; ip -br link show type wireguard | grep .; plait doctor >findings ||
        { cat findings; exit 1; }'
    on_each "$hosts" '! dmesg | grep "openvswitch: netlink:"'
    on h3 <<<'[ "$(docker exec three busybox ls /sys/class/net | xargs)" = "eth0 lo" ]'
}

threaded_napi_is_turned_off() {
    say "h2's WireGuard has threaded NAPI, as on some kernels, until the agent starts"
    local setting='/sys/class/net/wg-????????/threaded'
    on h2 <<<"echo 1 | tee $setting; systemctl restart plait-agent"
    eventually h2 "grep 0 $setting"
}

# -- reboots

each_host_reboots() {
    local host
    for host in $hosts; do
        say "$host reboots"
        reboot_host "$host"
        all_recovers
    done
}

a_member_reboots_while_the_manager_is_off() {
    local fault
    power_off h1
    for fault in 'reboot_host h2' 'power_off h2; power_on h2; await_boot h2'; do
        say "h1 is off: $fault"
        eval "$fault"
        within 120 "h2 serves, and its container gets out" fetches 'http://192.0.2.12/cgi-bin/fetch?far.example/large'
        on h2 <<<'ovs-appctl dpif/show | grep ^system@
            docker run --rm --network web alpine sh -c "ping -c 1 two && wget -qO- http://shop/"'
    done
    power_on h1
    await_boot h1
    all_recovers
}

the_power_is_cut() {
    local host
    say "all hosts lose their power at once"
    for host in $hosts; do power_off "$host"; done
    for host in $hosts; do power_on "$host"; done
    for host in $hosts; do await_boot "$host"; done
    all_recovers
}

# -- other software; it stays on for all later trials

beside_ufw() {
    say "ufw is enabled on h2"
    works_or_is_reported h2 'ufw allow 22/tcp; ufw --force enable'
    say "its rules are reset"
    works_or_is_reported h2 'ufw --force reset >/dev/null; ufw allow 22/tcp; ufw --force enable'
}

beside_firewalld() {
    say "firewalld is started on the manager"
    works_or_is_reported h1 'systemctl enable --now firewalld'
    say "it is reloaded, and admits new connections to the store"
    works_or_is_reported h1 'firewall-cmd --reload'
    on h2 <<<'plait network list'
}

beside_nftables() {
    say "nftables.service flushes all rules on h3"
    works_or_is_reported h3 'systemctl enable --now nftables'
}

beside_tailscale() { # Tailscale needs its control server, so these are its rules and routes (util/linuxfw, 1.80).
    say "Tailscale's rules and range on h3"
    works_or_is_reported h3 'ip tuntap add tailscale0 mode tun; ip address add 100.101.102.103/32 dev tailscale0
        ip link set tailscale0 mtu 1280 up; ip route add 100.64.0.0/10 dev tailscale0 table 52
        ip rule add priority 5270 table 52
        iptables -N ts-input; iptables -I INPUT -j ts-input; iptables -A ts-input ! -i tailscale0 -s 100.64.0.0/10 -j DROP'
}

beside_a_vpn() {
    say "h2 reaches far.example by a VPN with an MTU of 1200"
    # The tunnel is VXLAN on the port of LLMNR, which the check of the wire takes for public traffic.
    on_wire ip -batch - <<'END'
link add vpn mtu 1200 type vxlan id 9 local 192.0.2.1 remote 192.0.2.12 dstport 5355
address add 10.88.0.1/24 dev vpn
link set vpn up
END
    ip -n "$far" route add 10.88.0.0/24 via 198.51.100.1
    on h2 <<'END'
ufw allow from 192.0.2.1 proto udp to any port 5355
ip link add vpn mtu 1200 type vxlan id 9 local 192.0.2.12 remote 192.0.2.1 dstport 5355
ip address add 10.88.0.2/24 dev vpn
ip link set vpn up
ip route add default via 10.88.0.1 table 9
ip rule add to 198.51.100.10 dport 80 table 9
END
    all_recovers
    on h2 <<<'[ "$(cat /sys/class/net/vpn/statistics/rx_bytes)" -gt 100000 ]; ip link del vpn; ip rule del table 9'
    on_wire ip link del vpn
}

network_services_restart() {
    say "systemd-networkd and systemd-resolved restart on h1"
    works_or_is_reported h1 'systemctl restart systemd-networkd systemd-resolved'
    say "NetworkManager restarts on h3, and manages none of Plait's devices"
    works_or_is_reported h3 'systemctl restart NetworkManager'
    on h3 <<<'nmcli -t -f DEVICE,STATE device | grep -vE "^(ens3|lo|docker0|tailscale0):|:unmanaged$" && exit 1 || true'
}

dependencies_restart() { # as after an unattended upgrade
    local units
    for units in openvswitch-switch 'containerd docker'; do
        say "$units restarts on Debian 12 and 13"
        on_each 'h1 h2' "systemctl restart $units"
        all_recovers
    done
    say "etcd restarts"
    on h1 <<<'systemctl restart plait-etcd'
    all_recovers
}

the_mesh_fails_closed() {
    say "h1's agent is stopped, networkd restarts, and the mesh's devices go down under pings"
    on h1 <<'END'
two=$(plait port show two -o json | jq -r '.addresses[0]')
systemctl stop plait-agent
systemctl restart systemd-networkd
for device in $(wg show interfaces); do ip link set "$device" down; done
docker exec one ping -c 5 -i 0.2 -W 1 "$two" && exit 1
systemctl start plait-agent
END
    all_recovers
    the_wire_carried_nothing_in_the_clear
}

an_address_comes_late() {
    say "the manager reboots, and the DHCP server answers only after its boot"
    on_wire nft 'add table ip late; add chain ip late in { type filter hook input priority filter; };
        add rule ip late in udp dport 67 counter drop'
    reboot_host h1 &
    within 300 "h1 asks for its address three times" \
        bash -c "ip netns exec $wire nft list table ip late | grep -qE 'packets ([4-9]|[0-9]{2})'"
    on_wire nft delete table ip late
    wait $!
    all_recovers
}

an_address_changes() {
    say "h3 moves from behind its NAT to the switch, and DHCP gives it another address"
    plug_in h3 switch
    on h3 <<<'nmcli device disconnect ens3; nmcli device connect ens3; ip -br address show ens3 | grep 192.0.2.13'
    all_recovers
}

three_managers() {
    TOKEN_OPTIONS=--manager follow docs/how-to/cluster.md '^## High availability' 'h2 h3'
    on h1 <<<'plait cluster status; [ "$(plait cluster status | grep -c manager)" = 3 ]'
    all_recovers
}

# -- removal

purging_restores_the_hosts() {
    local host
    on h3 <<<'docker rm -f three; docker network rm web'
    follow docs/tutorial/two-servers.md '^### Clean up'
    follow docs/how-to/uninstall.md '^# Remove a host' 'h3 h2'
    follow docs/how-to/uninstall.md '^## Remove the whole cluster'
    for host in $hosts; do
        say "$host is as it was before"
        describe_host "$host" | grep -vE "^table .* (firewalld|filter|nat|raw|mangle)$" | grep -vxFf "$place/$host.fresh" &&
            fail "these remain on $host"
    done
    true
}

the_firewalls_are_switched_off() { # The released package does not open them.
    on h1 <<<'systemctl disable --now firewalld'
    on h2 <<<'ufw disable'
}

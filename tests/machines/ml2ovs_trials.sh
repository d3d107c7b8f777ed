# shellcheck shell=bash disable=SC2016
# The migration from ML2/OVS and back, word for word. Namespaces with dhclient stand in for Nova's machines.
#
#   front 10.1.0.0/24: web on h1, db on h2     behind the HA router edge; web has a floating IP
#   back  10.2.0.0/24: batch on h3             behind the distributed router spread, with a floating IP
#   later 10.3.0.0/24: new on h1               created under Plait, behind edge
#   alone 10.4.0.0/24: old and fresh on h1     with a gateway address but no router; fresh starts under Plait

. tests/machines/openstack_trials.sh
migration=docs/how-to/openstack-migration.md

all_trials() {
    neutron_runs_its_own_agents
    the_cloud_has_guests
    the_guests_work web db batch
    the_isolated_guests_work old
    plait_is_prepared
    the_hosts_switch_to_plait
    the_guests_work web db batch
    a_guest_renews_its_lease
    nothing_is_left
    the_next_hop_to_the_metadata_stays
    leftovers_are_named
    each_network_node_serves_after_its_boot
    the_cloud_grows
    the_cloud_goes_back
    the_guests_work web db batch new
    the_isolated_guests_work old fresh
    nothing_of_plait_is_left
}

neutron_runs_its_own_agents() {
    local host
    say "Neutron runs with ML2/OVS, HA and distributed routers, and two DHCP agents for each network"
    on h1 <<<'systemctl enable --quiet --now mariadb rabbitmq-server
        rabbitmqctl -q add_user neutron trial; rabbitmqctl -q set_permissions neutron ".*" ".*" ".*"'
    neutron_has_a_database
    sed -i "s,fake://,rabbit://neutron:trial@$(address_of h1)/," "$place/h1/etc/neutron/neutron.conf"
    cat >>"$place/h1/etc/neutron/neutron.conf" <<'END'
[DEFAULT]
core_plugin = ml2
service_plugins = router,qos
l3_ha = true
dhcp_agents_per_network = 2
dhcp_lease_duration = 300
rpc_workers = 1
rpc_state_report_workers = 0
[agent]
root_helper = sudo neutron-rootwrap /etc/neutron/rootwrap.conf
root_helper_daemon = sudo neutron-rootwrap-daemon /etc/neutron/rootwrap.conf
END
    printf '%s\n' '[ml2]' 'extension_drivers = port_security,qos,dns' '[ml2_type_flat]' 'flat_networks = datacentre' \
        >>"$place/h1/etc/neutron/plugins/ml2/ml2_conf.ini"
    for host in $hosts; do
        configure_agents "$host"
    done
    cp -r "$place/site" "$place/h1/root/metadata"
    on h1 <<<'systemctl enable --quiet --now neutron-api neutron-rpc-server
        systemd-run --quiet --unit nova-metadata /root/busybox httpd -f -p 8775 -h /root/metadata'
    on_each "$network_nodes" 'systemctl mask --quiet mariadb rabbitmq-server
        ovs-vsctl add-br br-ex -- set bridge br-ex datapath_type=netdev -- add-port br-ex eth2'
    within 300 "Neutron answers" neutron_answers agents agents
    on_each "$hosts" 'systemctl enable --quiet --now neutron-ovs-cleanup neutron-openvswitch-agent'
    on_each "$network_nodes" 'systemctl enable --quiet --now neutron-{l3,dhcp,metadata}-agent'
    within 300 "Neutron lists nine agents" neutron_answers 'agents?fields=host' '(.*"h[1-3]"){9}'
}

configure_agents() { # $1: host
    local etc=$place/$1/etc/neutron mappings=
    [[ $network_nodes != *$1* ]] || mappings=datacentre:br-ex
    [ "$1" = h1 ] || cp "$place/h1/etc/neutron/neutron.conf" "$etc"
    printf '%s\n' '[agent]' 'l2_population = true' 'enable_distributed_routing = true' 'extensions = qos' \
        '[ovs]' 'datapath_type = netdev' "local_ip = $(address_of "$1")" "bridge_mappings = $mappings" \
        >>"$etc/plugins/ml2/openvswitch_agent.ini"
    printf '%s\n' '[DEFAULT]' 'agent_mode = dvr_snat' >>"$etc/l3_agent.ini"
    printf '%s\n' '[DEFAULT]' 'dnsmasq_dns_servers = 192.0.2.1' 'enable_isolated_metadata = true' >>"$etc/dhcp_agent.ini"
    printf '%s\n' '[DEFAULT]' "nova_metadata_host = $(address_of h1)" 'metadata_workers = 0' >>"$etc/metadata_agent.ini"
    # Debian lacks this unit, which other distributions have. The command removes all machines' ports from br-int.
    cat >"$place/$1/usr/lib/systemd/system/neutron-ovs-cleanup.service" <<'END'
[Unit]
After=openvswitch-switch.service
Before=neutron-openvswitch-agent.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/bin/neutron-ovs-cleanup
ExecStop=/usr/bin/neutron-ovs-cleanup
[Install]
WantedBy=multi-user.target
END
}

the_cloud_has_guests() {
    say "the cloud gets networks, routers and guests"
    on h1 <<END >/dev/null
openstack network create outside --external --provider-network-type flat --provider-physical-network datacentre
openstack subnet create outside --network outside --subnet-range 203.0.113.0/24 --no-dhcp
openstack security group create shop
openstack security group rule create shop --protocol any
openstack network qos policy create slow
openstack network qos rule create slow --type bandwidth-limit --egress --max-kbps 50000
openstack network create front
openstack subnet create front --network front --subnet-range 10.1.0.0/24
openstack subnet create front6 --network front --subnet-range 2001:db8:1::/64 --ip-version 6 \
    --ipv6-ra-mode slaac --ipv6-address-mode slaac
openstack router create edge --external-gateway outside
openstack router add subnet edge front
openstack router add subnet edge front6
openstack network create back
openstack subnet create back --network back --subnet-range 10.2.0.0/24
openstack router create spread --external-gateway outside --distributed --no-ha
openstack router add subnet spread back
openstack network create alone
openstack subnet create alone --network alone --subnet-range 10.4.0.0/24
END
    boot_guest web front
    boot_guest db front --qos-policy slow
    boot_guest batch back
    boot_guest old alone
    on h1 <<END >/dev/null
openstack floating ip create outside --floating-ip-address $floating --port web
openstack floating ip create outside --floating-ip-address 203.0.113.211 --port batch
END
}

host_of() { case $1 in db) echo h2 ;; batch) echo h3 ;; *) echo h1 ;; esac } # $1: guest

boot_guest() { # $1: its name, $2: network; the others: options of its port. As under Nova, it starts with its host.
    local id mac host machine
    host=$(host_of "$1") machine=$(cat /proc/sys/kernel/random/uuid)
    { read -r id && read -r mac; } < <(on h1 <<<"openstack port create $1 --network $2 --security-group shop --dns-name $1 \
        --host $host --device-owner compute:nova --device $machine ${*:3} -f value -c id -c mac_address")
    cp -r "$place/site" "$place/$host/root"
    echo 'echo "$reason $new_dhcp_server_identifier" >>/root/leases-$(ip netns identify)' \
        >"$place/$host/etc/dhcp/dhclient-exit-hooks.d/log"
    install /dev/stdin "$place/$host/root/boot-$1" <<END
#!/bin/sh -e
install -D -m 644 /dev/null /etc/netns/$1/resolv.conf
ip netns add $1
ip link add tap${id:0:11} up type veth peer name eth0 address $mac netns $1
ip netns exec $1 sh -ec 'ethtool -K eth0 tx off; ip link set lo up; ip link set eth0 up; /root/busybox httpd -h /root/site'
ovs-vsctl --if-exists del-port tap${id:0:11}
ovs-vsctl add-port br-int tap${id:0:11} -- set interface tap${id:0:11} \\
    external_ids:iface-id=$id external_ids:attached-mac=$mac external_ids:vm-uuid=$machine
while :; do ip netns exec $1 dhclient -d -lf /run/$1.leases -pf /run/$1.pid eth0 || true; done
END
    printf '%s\n' '[Unit]' 'After=openvswitch-switch.service neutron-ovs-cleanup.service' '[Service]' "ExecStart=/root/boot-$1" \
        '[Install]' 'WantedBy=multi-user.target' >"$place/$host/etc/systemd/system/guest-$1.service"
    on "$host" <<<"printf '%s\n' 'timeout 3600;' 'backoff-cutoff 4;' 'initial-interval 2;' >>/etc/dhcp/dhclient.conf
        systemctl enable --quiet --now guest-$1"
}

in_guest() { on "$(host_of "$1")" <<<"ip netns exec $1 $2"; } # $1: guest, $2: a command

the_guests_work() { # The arguments: guests
    local guest
    say "these guests have names, metadata and egress, and the floating IPs answer: $*"
    for guest; do
        within 300 "$guest gets a page by its name" quietly in_guest "$guest" 'curl -fsm 30 http://far.example/large'
        within 60 "$guest resolves its own name" quietly in_guest "$guest" "getent ahostsv4 $guest.cloud.example"
        within 60 "$guest gets its metadata" quietly in_guest "$guest" 'curl -fsm 10 http://169.254.169.254/index.html'
    done
    within 60 "web reaches db by its name" quietly in_guest web 'curl -4fsm 30 http://db/large'
    within 60 "the floating IP of web answers" fetches "http://$floating/large"
    within 60 "the floating IP of batch answers" fetches http://203.0.113.211/large
}

the_isolated_guests_work() { # The arguments: guests
    local guest
    say "these guests have names and metadata without a router: $*"
    for guest; do
        within 300 "$guest gets its metadata" quietly in_guest "$guest" 'curl -fsm 10 http://169.254.169.254/index.html'
        within 60 "$guest resolves its own name" quietly in_guest "$guest" "getent ahostsv4 $guest.cloud.example"
    done
}

file_of_migration() { guide=$migration file_of_guide "$1"; }

plait_is_prepared() {
    local host
    on h2 <<<'for program in dnsmasq haproxy keepalived; do pgrep -x $program; done' >/dev/null
    follow $migration '^### 1. Create'
    for host in $hosts; do
        file_of_guide /etc/plait/plait.toml >"$place/$host/etc/plait/plait.toml"
        [[ $network_nodes = *$host* ]] || sed -i 1d "$place/$host/etc/plait/plait.toml"
    done
    the_driver_is_installed
    follow $migration '^### 2. Switch Neutron to Plait'
    file_of_migration /etc/neutron/neutron.conf >>"$place/h1/etc/neutron/neutron.conf"
    file_of_migration /etc/neutron/plugins/ml2/ml2_conf.ini >>"$place/h1/etc/neutron/plugins/ml2/ml2_conf.ini"
    follow $migration '^### 3. Check'
    in_guest web 'curl -4fsm 10 http://db/large' >/dev/null || fail "the preparation has cut the guests off"
}

the_hosts_switch_to_plait() {
    in_guest web 'cp /etc/resolv.conf resolv.before'
    say "all hosts switch at once"
    on_each "$hosts" "$(block $migration "$(next_commands $migration '^#### From ML2/OVS' 0 | cut -d ' ' -f 1)")"
}

a_guest_renews_its_lease() {
    local server
    say "web renews its lease by unicast, and the DNS servers of its former lease know its neighbour"
    within 300 "web gets a lease of Plait" grep -q ' 10.1.0.1$' "$place/h1/root/leases-web"
    grep '^RENEW 10.1.0.1$' "$place/h1/root/leases-web" || fail "web has missed its renewal: $(cat "$place/h1/root/leases-web")"
    for server in $(awk '/^nameserver 10/ { print $2 }' "$place/h1/root/resolv.before"); do
        in_guest web "./busybox nslookup -type=a db.cloud.example $server"
    done
}

nothing_is_left() {
    say "the status and the strict check name the former agents, and then nothing of ML2/OVS is left"
    eventually h1 'plait status | grep "former agents"'
    on h1 <<<'plait status || true; ! plait-neutron sync --check --strict 2>warnings || exit 1; grep "agent delete" warnings'
    follow $migration '^### 5. Remove'
    on_each "$hosts" '! pgrep -a "dnsmasq|haproxy|keepalived|radvd|neutron-[ok]" || exit 1
        ! ovs-vsctl show | grep -E "Controller|Port (q[rg]|ha|sg|fg|int|phy|patch)-|br-tun|could not open" || exit 1
        ! ip netns list | grep -E "^(q|snat|fip)" || exit 1
        [ -z "$(ovs-vsctl find interface "ingress_policing_rate>0")" ]
        plait doctor switch former-backend leftovers'
}

the_next_hop_to_the_metadata_stays() {
    say "old keeps its former route to the metadata, so no DHCP port is listed for deletion"
    in_guest old 'ip route get 169.254.169.254' | grep 'via 10.4.0.[2-9]' || fail "old has no route by a DHCP port"
    on h1 <<<'plait-neutron former-ports >ports; [ ! -s ports ]; plait-neutron former-ports --guests-restarted | grep .'
    the_isolated_guests_work old
}

leftovers_are_named() {
    local remedy
    say "the status and the strict check name a bridge and a unit that would fail at the next boot"
    on h2 <<<'systemctl unmask --quiet neutron-ovs-cleanup
        ovs-vsctl set-controller br-ex tcp:127.0.0.1:6633 -- set-fail-mode br-ex secure; ovs-ofctl add-flow br-ex actions=normal'
    eventually h1 '[ $(plait status -o json | grep -oE "bridge-uncontrolled|former-units" | sort -u | wc -l) = 2 ]'
    on h1 <<<'plait status || true; ! plait-neutron sync --check --strict 2>warnings || exit 1; cat warnings'
    for remedy in 'ovs-vsctl del-controller' 'systemctl mask'; do
        grep -o "$remedy.*" "$place/h1/root/warnings" | grep . | on h2
    done
    on h1 <<<'plait status --wait 60'
}

each_network_node_serves_after_its_boot() {
    local host other
    for host in $network_nodes; do
        say "$host serves the floating IP alone after its boot"
        other=$(tr 23 32 <<<"$host")
        reboot_host "$host"
        on h1 <<<'plait status --wait 120'
        on_wire ip link set "$other-out" down
        within 60 "$host serves the floating IP" fetches "http://$floating/large"
        on_wire ip link set "$other-out" up
    done
    on h1 <<<'plait status --wait 120; plait-neutron sync --check --strict'
    the_guests_work web db batch
}

the_cloud_grows() {
    say "both routers lose and get an interface under Plait, and a guest boots in a new network"
    on h1 <<'END' >/dev/null
openstack router remove subnet edge front6
openstack floating ip unset --port 203.0.113.211
openstack router remove subnet spread back
openstack router add subnet spread back
openstack floating ip set --port batch 203.0.113.211
openstack network create later
openstack subnet create later --network later --subnet-range 10.3.0.0/24
openstack router add subnet edge later
END
    boot_guest new later
    the_guests_work new
    boot_guest fresh alone
    the_isolated_guests_work fresh
}

the_cloud_goes_back() {
    follow $migration '^#### Leases for ML2/OVS'
    say "the guests renew their leases, for which the page waits"
    on h1 <<<': >leases-new; kill $(cat /run/new.pid)'
    within 60 "new has renewed its lease" grep -qE '^(REBOOT|BOUND)' "$place/h1/root/leases-new"
    follow $migration '^#### Neutron with ML2/OVS'
    follow $migration '^#### To ML2/OVS|^### 4. Finish'
}

nothing_of_plait_is_left() {
    say "nothing of Plait is left, and ML2/OVS follows changes"
    on_each "$hosts" '! { ovs-vsctl list interface; ip link; ip netns list; nft list tables; ps -e; tc qdisc; } | grep -iE "plait|clsact"'
    eventually h2 'tc qdisc | grep "ingress.* dev tap"'
    ! neutron_answers agents Plait || fail "Neutron still lists an agent of Plait"
    on h1 <<<"openstack floating ip set --port new $floating; openstack router remove subnet edge front"
    eventually h1 '! ip netns exec web ping -c 1 -W 2 10.1.0.1'
    within 120 "the floating IP leads to the new guest" fetches "http://$floating/large"
    on h1 <<<"openstack floating ip delete $floating; openstack router remove subnet edge later"
}

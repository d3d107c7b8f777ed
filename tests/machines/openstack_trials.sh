# shellcheck shell=bash
# The guide to OpenStack, word for word. There is neither Keystone nor Nova: namespaces stand in for the two machines.

guide=docs/how-to/openstack.md
floating=203.0.113.210
OWN_VALUES='s/9\.9\.9\.9/192.0.2.1/; /^openstack server /d'

all_trials() {
    neutron_has_a_database
    the_hosts_form_a_cluster
    the_driver_is_installed
    neutron_is_configured
    two_machines_boot
    the_guest_has_names_and_a_floating_ip
    restarts_lose_no_ping
    the_floating_ip_outlasts_one_network_node
    a_stopped_machine_is_no_problem
}

file_of_guide() { block $guide "$(grep -n "^\`\`\`[a-z]* $1\$" $guide | cut -d: -f1)" | sed "$OWN_VALUES"; } # $1: its path

neutron_has_a_database() {
    say "h1 has a Neutron without a driver, a checkout, and an index with the checkout's build tool"
    git ls-files -z src openstack pyproject.toml README.md LICENSE packaging | tar c --null -T - | tar x -C "$place/h1/root"
    .venv/bin/pip download --quiet --disable-pip-version-check --dest "$place/h1/var/local/wheels" hatchling
    on h1 <<'END'
printf '%s\n' '[global]' 'no-index = true' 'find-links = /var/local/wheels' >/etc/pip.conf
systemctl set-environment OS_AUTH_TYPE=none OS_ENDPOINT=http://127.0.0.1:9696
mariadb -e "CREATE DATABASE neutron; GRANT ALL ON neutron.* TO neutron@localhost IDENTIFIED BY 'trial'"
sed -i 's/^processes *=.*/processes = 1/' /etc/neutron/neutron-api-uwsgi.ini
cat >/etc/neutron/neutron.conf <<CONF
[DEFAULT]
auth_strategy = noauth
transport_url = fake://
notify_nova_on_port_status_changes = false
notify_nova_on_port_data_changes = false
dns_domain = cloud.example.
[database]
connection = mysql+pymysql://neutron:trial@127.0.0.1/neutron
[oslo_concurrency]
lock_path = /var/lib/neutron/lock
CONF
neutron-db-manage upgrade heads >/dev/null
END
}

the_hosts_form_a_cluster() {
    local host page=docs/how-to/external-networks.md
    follow $guide '^### 1'
    on_each "$network_nodes" "$(block $page "$(grep -n -m 1 '^```sh$' $page | cut -d: -f1)" | sed s/eth1/eth2/g)"
    quietly genl ctrl get name ovs_datapath || on_each "$network_nodes" "$(grep -o 'ovs-vsctl set bridge[^`]*' $page)"
    for host in $hosts; do
        file_of_guide /etc/plait/plait.toml >"$place/$host/etc/plait/plait.toml"
        [[ $network_nodes = *$host* ]] || sed -i 1d "$place/$host/etc/plait/plait.toml"
    done
    on_each "$hosts" 'systemctl restart plait-agent'
}

the_driver_is_installed() {
    on h1 <<<'dpkg-query --show >packages'
    follow $guide '^### 2'
    on h1 <<<'! grep -vxFf <(dpkg-query --show) packages' || fail "the guide has changed these packages"
}

neutron_is_configured() {
    file_of_guide /etc/neutron/neutron.conf >>"$place/h1/etc/neutron/neutron.conf"
    file_of_guide /etc/neutron/plugins/ml2/ml2_conf.ini >>"$place/h1/etc/neutron/plugins/ml2/ml2_conf.ini"
    follow $guide '^### 3'
    within 300 "Neutron lists four agents" neutron_answers 'agents?fields=host' '(.*"h[1-4]"){4}'
    follow $guide '^### 4'
}

neutron_answers() { [[ $(on_wire curl -sm 60 "http://$(address_of h1):9696/v2.0/$1") =~ $2 ]]; } # $1: path, $2: pattern

start_machine() { # $1: a port, $2: host. As Nova does, bind the port and create its device; then the guest asks for a lease.
    local id mac
    { read -r id && read -r mac; } < <(on h1 <<<"
        openstack port set $1 --host $2 --device-owner compute:nova --device $1 --dns-name $1
        openstack port show $1 -f value -c id -c mac_address")
    install /dev/stdin "$place/$2/root/lease" <<'END'
#!/bin/sh
[ "$1" = bound ] || exit 0
ip link set eth0 mtu "$mtu"
ip address add "$ip/$mask" dev eth0
ip route add default via "$router"
printf 'nameserver %s\nsearch %s\n' "$dns" "$domain" >/etc/resolv.conf
END
    on "$2" <<END
install -D /dev/null /etc/netns/$1/resolv.conf
ip netns add $1
ip link add tap${id:0:11} up type veth peer name eth0 address $mac netns $1
ip netns exec $1 sh -ec 'ethtool -K eth0 tx off; ip link set eth0 up; ./busybox udhcpc -fqn -t 60 -O mtu -s ./lease' >/dev/null
END
}

two_machines_boot() {
    follow $guide '^### Create'
    start_machine web h4
    start_machine db h2
    cp -r "$place/site" "$place/h4/root"
    on h4 <<<'systemd-run --quiet --unit web ip netns exec web /root/busybox httpd -f -h /root/site'
    follow $guide '^### Check'
}

the_guest_has_names_and_a_floating_ip() {
    say "the guest on the host without an uplink resolves names, and uses its floating IP in both directions"
    eventually h4 'ip netns exec web ping -c 1 -W 2 db'
    within 60 "the floating IP answers" fetches "http://$floating/large"
    on h4 <<<'ip netns exec web timeout 60 ./busybox wget -qO- http://far.example/large | cmp - site/large'
    within 10 "the guest has left with its floating IP" is_captured "src host $floating and tcp dst port 80"
    within 60 "the floating IP is active" neutron_answers 'floatingips?fields=status' ACTIVE
    is_captured 'udp port 7952' || fail "the capture has no packet of the mesh"
    ! is_captured 'udp port 4789 or udp portrange 7948-7949' || fail "a tunnel has passed in the clear"
}

is_captured() { [ -n "$(tcpdump -c 1 -nr "$place/capture" "$1" 2>/dev/null)" ]; }

restarts_lose_no_ping() {
    local host
    say "the floating IP loses no ping while the agents restart"
    pings_begin h4 'ip netns exec web ping -n -i 0.1 198.51.100.10'
    for host in h4 $network_nodes; do on "$host" <<<'systemctl restart plait-agent'; done
    pings_end h4
}

the_floating_ip_outlasts_one_network_node() {
    local mac serving other
    say "the floating IP outlasts the network node that serves it, is DOWN without both, and returns with one"
    mac=$(on_wire ip neighbour show $floating | grep -o '..:..:..:..:..:..')
    serving=$(on_wire bridge fdb get "$mac" br outside | grep -o 'h[23]')
    other=$(tr 23 32 <<<"$serving")
    eventually h1 "plait -p openstack router show edge | grep -E '^$serving +active'"
    cut_power "$serving"
    within 60 "$other serves the floating IP" fetches "http://$floating/large"
    eventually h1 "plait -p openstack router show edge | grep -E '^$other +active'"
    eventually h1 "openstack network agent list --router edge --long -f value -c Host -c 'HA State' | grep -x '$other active'"
    cut_power "$other"
    within 180 "the floating IP is down" neutron_answers 'floatingips?fields=status' DOWN
    eventually h1 'plait status -o json | grep floating-unserved'
    power_on "$other"
    await_boot "$other"
    within 120 "$other serves the floating IP after its boot" fetches "http://$floating/large"
    within 60 "the floating IP is active again" neutron_answers 'floatingips?fields=status' ACTIVE
    power_on "$serving"
    await_boot "$serving"
}

a_stopped_machine_is_no_problem() {
    say "the cluster is healthy with stopped machines"
    on h4 <<<'systemctl stop web; ip -n web link del eth0'
    within 60 "the port is down" neutron_answers 'ports?name=web&fields=status' DOWN
    on h1 <<<'plait status --wait 120'
}

# shellcheck shell=bash
# A cluster of unlike hosts that are not empty: see shapes.sh. The trials follow each other.

all_trials() {
    the_package_is_installed_beside_containers
    the_switch_lacks_its_module
    a_vpc_runs_the_shop
    the_shop_is_deployed_without_the_store
    the_others_join
    every_pair_has_its_best_path
    every_pair_takes_large_orders
    the_private_network_fails
    three_managers_at_two_providers
    a_member_at_home_recovers_the_cluster
    the_others_leave
    each_shape_founds_a_cluster
    a_snap_is_named
}

with_firewall() { # $1: host, $2: a command; the operator pastes the commands of iptables that it prints
    on "$1" <<<"$2 >said 2>&1 || { cat said; exit 1; }; cat said; sed -n '/^    iptables/p' said | sh -e"
}

joins() { with_firewall "$1" "plait cluster join $(token_of "$2") ${*:3}"; } # $1: host, $2: manager; then flags

is_well() { on "$1" <<<'plait status --wait 180'; }

the_package_is_installed_beside_containers() {
    say "each host runs a container, and then gets the package"
    pull_images "$hosts"
    on_each "$hosts" 'docker run -d --name old --restart always --stop-timeout 0 nginx >/dev/null
        docker inspect -f {{.State.StartedAt}} old >started; apt-get install ./plait_*.deb >/dev/null 2>&1'
}

the_switch_lacks_its_module() {
    say "h5's kernel can't load the switch's module, and init names the remedy"
    if [ -e /sys/module/openvswitch ]; then
        echo "skipped, because this machine has loaded the module"
        return
    fi
    on h5 <<'END'
# The script skips modprobe on a kernel without modules.
sed -i s,/proc/modules,/proc/self, /usr/share/openvswitch/scripts/ovs-kmod-ctl
systemctl stop openvswitch-switch ovs-vswitchd
if plait cluster init 2>said; then exit 1; fi
grep 'lacks the module openvswitch' said
[ "$(ls -A /etc/plait)" = plait.toml ]
sed -n 's/.*datapath with: //p' said | sh
END
}

runs_shop() { # $1: a host that has just joined; the others: services
    on "$1" <<END
docker inspect -f {{.State.StartedAt}} old | cmp - started
docker network create -d plait --ipam-driver plait -o plait.network=web web
docker run -d --name on-$1 --network web --restart always --stop-timeout 0 nginx
END
    [ "$1" != h2 ] || eventually h2 'docker exec on-h2 wget -qO- on-h1'
    on "$1" <<END
systemctl restart docker
plait doctor docker forwarding
cd shop
for service in ${*:2}; do grep "shop-\$service.tar" imports | sh >/dev/null; done
docker tag shop-api shop-worker
./docker-compose --profile '*' config >resolved
PATH=\$PWD:\$PATH plait docker override -f resolved >compose.override.yaml 2>/dev/null
./docker-compose --progress quiet up -d --no-deps ${*:2}
END
}

api_of() { on "$1" <<<"docker inspect -f '{{.NetworkSettings.Networks.shop_back.IPAddress}}' shop-api-1"; }

large_order() { # Print a command that sends 10 MB to the API on host $1, which stores them on h1 and returns them.
    echo "docker exec -i shop-api-1 curl -fsSm 180 -H Expect: --data-binary @- $(api_of "$1"):8000/api/orders </root/item |
        jq -j .item | cmp - /root/item"
}

a_visitor_buys() {
    local shop=http://203.0.113.12:8080/api/orders order
    order=$(at far curl -fsSm 30 -d tea $shop | sed -n 's/^{"id": \([0-9]*\).*/\1/p')
    within 60 "order $order is paid" eval "at far curl -sm 10 $shop/$order | grep '\"paid\"'"
}

a_vpc_runs_the_shop() {
    say "h1 founds a cluster with jumbo frames, and h2 serves the shop through its firewall"
    on_each "$hosts" 'head -c 7500000 /dev/urandom | base64 -w 0 >item'
    on h1 <<<'plait cluster init --path-mtu 9001 --address 203.0.113.11'
    joins h2 h1
    runs_shop h1 db cache api
    eventually h1 'docker exec shop-db-1 pg_isready -h db'
    runs_shop h2 api worker web
    within 120 "the shop answers" quietly at far curl -fsm 5 http://203.0.113.12:8080/api/health
    a_visitor_buys
    has_mtu 'h1 h2' 8871
}

the_shop_is_deployed_without_the_store() {
    say "h1's store is off, and h2 takes its half of the shop down and up"
    on h1 <<<'systemctl stop plait-etcd'
    on h2 <<<'cd shop; ./docker-compose --progress quiet down -t 0; ./docker-compose --progress quiet up -d --no-deps api worker web'
    within 120 "the shop answers" quietly at far curl -fsm 5 http://203.0.113.12:8080/api/health
    a_visitor_buys
    on h1 <<<'! systemctl is-active plait-etcd && systemctl start plait-etcd'
    is_well h1
}

has_mtu() { # $1: hosts, $2: the MTU of their containers
    local host
    for host in $1; do
        eventually "$host" "docker exec shop-api-1 cat /sys/class/net/eth0/mtu | grep -x $2" ||
            fail "the containers of $host lack the MTU $2"
    done
}

orders_begin() { # h2 places large orders with h1, and none may fail until orders_end.
    echo "set -e; while [ ! -e /root/enough ]; do $(large_order h1); echo >>/root/orders; sleep 5; done" >"$place/h2/root/order"
    on h2 <<<'rm -f enough orders; systemd-run --quiet --unit=orders sh /root/order'
}

orders_end() {
    on h2 <<<'touch enough; while systemctl is-active --quiet orders; do sleep 1; done
        ! systemctl is-failed --quiet orders || { journalctl -u orders | tail; exit 1; }
        echo "$(wc -l <orders) orders of 10 MB, and none has failed"'
}

the_others_join() {
    say "hosts with smaller MTUs join, while large orders pass between h1 and h2"
    orders_begin
    on h3 <<<"plait cluster join $(token_of h1 --manager)"
    joins h5 h1
    refused h4 "plait cluster join $(token_of h1)" 'both need an address of one IP version'
    joins h4 h3
    has_mtu 'h1 h2' 1320
    orders_end
    local host
    for host in h3 h4 h5; do runs_shop $host api; done
}

has_path() { # $1: two hosts, $2: a pattern for their relay and their addresses
    local filter=".pairs[] | select(.answers and (.hosts | join(\" \")) == \"$1\") | [.relay // \"direct\"] + .addresses | join(\" \")"
    on h3 <<<"until plait status -o json | jq -r '$filter' | grep -xE '$2'; do
        [ \$SECONDS -lt 180 ] || { plait status; exit 1; }; sleep 3; done"
}

every_pair_has_its_best_path() {
    say "private before public before a relay"
    has_path 'h1 h2' 'direct 172.30.0.11 172.30.0.12'
    has_path 'h3 h4' 'direct 10.0.0.3 10.0.0.4'
    has_path 'h1 h3' 'direct 203.0.113.11 203.0.113.133'
    has_path 'h4 h5' 'direct 2001:db8:4::1 2001:db8:5::1'
    has_path 'h1 h4' 'h3 .*'
    has_path 'h2 h4' 'h3 .*'
    is_well h3
    on h2 <<<'grep "^store.*172.30.0.11" /etc/plait/cluster.toml'
    # The certificate does not name the provider's gateway.
    on h3 <<<'openssl x509 -in /etc/plait/pki/etcd/server.crt -noout -ext subjectAltName | grep 113.133 | grep -v 113.129'
}

every_pair_takes_large_orders() {
    local one two
    at vpc nft reset counters >/dev/null
    for one in $hosts; do
        for two in ${hosts#*"$one"}; do
            say "10 MB from $one to $two, and back"
            large_order "$two" | on "$one"
        done
    done
    at vpc nft list counter ip gateway hairpin | grep 'packets 0 '
    a_visitor_buys
}

the_private_network_fails() {
    say "h3 and h4 lose their private network, and return to it without losing a packet"
    at private sysctl -qw net.ipv4.ip_forward=0
    has_path 'h3 h4' 'direct 2001:db8:3::1 2001:db8:4::1'
    within 120 "h4 reaches the store by IPv6" grep -q 2001:db8:3::1 "$place/h4/etc/plait/cluster.toml"
    has_path 'h1 h4' 'h3 .*2001:db8:3::1.*'
    is_well h3
    pings_begin h4 'docker exec on-h4 ping -i 0.1 on-h3'
    at private sysctl -qw net.ipv4.ip_forward=1
    has_path 'h3 h4' 'direct 10.0.0.3 10.0.0.4'
    pings_end h4
}

three_managers_at_two_providers() {
    say "h2 becomes the third manager, and each may fail"
    local host promote
    promote="plait cluster promote $(token_of h1 --manager) --address 203.0.113.12"
    with_firewall h2 "$promote --dry-run"
    on h2 <<<"$promote"
    on_each "$hosts" 'systemctl start plait-renew'
    for host in h1 h2 h3; do
        on $host <<<'systemctl stop plait-etcd'
        eventually h5 "plait host set h5 --label lost=$host"
        on $host <<<'systemctl start plait-etcd'
        is_well h3
    done
    for host in 203.0.113.11 203.0.113.133 2001:db8:3::1; do
        on h5 <<<"timeout 9 bash -c ': </dev/tcp/$host/7954'; ! timeout 2 bash -c ': </dev/tcp/$host/7955'"
    done
    on h2 <<<'plait cluster demote'
    on h1 <<<'plait cluster demote'
    on_each "$hosts" 'systemctl start plait-renew'
    is_well h4
}

a_member_at_home_recovers_the_cluster() {
    say "h3 loses the only store, and h5 recovers it behind its NAT"
    forward_ports_home
    refused h5 'plait cluster recover' 'needs no recovery'
    pings_begin h2 'docker exec on-h2 ping -i 0.1 on-h1'
    on h3 <<<'systemctl stop plait-etcd'
    refused h4 'plait cluster recover' 'is running'
    on_each 'h1 h2 h3 h4' "$(on h5 <<<'plait cluster recover --force --address 192.0.2.3')"
    is_well h5
    pings_end h2
    large_order h3 | on h4
}

leaves() { # $1: hosts
    on_each "$1" 'docker ps -aq --filter name=shop --filter name=on-h | xargs -r docker rm -f >/dev/null
        docker network prune -f >/dev/null; plait cluster leave --force'
}

the_others_leave() {
    say "h3 and h4 leave, while large orders pass between h1 and h2"
    orders_begin
    leaves 'h3 h4'
    has_mtu 'h1 h2' 1370
    orders_end
    is_well h5
    leaves 'h1 h2'
    leaves h5
}

serves() { # $1: the manager of a new cluster, $2: a host that joins it; then both leave
    say "$2 joins $1"
    joins "$2" "$1"
    on "$1" <<<'plait network create web --subnet 10.9.0.0/24'
    on_each "$1 $2" 'ip netns add web; ip -n web link set lo up
        plait port plug "$(hostname)" --network web --netns web >/dev/null'
    eventually "$2" "ip netns exec web sh -ec 'for to in 2 3; do ping -c 1 -W 1 -s 4000 10.9.0.\$to; done'"
    is_well "$2"
    on_each "$1 $2" 'plait port unplug "$(hostname)"; ip netns del web'
    leaves "$2"
    leaves "$1"
}

each_shape_founds_a_cluster() {
    with_firewall h2 'plait cluster init' | grep 'address 172.30.0.12 is private'
    refused h3 "plait cluster join $(token_of h2 --address 203.0.113.12) --name early" 'set-address 203.0.113.12'
    on h2 <<<'plait host delete early; plait host show h2 -o json | jq .underlay_mtu | grep -x 1420
        plait cluster set-address 203.0.113.12'
    serves h2 h3
    at h4 ip link del eth2
    on h3 <<<'plait cluster init'
    serves h3 h4
    on h4 <<<'plait cluster init'
    serves h4 h5
    on h5 <<<'plait cluster init --address 192.0.2.3'
    serves h5 h1
}

a_snap_is_named() {
    say "h1's dockerd runs with the flags of Ubuntu's snap"
    on h1 <<'END'
file=/var/snap/docker/current/config/daemon.json
install -D <(echo {}) $file
echo "DOCKER_OPTS='--pidfile=/run/snap.pid --config-file=$file'" >>/etc/default/docker
systemctl restart docker
END
    refused h1 'plait docker setup' "Docker's snap"
}

# shellcheck shell=bash
# The shop's PostgreSQL changes servers by the guide, while a visitor orders. The trials follow each other.
# After an upgrade, it moves to a new server, to a reinstalled one, and away from one that is cut off and returns. The only
# manager, and one of three, boot from snapshots. A firewall that blocks only TCP must cause no recovery.

guide=docs/how-to/replace-server.md

all_trials() {
    the_released_package_splits_the_shop
    the_upgrade_guards_the_data
    the_database_moves
    its_server_is_reinstalled
    the_manager_boots_from_its_snapshot
    a_cut_off_database_returns
    a_firewall_causes_no_recovery
    one_of_three_managers_boots_from_a_snapshot
}

set_up() { # $1: hosts, $2: the folder of the package. Without a registry, the API is built on its own image.
    on_each "$1" "apt-get install docker.io $2/plait_*.deb >installed 2>&1 || { cat installed; exit 1; }"
    pull_shop "$1"
    on_each "$1" 'dpkg -x plait_*.deb unpacked; cp -r unpacked/usr/share/doc/plait/examples/shop .; rm -r unpacked
        docker tag shop-api shop-base; echo "FROM shop-base" >shop/app/Dockerfile'
}

move_is_refused() { # $1: host, $2: a command, $3: words of a reason. A move lists its reasons above its last line.
    local said
    said=$(refused "$1" "$2" 'plait: ') && [[ $said == *"$3"* ]] || fail "'$2' lacks the refusal '$3': $said"
    echo "$said"
}

order() { # Keep the item of each acknowledged order.
    local item=item-$EPOCHREALTIME
    quietly ip netns exec "$far" curl -fsm 10 --noproxy '*' "http://$(cat "$place/shop-address"):8080/api/orders" -d "$item" &&
        echo "$item" >>"$place/acknowledged"
}

under_orders() { # $1: the host that has all orders after the command in the other arguments
    local visitor
    touch "$place/ordering"
    while [ -e "$place/ordering" ] && kill -0 $$ 2>/dev/null; do
        order || true
        sleep 0.3
    done &
    visitor=$!
    "${@:2}"
    within 120 "the shop takes orders" order
    rm "$place/ordering"
    wait $visitor
    on "$1" <<<"docker exec shop-db-1 psql -U shop -Atc 'SELECT item FROM orders'" >"$place/rows"
    ! grep -vxFf "$place/rows" "$place/acknowledged" || fail "$1 lacks these orders"
    say "$1 has all $(wc -l <"$place/acknowledged") acknowledged orders"
}

is_well() { on "$1" <<<'plait status --wait 180; plait audit'; }

the_released_package_splits_the_shop() {
    pack_shop
    address_of h1 >"$place/shop-address"
    set_up 'h1 h2' ./released
    on h1 <<<'plait cluster init; cd shop; sed -i "/labels:/d; /plait.http/d" compose.yaml; plait docker move --no-start web stamp api cache'
    on h2 <<<"plait cluster join $(token); cd shop; plait docker move db"
    on h1 <<<'cd shop; plait docker move; plait application place shop worker h1
        echo PAYMENT_URL=http://far.example/ >>.env; plait docker move'
    within 120 "the shop takes orders" order
}

the_upgrade_guards_the_data() {
    on_each 'h1 h2' 'apt-get install ./plait_*.deb >/dev/null'
    set_up h4 .
    on h4 <<<"plait cluster join $(token)"
    on h4 <<<"plait cluster join $(token) --name web1 --dry-run" 2>&1 | grep 'warning: .*leave out --name web1'
    under_orders h2 a_placement_alone_moves_nothing
}

a_placement_alone_moves_nothing() {
    move_is_refused h4 'cd shop; plait docker move --all' 'would get a separate copy'
    on h1 <<<'plait application place shop db h2 h4'
    move_is_refused h4 'cd shop; plait docker deploy' 'would get a separate copy'
    on h1 <<<'plait application place shop db h4'
    move_is_refused h4 'cd shop; plait docker deploy' 'still runs on h2'
    status_has h1 "belongs to h4, but its data is on h2.*'plait application place shop db h2'"
    on h1 <<<'plait application place shop db h2'
}

the_database_moves() {
    # Step 2 is the reader's: the file of h2 appears on h4.
    touch "$place/h2/root/orders.tar"
    ln -f "$place"/{h2,h4}/root/orders.tar
    under_orders h4 walk $guide '^## Move the data'
    is_well h1
}

its_server_is_reinstalled() {
    on h1 <<<'plait group create spare; plait rule add spare --name ssh --port 22/tcp'
    eventually h1 'grep -q ssh /var/lib/plait/standby/current.dump'
    take_snapshot h1
    walk $guide '^## Keep a backup'
    cp "$place/h4/root/orders.tar" "$place"
    remove h4
    rm -rf "${place:?}/h4"
    under_orders h4 the_backup_is_restored
    is_well h1
}

the_backup_is_restored() {
    create h4
    boot h4
    set_up h4 .
    on h4 <<<"plait cluster join $(token)"
    within 60 "the status asks for the data" status_has h1 "'db' runs nowhere.*needs the data first"
    move_is_refused h4 'cd shop; plait docker move' 'the machine that was h4 before'
    move_is_refused h4 'cd shop; plait docker deploy' 'is empty here'
    cp "$place/orders.tar" "$place/h4/root"
    OWN_VALUES='s/^plait docker deploy/DOCKER_BUILDKIT=0 &/' walk $guide '^## Replace a dead'
}

the_manager_boots_from_its_snapshot() {
    say "h1 boots at a new address from a snapshot, which has a deleted rule and the former keys of h4"
    on h1 <<<'plait rule remove spare ssh'
    on_each 'h2 h4' 'while grep -q "\"ssh" /var/lib/plait/standby/current.dump; do [ $SECONDS -lt 60 ]; sleep 1; done'
    cut_power h1
    static_address eth1 192.0.2.21 192.0.2.1 >"$place/snapshot/etc/network/interfaces.d/eth1"
    echo 192.0.2.21 >"$place/shop-address"
    boot_snapshot h1
    eventually h1 'ip address | grep 192.0.2.21'
    the_printed_remedies_bring_the_newest_state_back
}

the_printed_remedies_bring_the_newest_state_back() {
    local newest source
    for source in 'arp saddr ip' 'ip saddr'; do # The provider assigns the new address.
        on_wire nft "insert rule bridge provider from_hosts iifname h1 $source 192.0.2.21 accept"
    done
    on_each 'h2 h4' "$(on h1 <<<'plait cluster set-address')"
    within 120 "h2 and h4 are held" status_has h1 '3 of 3 hosts alive'
    within 120 "the status names the newest copy" status_has h1 "^h1: .*recover' on h[24]"
    cat "$place/status"
    ! grep -E "delete|DNS records|not alive" "$place/status" || fail "the status takes a held host for dead"
    newest=$(grep -oPm 1 "recover' on \Kh\d" "$place/status")
    echo "$newest" >"$place/manager"
    refused h1 'plait cluster recover' "$newest has a newer copy"
    under_orders h4 on_each "${hosts/$newest/}" "$(on "$newest" <<<'plait cluster recover')"
    is_well h1
    on h1 <<<'[ "$(plait rule list spare -q)" = members ]'
}

block_tcp() { # $1: a host, $2: -I or -D
    on "$1" <<<"iptables $2 OUTPUT -p tcp -m multiport --dports 7950,7954,7955 -j REJECT"
}

a_cut_off_database_returns() {
    say "h4 is cut off and replaced by h2. It returns by gossip first, and then reaches the store"
    if [ "$(cat "$place/manager")" = h4 ]; then
        on h2 <<<"plait cluster promote $(token_of h4 --manager)"
        on h1 <<<'plait cluster renew'
        on h4 <<<'plait cluster renew; plait cluster demote'
    fi
    walk $guide '^## Keep a backup'
    cp "$place"/{h4,h2}/root/orders.tar
    on_wire ip link set h4 nomaster
    block_tcp h4 -I
    within 180 "h4 is dead" status_has h2 '^h4 +dead'
    move_is_refused h2 'cd shop; plait docker move --add db' 'which is down'
    move_is_refused h2 'cd shop; plait application place shop db h2; plait docker move' 'be compared with it'
    on h2 <<<'docker volume rm shop_orders; data=/var/lib/postgresql/data
        docker run --rm -i -v shop_orders:$data postgres:15 tar -C $data -x <orders.tar
        cd shop; plait docker move --accept-data db'
    under_orders h2 the_link_returns
    on h4 <<<'docker exec shop-db-1 psql -U shop -c "SELECT count(*) FROM orders"; cd shop; plait docker move
        [ -z "$(docker ps -aq)" ]; docker volume inspect shop_orders >/dev/null'
    is_well h2
}

the_link_returns() {
    on_wire ip link set h4 master switch
    within 180 "h4 hears h1" status_has h4 '^h1 +ok'
    for _ in {1..20}; do order; done
    on h1 <<<'docker exec shop-api-1 getent ahostsv4 db | grep -c STREAM | grep -x 1'
    block_tcp h4 -D
    within 120 "h4 cuts its copy off" status_has h2 "'shop-db-1' is cut off"
}

a_firewall_causes_no_recovery() {
    block_tcp h1 -I
    refused h1 'plait cluster recover --dry-run' 'h2 is alive by gossip'
    block_tcp h1 -D
}

one_of_three_managers_boots_from_a_snapshot() {
    local host
    for host in h1 h4; do on $host <<<"plait cluster promote $(token_of h2 --manager)"; done
    take_snapshot h4
    on h2 <<<'plait rule add spare --port 1/tcp; plait rule add spare --port 2/tcp'
    cut_power h4
    boot_snapshot h4
    eventually h4 'journalctl -u plait-etcd | grep "tocommit.*out of range"'
    status_has h2 "the manager h4.*'plait cluster demote' there"
    on h2 <<<'plait cluster status 2>&1 | grep "the manager h4"'
    on h4 <<<"plait cluster demote; plait cluster promote $(token_of h2 --manager)"
    is_well h2
}

# shellcheck shell=bash
# The life of a cluster: the pages of the manual, bad joins, failing managers and new keys. The trials follow each other:
# h1 is the manager of the tutorial's cluster, h2 and h3 are its members, and h4 is a fresh machine.

all_trials() {
    the_underlay_moves_to_a_bridge
    namespaces_are_connected
    the_api_serves_another_machine
    a_laptop_joins
    web_h1_is_plugged_again
    package_installs_offline
    bad_joins
    a_cluster_of_one_comes_and_goes
    three_managers
    every_key_is_changed
    a_manager_is_lost
    all_managers_are_lost
    a_dead_manager_is_replaced
    one_manager_again
    a_host_is_shut_out
    docker_is_installed_later
    a_name_is_served_by_https
    web_h1_is_plugged_again
    a_host_leaves_with_a_proxy_and_a_device
    a_database_is_closed
    a_backup_is_restored
    a_host_reboots
    the_wire_carried_nothing_in_the_clear
    the_tutorials_clean_up
    the_released_package_is_upgraded
    a_cluster_made_by_hand_is_taken_over
    up
    recovery_trials
    up
    split_trials
}

api_token() { on h1 <<<"plait api token create $1 --role member --lasts 1h"; }

interrupted() { # $1: host, $2: a command that is killed at each step that the others name, and then completed
    local step
    for step in "${@:3}"; do
        on "$1" <<<"$2 2>said </dev/null &
            until grep -qs \"^$step\" said; do kill -0 \$! || { cat said; exit 1; }; sleep 0.01; done
            sleep 0.1; kill -KILL \$! || true; wait; rm said"
    done
    on "$1" <<<"$2"
}

pings_from() { # $1: host, $2: the address that its endpoint pings until pings_end
    eventually "$1" "ip netns exec web-$1 ping -c 1 -W 1 $2"
    pings_begin "$1" "ip netns exec web-$1 ping -i 0.01 -w 900 $2"
}

renew_all() { # as their timers would, within twelve minutes
    local host
    for host in h1 h2 h3 h4; do
        on $host <<<'systemctl reset-failed; systemctl start plait-renew'
    done
}

the_underlay_moves_to_a_bridge() { move_nics_to_bridges 'h1 h2'; }

namespaces_are_connected() {
    follow docs/tutorial/namespaces.md '^### [2-4]' 'h2 h3'
    on h3 <<<'ping="ip netns exec web-h3 ping -c 3"; $ping 10.0.0.2; $ping 10.0.0.3'
    say "the doctor finds nothing, and the connectivity test passes"
    on h1 <<<'plait doctor'
    on h3 <<<'plait doctor'
    on h1 <<<'plait connectivity-test'
}

web_h1_is_plugged_again() { # The tutorial's namespace was made by hand, so a trial that reboots h1 loses it.
    local page=docs/tutorial/namespaces.md
    block $page $(($(grep -n '^name=web-' $page | cut -d: -f1) - 1)) | grep -v '^plait port create' | on h1
    eventually h1 'ip netns exec web-h1 ping -c 1 -W 1 10.0.0.3'
}

package_installs_offline() {
    say "the package on a newer Debian, without a network"
    on h4 <<'END'
apt-get satisfy "$(dpkg-deb --field plait_*.deb Depends), faketime, curl" >/dev/null </dev/null
unshare --net dpkg --install plait_*.deb
python3 --version
[ -z "$(dpkg --verify plait)" ]
END
    local host
    for host in h1 h4; do
        on $host <<<"PYTHONPATH=/usr/lib/plait python3 -S -c 'import redis.asyncio, starlette, uvicorn, yaml; yaml.CSafeLoader'"
    done
}

bad_joins() {
    say "bad joins: one line each, and nothing is left"
    local once parts
    once=$(token --uses 1)
    IFS=- read -ra parts <<<"$once"
    refused h4 "plait cluster join ${once/${parts[3]}/${parts[3]//?/a}}" "token is not valid"
    refused h4 "plait cluster join ${once/${parts[2]}/${parts[2]//?/a}}" "secret was not sent"
    refused h4 "plait cluster join $once --name h2" "has a host 'h2'"
    refused h4 "faketime -f +1d plait cluster join $once" "clock is 1 day ahead"
    on h4 <<<'mount -t tmpfs -o size=4k full /etc/plait'
    refused h4 "plait cluster join $once" "free some disk space"
    on h4 <<<'[ -z "$(ls -A /etc/plait)" ]; umount /etc/plait; mount --mkdir -t tmpfs -o size=9m small /var/lib/plait-etcd'
    refused h4 "plait cluster join $(token --manager)" "etcd needs"
    refused h4 "plait cluster init" "etcd needs"
    on h4 <<<'umount /var/lib/plait-etcd; rmdir /var/lib/plait-etcd; [ "$(ls -A /etc/plait)" = plait.toml ]'
    on h1 <<<'[ "$(plait cluster status -o json | jq length)" = 3 ]'
    on h4 <<<"plait cluster join $once"

    say "a member is no peer of etcd's, and has only idle hosts deleted"
    local ask='cd /etc/plait/pki; curl -sSm 5 --http1.1 --cacert ca.crt https://192.0.2.11:7955/version'
    on h1 <<<"apt-get install curl >/dev/null </dev/null; $ask --cert etcd/server.crt --key etcd/server.key"
    refused h4 "$ask --cert host.crt --key host.key" "curl:"
    refused h4 "plait host delete h2 --force" "on a manager"
    on h4 <<<'plait host create spare; plait host delete spare; plait cluster leave --dry-run; plait cluster leave'
    refused h4 "plait cluster join $once" "token is not valid"
}

a_cluster_of_one_comes_and_goes() {
    say "another cluster, of one host; init and leave are killed at their steps, and repeated"
    on h4 <<<'plait cluster init --dry-run; [ "$(ls -A /etc/plait)" = plait.toml ]'
    # With this umask, etcd's user can read only what is given to it.
    interrupted h4 'umask 077; plait cluster init' \
        "create the cluster's" 'start etcd' 'restrict the store' 'start the agent'
    on h4 <<<'plait network create own --subnet 10.1.0.0/24; plait status'
    interrupted h4 'plait cluster leave --force' "remove this manager's" 'stop the agent'
    on h4 <<<'[ "$(ls -A /etc/plait)" = plait.toml ]; ! ls /var/lib/plait | grep -E "mesh|gossip"'
}

three_managers() {
    say "three managers; one join is killed at each of its steps, and repeated"
    local managing
    managing=$(token --manager --uses 2)
    on h2 <<<"plait cluster promote $managing"
    interrupted h4 "plait cluster join $managing" \
        'configure the agent' 'start the agent' "fetch the CA's key" 'start etcd' 'become a voting'
    renew_all
    eventually h4 'plait status'
    on h3 <<<'plait cluster status; [ "$(plait cluster status | grep -c manager)" = 3 ]'
}

every_key_is_changed() {
    say "the keys of the mesh and of gossip, the authority and all certificates change under 10,000 pings"
    local replacing
    pings_from h3 10.0.0.3
    on h1 <<<'systemctl start plait-api; plait host rotate-key --all; plait gossip keys --rotate'
    on h1 <<<'timeout 400 plait cluster replace-authority' &
    replacing=$!
    while kill -0 $replacing 2>/dev/null; do renew_all; done
    wait $replacing
    renew_all
    on h3 <<<'until [ "$(wc -l <pings)" -gt 10000 ]; do systemctl is-active --quiet pings; sleep 1; done'
    pings_end h3
    on h2 <<<"PLAIT_SERVER=192.0.2.11 PLAIT_CA=api.crt PLAIT_TOKEN=$(api_token ben) plait network list"
    on h1 <<<'systemctl stop plait-api'
}

a_manager_is_lost() {
    local host began
    for host in h1 h2 h4; do
        # Each in turn, so one of them is the leader. A stopped process refuses nothing, as a dead machine.
        on $host <<<'systemctl kill --signal=STOP plait-etcd plait-manager'
        began=$(date +%s%3N)
        eventually h3 "plait host set h3 --label lost=$host"
        say "$host is lost: a command has written after $(($(date +%s%3N) - began)) ms"
        on $host <<<'systemctl kill --signal=CONT plait-etcd plait-manager'
        eventually $host 'plait status'
    done
}

all_managers_are_lost() {
    say "all managers are lost: traffic flows, and an endpoint goes and comes"
    local host mac
    mac=$(on h3 <<<'plait port show web-h3 -o json | jq -r .mac')
    pings_from h2 10.0.0.2
    for host in h1 h2 h4; do
        on $host <<<'systemctl stop plait-etcd plait-manager'
    done
    on h3 <<<'systemctl restart plait-agent; ip netns add aside; ip link set veth-web-h3 netns aside'
    eventually h2 "ovs-ofctl -O OpenFlow15 dump-flows br-int >flows && ! grep dl_dst=$mac flows"
    on h3 <<<'ip -n aside link set veth-web-h3 netns 1; ip link set veth-web-h3 up; ip netns del aside'
    eventually h2 'ip netns exec web-h2 ping -c 1 -W 1 10.0.0.4'
    for host in h1 h2 h4; do
        on $host <<<'systemctl start --no-block plait-etcd plait-manager'
    done
    eventually h3 'plait status'
    pings_end h2
}

a_dead_manager_is_replaced() {
    say "the manager h4 dies, and a fresh machine takes its name"
    remove h4
    rm -rf "${place:?}/h4"
    create h4
    power_on h4
    await_boot h4
    eventually h1 'plait host list | grep -E "^h4 +dead"'
    TOKEN_OPTIONS=--manager follow docs/how-to/cluster.md '^## Replace a dead manager'
    renew_all
    on h4 <<<'plait status --wait 60; [ "$(plait cluster status | grep -c manager)" = 3 ]'
}

one_manager_again() {
    say "one manager again"
    on h4 <<<'plait cluster demote --dry-run; plait cluster demote'
    on h2 <<<'plait cluster demote'
    on h1 <<<'systemctl start plait-renew; [ "$(plait cluster status | grep -c manager)" = 1 ]'
}

a_host_is_shut_out() {
    say "a host with an endpoint is shut out of the store, the mesh and gossip"
    on h4 <<<'ip netns add web-h4; plait port plug web-h4 --network web --netns web-h4'
    eventually h4 'ip netns exec web-h4 ping -c 1 -W 1 10.0.0.3'
    on h1 <<<'plait host delete h4 --force'
    refused h4 'plait network create more' 'this host was removed'
    eventually h4 '! ip netns exec web-h4 ping -c 3 -W 1 10.0.0.3'
    eventually h2 "plait gossip members >members && ! grep -E '^h4 +alive' members"
    on h2 <<<'plait port delete web-h4; plait host delete h4'
    on h4 <<<'! systemctl start plait-renew'
    on h4 <<<'ip netns del web-h4; plait cluster leave; ! systemctl --failed | grep plait'
    on h4 <<<'apt-get purge plait </dev/null; [ ! -e /usr/lib/plait ]'
}

the_shop_answers() { # a client outside, at h1 and h2
    local host
    for host in h1 h2; do
        within 60 "the shop answers at $host" fetches "http://$(address_of $host)/cgi-bin/fetch?two/cgi-bin/fetch?one/large"
    done
}

docker_is_installed_later() {
    follow docs/reference/installation.md '^## If Docker is installed later'
    pull_images 'h1 h2'
    follow docs/tutorial/two-servers.md '^### Publish a web server'
    the_shop_answers
    say "h1's agent restarts under pings"
    pings_from h2 10.0.0.2
    on h1 <<<'systemctl restart plait-agent'
    pings_end h2
}

a_database_is_closed() {
    pull_postgres h1
    follow docs/how-to/security-groups.md '^## Restrict access'
    on h1 <<<'docker exec app-1 wget -qO- db-1:5432'
    refused h2 'docker exec two busybox timeout 3 wget -qO- db-1:5432 || plait why two db-1 --port 5432 | grep because; false' \
        "'db'"
}

a_backup_is_restored() {
    follow docs/how-to/dump.md '^## Dump|^## Restore into a new cluster$' 'h2 h3'
    the_shop_answers
    on h1 <<<'docker exec app-1 wget -qO- db-1:5432; docker rm -f app-1 db-1; plait group delete db; plait group delete app'
    eventually h3 'ip netns exec web-h3 ping -c 1 -W 1 10.0.0.3'
}

a_host_reboots() {
    say "h1 reboots"
    reboot_host h1
    the_shop_answers
    # The namespace was made by hand, so it did not come back, and the page removes it.
    on h1 <<<'ip netns add web-h1'
}

the_tutorials_clean_up() {
    follow docs/tutorial/two-servers.md '^### Clean up'
    follow docs/tutorial/namespaces.md '^### 5' 'h2 h3'
    # The resolver ends a moment after its socket.
    on_each 'h1 h2 h3' 'timeout 10 sh -c "while pgrep -f plait[.]cli; do sleep 0.2; done"
        ! pgrep -af "plait[ ]" && ! ip -br link | grep -E "br-int|plait|veth" && ! ls /run/netns | grep .'
}

a_cluster_made_by_hand_is_taken_over() {
    say "a cluster that was made by hand is taken over, under pings"
    local host
    on h1 <<<'printf "ETCD_%s_CLIENT_URLS=http://192.0.2.11:2379\n" LISTEN ADVERTISE >>/etc/default/etcd
        systemctl restart etcd'
    for host in h1 h2; do
        on $host <<END
apt-get install ./plait_*.deb >/dev/null </dev/null
echo 'store = "etcd://192.0.2.11:2379"' >>/etc/plait/plait.toml
systemctl enable --now plait-agent
[ $host != h1 ] || plait network create web --subnet 10.0.0.0/24
ip netns add web-$host
plait port plug web-$host --network web --netns web-$host
END
    done
    pings_from h2 10.0.0.2
    on h1 <<<'plait cluster init'
    sleep 40 # An operator takes longer than a lease and its grace to get to the next host.
    on h2 <<<"plait cluster join $(token)"
    eventually h2 'plait status'
    pings_end h2
}

the_api_serves_another_machine() {
    say "the API on h1, and commands from h2 by a token"
    local token
    on h1 <<<'systemctl enable --now plait-api
        echo OPTIONS=\"--listen 192.0.2.11\" >/etc/default/plait-api && systemctl restart plait-api'
    token=$(api_token ana)
    cp "$place/h1/var/lib/plait-api/api.crt" "$place/h2/root"
    on h2 <<<"export PLAIT_SERVER=192.0.2.11 PLAIT_CA=api.crt PLAIT_TOKEN=$token
        plait export | plait apply -f -; plait trace web-h2 web-h3 --live; plait observe --follow --for 2s"
    on h1 <<<'grep -c ana /var/lib/plait-api/audit.log; systemctl disable --now plait-api'
}

a_host_leaves_with_a_proxy_and_a_device() {
    say "h4 gets a proxy and a device, leaves by force and is purged; then the cluster forgets it"
    offer_caddy h4
    stop_the_shop
    on h4 <<END
apt-get install ./plait_*.deb >/dev/null </dev/null
plait cluster join $(token)
plait proxy setup --ca https://$acme_host:14000/dir
plait http create shop.example.com --service shop
plait device add kim --network web --host h4 --host h1 >/dev/null
END
    refused h4 'plait cluster leave' 'ports'
    on h4 <<'END'
plait cluster leave --force
apt-get purge plait </dev/null
! { ip netns list; ip -br link; ss -Hltun; pgrep -a 'caddy|wireguard'; systemctl list-units --all 'plait*'; nft list tables
    find /etc /run /var/lib -maxdepth 4 -name '*plait*' ! -path '/var/lib/dpkg/*'
} | grep -E 'plait|caddy run|wireguard|wgd-|:(80|443|7953) '
END
    eventually h1 "plait status | grep 'its host is lost'"
    on h1 <<'END'
plait device set kim --host h1
plait http delete shop.example.com
plait port delete proxy-h4-web
plait port delete --project plait proxy-h4
plait host delete h4
END
    start_the_shop
    on h1 <<<'plait status --wait 60; plait device delete kim'
}

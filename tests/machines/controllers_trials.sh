# shellcheck shell=bash
# The guide to hosts without an agent, word for word, and the remedies that its commands print.

guide=docs/how-to/controllers.md

all_trials() {
    the_hosts_are_prepared
    the_servers_join
    walk $guide '^## (Create|The server)'
    the_script_runs_again_without_loss
    the_remedies_work
    a_reboot_opens_and_closes_nothing
    a_server_leaves
}

the_hosts_are_prepared() {
    offer_installer
    walk $guide '^## Install'
    [ -z "$OWN_VALUES" ] || move_nics_to_bridges "$hosts"
    pull_images 'h2 h4'
}

the_servers_join() {
    walk $guide '^## (Start|Add)'
    ! grep "^warning" "$place/output" || fail "hosts that reach each other got a warning"
    copy_script h2
    copy_script h4
    refused h4 "$(cat "$place/h2/root/join.sh")" 'this server lacks 192.0.2.12'
    walk $guide '^### Run'
}

the_script_runs_again_without_loss() {
    pings_begin h4 'docker run --rm --network red alpine ping -i 0.1 red-web'
    on h2 <"$place/h2/root/join.sh"
    pings_end h4
    say "a new key replaces the former one"
    sed "$OWN_VALUES" <<<'plait host add h2 --underlay-address 192.0.2.12 --docker --replace' | on h1 | on h2
    on h1 <<<'plait status --wait 60'
}

paste_remedy() { # $1: host, $2: a command that is refused there, $3: the host for the first command that it quotes
    local remedy
    remedy=$(on "$1" <<<"! $2" 2>&1 | grep -oE "'(plait|docker) [^']*'" | sed -n "1s/'//gp")
    say "the remedy on $3: $remedy"
    on "$3" <<<"$remedy"
}

the_remedies_work() {
    local create='docker network create -d plait --ipam-driver plait' start='docker run -d --rm --network old -p 8082:80 nginx'
    on h1 <<<'plait network create old --subnet 10.1.0.0/24'
    on h2 <<<"$create -o plait.network=old --subnet 10.1.0.0/24 old"
    paste_remedy h2 "$start" h1
    on h2 <<<"$start; $create -o plait.gateway=docker open
        docker run -d --rm --network open --label plait.groups=closed -p 8081:80 nginx"
    within 30 "the isolated network is open" fetches http://192.0.2.12:8082/large
    within 30 "the chosen gateway is open" fetches http://192.0.2.12:8081/large
}

a_reboot_opens_and_closes_nothing() {
    local host
    on h4 <<<'docker run -d --restart always --name red-web-4 --network red -p 8080:80 nginx'
    for host in h2 h4; do
        on $host <<<'docker run -d --restart always --name closed --network red --label plait.groups=closed nginx'
        reboot_host $host
        within 120 "$host has its port and its egress" fetches "http://$(address_of $host):8080/cgi-bin/fetch?far.example/large"
        eventually $host 'docker exec closed ping -c 1 127.0.0.1'
        on $host <<<'nft list table inet plait-relay; ! docker exec closed ping -c 1 -W 2 198.51.100.10'
    done
    on h4 <<<'docker rm -f closed red-web-4'
    on h1 <<<'plait why red-web 198.51.100.10; plait problem accept container-no-egress h2:closed; plait status --wait 60'
}

a_server_leaves() {
    refused h4 'sh /etc/openvswitch/plait/leave.sh' "'docker network rm blue red'"
    walk $guide '^## Remove'
    on h4 <<<'! { ovs-vsctl list open_vswitch; ovs-vsctl show; nft list tables; ls /etc/openvswitch /etc/docker; } | grep -E "plait|br-int|ssl:"'
    on h1 <<<'plait status --wait 60'
}

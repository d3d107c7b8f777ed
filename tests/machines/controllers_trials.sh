# shellcheck shell=bash
# The guide to hosts without an agent, word for word, and the remedies that its commands print.

guide=docs/how-to/controllers.md

all_trials() {
    the_hosts_are_prepared
    the_servers_join
    walk $guide '^## (Create|The server|Run)'
    commands_name_the_missing_agent
    the_script_runs_again_without_loss
    the_remedies_work
    a_frozen_relay_is_replaced
    a_reboot_opens_and_closes_nothing
    a_hundred_containers_outlast_power_cuts
    a_new_controller_is_learned
    the_first_controller_is_retired
    a_server_leaves
    a_new_manager_follows_the_remedies
    a_bare_server_follows_the_remedies
    an_encrypted_cluster_takes_the_server_with_an_agent
    a_cluster_without_encryption_takes_the_server
}

the_hosts_are_prepared() {
    offer_installer
    walk $guide '^## Install'
    on h5 <<<'sh install.sh'
    [ -z "$OWN_VALUES" ] || move_nics_to_bridges "$hosts"
    offer_compose 'h2 h4'
    pull_images 'h2 h4'
    start_bystanders 'h2 h4'
}

the_servers_join() {
    walk $guide '^## (Start|Add the)'
    ! grep "^warning" "$place/output" || fail "hosts that reach each other got a warning"
    copy_script h2
    copy_script h4
    refused h4 "$(cat "$place/h2/root/join.sh")" 'this server lacks 192.0.2.12'
    walk $guide '^### Run'
    bystanders_are_unchanged 'h2 h4'
}

commands_name_the_missing_agent() {
    local command
    for command in status 'group create stray' flows 'docker adopt --all' 'docker swarm'; do
        refused h2 "plait $command" 'this server has no agent'
    done
    on h2 <<<'! plait doctor >said; cat said; grep -q "this server has no agent" said; ! grep remedy: said'
    on h2 <<<"mkdir /var/lib/plait; plait group create stray 2>&1 | grep 'on a manager'"
    refused h2 'plait docker move' 'this server has no agent'
    on h2 <<<'rm -r /var/lib/plait'
    within 30 "the project's services meet by name" fetches 'http://192.0.2.12:8090/cgi-bin/fetch?api/large'
}

the_script_runs_again_without_loss() {
    pings_begin h4 'docker run --rm --network red alpine ping -i 0.1 red-web'
    on h2 <"$place/h2/root/join.sh"
    pings_end h4
    say "a new key replaces the former one"
    sed "$OWN_VALUES" <<<'plait host add h2 --underlay-address 192.0.2.12 --docker --replace' | on h1 | on h2
    on h1 <<<'plait status --wait 60'
}

paste_quoted() { # $1: host, $2: a message, $3: the first words of a command that it quotes
    local remedy
    remedy=$(grep -oE "'($3)[^']*'" <<<"$2" | sed -n "1s/'//gp") || fail "no remedy '$3' in: $2"
    say "the remedy on $1: $remedy" >&2
    on "$1" <<<"$remedy"
}

paste_remedy() { # $1: host, $2: a command that is refused there, $3: the host for the first command that it quotes [$1]
    local said
    said=$(on "$1" <<<"! $2" 2>&1) || fail "'$2' was not refused"
    paste_quoted "${3:-$1}" "$said" '(plait|docker|systemctl|apt-get|sh) '
}

the_remedies_work() {
    local create='docker network create -d plait --ipam-driver plait' start='docker run -d --rm --network old -p 8082:80 nginx'
    on h1 <<<'plait network create old --subnet 10.1.0.0/24'
    on h2 <<<"$create -o plait.network=old --subnet 10.1.0.0/24 old"
    paste_remedy h2 "$start" h1
    on h2 <<<"$start; $create -o plait.gateway=docker open
        docker run -d --rm --network open --label plait.groups=web -p 8081:80 nginx"
    within 30 "the isolated network is open" fetches http://192.0.2.12:8082/large
    within 30 "the chosen gateway is open" fetches http://192.0.2.12:8081/large
}

has_replaced_its_relay() { on h1 <<<'plait status | grep -q "relay for Docker hung"'; }

a_frozen_relay_is_replaced() {
    on h2 <<<'systemctl kill --kill-who=main --signal=STOP plait-docker-relay'
    within 120 "the status has the hang" has_replaced_its_relay
    on h1 <<<'plait status || true'
    on h2 <<<'docker run --rm --dns 169.254.169.253 --network red alpine wget -q -O /dev/null http://far.example/large'
}

a_reboot_opens_and_closes_nothing() {
    local host
    on h4 <<<'docker run -d --restart always --name red-web-4 --network red -p 8080:80 nginx'
    for host in h2 h4; do
        on $host <<<'docker run -d --restart always --name closed --network red --label plait.groups=web nginx'
        reboot_host $host
        within 120 "$host has its port and its egress" fetches "http://$(address_of $host):8080/cgi-bin/fetch?far.example/large"
        within 30 "$host serves the published service" fetches "http://$(address_of $host):8000/large"
        eventually $host 'docker exec closed ping -c 1 127.0.0.1'
        on $host <<<'! docker exec closed ping -c 1 -W 2 198.51.100.10'
    done
    bystanders_are_unchanged 'h2 h4'
    on h4 <<<'docker rm -f closed red-web-4'
    on h1 <<<'plait why red-web 198.51.100.10; plait status --wait 60'
}

a_hundred_containers_outlast_power_cuts() {
    # shellcheck disable=SC2016
    on h2 <<<'seq 100 199 | xargs -P 4 -I N docker run -d --restart unless-stopped --stop-signal KILL \
        --name crowd-N --network red -p 9N:80 nginx >/dev/null'
    the_crowd_answers
    the_server_returns_first
    the_controller_returns_first
    on h2 <<<'docker ps -aq --filter name=crowd- | xargs docker rm -f >/dev/null'
}

the_server_returns_first() {
    say "h1 and h2 lose their power, and h2 returns first"
    cut_power h1
    the_crowd_has_its_ports
    say "100 containers have their ports and their egress without a controller"
    cut_power h2
    power_on h2
    await_boot h2
    on h2 <<<'systemd-analyze blame | grep docker.service; docker inspect -f {{.State.Error}} crowd-199 | grep "no controller"'
    bystanders_are_unchanged h2
    power_on h1
    the_crowd_answers
}

the_controller_returns_first() {
    say "h2 and h1 lose their power, and h1 returns first"
    cut_power h2
    cut_power h1
    power_on h1
    await_boot h1
    power_on h2
    await_boot h2
    the_crowd_answers
}

the_crowd_runs() { [ "$(on h2 <<<'docker ps -q --filter name=crowd- --filter status=running' | wc -l)" = 100 ]; }

the_crowd_has_its_ports() { # By address, because a controller resolves the containers' names.
    local number
    for number in {100..199}; do
        within 30 "crowd-$number has its port and its egress" fetches "http://192.0.2.12:9$number/cgi-bin/fetch?198.51.100.10/large"
    done
}

the_crowd_answers() {
    within 600 "all containers run" the_crowd_runs
    on h1 <<<'plait status --wait 120'
    the_crowd_has_its_ports
    eventually h4 "docker run --rm --network red alpine sh -ec 'for n in $(echo {100..199}); do wget -qO- crowd-\$n; done'"
    say "100 containers answer at their published ports, and by name from h4"
}

a_new_controller_is_learned() {
    on h5 <<<"plait cluster join $(token --manager)"
    cp -a "$place/h1/etc/plait/pool" "$place/h5/etc/plait"
    pings_begin h4 'docker run --rm --network red alpine ping -i 0.1 red-web'
    walk $guide '^## Add a'
    eventually h1 'plait controller list | grep -E "^h5 +1 +2 "'
}

the_first_controller_is_retired() {
    local host red_web='http://192.0.2.12:8080/cgi-bin/fetch?far.example/large'
    walk $guide '^### Retire'
    on h1 <<<'plait status --wait 60'
    for host in h2 h4; do
        eventually $host '[ "$(ovs-vsctl get-manager -- get-controller br-int | xargs)" = "ssl:192.0.2.15:6640 ssl:192.0.2.15:6653" ]'
    done
    pings_end h4
    say "the switch and the relay find the new controller after a reboot"
    reboot_host h2
    within 120 "red-web has its port and its egress" fetches "$red_web"
    say "the first controller joins again"
    on h1 <<<'systemctl enable --now plait-controller'
    eventually h1 'plait controller list | grep -E "^h1 +1 +2 "'
    on h5 <<<'systemctl disable --now plait-controller'
    on h1 <<<'plait status --wait 60; plait controller retire h5'
}

a_server_leaves() {
    refused h4 'sh /etc/openvswitch/plait/leave.sh' "'docker network rm blue red shop_default'"
    walk $guide '^## Remove'
    bystanders_are_unchanged h4
    on h4 <<<'systemctl restart docker'
    eventually h4 '! { nft list tables; ip -o link; ss -ltnp | grep :8000 | sed s/^/plait/; systemctl list-units --all "plait-docker-dns*"; } | grep plait'
    bystanders_are_unchanged h4
    reboot_host h4
    bystanders_are_unchanged h4
    on h4 <<<'! { ovs-vsctl list open_vswitch; ovs-vsctl show; nft list tables; ls /etc/openvswitch /etc/docker; } | grep -E "plait|br-int|ssl:"'
    on h1 <<<'plait status --wait 60'
}

# -- h4 founds a cluster with the defaults, which encrypts, and h2 moves there.

add_h2=$(sed "$OWN_VALUES" <<<'plait host add h2 --underlay-address 192.0.2.12 --docker')

add_h2_on_h4() { # Print the command's messages, and copy its script.
    on h4 <<<"$add_h2 2>&1 >/dev/null" && cp "$place/h4/root/h2/join.sh" "$place/h2/root"
}

a_new_manager_follows_the_remedies() {
    on h4 <<<'plait cluster init'
    paste_remedy h4 "$add_h2" # It has no CA.
    paste_quoted h4 "$(on h4 <<<"! $add_h2" 2>&1)" systemctl
    add_h2_on_h4 | tee "$place/warning"
}

a_bare_server_follows_the_remedies() {
    local leave='sh /etc/openvswitch/plait/leave.sh'
    on h2 <<<'docker ps -aq | xargs docker rm -f; systemctl stop docker.socket docker'
    paste_remedy h2 "$leave" # Docker is stopped.
    paste_remedy h2 "$leave" # It has networks.
    paste_quoted h1 "$(on h2 <<<"$leave")" plait
    on h2 <<<'! nft list tables | grep plait'
    power_off h1

    [ -z "$OWN_VALUES" ] || on h2 <<<'ifdown br-ex'
    on h2 <<<'apt-get remove plait openvswitch-switch; rm -r /var/lib/apt/lists' # A provider's image has no lists.
    paste_remedy h2 'sh join.sh' # Open vSwitch is missing.
    on h2 <<<'systemctl stop openvswitch-switch ovs-vswitchd ovsdb-server'
    paste_remedy h2 'sh join.sh' # It is stopped.
    [ -z "$OWN_VALUES" ] || on h2 <<<'ifup br-ex'
    paste_remedy h2 'sh join.sh' # Plait is missing.
    on h2 <<<'systemctl stop docker.socket docker; sh join.sh; systemctl start docker'
}

an_encrypted_cluster_takes_the_server_with_an_agent() {
    local said
    eventually h4 'plait status | grep leave.sh'
    said=$(on h4 <<<'! plait status')
    echo "$said"
    paste_quoted h2 "$said" 'sh '
    paste_quoted h4 "$said" 'plait host delete'
    paste_quoted h4 "$said" 'plait cluster token' | on h2
    on_each 'h2 h4' 'plait status --wait 60'
    containers_meet encrypted
}

a_cluster_without_encryption_takes_the_server() {
    on h2 <<<'plait cluster leave'
    on h4 <<<'plait cluster leave --force'
    paste_quoted h4 "$(cat "$place/warning")" 'plait cluster init'
    within 60 "the controller is in the new cluster" add_h2_on_h4
    paste_quoted h2 "$(on h2 <<<'! sh join.sh' 2>&1)" ovs-vsctl # The agent has left its bridge.
    on h2 <<<'sh join.sh'
    on h4 <<<'plait status --wait 60'
    containers_meet plain
}

containers_meet() { # $1: the name of a new network
    local create="docker network create -d plait --ipam-driver plait -o plait.network=$1 --subnet 10.9.0.0/24 $1"
    on h4 <<<"$create; docker run -d --name server --network $1 nginx"
    on h2 <<<"$create"
    eventually h2 "docker run --rm --network $1 alpine ping -c 1 server"
    on h2 <<<"docker network rm $1"
    on h4 <<<"docker rm -f server; docker network rm $1"
}

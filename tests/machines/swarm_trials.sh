# shellcheck shell=bash
# The guide to swarms, word for word. Between its sections the trials only wait, and look at the result.

guide=docs/how-to/swarm.md

all_trials() {
    a_swarm_gets_plait
    the_stack_moves
    a_range_is_kept
    the_database_is_closed
    the_stack_moves_back
}

a_swarm_gets_plait() {
    local host docker
    docker=$(scripts/unpack sid docker.io docker-cli containerd)
    for host in $hosts; do
        cp packaging/install.sh "$place/$host/root"
        # The hosts have no registry.
        install -D -m 644 <(printf '[Service]\nEnvironment=DOCKER_SERVICE_PREFER_OFFLINE_IMAGE=1\n') \
            "$place/$host/etc/systemd/system/docker.service.d/offline.conf"
    done
    on_each "$hosts" 'apt-get install docker.io >/dev/null 2>&1; systemctl stop docker.socket docker containerd'
    for host in $hosts; do
        cp -r --remove-destination "$docker"/usr/{bin,sbin} "$place/$host/usr"
    done
    on_each "$hosts" 'systemctl start docker; docker version --format {{.Server.Version}}'
    pull_images "$hosts"
    for host in $hosts; do pull_postgres "$host"; done
    on h1 <<<"docker swarm init --advertise-addr $(address_of h1) \
        --default-addr-pool 10.99.0.0/16 --default-addr-pool-mask-length 22 >/dev/null"
    on h2 <<<"docker swarm join --token $(on h1 <<<'docker swarm join-token -q worker') $(address_of h1)"
    start_bystanders "$hosts"
    on h1 <<<'sh install.sh init'
    on h2 <<<"sh install.sh join $(token)"
}

has_all_tasks_in() { # $1: a network
    local host
    [ "$(for host in $hosts; do on "$host" <<<"docker ps -q --filter network=$1"; done | wc -l)" = 5 ] &&
        on h1 <<<'! docker service inspect shop_web shop_blog shop_db | grep -q "\"updating\""'
}

deployed() { # $1: sections of the guide, $2: the stack's internal network after them
    walk $guide "$1"
    within 300 "all tasks run in $2" has_all_tasks_in "$2"
}

request() { echo "docker exec \$(docker ps -q --filter name=shop_$1) busybox timeout 3 wget -qO- http://$2/"; }

has_its_settings() { # $1: the internal network, as an overlay or on Plait
    local host=h1
    [ -n "$(on h1 <<<'docker ps -q --filter name=shop_db')" ] || host=h2
    eventually $host "$(request blog 198.51.100.10)"
    on $host <<<"$(request db 127.0.0.1:5432); ! $(request db 198.51.100.10)"
    eventually h2 "docker run --rm --network $1 alpine ping -c 1 tasks.db | grep 'from 10[.]20[.]0[.]'"
}

the_stack_moves() {
    deployed '^## Begin' shop_back
    has_its_settings shop_back
    deployed '^## (Prepare|Move)' shop_plait_back
    walk $guide '^### Compare'
    has_its_settings shop_plait_back
    on h1 <<<'docker network inspect shop_plait | grep -F 10.99.252.0/22'
    bystanders_are_unchanged "$hosts"
    eventually h1 "$(request blog db:5432)"
    eventually h2 "$(request blog db:5432)"
    on h1 <<<'plait status --wait 60'
}

a_range_is_kept() {
    on h1 <<<'docker network create -d plait:swarm --ipam-driver plait:swarm --attachable \
        --subnet 10.30.0.0/24 --ip-range 10.30.0.128/28 --gateway 10.30.0.254 ranged'
    on h2 <<<'docker run --rm --network ranged alpine ip route | grep "src 10.30.0.1[2-4][0-9]"'
    eventually h1 'docker network rm ranged'
}

the_database_is_closed() {
    local host
    deployed '^## Restrict' shop_plait_back
    for host in $hosts; do
        eventually "$host" "! $(request blog db:5432)"
        eventually "$host" "$(request web db:5432)"
    done
    walk $guide '^## Verify'
    eventually h1 'plait status -o json | grep swarm-ingress-unfiltered'
    deployed '^## Keep' shop_plait_back
    for host in $hosts; do
        within 60 "$host publishes the site" on_wire curl -fsS --noproxy '*' -m 3 "http://$(address_of "$host")/"
    done
    say "a task has seen the client's own address"
    for host in $hosts; do
        # shellcheck disable=SC2016
        on "$host" <<<'docker exec $(docker ps -q --filter name=shop_web) busybox netstat -tn'
    done | grep -F '192.0.2.1:'
    eventually h1 '! plait status -o json | grep swarm-ingress-unfiltered'
    on h1 <<<'plait status --wait 60'
}

the_stack_moves_back() {
    deployed '^## Take' shop_back
    walk $guide '^## Remove'
    eventually h2 "$(request blog tasks.db:5432)"
    eventually h1 '! plait network list | grep docker-'
    bystanders_are_unchanged "$hosts"
    on h1 <<<'plait status --wait 60'
}

# shellcheck shell=bash
# A new user's way through the manual. Only the pages change Plait, and they show what their commands print here.
# The trials supply the world around it: images, visitors, a CA, a laptop and a power cut. They follow each other.

all_trials() {
    plait_is_installed
    the_shop_is_split
    the_shop_gets_https
    the_shop_is_closed
    a_laptop_reads_the_orders
    a_blocked_connection_is_found
    the_manager_dies
    the_former_manager_returns
    plait_is_upgraded
    the_shop_is_prepared_for_deployments
    the_shop_is_deployed_ten_times
    a_ci_user_deploys_with_variables
    plait_is_removed
    the_first_tutorial_is_followed
    a_running_bridge_is_adopted
    a_server_reboots
    the_adoption_is_undone
    the_switch_is_upgraded_without_its_agent
    the_guides_build_on_it
}

visit() { # $1: host, $2: path; the others: options of curl
    ip netns exec "$far" curl -fsm 10 --noproxy '*' --cacert "$place/pebble-root.crt" \
        --resolve "shop.example.com:443:$(address_of "$1")" "https://shop.example.com$2" "${@:3}"
}

is_paid() { [[ $(visit h1 "/api/orders/$1") == *'"paid"'* ]]; }

a_visitor_buys() { # at both proxies; an order passes all five services and the payment provider
    local host order
    for host in $hosts; do
        within 90 "the shop answers at $host" quietly visit "$host" /api/orders/1
        order=$(visit "$host" /api/orders -d coffee | tr -s ' ,' ' ' | cut -d ' ' -f 2)
        within 30 "order $order is paid" is_paid "$order"
    done
}

before_move() { # $1: host; containerd's store gives an unchanged build a new id, and forgets the image of its containers
    [ "$1" = "$ubuntu_host" ] || return 0
    say "$1 builds the shop's images again"
    on "$1" <<'END'
for image in shop-api shop-worker; do
    before=$(docker image inspect -f '{{.Id}}' $image)
    echo "FROM $image" | docker build --quiet --tag $image -
    [ "$(docker image inspect -f '{{.Id}}' $image)" != "$before" ]
done
END
}

routes_for_no_neighbour() { # $1: host; a neighbour's datagram to Docker's bridge arrives at it, and is not forwarded
    local nft=(ip netns exec "$run-$1" nft) hook
    "${nft[@]}" add table ip probe
    for hook in prerouting postrouting; do
        "${nft[@]}" "add chain ip probe $hook { type filter hook $hook priority -400; ip daddr 172.17.0.2 udp dport 9 counter; }"
    done
    on_wire ip route replace 172.17.0.0/16 via "$(address_of "$1")"
    within 30 "$1 receives the neighbour's datagram" on_wire bash -c \
        "echo >/dev/udp/172.17.0.2/9; ${nft[*]} list chain ip probe prerouting | grep -q 'packets [1-9]'"
    [[ $("${nft[@]}" list chain ip probe postrouting) == *'packets 0 '* ]] ||
        fail "$1 routes for a neighbour: $("${nft[@]}" list ruleset)"
    "${nft[@]}" delete table ip probe
}

plait_is_installed() {
    say "h1 runs a container already, and h2 has no Docker"
    local host
    offer_caddy "$hosts"
    on h1 <<<'apt-get install docker.io >/dev/null 2>&1'
    pull_images h1
    on h1 <<<'docker run -d --name before nginx'
    routes_for_no_neighbour h1
    for host in $hosts; do cp packaging/install.sh "$place/$host/root"; done
    walk docs/how-to/install.md '^## Install from a checkout|^## Verify it'
    routes_for_no_neighbour h1
    [ -z "${DOCKERD:-}" ] || replace_docker h2
    has_ubuntus_programs h2
    pull_images h2
    pack_shop
    pull_shop "$hosts"
}

the_shop_is_split() {
    walk docs/tutorial/shop.md '^## [1-4]'
    walk docs/how-to/compose.md '^## Verify it'
    before_move h2
    on h2 <<'END'
[ "$(docker image inspect "$(docker inspect -f '{{.Image}}' shop-api-1)")" = '[]' ]
cd shop; plait docker move; docker restart shop-worker-1
docker exec shop-worker-1 getent hosts db
! plait status | grep -i image
END
    routes_for_no_neighbour h1
}

the_shop_gets_https() {
    start_pebble "$hosts"
    OWN_VALUES=$with_pebble walk docs/how-to/https.md '^## Set up the proxy'
    a_visitor_buys
    walk docs/how-to/https.md '^## Verify it'
}

the_shop_is_closed() {
    refused h2 'plait suggest --compose shop --for 1s' 'run this on h1'
    OWN_VALUES='s/--for 1h/--for 40s/' walk docs/how-to/suggest.md '^## 1' &
    local recording=$!
    while kill -0 $recording 2>/dev/null; do a_visitor_buys; sleep 3; done
    wait $recording
    walk docs/how-to/suggest.md '^## [2-4]'
    walk docs/how-to/expectations.md '^## Expectations'
    a_visitor_buys
    refused h2 'docker exec shop-api-1 curl -sSm 3 http://198.51.100.10/' 'curl: (28)'
}

the_laptop_reads_an_order() { on_laptop 'psql "postgresql://shop:example@db/shop?connect_timeout=5" -c "table orders"' | grep tea; }

a_laptop_reads_the_orders() {
    walk docs/how-to/devices.md '^## Add a device'
    hand_over_to_the_laptop
    walk docs/how-to/devices.md '^## Connect the laptop|^## Reach the database'
    eventually h1 'plait device list | grep -w connected' # The agent polls for handshakes.
    walk docs/how-to/devices.md '^## Verify it'
}

a_blocked_connection_is_found() {
    local request='docker exec shop-worker-1 curl -fsSm 3 http://api:8000/api/health'
    refused h2 "$request" 'curl: (28)'
    walk docs/how-to/troubleshooting.md "^## A can't reach B"
    walk docs/how-to/why.md '^## Between|^## Allow it'
    on h2 <<<"$request"
    walk docs/how-to/why.md '^## Close it|^## To a server|^## From the internet|^## Who'
    refused h2 "$request" 'curl: (28)'
}

the_manager_dies() {
    say "h1 loses its power"
    cut_power h1
    eventually h2 'plait status 2>&1 | grep -E "^h1 +dead"'
    # Gossip is quicker than the agent's watch of the store, and until that breaks the time ends in "or earlier".
    eventually h2 'plait status 2>&1 | grep "is unreachable since .* UTC$"'
    walk docs/how-to/troubleshooting.md '^## The store is unreachable'
    ! grep 'only h1 has' "$place/output" || fail "the status denies the copy that h2 has"
    walk docs/how-to/backup.md '^## Recover from a dead manager'
}

nothing_is_restarting() { on "$1" <<<'[ -z "$(docker ps -q --filter status=restarting)" ]'; }

the_former_manager_returns() {
    boot h1
    eventually h1 'docker exec shop-db-1 sh -c :'
    routes_for_no_neighbour h1
    TOKEN=$(token_of h2) walk docs/how-to/backup.md '^### If the lost manager returns'
    within 90 "Docker has restarted the worker, which exits without Redis" nothing_is_restarting h2
    a_visitor_buys
    on_laptop 'wg-quick down ./ana.conf'
    OWN_VALUES='/group create/d' walk docs/how-to/devices.md '^## Add a device'
    hand_over_to_the_laptop
    walk docs/how-to/devices.md '^## Connect the laptop'
    the_laptop_reads_an_order
}

plait_is_upgraded() {
    local host before running='docker inspect -f {{.State.StartedAt}} $(docker ps -q)'
    before=$(on_each "$hosts" "$running" | sort)
    on_each "$hosts" 'rm plait_*.deb'
    pack_newer_package "$place"
    for host in $hosts; do cp "$place"/plait_*.deb "$place/$host/root"; done
    walk docs/how-to/dump.md '^## Dump' h1 h2
    walk docs/how-to/upgrade.md '^# Upgrade Plait' &
    local upgrade=$!
    while kill -0 $upgrade 2>/dev/null; do
        is_paid 1 || fail "a request has failed during the upgrade"
        sleep 0.5
    done
    wait $upgrade
    on_each "$hosts" 'dpkg-query -W plait | grep "\.1$"'
    [ "$(on_each "$hosts" "$running" | sort)" = "$before" ] || fail "a container was restarted"
    a_visitor_buys
    the_laptop_reads_an_order
}

the_shop_is_prepared_for_deployments() {
    walk docs/how-to/deploy.md '^## 1'
    # Without a registry, each version is built on the first one's image.
    on_each "$hosts" 'docker tag shop-api shop-base
        cp -r /usr/share/doc/plait/examples/shop source; cp shop/compose.override.yaml shop/nginx.conf source
        printf "FROM shop-base\nCOPY . /app/\n" >source/app/Dockerfile
        cd shop; docker compose up --wait'
    eventually h1 'docker exec shop-web-1 getent hosts api.plait.internal | grep -wF "$(plait service show api | grep -oPm 1 "^addresses +\K[0-9.]+")"'
    a_visitor_buys
}

visitors_order() { # at proxy $1 until there is the file `enough`; each request leaves its status
    local why='%{errormsg} (TCP %{time_connect} s, TLS %{time_appconnect} s, all %{time_total} s)\n'
    while [ -d "$place" ] && [ ! -e "$place/enough" ] && kill -0 $$ 2>/dev/null; do
        visit "$1" /api/orders -d tea -o /dev/null -w '%{http_code}\n%{onerror}%{stderr}'"$(date +%T) at $1: $why" || true
        sleep 0.2
    done >>"$place/requests"
}

deploy() { # $1: the version, $2: its migration, $3: the exit status of the guide's commands on both hosts
    local page=docs/how-to/deploy.md line
    say "version $1 is deployed from fresh folders on both hosts at once"
    read -r line _ < <(next_commands $page '^## 2' 0)
    on_each "$hosts" "echo '$2' >source/app/migrations/1$1.sql
        rm -r shop; cp -r source shop; echo DB_PASSWORD=example >shop/.env
        status=0; DOCKER_BUILDKIT=0 sh -ec '$(block $page "$line")' >deployed 2>&1 || status=\$?
        [ \$status = $3 ] || { cat deployed; exit 1; }"
}

the_shop_is_deployed_ten_times() {
    local host version before visitors=() running='docker inspect -f {{.Name}}{{.State.StartedAt}} $(docker ps -q)'
    rm -f "$place/enough" "$place/requests"
    for host in $hosts; do
        visitors_order "$host" &
        visitors+=($!)
    done
    for version in {01..10}; do
        if [ "$version" = 04 ]; then
            before=$(on_each "$hosts" "$running" | sort)
            deploy "$version" 'DROP TABLE absent' 1
            [ "$(on_each "$hosts" "$running" | sort)" = "$before" ] || fail "a failed migration has replaced a container"
            on_each "$hosts" 'grep "absent.* does not exist" deployed; rm source/app/migrations/104.sql'
            continue
        elif [ "$version" = 07 ]; then
            on_each "$hosts" 'sed -i "/^services:/a\\  mailer: {image: shop-base, command: [sleep, 1d], restart: always, networks: [front]}" source/compose.yaml'
            walk docs/how-to/deploy.md '^## Add a service'
        fi
        deploy "$version" "ALTER TABLE orders ADD v$version int" 0
        on_each "$hosts" "cd shop; docker compose exec -T api cat /app/migrations/1$version.sql"
    done
    touch "$place/enough"
    wait "${visitors[@]}"
    say "the statuses of the requests:"$'\n'"$(sort "$place/requests" | uniq -c)"
    [ "$(sort -u "$place/requests")" = 201 ] || fail "a request has failed during a deployment"
    [[ $(visit h1 /api/orders/1) == *'"v10"'* ]] || fail "the last migration has not run"
    on h2 <<<'docker exec shop-mailer-1 curl -fsSm 10 http://example.com/'
    refused h2 'docker exec shop-mailer-1 curl -sSm 3 http://web/' 'curl: (28)'
    walk docs/how-to/deploy.md '^## Verify it|^## Run a job|^## Undo it'
    on_each "$hosts" 'sed -i /mailer/d shop/compose.yaml; cd shop; plait docker move --no-start --remove-orphans'
    on h2 <<<'! docker ps -a | grep mailer'
    # A host reports its containers a few seconds late.
    eventually h2 'plait application show shop >shown && ! grep mailer shown'
}

a_ci_user_deploys_with_variables() {
    say "on h2, a user with sudo-rs deploys the project 'staging' from a folder that is named like the shop"
    local before
    before=$(on h2 <<<'plait application show shop')
    grep '^ci ALL=' docs/how-to/deploy.md >"$place/h2/root/sudoers"
    on h2 <<'END'
useradd --create-home --groups docker ci
install -D -t ~ci/shop /usr/share/doc/plait/examples/shop/deploy.sh
cd ~ci/shop
echo 'services:
  api: {image: nginx, stop_signal: SIGKILL, environment: {PASSWORD: "${PASSWORD:?}"}, healthcheck: {test: echo, interval: 1s}}
  migrate: {image: nginx, command: echo, profiles: [jobs]}' >compose.yaml
chown -R ci .
export COMPOSE_PROJECT_NAME=staging PASSWORD=$'a $ecret, with\nTWO=lines'
runuser -u ci sh deploy.sh 2>&1 | grep -E 'sudo.*(authentication is required|afraid)'
install -D -m 440 /root/sudoers /etc/sudoers.d/plait
runuser -u ci sh deploy.sh
[ "$(docker compose exec -T api sh -c 'echo "$PASSWORD"')" = "$PASSWORD" ]
docker network inspect -f '{{.Driver}}' staging_default | grep -x plait
plait application show staging | grep '^api .*h2'
journalctl -t sudo -t sudo-rs | grep COMMAND=
[ "$(journalctl -t sudo -t sudo-rs | grep -c ecret)" = 0 ]
plait docker move --undo
docker compose down
END
    [ "$(on h2 <<<'plait application show shop')" = "$before" ] || fail "the deployment of 'staging' has changed the shop"
}

plait_is_removed() { # h2 is the manager by now.
    walk docs/how-to/devices.md '^## Remove it'
    walk docs/how-to/suggest.md '^## Undo it'
    on h2 <<<'docker exec shop-worker-1 curl -fsSm 10 http://198.51.100.10/'
    walk docs/how-to/compose.md '^## Move it back'
    walk docs/how-to/https.md '^## Remove the proxy'
    walk docs/how-to/uninstall.md '^# Remove a host|^## Remove the whole cluster' h1 h2
    on h1 <<<'systemctl restart docker' # as `leave` has asked
    routes_for_no_neighbour h1
    say "the shop has its orders, on hosts without Plait"
    eventually h1 'curl -fs http://localhost:8080/api/orders/1 | grep tea'
    on_each "$hosts" '! { ip netns list; ip -br link; nft list ruleset; ls -I plait-etcd /etc /var/lib shop; } | grep -E "plait|br-int"'
    walk docs/tutorial/shop.md '^## 5'
}

the_first_tutorial_is_followed() {
    walk docs/reference/installation.md '^## Install by hand'
    walk docs/tutorial/two-servers.md '^### Publish a web server|^### Verify it'
    within 60 "a visitor is served" fetches http://192.0.2.11/large
}

site_on() { # $1: a driver; the site's process is its first one, and serves a visitor in a network of this driver
    on h1 <<<"docker inspect -f {{.State.StartedAt}} site | cmp - started; docker network inspect -f {{.Driver}} proxy | grep -x $1"
    within 30 "a visitor is served by the site" fetches http://192.0.2.11:8090/large
}

a_running_bridge_is_adopted() {
    walk docs/how-to/adopt.md '^## Before you begin'
    on h1 <<<'docker inspect -f {{.State.StartedAt}} site >started'
    site_on bridge
    walk docs/how-to/adopt.md '^## Adopt networks|^## Let a second host join'
    site_on plait
    routes_for_no_neighbour h1
}

a_server_reboots() {
    say "h2 reboots, loses what only its kernel had, and forwards as before"
    local before forwarding='iptables -S FORWARD | head -n 1; sysctl net.ipv4.ip_forward'
    before=$(on h2 <<<"$forwarding")
    on h2 <<<'nft add table inet unsaved; sysctl -qw net.ipv4.ip_default_ttl=99'
    reboot_host h2
    on h2 <<<'[ "$(sysctl -n net.ipv4.ip_default_ttl)" = 64 ] && ! nft list tables | grep unsaved'
    eventually h2 'docker exec two ping -c 1 -W 1 one'
    on h2 <<<'plait status --wait 60'
    [ "$(on h2 <<<"$forwarding")" = "$before" ] || fail "h2 had '$before', and has '$(on h2 <<<"$forwarding")'"
    routes_for_no_neighbour h2
    within 60 "a visitor is served" fetches http://192.0.2.11/large
}

the_adoption_is_undone() { # h2 has rebooted meanwhile.
    on h2 <<<'docker run --rm --network proxy alpine ping -c 1 site'
    OWN_VALUES='/ rm /d' walk docs/how-to/adopt.md '^## Undo it'
    site_on bridge
    OWN_VALUES='/--undo/d' walk docs/how-to/adopt.md '^## Undo it'
}

the_switch_is_upgraded_without_its_agent() {
    say "Open vSwitch's package is installed again on h2, whose agent is stopped"
    on h2 <<'END'
one=$(docker exec two ping -c 1 one | sed -n '1s/.*(\(.*\)).*/\1/p')
systemd-run --unit pinger -p StandardOutput=truncate:/root/pings \
    nsenter -n -t "$(docker inspect -f '{{.State.Pid}}' two)" ping -D -i 0.02 "$one"
systemctl stop plait-agent
before=$(pidof ovs-vswitchd)
apt-get install --reinstall openvswitch-switch openvswitch-common
[ "$(pidof ovs-vswitchd)" != "$before" ]
docker exec two sh -c "for try in $(echo {1..30}); do ping -c 1 -W 1 $one && exit; done; false"
[ "$(systemctl is-active plait-agent)" = inactive ]
systemctl kill --signal INT pinger
systemctl start plait-agent
started=$(date +%s.%N -d "$(systemctl show --value --timestamp=us -p ExecMainStartTimestamp ovs-vswitchd)")
awk -F '[][]' -v started="$started" '/bytes from/ { if (last && $2 - last > pause) { pause = $2 - last; end = $2 }; last = $2 }
    END { printf "traffic paused for %.2f s, and returned %.2f s after the switch had started\n", pause, end - started }' /root/pings
plait status --wait 60
END
}

the_guides_build_on_it() {
    pull_postgres h1
    walk docs/tutorial/two-servers.md '^### Add a second network'
    walk docs/how-to/security-groups.md '^## Restrict access|^## Verify it|^## Undo it'
    walk docs/how-to/load-balancer.md '^## Balance containers'
    walk docs/tutorial/two-servers.md '^### Clean up'
    on h1 <<<'plait status --wait 60'
}

# shellcheck shell=bash
# The shop over a manager and a confined host. The trials follow each other.

guide=docs/how-to/confine.md

all_trials() {
    the_shop_runs_on_the_manager
    a_confined_host_joins
    it_gets_its_services
    the_shop_is_served
    it_grants_itself_nothing
    it_is_released_and_confined_again
    it_deploys_a_new_version
    it_works_without_the_manager
    the_manager_recovers
    the_confined_host_has_no_copy
}

an_order_is_paid() { # It passes web and api on h2, db and cache on h1, and the worker on h2.
    local url=http://192.0.2.12:8080/api/orders order curl=(ip netns exec "$far" curl -fsm 10 --noproxy '*')
    within 120 "the shop answers" quietly "${curl[@]}" $url -d tea
    order=$("${curl[@]}" $url -d coffee | tr -s ' ,' ' ' | cut -d ' ' -f 2)
    is_paid() { [[ $("${curl[@]}" "$url/$order") == *'"paid"'* ]]; }
    within 90 "order $order is paid" is_paid
}

nothing_is_refused() {
    on h1 <<<'plait status --wait 90 | tee status; grep -q "all is well" status && ! grep "may not" status'
    on h1 <<<'plait audit'
}

h2_is_confined() {
    on h1 <<<'plait cluster status | grep "^h2 .* confined"'
    refused h2 'plait group create mine' 'run this on a manager'
}

the_shop_runs_on_the_manager() {
    offer_caddy h1
    on_each "$hosts" 'apt-get install docker.io ./plait_*.deb >installed 2>&1 || { cat installed; exit 1; }'
    on h1 <<<'plait cluster init'
    pull_images "$hosts"
    pack_shop
    pull_shop "$hosts"
    follow docs/tutorial/shop.md '^## [12]'
}

a_confined_host_joins() {
    refused h2 "plait cluster join $(on h1 <<<'plait cluster token --confined h3 -q')" "add --name h3"
    TOKEN=$(on h1 <<<'plait cluster token --confined h2 -q') walk $guide '^## Add a confined host'
    h2_is_confined
}

it_gets_its_services() {
    walk $guide '^## Place'
}

the_shop_is_served() {
    walk $guide '^## Verify it|^## Grant other'
    an_order_is_paid
    start_pebble h1
    OWN_VALUES=$with_pebble follow docs/how-to/https.md '^## Set up the proxy' h1
    within 90 "the proxy on h1 serves the site of h2" ip netns exec "$far" curl -fsm 10 --noproxy '*' \
        --cacert "$place/pebble-root.crt" --resolve shop.example.com:443:192.0.2.11 https://shop.example.com/api/orders/1
    on h1 <<<'plait connectivity-test >tested || { cat tested; exit 1; }; grep "h2 takes no part: it is confined" tested'
    nothing_is_refused
}

it_grants_itself_nothing() {
    h2_is_confined
    refused h2 'cd shop; plait docker move --add db' "plait application place shop db h1 h2"
    refused h2 'cd shop; SHOP_HOST=bank.example.com plait docker move' "--site bank.example.com"
    refused h2 'plait host confine h2 --undo' 'run this on a manager'
    refused h2 'plait proxy setup' 'confined host h2'
    refused h2 'docker network create own >/dev/null; plait docker adopt own' "is not granted network 'own'"
    refused h2 'plait cluster leave' 'plait docker adopt --undo shop_back shop_front'
    say "a container has no name for h1 until the printed command has run"
    on h2 <<<'docker network rm own; docker run -d --name extra --network shop_back nginx'
    eventually h1 'plait status | grep "^confinement h2.*extra"'
    on h1 <<<'! docker exec shop-db-1 getent hosts extra'
    on h1 <<<"plait status | tee /dev/stderr | grep ^confinement | grep -o \"plait host confine [^']*\" | sh -e"
    eventually h1 'docker exec shop-db-1 getent hosts extra'
    nothing_is_refused
}

it_is_released_and_confined_again() {
    pings_begin h2 'docker exec extra ping -i 0.1 db'
    walk $guide '^## Release'
    on h2 <<<'plait group create mine; plait group delete mine'
    walk $guide '^## Confine an existing'
    grep -E '^host +shop_back +extra ' "$place/output"
    pings_end h2
    h2_is_confined
    on h2 <<<'docker rm -f extra'
    nothing_is_refused
}

it_deploys_a_new_version() {
    local page=docs/how-to/deploy.md
    OWN_VALUES='/^plait rule/d; /^plait group/d; /^docker restart/d' follow $page '^## 1'
    on h2 <<<'docker restart shop-web-1'
    on h1 <<<'plait group create backend --container shop/api --container shop/worker --container shop/migrate
        plait rule add backend --port 8000/tcp
        plait group create open --container shop/cache --container shop/web; plait rule add open --port 1-65535/tcp
        plait group create db --container shop/db; plait rule add db --port 5432/tcp --group backend --wait'
    on h1 <<<'plait application place shop migrate h1 h2'
    on_each "$hosts" 'docker tag shop-api shop-base; printf "FROM shop-base\nCOPY . /app/\n" >shop/app/Dockerfile'
    OWN_VALUES='1i export DOCKER_BUILDKIT=0' follow $page '^## 2'
    an_order_is_paid
    nothing_is_refused
}

it_works_without_the_manager() {
    say "h1 believes new containers of h2 while the store is down"
    on h1 <<<'systemctl stop plait-manager plait-etcd'
    on h2 <<<'cd shop; docker compose up -d --force-recreate'
    an_order_is_paid
    say "h1 loses its power, and h2 reboots"
    cut_power h1
    reboot_host h2
    within 90 "nginx on h2 answers" quietly ip netns exec "$far" curl -fsm 5 --noproxy '*' http://192.0.2.12:8080/
    boot h1
    an_order_is_paid
    nothing_is_refused
}

the_manager_recovers() {
    say "h1 loses its store, and h2 stays confined"
    on h1 <<<'systemctl stop plait-etcd; rm -r /var/lib/plait-etcd/data; plait cluster recover'
    nothing_is_refused
    h2_is_confined
    on h2 <<<'cd shop; docker compose up -d --force-recreate'
    an_order_is_paid
    nothing_is_refused
}

the_confined_host_has_no_copy() {
    say "h2 reads no secrets, and h1 says that it has the only copy"
    on h2 <<<'plait status --wait 90; plait ps | grep shop-api; [ ! -e /var/lib/plait/standby/current.dump ]'
    refused h2 'plait export' 'run this on a host that is not confined'
    on h1 <<<'plait status | tee /dev/stderr | grep "a confined host keeps no standby copy"'
}

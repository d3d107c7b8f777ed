# shellcheck shell=bash
# HTTPS by host name, on both kinds of hosts. It needs h1 and h2 with Docker's network `web`, and free ports 80 and 443.
# Pebble on far.example is the CA, so the how-to's set-up gets `--ca`. The DNS sends all challenges to h1.

acme_host=far.example
with_pebble="s|^plait proxy setup .*|& --ca https://$acme_host:14000/dir --ca-file pebble.crt|"

a_name_is_served_by_https() {
    scripts/setup pebble:pebble openssl:openssl faketime:faketime
    offer_caddy 'h1 h2'
    start_pebble 'h1 h2'
    stop_the_shop
    OWN_VALUES=$with_pebble follow docs/how-to/https.md '^## Set up the proxy|^## Set up a site'
    within 60 "both proxies serve the name" both_proxies_answer
    say "h1 reboots, and is set up a second time"
    reboot_host h1
    within 120 "both proxies serve the name again" both_proxies_answer
    on h1 <<<'plait proxy setup; ! systemctl is-active --quiet caddy'
    say "Caddy restarts on h2 while the agent is stopped"
    on h2 <<<'systemctl stop plait-agent; systemctl restart plait-proxy'
    within 30 "h2 serves without its agent" proxy_answers h2
    on h2 <<<'systemctl start plait-agent'
    [ "$(grep -c 'Issued certificate' "$place/pebble.log")" = 2 ] || fail "each proxy is to order one certificate"
    ! grep 'set INVALID' "$place/pebble.log" || fail "a challenge has failed"
    follow docs/how-to/https.md '^## Remove the proxy'
    on_each 'h1 h2' 'plait proxy remove --purge; ! find /etc /run /var/lib -maxdepth 4 -name "plait-proxy*" | grep .'
    on h2 <<<'docker rm -f shop-1'
    stop_process pebble
    start_the_shop
}

stop_the_shop() { # The tutorial's shop has port 80 of every host.
    on h2 <<<'docker stop two'
    eventually h1 '! plait published | grep -w shop'
}

start_the_shop() {
    on h2 <<<'docker start two'
    within 120 "the tutorial's shop is back" fetches http://192.0.2.11/large
}

https_alone() { # On fresh hosts.
    follow docs/reference/installation.md '^## Install by hand'
    pull_images 'h1 h2'
    follow docs/tutorial/two-servers.md '^### Publish a web server'
    a_name_is_served_by_https
}

start_pebble() { # $1: the hosts that get its certificate
    # The clocks of emulated hosts are behind.
    faketime -f -1d openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$acme_host \
        -addext subjectAltName=DNS:$acme_host -keyout "$place/pebble.key" -out "$place/site/pebble.crt" 2>/dev/null
    cat >"$place/pebble.json" <<END
{"pebble": {"listenAddress": "198.51.100.10:14000", "managementListenAddress": "198.51.100.10:15000", "httpPort": 80,
    "tlsPort": 443, "certificate": "$place/site/pebble.crt", "privateKey": "$place/pebble.key"}}
END
    ip -n "$far" link set lo up
    in_background pebble ip netns exec "$far" env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 \
        pebble -config "$place/pebble.json" -dnsserver 192.0.2.1:53
    within 20 "Pebble answers" ip netns exec "$far" curl -sf --noproxy '*' --cacert "$place/site/pebble.crt" \
        -o "$place/pebble-root.crt" "https://$acme_host:15000/roots/0" --resolve $acme_host:15000:198.51.100.10
    on_each "$1" 'curl -sO far.example/pebble.crt'
}

offer_caddy() { # $1: hosts; add this machine's release of the package to their repositories
    mkdir -p "$place/caddy"
    (cd "$place/caddy" && apt-get -qq download caddy libnss3-tools libnss3 libnspr4 && tar cf ../site/caddy.tar ./*.deb)
    on_each "$1" 'apt-get install curl >/dev/null </dev/null; cd /var/local/packages
        curl -s far.example/caddy.tar | tar x; apt-ftparchive packages . >Packages; apt-get update'
}

proxy_answers() { # $1: host
    ip netns exec "$far" curl -sm $((10 * slower)) --noproxy '*' --cacert "$place/pebble-root.crt" \
        --resolve "shop.example.com:443:$(address_of "$1")" https://shop.example.com/large | cmp -s - "$place/site/large"
}

both_proxies_answer() { proxy_answers h1 && proxy_answers h2; }

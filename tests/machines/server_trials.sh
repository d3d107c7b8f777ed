# shellcheck shell=bash
# The first user's guides in their order, with the reader's own applications: Traefik, a blog and notes in server/.
# The trials adopt the first server, add the second despite a clashing subnet, deploy twice, apply suggested rules, paste a
# remedy of `plait why`, recover from a dead manager, and remove Plait.

all_trials() {
    the_servers_run_applications
    the_server_is_adopted
    a_host_is_added
    the_notes_are_deployed_twice
    the_notes_are_closed
    a_blocked_job_is_found
    the_manager_dies_and_returns
    all_is_undone
}

visit() { ip netns exec "$far" curl -fsm 10 --noproxy '*' -H "Host: $1.example.com" "http://192.0.2.11/${2:-}" "${@:3}"; }

shows() { [ "$(visit notes)" = "$1 milk" ] && quietly visit blog large; }

serves() { within 90 "version $1 shows the note, and the blog answers" shows "$1"; }

starts() { on h1 <<<'docker inspect -f {{.Name}}{{.State.StartedAt}} $(docker ps -q) | sort'; }

the_servers_run_applications() {
    local host traefik
    traefik=$(PATH=$PATH:.venv/traefik/bin command -v traefik) || fail "traefik is missing: 'make proxies' installs it"
    on h1 <<<'apt-get install docker.io >/dev/null 2>&1'
    on h2 <<<'apt-get install docker.io docker-cli >/dev/null 2>&1'
    pull_images "$hosts"
    pack_shop
    pull_shop "$hosts"
    tar chf "$place/h1/root/traefik.tar" -C "${traefik%/*}" traefik -C / lib64/ld-linux-x86-64.so.2
    for host in $hosts; do cp -r packaging/install.sh tests/machines/server/* "$place/$host/root"; done
    on_each "$hosts" 'docker tag shop-api python; cp -r notes source; cd notes; DOCKER_BUILDKIT=0 docker compose build -q'
    on h1 <<'END'
docker import --change 'ENTRYPOINT ["/traefik"]' traefik.tar traefik
docker network create proxy
for project in edge notes; do docker compose --project-directory $project up -d --wait; done
END
    # Docker gives this network the subnet that `proxy` has on h1.
    on h2 <<<'docker network create other; docker run -d --name other --network other -p 8090:80 nginx'
    within 60 "a visitor writes a note" visit notes '?milk'
}

the_server_is_adopted() {
    local before
    before=$(starts)
    on h1 <<<'sh install.sh init; plait docker adopt --all --dry-run; plait docker adopt --all; plait status --wait 60'
    serves 1
    [ "$(starts)" = "$before" ] || fail "a container was restarted"
}

a_host_is_added() {
    on h2 <<<"sh install.sh join $(token)"
    refused h2 'plait docker adopt --from h1 proxy' --renumber
    on h2 <<<'plait docker adopt --from h1 proxy --renumber'
    within 30 "h2 still serves its own site" fetches http://192.0.2.12:8090/large
    on h1 <<<'cd edge; sed -i "s/#new //" compose.yaml; docker compose up -d; cd ../notes; plait docker move redis'
    on h2 <<<'cd notes; plait docker move app; plait status --wait 60'
    serves 1
}

deploy() { # $1: the version
    on_each "$hosts" "rm -r notes; cp -r source notes; cd notes; echo ENV VERSION=$1 >>Dockerfile
        DOCKER_BUILDKIT=0 plait docker deploy >deployed 2>&1 || { cat deployed; exit 1; }"
    serves "$1"
}

visit_during() { # The arguments are a command, during which every request has to succeed.
    "$@" &
    local job=$!
    while kill -0 $job 2>/dev/null; do
        visit notes '' -o /dev/null -w '%{http_code}\n' || true
        sleep 0.2
    done >"$place/requests"
    wait $job
    say "the statuses of the requests:"$'\n'"$(sort "$place/requests" | uniq -c)"
    [ "$(sort -u "$place/requests")" = 200 ] || fail "a request has failed"
}

the_notes_are_deployed_twice() {
    visit_during deploy 2
    visit_during deploy 3
}

the_notes_are_closed() {
    local intrusion='docker exec edge-blog-1 busybox timeout 5 wget -qO- http://app:8000/'
    on h1 <<<"$intrusion"
    OWN_VALUES='s/1h/20s/; s/shop/notes/g' visit_during follow docs/how-to/suggest.md '^## [12]'
    visit_during on_each h1 'plait apply -f rules.yaml --wait; plait who notes/redis'
    serves 3
    refused h1 "$intrusion" ''
}

a_blocked_job_is_found() {
    exits_with 1 h1 'plait why notes/migrate notes/redis:6379' || fail "the job is not blocked"
    on h1 <<<"$(sed -n "s/^  remedy: '\(.*\)' allows it/\1 --wait/p" "$place/output")"
    on h1 <<<'plait why notes/migrate notes/redis:6379'
    on h2 <<<'cd notes; timeout 60 docker compose run --rm -T --no-deps migrate </dev/null'
}

the_manager_dies_and_returns() {
    cut_power h1
    eventually h2 'plait status 2>&1 | grep -E "^h1 +dead"'
    on h2 <<<'plait cluster recover'
    boot h1
    TOKEN=$(token_of h2) follow docs/how-to/backup.md '^### If the lost manager returns'
    serves 3
}

all_is_undone() { # h2 is the manager by now.
    OWN_VALUES=s/shop/notes/ follow docs/how-to/compose.md '^## Move it back'
    on h2 <<<'plait docker adopt --undo --all'
    on h1 <<<'plait docker adopt --undo --all'
    follow docs/how-to/uninstall.md '^# Remove a host|^## Remove the whole cluster' h1 h2
    on h1 <<<'cd notes; DOCKER_BUILDKIT=0 docker compose up -d --build'
    serves 3
    fetches http://192.0.2.12:8090/large
    on_each "$hosts" '! { docker network ls; ip netns list; ip -br link; nft list ruleset; ls notes; } | grep -E "plait|br-int"'
}

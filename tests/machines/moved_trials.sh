# shellcheck shell=bash
# A Compose project that commit $released has moved and split. After the upgrade, nobody runs `plait docker move`.
# PLAIT_COMPOSE chooses another Compose.

all_trials() {
    the_released_package_splits_a_project
    the_split_project_is_upgraded
    no_tool_starts_a_second_database
    the_split_project_moves_back
}

the_app_reads_its_note() { eventually "${1:-h2}" 'docker exec pad-app-1 busybox timeout 3 wget -qO- http://db/data/note | grep kept'; }

the_released_package_splits_a_project() {
    say "commit $released moves a project, and splits it"
    local host server='image: nginx, stop_signal: SIGKILL, restart: always'
    for host in $hosts; do
        install -D "${PLAIT_COMPOSE:-.venv/bin/docker-compose}" "$place/$host/usr/local/lib/docker/cli-plugins/docker-compose"
        install -D -m 644 /dev/stdin "$place/$host/root/pad/compose.yaml" <<END
services:
  app: {$server, networks: [front, back], ports: ["8080:80"], depends_on: [db]}
  db: {$server, networks: [back], volumes: ["data:/data"]}
  archive: {$server, networks: [vault]}
networks: {front: {}, vault: {}, back: {internal: true}}
volumes: {data: {}}
END
    done
    on_each "$hosts" 'apt-get install docker.io ./released/plait_*.deb >/dev/null'
    pull_images "$hosts"
    on h1 <<<'plait cluster init'
    on h2 <<<"plait cluster join $(token)"
    on h1 <<<'cd pad; docker compose up -d; docker exec pad-db-1 sh -c "echo kept >/data/note"; plait docker move db archive'
    on h2 <<<'cd pad; plait docker move app'
    the_app_reads_its_note
}

the_split_project_is_upgraded() {
    local before running='docker inspect -f {{.State.StartedAt}} $(docker ps -q)'
    before=$(on_each "$hosts" "$running" | sort)
    pings_begin h2 'docker exec pad-app-1 ping -i 0.1 db'
    follow docs/how-to/upgrade.md '^# Upgrade Plait'
    eventually h2 'plait application show pad | xargs | grep "app server h2 h2 .* db server h1 h1"'
    eventually h2 'docker network ls | grep pad_vault'
    eventually h1 'docker network ls | grep pad_front'
    on_each "$hosts" 'cd pad; docker compose up -d'
    pings_end h2
    [ "$(on_each "$hosts" "$running" | sort)" = "$before" ] || fail "a container was restarted"
}

no_tool_starts_a_second_database() {
    local call compose='docker compose -f pad/compose.yaml'
    for call in "$compose up -d" "$compose down; $compose up -d" \
        "$compose -p pad up -d --force-recreate --remove-orphans" \
        'cd pad; echo A=b >.env; docker compose up -d' 'docker compose --project-directory pad up -d'; do
        say "on h2: $call"
        refused h2 "$call" 'belongs to h1, not to h2'
        on h2 <<<'docker inspect -f {{.State.StartedAt}} pad-db-1 pad-archive-1 | grep -c ^0001 | grep -x 2'
    done
    on h2 <<<"$compose up -d --no-deps app"
    the_app_reads_its_note
    say "h2 keeps its database after such calls on h1"
    for call in "$compose up -d" "$compose down; $compose up -d"; do
        refused h1 "$call" 'service pad/app belongs to h2, not to h1'
        the_app_reads_its_note
    done
    within 30 "a visitor is served" fetches http://192.0.2.12:8080/large
    on_each "$hosts" 'docker container prune -f; plait status --wait 60' # It names the refused containers until then.
}

the_split_project_moves_back() {
    on h2 <<<'cd pad; plait docker move --undo'
    on h1 <<<'cd pad; plait docker move --undo'
    the_app_reads_its_note h1
    on_each "$hosts" '[ -z "$(docker network ls -q --filter driver=plait)" ]'
}

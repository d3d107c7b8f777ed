#!/bin/sh
# Deploys this folder on this host without losing a request. Run it on all hosts, also at the same time.
# Its arguments are for 'plait docker move', such as --remove-orphans.
set -eu

job=migrate # It runs first, on every host. If it fails, no service is replaced.
needed="db" # The services that the job uses. A new host starts those that it has first.
kept=shop-migrate # The job's container, which stays after a failure.
rolling="api" # These have a health check, the label plait.service or plait.http, and no published port.

variables() { # The names of this job's variables, without those that would change which code root runs.
    awk 'BEGIN { for (name in ENVIRON) print name }' | grep -xE '[A-Za-z_][A-Za-z0-9_]*' |
        grep -vxE 'PATH|PYTHON(HOME|PATH|USERBASE)|(LD|SUDO)_.*' | paste -sd , -
}

as_root() { # Run a command with this job's variables, which the Compose files may use.
    if [ "$(id -u)" = 0 ]; then
        "$@"
    elif sudo --version 2>&1 | grep -q sudo-rs; then
        sudo -n --preserve-env="$(variables)" "$@" # sudo-rs ignores -E.
    else
        sudo -n -E "$@" # With their names, this sudo would write the values to its log.
    fi
}

is_here() { echo "$services" | grep -qxF "$1"; }

health() { docker inspect -f '{{.State.Status}} {{.RestartCount}} {{.State.Health.Status}}' "$1"; }

state() { # The name, status, exit code and health of container $1.
    format='{{.Name}} {{.State.Status}} {{.State.ExitCode}} {{with index .State "Health"}}{{.Status}}{{end}}'
    docker inspect -f "$format" "$1" | cut -c 2-
}

fail() { # End with message $2, after the last lines of container $1.
    docker logs --tail 50 "$1" >&2 || true
    echo "${2% }: its last lines are above" >&2
    exit 1
}

up() { # Run 'docker compose up -d'. If that fails, show the containers that have failed.
    docker compose up -d "$@" && return
    for container in $(docker compose ps -aq); do
        case $(state "$container") in
        *" running 0 unhealthy" | *" restarting "* | *" exited "[1-9]*)
            (fail "$container" "container $(state "$container")") || true ;;
        esac
    done
    exit 1
}

await() { # Wait until container $1 is healthy. Unlike for 'up --wait', a job may have ended with status 0.
    while :; do
        state=$(state "$1")
        case ${state#* } in
        "running 0 starting") sleep 1 ;;
        "running 0 " | "running 0 healthy" | "exited 0 "*) return ;;
        *) fail "$1" "container $state" ;;
        esac
    done
}

roll() { # Start a new container of service $1 beside the old ones, and stop those once it is healthy.
    old=$(docker compose ps -q "$1")
    docker compose rm -f "$1"
    before=$(docker compose ps -aq "$1")
    up --no-recreate --scale "$1=$(($(echo "$old" | wc -w) + 1))" "$1"
    new=$(docker compose ps -aq "$1" | grep -vxF "$before") # It may have exited already.
    while [ "$(health "$new")" = "running 0 starting" ]; do sleep 1; done
    if [ "$(health "$new")" != "running 0 healthy" ]; then
        docker stop "$new"
        fail "$new" "the new $1 is not healthy"
    fi
    echo "$old" | xargs -r docker stop | xargs -r docker rm
}

as_root "$(command -v plait)" docker move --no-start "$@"
services=$(docker compose config --services) # From here on, Compose knows only this host's.
echo "$services" | xargs docker compose build "$job"

for service in $needed; do
    if is_here "$service" && [ -z "$(docker compose ps -q "$service")" ]; then
        up --wait --no-recreate "$service"
    fi
done
docker rm -f "$kept" 2>/dev/null
docker compose run -T --no-deps --name "$kept" "$job" </dev/null
docker rm "$kept"

for service in $rolling; do
    if is_here "$service"; then roll "$service"; fi
done
up
deployed=$(docker ps -aq --no-trunc --filter label=com.docker.compose.oneoff=False)
for container in $(echo "$services" | xargs docker compose ps -aq | grep -xF "$deployed"); do await "$container"; done

#!/bin/sh
# Installs Plait on Debian or Ubuntu, and founds or joins a cluster. It asks nothing, and is safe to run again.
#
# Only the last line runs anything, so a download that breaks off changes nothing.
set -eu

# `make release` fills these in.
url=''
key=''

source_file=/etc/apt/sources.list.d/plait.sources
lock_wait_s=1200

usage() {
    cat <<'END'
usage: install.sh [--no-docker] [init [OPTION...] | join TOKEN [OPTION...]]

Installs Plait, and the system's Docker if this host has none. Then it runs 'plait cluster init' or 'plait cluster join'
with the given options. With --no-docker, it neither installs nor configures Docker.

The package comes from Plait's apt repository, or from a copy of it at $PLAIT_URL. If this script knows no repository,
it installs the file plait_*.deb in its own folder.
END
}

say() { printf 'install: %s\n' "$*" >&2; }

refuse() {
    say "$*"
    exit 1
}

check_arguments() {
    case ${1:-init} in
    -h | --help) usage && exit ;;
    init) ;;
    join) [ -n "${2:-}" ] || refuse "'join' needs a token: 'plait cluster token' on a manager prints one" ;;
    *) refuse "'$1' is not an action: write 'init', 'join TOKEN' or nothing" ;;
    esac
}

check_system() {
    ID='' VERSION_ID='' PRETTY_NAME=$(uname -s)
    # shellcheck disable=SC1091
    [ ! -r /etc/os-release ] || . /etc/os-release
    case "$ID $VERSION_ID" in
    'debian 12' | 'debian 13') ;;
    'ubuntu 24.04' | 'ubuntu 26.04') say "warning: Plait is experimental on $PRETTY_NAME" ;;
    *) refuse "$PRETTY_NAME is not supported: use Debian 12 or 13, or Ubuntu 24.04 or 26.04" ;;
    esac
    [ "$(id -u)" = 0 ] || refuse "this needs root: use sudo"
    architecture=$(dpkg --print-architecture)
    case $architecture in
    amd64 | arm64) ;;
    *) refuse "the architecture $architecture is not supported: use amd64 or arm64" ;;
    esac
    [ -d /run/systemd/system ] || refuse "systemd does not run here: install Plait on the host, not in a container"
}

# apt's own DPkg::Lock::Timeout covers neither the lock of its lists nor that of its downloads.
patient_apt() {
    waited_s=0
    until apt-get --yes --quiet "$@" >&2 2>"$work/errors"; do
        if ! lock=$(grep '^E: Could not get lock' "$work/errors") || [ $waited_s -ge $lock_wait_s ]; then
            cat "$work/errors" >&2
            return 1
        fi
        [ $waited_s != 0 ] || say "waiting for another program to release ${lock#E: Could not get lock }"
        sleep 3
        waited_s=$((waited_s + 3))
    done
    cat "$work/errors" >&2
}

add_repository() {
    [ -n "$key" ] || refuse "this script has no key to verify $url: use the install.sh of a signed release"
    mkdir -p "$work/sources" "$work/lists/partial"
    {
        printf 'Types: deb\nURIs: %s\nSuites: ./\nSigned-By:\n' "$url"
        printf '%s\n' "$key" | sed -e 's/^$/./' -e 's/^/ /'
    } >"$work/sources/plait.sources"
    # A source that does not work would fail every later 'apt-get update', so it is tried apart first.
    apt-get update -qq --error-on=any -o Dir::Etc::sourcelist=/dev/null -o "Dir::Etc::sourceparts=$work/sources" \
        -o "Dir::State::lists=$work/lists" -o "Dir::Cache=$work" 2>"$work/errors" ||
        refuse "$url has no repository with Plait's signature ($(sed -n '/^E: /{s///p;q}' "$work/errors")): check the URL"
    install -m 644 "$work/sources/plait.sources" $source_file
    package=plait
}

find_package() {
    # In a pipe, $0 is the shell's name, and the current folder may be anybody's.
    case $0 in
    *.sh) folder=$(cd "$(dirname "$0")" && pwd) ;;
    *) refuse "this script knows no repository: set PLAIT_URL, or run it as a file beside the package" ;;
    esac
    set -- "$folder"/plait_*_"$architecture".deb
    [ -f "$1" ] || refuse "$folder has no plait_*_$architecture.deb: copy the package there, or set PLAIT_URL"
    [ $# = 1 ] || refuse "$folder has $# packages of Plait: keep only one"
    package=$1
}

install_packages() {
    patient_apt install --no-remove -o Dpkg::Options::=--force-confold "$@" ||
        refuse "apt can't install $*: fix the error above, then run this again"
}

main() {
    # needrestart would restart other services after apt, and cloud-init's PATH may lack the Docker snap.
    export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 LC_ALL=C.UTF-8 LANGUAGE='' PATH="$PATH:/usr/sbin:/snap/bin"
    umask 022
    no_docker=''
    for argument; do
        shift
        if [ "$argument" = --no-docker ]; then no_docker=$argument; else set -- "$@" "$argument"; fi
    done
    check_arguments "$@"
    check_system
    work=$(mktemp -d)
    trap 'rm -r "$work"' EXIT
    chmod 755 "$work" # apt downloads as a user of its own.
    url=${PLAIT_URL:-$url}
    if [ -n "$url" ]; then add_repository; else find_package; fi
    patient_apt update || say "warning: 'apt-get update' has failed, so some of its lists may be old"
    install_packages "$package"
    # Only now, because the program that held apt's lock may have installed Docker.
    [ -n "$no_docker" ] || command -v dockerd >/dev/null || command -v docker >/dev/null || install_packages docker.io
    if [ $# -gt 0 ]; then
        plait cluster "$@" ${no_docker:+"$no_docker"}
    elif [ ! -e /etc/plait/cluster.toml ]; then
        say "Plait is installed: run 'plait cluster init' on the first host, and 'plait cluster join TOKEN' on the others"
    fi
}

{ main "$@" </dev/null; }

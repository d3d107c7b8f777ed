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
ipv4_form='([0-9]{1,3}\.){3}[0-9]{1,3}'
ip_form="$ipv4_form|[0-9A-Fa-f]*:[0-9A-Fa-f:.]+"
port_form='([1-9][0-9]{0,3}|[1-6][0-9]{4})'

usage() {
    cat <<'END'
usage: install.sh [init | join TOKEN] [OPTION...]

Installs Plait, and the system's Docker with its client and Compose if this host lacks them. Then it runs
'plait cluster init' or 'plait cluster join' with the given options.

  --dry-run               check the arguments and the system, print the steps, and change nothing
  --no-docker             neither install nor configure Docker
  --no-firewall           leave ufw and firewalld as they are
  --name HOST             this host's name in the cluster
  --address IP            an address at which other hosts reach this one
  --encryption wireguard|off, --mesh-network PREFIX, --path-mtu BYTES       only for 'init'

The package comes from Plait's apt repository, or from a copy of it at $PLAIT_URL. If this script knows no repository,
it installs the file plait_*.deb in its own folder. In a pipe, write 'sh -s --' before a leading option.
END
}

say() { printf 'install: %s\n' "$*" >&2; }

refuse() {
    say "$*"
    exit 1
}

has() { command -v "$1" >/dev/null; }

matches() { printf '%s\n' "$1" | grep -Eqx -- "$2"; }

quoted() { printf "'%s'" "$(printf '%s' "$1" | sed "s/'/'\\\\''/g")"; }

# Sets action, token, no_docker, is_dry, wants_help, and options: the quoted options for 'plait cluster'.
read_arguments() {
    action='' token='' options='' no_docker='' is_dry='' wants_help='' needs_action='' needs_init='' is_forced=''
    [ "${1:-} ${2:-}" != 'plait cluster' ] || shift 2
    while [ $# -gt 0 ]; do
        case $1 in
        -h | --help) wants_help=yes ;;
        --dry-run) is_dry=yes ;;
        --no-docker) no_docker=yes ;;
        --no-firewall | --quiet | -q | -[op]?* | -q[op]?*) needs_action=$1 options="$options $(quoted "$1")" ;;
        --force) is_forced=yes options="$options --force" ;;
        --) ;;
        --*=*) add_option "${1%%=*}" "${1#*=}" ;;
        -*) add_option "$@" && shift ;;
        *) if [ -z "$action" ]; then action=$1; else token="$token $1"; fi ;;
        esac
        shift
    done
}

add_option() { # $1: an option that takes a value, $2: the value. 'plait cluster' checks values against the host.
    case $1 in
    --name) form='([A-Za-z0-9][A-Za-z0-9._-]{0,62})?' like='web-1' ;;
    --address) form="($ip_form)?" like='192.0.2.11' ;;
    --encryption) form='wireguard|off' like="'wireguard' or 'off'" needs_init=$1 ;;
    --mesh-network) form="$ipv4_form(/[0-9.]+)?" like='198.19.0.0/18' needs_init=$1 ;;
    --path-mtu) form='12[89][0-9]|1[3-9][0-9]{2}|[2-9][0-9]{3}|[1-6][0-9]{4}' like='1500' needs_init=$1 ;;
    --trust | --store | --project | --output | -[op] | -q[op]) form='.*' ;;
    *) refuse "there is no option '$1': see 'install.sh --help'" ;;
    esac
    [ $# -gt 1 ] || refuse "$1 needs a value: see 'install.sh --help'"
    matches "$2" "$form" || refuse "'$2' is not a value for $1: write it like $like"
    needs_action=$1 options="$options $(quoted "$1") $(quoted "$2")"
}

check_arguments() {
    [ -z "$is_forced" ] || [ "$action" = join ] || refuse "--force is only for 'join': leave it out"
    case $action in
    '') [ -z "$needs_action" ] || refuse "$needs_action needs an action: write 'init' or 'join TOKEN'" ;;
    init) [ -z "$token" ] || refuse "'init' takes only options: to use a token, write 'join TOKEN'" ;;
    join) check_token ;;
    *) refuse "'$action' is not an action: write 'init', 'join TOKEN' or nothing" ;;
    esac
    [ -z "$needs_init" ] || [ "$action" = init ] || refuse "only 'init' takes $needs_init: leave it out"
}

# As src/plait/cluster/admission/tokens.py does, this drops the line breaks, quotes and command that were pasted with a token.
check_token() {
    token=$(printf '%s' "$token" | tr '[:upper:]' '[:lower:]' | LC_ALL=C sed 's/[^][a-z0-9:._-]//g' | tr -d '\n' |
        sed -E 's/^(sudo)?plaitclusterjoin//; s/\.$//')
    [ -n "$token" ] || refuse "'join' needs a token: 'plait cluster token' on a manager prints one"
    ! matches "$token" 'plait-([2-9]|[1-9][0-9]+)-.*' || refuse "this token has a newer format: upgrade install.sh"
    places="($ipv4_form|\[($ip_form)]):$port_form(_($ip_form)){0,15}"
    matches "$token" "plait-1-[a-z2-7]{52}-[a-z2-7]{26}-$places(-[a-z0-9]+)*" ||
        refuse "this is not a join token: copy the whole line that 'plait cluster token' prints on a manager"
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

apt_apart() { # apt-get with only the source in $work/sources, and with lists of its own.
    mkdir -p "$work/lists/partial"
    apt-get -qq -o Dir::Etc::sourcelist=/dev/null -o "Dir::Etc::sourceparts=$work/sources" \
        -o "Dir::State::lists=$work/lists" -o "Dir::Cache=$work" "$@" 2>"$work/errors"
}

check_repository() {
    [ -n "$key" ] || refuse "this script has no key to verify $url: use the install.sh of a signed release"
    {
        printf 'Types: deb\nURIs: %s\nSuites: ./\nSigned-By:\n' "$url"
        printf '%s\n' "$key" | sed -e 's/^$/./' -e 's/^/ /'
    } >"$work/sources/one.sources"
    # A source that does not work would fail every later 'apt-get update', so it is tried apart first.
    apt_apart update --error-on=any ||
        refuse "$url has no repository with Plait's signature ($(sed -n '/^E: /{s///p;q}' "$work/errors")): check the URL"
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

# apt would also upgrade all that is built from the same source as a new package, and so restart Docker.
try_install() {
    patient_apt install --no-remove -o Dpkg::Options::=--force-confold -o APT::Get::Upgrade-By-Source-Package=false "$@"
}

install_packages() {
    try_install "$@" || refuse "apt can't install $*: fix the error above, then run this again"
}

is_installed() { [ "$(dpkg-query --show --showformat='${db:Status-Status}' "$1" 2>/dev/null)" = installed ]; }

has_compose() { docker compose version >/dev/null 2>&1 || matches "$(docker-compose version --short 2>&1)" 'v?[2-9].*'; }

install_docker() {
    has dockerd || has docker || install_packages docker.io
    # Debian 13's docker.io only recommends its client.
    has docker || ! is_installed docker.io || install_packages docker-cli
    has_compose || install_compose ||
        say "to do: for Compose projects, install Compose as /usr/share/doc/plait/docs/reference/installation.md says"
}

install_compose() {
    if is_installed docker-ce; then
        try_install docker-compose-plugin
    elif ! is_installed docker.io; then
        return 1
    elif [ "$ID" = ubuntu ]; then
        try_install docker-compose-v2 docker-buildx
    elif [ "$VERSION_ID" = 12 ]; then
        # Compose 2 would replace an installed Compose 1, and give its containers other names.
        ! is_installed docker-compose && fetch_newer_compose && try_install "$work"/docker-compose_*.deb
    else
        try_install docker-compose docker-buildx
    fi
}

# Debian 12 has only Compose 1. Debian 13's package is one program that needs only libc, and apt verifies it.
fetch_newer_compose() {
    # shellcheck disable=SC2016
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Codename: bookworm' | sed -n 1p)
    [ -n "$mirror" ] || return 1
    say "Debian 12 has no Compose 2: fetching Debian 13's package"
    printf 'Types: deb\nURIs: %s\nSuites: trixie\nComponents: main\nSigned-By: %s\n' \
        "$mirror" /usr/share/keyrings/debian-archive-keyring.gpg >"$work/sources/one.sources"
    apt_apart update --error-on=any && (cd "$work" && apt_apart download docker-compose/trixie) && return
    cat "$work/errors" >&2
    return 1
}

install_all() {
    [ -z "$url" ] || install -m 644 "$work/sources/one.sources" $source_file
    patient_apt update || say "warning: 'apt-get update' has failed, so some of its lists may be old"
    install_packages "$package"
    # Only now, because the program that held apt's lock may have installed Docker.
    [ -n "$no_docker" ] || install_docker
}

print_steps() {
    [ -z "$url" ] || say "would add $url as an apt source"
    say "would install $package"
    if [ -z "$no_docker" ]; then
        has docker || say "would install Docker with its client"
        has_compose || say "would install Compose"
    fi
    [ -z "$action" ] || say "would run 'plait cluster $action'"
}

main() {
    # needrestart would restart other services after apt, and cloud-init's PATH may lack the Docker snap.
    export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 LC_ALL=C.UTF-8 LANGUAGE='' PATH="$PATH:/usr/sbin:/snap/bin"
    umask 022
    read_arguments "$@"
    [ -z "$wants_help" ] || { usage && exit; }
    check_arguments
    check_system
    work=$(mktemp -d)
    trap 'rm -r "$work"' EXIT
    chmod 755 "$work" # apt downloads as a user of its own.
    mkdir "$work/sources"
    url=${PLAIT_URL:-$url}
    if [ -n "$url" ]; then check_repository; else find_package; fi
    if [ -n "$is_dry" ]; then
        print_steps
        has plait || exit 0
    else
        install_all
    fi
    if [ -n "$action" ]; then
        eval "set -- $options"
        plait cluster "$action" ${token:+"$token"} "$@" ${no_docker:+--no-docker} ${is_dry:+--dry-run}
    elif [ ! -e /etc/plait/cluster.toml ]; then
        say "Plait is installed: run 'plait cluster init' on the first host, and 'plait cluster join TOKEN' on the others"
    fi
}

{ main "$@" </dev/null; }

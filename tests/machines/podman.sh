# shellcheck shell=bash
# One container with Debian 13 and its podman.

. tests/machines/containers.sh
hosts=h1
newer_host=h1
released= # No trial upgrades.
eval "container_$(declare -f create)"

create() { # $1: host
    local root=$place/$1
    container_create "$1"
    mv "$root/etc/resolv.conf" "$place/resolv.conf"
    cp "$cache/trixie/etc/resolv.conf" "$root/etc"
    echo "deb $(debian_mirror) trixie main" >"$root/etc/apt/sources.list.d/mirror.list"
    inside "$root" sh -ec 'apt-get update; apt-get install --no-install-recommends podman catatonit
        rm /etc/apt/sources.list.d/mirror.list' >/dev/null
    mv "$place/resolv.conf" "$root/etc"
    # The machine need not pass any controller of cgroups on to its containers.
    printf '[containers]\npids_limit = 0\ndefault_ulimits = []\n' >"$root/etc/containers/containers.conf"
}

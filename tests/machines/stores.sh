# shellcheck shell=bash
# One container with pip, and with the drivers of stores/ in root's folder, as in a checkout.

. tests/machines/containers.sh
hosts=h1
released= # No trial upgrades.
eval "container_$(declare -f create)"

create() { # $1: host; it has no route to a registry, so its pip finds the wheels on its disk
    local root=$place/$1 download=(.venv/bin/pip download --quiet --disable-pip-version-check)
    container_create "$1"
    mv "$root/etc/resolv.conf" "$place/resolv.conf"
    cp "$cache/bookworm/etc/resolv.conf" "$root/etc"
    echo "deb $(debian_mirror) bookworm main" >"$root/etc/apt/sources.list.d/mirror.list"
    inside "$root" sh -ec 'apt-get update; apt-get install --no-install-recommends python3-pip
        rm /etc/apt/sources.list.d/mirror.list; apt-get update' >/dev/null
    mv "$place/resolv.conf" "$root/etc"
    "${download[@]}" --dest "$root/var/local/wheels" --requirement stores/requirements.lock
    "${download[@]}" --dest "$root/var/local/wheels" --constraint <(grep -o '^[a-z][^ ]*' requirements-dev.lock) hatchling
    printf '[global]\nno-index = true\nfind-links = /var/local/wheels\nquiet = 1\n' >"$root/etc/pip.conf"
    cp -r stores "$root/root"
}

# shellcheck shell=bash
# Containers as hosts that have no file of Plait: h1 and h2 with Debian 12, and h4 with Debian 13 and cloud-init.

. tests/machines/containers.sh
hosts="h1 h2 h4"
needs+=" dev docker shop gpg:gpg gpg-agent:gpg-agent apt-ftparchive:apt-utils"

create() { # $1: host
    local root=$place/$1 release=bookworm more=(curl)
    case $1 in
    h1) more+=(docker.io python3) ;;
    h2) more+=(python3-venv openvswitch-switch iproute2 ethtool nftables libbpf1) ;;
    h4) more+=(cloud-init iproute2) release=trixie ;;
    esac
    in_turn build_base $release
    cp -a "$cache/$release" "$root"
    echo "deb $(debian_mirror) $release main" >"$root/etc/apt/sources.list.d/mirror.list"
    install -m 755 <(printf '#!/bin/sh\nexit 101\n') "$root/usr/sbin/policy-rc.d"
    inside "$root" sh -c "apt-get update && apt-get install --no-install-recommends ${more[*]}" >/dev/null
    rm "$root/etc/apt/sources.list.d/mirror.list" "$root/usr/sbin/policy-rc.d"
    if [ "$1" = h4 ]; then
        # cloud-init reads only the disk, and stays off until a trial gives it something to do.
        printf '%s\n' 'datasource_list: [NoCloud]' 'network: {config: disabled}' 'preserve_hostname: true' \
            'cloud_init_modules: []' 'cloud_config_modules: [runcmd]' 'cloud_final_modules: [scripts_user]' \
            >"$root/etc/cloud/cloud.cfg.d/trial.cfg"
        touch "$root/etc/cloud/cloud-init.disabled"
    fi
    prepare "$1" "$root"
    rm -r "$root"/root/{plait_*.deb,released} "$root/etc/apt/apt.conf.d/yes"
    static_address eth1 "$(address_of "$1")" 192.0.2.1 >"$root/etc/network/interfaces.d/eth1"
    connect "$1"
}

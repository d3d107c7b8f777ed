# shellcheck shell=bash
# The Debian systems that the hosts boot. They are built once, natively, and kept in $cache.
#
# No host has a route to the internet, so each system has a package repository on its disk.

inside() { # $1: root; run a command in it
    unshare --mount-proc="$1/proc" --pid --fork chroot "$1" \
        env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive LANG=C.UTF-8 "${@:2}"
}

# shellcheck disable=SC2016
debian_mirror() { apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p; }

# All that a trial, a page or Plait installs.
offered="docker.io etcd-server etcd-client wireguard-tools openvswitch-switch python3 libbpf1 iproute2 ethtool nftables
    wireguard-go jq curl faketime ufw firewalld network-manager systemd-resolved conntrack"

recipe() { declare -f build_base build_bootable && echo "$offered"; }

in_turn() { (flock 7 && "$@" 7<&-) 7<"$cache"; } # Run a build while no other checkout builds in the cache.

is_built() { recipe | cmp -s - "$1.ready"; }

build_base() { # $1: release; a minimal server without Plait's dependencies
    local root=$cache/$1
    ! is_built "$root" || return 0
    say "installing Debian $1"
    rm -rf "$root"
    debootstrap --variant=minbase "$1" "$root"
    printf '%s\n' force-unsafe-io path-exclude=/usr/share/locale/\* >"$root/etc/dpkg/dpkg.cfg.d/hurry"
    printf '%s\n' 'APT::Get::Assume-Yes "1";' 'Dpkg::Use-Pty "0";' 'quiet "2";' 'Acquire::Languages "none";' \
        'Acquire::Check-Valid-Until "false";' >"$root/etc/apt/apt.conf.d/yes"
    inside "$root" apt-get update
    inside "$root" apt-get install --no-install-recommends \
        systemd-sysv udev dbus kmod procps ifupdown iputils-ping ca-certificates apt-utils
    local more="linux-image-amd64 zstd apparmor qemu-guest-agent"
    [ "$1" = bookworm ] || more+=" docker-cli"
    [ "$1" != sid ] || more+=" docker-buildx sudo-rs rust-coreutils" # For ubuntu.sh.
    mkdir -p "$root/var/local/packages/partial"
    # shellcheck disable=SC2086
    inside "$root" apt-get install --no-install-recommends --download-only \
        -o Dir::Cache::archives=/var/local/packages $offered $more
    inside "$root" sh -c 'cd /var/local/packages && apt-ftparchive packages . >Packages'
    echo 'deb [trusted=yes] file:/var/local/packages ./' >"$root/etc/apt/sources.list"
    inside "$root" apt-get update
    inside "$root" apt-get clean
    inside "$root" systemctl mask apt-daily.timer apt-daily-upgrade.timer e2scrub_reap.service getty.target
    : >"$root/etc/machine-id"
    recipe >"$root.ready"
}

build_bootable() { # $1: release; the base with Debian's kernel, and the packages that take minutes under emulation
    local root=$cache/$1-bootable
    build_base "$1"
    ! is_built "$root" || return 0
    say "installing the kernel of Debian $1"
    rm -rf "$root"
    cp -a "$cache/$1" "$root"
    mkdir -p "$root/etc/initramfs-tools/conf.d"
    printf '%s\n' MODULES=list RESUME=none >"$root/etc/initramfs-tools/conf.d/small"
    printf '%s\n' virtio_pci virtio_blk ext4 >"$root/etc/initramfs-tools/modules"
    install -m 755 <(printf '#!/bin/sh\nexit 101\n') "$root/usr/sbin/policy-rc.d"
    local more=
    [ "$1" = bookworm ] || more="docker-cli network-manager systemd-resolved"
    # shellcheck disable=SC2086
    inside "$root" apt-get install --no-install-recommends -o Dpkg::Options::=--force-confold \
        linux-image-amd64 zstd apparmor qemu-guest-agent docker.io openvswitch-switch python3 libbpf1 iproute2 ethtool \
        nftables etcd-client jq curl ufw firewalld $more
    inside "$root" systemctl disable firewalld.service
    [ -z "$more" ] || inside "$root" systemctl disable NetworkManager.service systemd-resolved.service
    rm "$root/usr/sbin/policy-rc.d"
    echo '/dev/vda / ext4 defaults 0 1' >"$root/etc/fstab"
    recipe >"$root.ready"
}

build_released_package() { # $1: a commit from which the hosts upgrade
    local tree=$cache/$1
    ! compgen -G "$tree/dist/plait_*.deb" >/dev/null || return 0
    say "building the package of commit $1"
    mkdir -p "$tree"
    git archive "$1" | tar x -C "$tree"
    # It is built with today's tools, whose environment would also give it today's version. ~0 sorts before any date.
    sed -i "s/^version=.*/version=$(sed -n 's/^version = //p' "$tree/pyproject.toml")~0/" "$tree/scripts/deb"
    ln -sfn "$PWD/.venv" "$tree/.venv"
    ln -sf /bin/true "$tree/scripts/setup"
    PYTHONPATH=$tree/src "$tree/scripts/deb"
}

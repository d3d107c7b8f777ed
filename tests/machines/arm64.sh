# shellcheck shell=bash
# Two emulated arm64 machines with Debian 12 and its kernel for clouds. They get the package of `make release`.

. tests/machines/virtual.sh
hosts="h1 h2"
needs="qemu-system-aarch64:qemu-system-arm mmdebstrap:mmdebstrap gcc:gcc mke2fs:e2fsprogs depmod:kmod"
slower=${SLOWER:-20}
system=$cache/bookworm-arm64-unpacked

unpack_arm64() { # Debian's packages are unpacked and noted as installed, because their scripts are slow under emulation.
    local package name
    # shellcheck disable=SC2016
    mmdebstrap --mode=root --variant=extract --architectures=arm64 --skip=check/qemu \
        --include='?essential' --include='apt mawk systemd-sysv udev dbus kmod procps ifupdown qemu-guest-agent' \
        --include='linux-image-cloud-arm64 busybox-static docker.io usr-is-merged passwd' \
        --include='openvswitch-switch python3 libbpf1 iproute2 ethtool nftables wireguard-tools' \
        --setup-hook='for each in bin sbin lib; do mkdir -p "$1/usr/$each"; ln -s usr/$each "$1"; done' \
        --extract-hook='cp -al "$1/var/cache/apt/archives" "$1/packages"' bookworm "$system" "$(debian_mirror)"
    for package in "$system"/packages/*.deb; do
        name=${package##*/}
        : >"$system/var/lib/dpkg/info/${name%%_*}.list"
        dpkg-deb --field "$package"
        printf 'Status: install ok installed\n\n'
    done >"$system/var/lib/dpkg/status"
    rm -r "$system/packages"
}

configure_arm64() { # The part of those scripts that a server needs.
    local name
    for name in passwd group; do cp "$system/usr/share/base-passwd/$name.master" "$system/etc/$name"; done
    echo 'g docker' >"$system/usr/lib/sysusers.d/docker.conf"
    systemd-sysusers --root "$system"
    cp "$system/usr/share/libc-bin/nsswitch.conf" "$system/etc"
    rm -rf "$system"/{var/run,var/lock,etc/apt/apt.conf.d/70debconf}
    ln -s ../run "$system/var/run"
    ln -sf mawk "$system/usr/bin/awk"
    ln -sf which.debianutils "$system/usr/bin/which"
    ln -sf ../lib/openvswitch-switch/ovs-vswitchd "$system/usr/sbin"
    for name in ip{,6}tables{,-save,-restore}; do ln -sf xtables-nft-multi "$system/usr/sbin/$name"; done
    echo 'source /etc/network/interfaces.d/*' >"$system/etc/network/interfaces"
    echo 'APT::Get::Assume-Yes "1";' >"$system/etc/apt/apt.conf.d/yes"
    echo force-unsafe-io >"$system/etc/dpkg/dpkg.cfg.d/hurry"
    systemctl --quiet --root "$system" add-wants multi-user.target {networking,openvswitch-switch,containerd,docker}.service
    systemctl --quiet --root "$system" mask getty.target
    depmod --basedir "$system" "$(ls "$system/lib/modules")"
    compile "$system" /usr/lib/python3.11
}

compile() { # $1: root, $2: a folder in it. Bytecode is the same on all architectures.
    python3 -m compileall -q -s "$1" -p / "$1$2" >/dev/null || true
}

build_arm64() {
    ! declare -f unpack_arm64 configure_arm64 | cmp -s - "$system.ready" || return 0
    say "unpacking Debian for arm64"
    rm -rf "$system"
    unpack_arm64
    configure_arm64
    declare -f unpack_arm64 configure_arm64 >"$system.ready"
}

create() { # $1: host
    local root=$place/root
    if [ ! -d "$root" ]; then
        in_turn build_arm64
        cp -a "$system" "$root"
        # As in virtual.sh.
        dpkg-deb --fsys-tarfile dist/release/plait_*_arm64.deb | tar x -C "$root" ./usr/lib/plait
        compile "$root" /usr/lib/plait
        find "$root/usr/lib/plait" -type f ! -name '*.pyc' -delete
        tar --delete -f "$place/image.tar" bin/busybox
        tar rf "$place/image.tar" -C "$system" bin/busybox
    fi
    prepare "$1" "$root"
    rm "$root"/root/plait_*.deb
    cp dist/release/plait_*_arm64.deb "$root/root"
    static_address eth0 "$(address_of "$1")" 192.0.2.1 >"$root/etc/network/interfaces.d/eth0"
    mke2fs -q -t ext4 -O ^has_journal -E lazy_itable_init=0 -d "$root" "$place/$1.disk" 3G >/dev/null
    on_wire ip tuntap add "$1" mode tap
    plug_in "$1" switch
}

power_on() { # $1: host; the kernel boots from NVMe without an initrd
    in_background "$1" ip netns exec "$wire" env SLOWER="$slower" LD_PRELOAD="$place/slow_clock.so" \
        qemu-system-aarch64 -M virt -cpu neoverse-n1 -accel tcg,tb-size=1024 -m 1500M -nodefaults -no-user-config \
        -display none -serial "file:$place/$1.console" -rtc "clock=vm,base=$(slow_time)" \
        -netdev "tap,id=nic,ifname=$1,script=no,downscript=no" \
        -device "virtio-net-pci,netdev=nic,romfile=,mac=$(mac_of "$1")" -device virtio-rng-pci \
        -drive "file=$place/$1.disk,format=raw,if=none,id=disk,cache=unsafe" -device "nvme,drive=disk,serial=$1" \
        -chardev "socket,id=agent,path=$place/$1.agent,server=on,wait=off" -device virtio-serial-pci \
        -device virtserialport,chardev=agent,name=org.qemu.guest_agent.0 -kernel "$system"/boot/vmlinuz-* \
        -append "root=/dev/nvme0n1 rootwait rw console=ttyAMA0 loglevel=4 net.ifnames=0 $haste apparmor=0"
}

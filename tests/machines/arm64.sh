# shellcheck shell=bash
# h1 is an emulated arm64 machine with Debian 12 and its kernel for clouds. h2 is a container of this machine's kind.
# Building h1's system needs Linux 6.7, in which a user namespace has a binfmt_misc of its own.

. tests/machines/containers.sh
hosts="h1 h2"
needs+=" qemu-system-aarch64:qemu-system-arm mmdebstrap:mmdebstrap gcc:gcc mke2fs:e2fsprogs depmod:kmod"
slower=${SLOWER:-20}
system=$cache/bookworm-arm64

# Each of these functions goes to the machine for h1, and to the container for h2.
for verb in create power_on remove on; do
    eval "container_$(declare -f $verb)
        $verb() { if [ \$1 = h1 ]; then machine_$verb; else container_$verb \$1; fi; }"
done

with_emulator() { # Run a command that can execute programs for arm64.
    local emulator rule
    emulator=$(scripts/unpack bookworm qemu-user-static)
    rule=$(sed "s|:/usr/|:$emulator/usr/|" "$emulator/usr/lib/binfmt.d/qemu-aarch64.conf")
    # shellcheck disable=SC2016
    QEMU_CPU=cortex-a72 unshare --user sh -c 'until grep -q . /proc/self/uid_map; do sleep 0.1; done; exec "$@"' - \
        unshare --mount-proc --pid --fork sh -ec 'mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
            printf %s "$0" >/proc/sys/fs/binfmt_misc/register; "$@"' "$rule" "$@" &
    while [ /proc/$!/ns/user -ef /proc/self/ns/user ]; do sleep 0.1; done
    echo '0 0 65536' | tee /proc/$!/gid_map /proc/$!/uid_map >/dev/null
    wait $!
}

build_arm64() { # The kernel is only unpacked, because it boots from NVMe without an initrd.
    ! declare -f build_arm64 | cmp -s - "$system.ready" || return 0
    say "installing Debian for arm64"
    rm -rf "$system"
    # shellcheck disable=SC2016
    with_emulator mmdebstrap --mode=root --skip=check/qemu --architectures=arm64 --variant=apt \
        --dpkgopt=force-unsafe-io --aptopt='APT::Get::Assume-Yes "1"' \
        --include='systemd-sysv udev dbus kmod procps ifupdown qemu-guest-agent busybox-static docker.io apparmor' \
        --include='openvswitch-switch python3 libbpf1 iproute2 ethtool nftables wireguard-tools' \
        --customize-hook='cd "$1/tmp" && export APT_CONFIG=$MMDEBSTRAP_APT_CONFIG &&
            apt-get download $(apt-cache depends linux-image-cloud-arm64 | sed -n "s/.*Depends: //p") &&
            dpkg-deb --fsys-tarfile linux-image*.deb | tar x --keep-directory-symlink -C "$1"' \
        bookworm "$system" http://deb.debian.org/debian
    depmod --basedir "$system" "$(ls "$system/lib/modules")"
    systemctl --quiet --root "$system" mask apt-daily.timer apt-daily-upgrade.timer e2scrub_reap.service getty.target
    declare -f build_arm64 >"$system.ready"
}

machine_create() {
    local root=$place/h1.root
    build_arm64
    cp -a "$system" "$root"
    prepare h1 "$root"
    rm "$root"/root/plait_*.deb
    scripts/deb arm64 "$root/root"
    tar --delete -f "$root/root/image.tar" bin/busybox
    tar rf "$root/root/image.tar" -C "$system" bin/busybox
    # As in virtual.sh. Bytecode is the same on all architectures.
    dpkg-deb --fsys-tarfile "$root"/root/plait_*.deb | tar x -C "$root" ./usr/lib/plait
    .venv/bin/python -m compileall -q -s "$root" -p / "$root/usr/lib/plait" >/dev/null || true
    find "$root/usr/lib/plait" -type f ! -name '*.pyc' -delete
    static_address eth0 "$(address_of h1)" 192.0.2.1 >"$root/etc/network/interfaces.d/eth0"
    mke2fs -q -t ext4 -E lazy_itable_init=0,lazy_journal_init=0 -d "$root" "$place/h1.disk" 6G >/dev/null
    rm -r "$root"
    on_wire ip tuntap add h1 mode tap
    plug_in h1 switch
}

machine_power_on() {
    gcc -O2 -shared -fPIC -o "$place/slow_clock.so" tests/machines/slow_clock.c
    in_background h1 ip netns exec "$wire" env SLOWER="$slower" LD_PRELOAD="$place/slow_clock.so" \
        qemu-system-aarch64 -M virt -cpu neoverse-n1 -accel tcg,tb-size=1024 -m 2G -nodefaults -no-user-config \
        -display none -serial "file:$place/h1.console" -netdev tap,id=nic,ifname=h1,script=no,downscript=no \
        -device "virtio-net-pci,netdev=nic,romfile=,mac=$(mac_of h1)" -device virtio-rng-pci \
        -drive "file=$place/h1.disk,format=raw,if=none,id=disk,cache=unsafe" -device nvme,drive=disk,serial=h1 \
        -chardev "socket,id=agent,path=$place/h1.agent,server=on,wait=off" -device virtio-serial-pci \
        -device virtserialport,chardev=agent,name=org.qemu.guest_agent.0 -kernel "$system"/boot/vmlinuz-* \
        -append "root=/dev/nvme0n1 rootwait rw console=ttyAMA0 quiet net.ifnames=0 mitigations=off nowatchdog
            cryptomgr.notests norandmaps init_on_alloc=0 audit=0 lsm=apparmor"
}

machine_remove() { stop_process h1 KILL; }

machine_on() { python3 tests/machines/guest.py "$place/h1.agent" "${timeout_s:-$((300 * slower))}"; }

# shellcheck shell=bash
# Hosts as containers with systemd. They are quick, and have this machine's kernel: without its modules, Plait uses the
# userspace datapath and wireguard-go. h4 has Debian 13 or the release NEWER, the others Debian 12; h3 is behind a NAT.

hosts="h1 h2 h3 h4"
needs="systemd-nspawn:systemd-container"
slower=1
newer_host=h4
ubuntu_host=none

cgroup_of() { echo "$(findmnt --noheadings --first-only --types cgroup2 --output TARGET)/$run-$1"; }

init_of() { # $1: host; its process 1, whose new children share its cgroup for a moment
    local pid
    while read -r pid; do
        ! grep -qs '^NSpid:.*\s1$' "/proc/$pid/status" || echo "$pid"
    done <"$(cgroup_of "$1")/payload/init.scope/cgroup.procs"
}

create() { # $1: host
    local release=bookworm address=("$(address_of "$1")" 192.0.2.1)
    [ "$1" != $newer_host ] || release=${NEWER:-trixie}
    [ "$1" != $ubuntu_host ] || release=sid
    [ "$1" != h3 ] || address=(10.77.0.2 10.77.0.1)
    in_turn build_base $release
    cp -a "$cache/$release" "$place/$1"
    equip "$place/$1" $release
    prepare "$1" "$place/$1"
    if [ "$1" = $ubuntu_host ]; then
        resemble_ubuntu "$place/$1" "${address[@]}"
    else
        static_address eth1 "${address[@]}" >"$place/$1/etc/network/interfaces.d/eth1"
    fi
    hand_over "$1"
    connect "$1"
}

# A kind may change a host's disk while it still reaches this machine's mirror, and once more before it boots.
equip() { :; }
hand_over() { :; }

new_namespace() { # $1: host; a namespace copies this machine's IPv4 settings, but a server boots without forwarding
    ip netns add "$run-$1"
    ip netns exec "$run-$1" sysctl -qw net.ipv4.ip_forward=0
}

connect() { # $1: host
    local bridge=switch
    [ "$1" != h3 ] || bridge=home
    new_namespace "$1"
    on_wire ip link add "$1" type veth peer name eth1 address "$(mac_of "$1")" netns "$run-$1"
    ip netns exec "$run-$1" ethtool -K eth1 tx off >/dev/null
    plug_in "$1" $bridge
}

power_on() { # $1: host
    mkdir -p "$(cgroup_of "$1")"
    # systemd-nspawn gives the host a /dev/net/tun of its own. With a bind, the host would change the machine's mode.
    # shellcheck disable=SC2016
    in_background "$1" env SYSTEMD_NSPAWN_UNIFIED_HIERARCHY="${unified:-1}" SYSTEMD_NSPAWN_API_VFS_WRITABLE=network \
        sh -c 'echo $$ >"$0/cgroup.procs"; "$@"; exit' "$(cgroup_of "$1")" \
        systemd-nspawn --quiet --boot --directory="$place/$1" --machine="$run-$1" --register=no --keep-unit \
        --network-namespace-path="/run/netns/$run-$1" --capability=all \
        --system-call-filter="add_key keyctl bpf pidfd_getfd" --console=read-only --resolv-conf=off \
        --timezone=off --link-journal=no
}

power_off() { # $1: host
    local init
    ! init=$(init_of "$1" 2>/dev/null) || [ -z "$init" ] || kill -KILL "$init"
    while is_running "$1"; do sleep 0.1; done
}

remove() { # $1: host
    local made
    power_off "$1"
    # systemd-nspawn makes a second cgroup where the machine has the old hierarchy, too.
    for made in "$(cgroup_of "$1")" "/sys/fs/cgroup/systemd/$run-$1"; do
        [ ! -e "$made" ] || find "$made" -depth -type d -exec rmdir {} +
    done
    # A socket that is closing towards a dead host keeps its namespace, and so this link, for minutes.
    ! quietly on_wire ip link show "$1" || on_wire ip link del "$1"
    [ ! -e "/run/netns/$run-$1" ] || ip netns del "$run-$1"
}

cut_power() { # $1: host; its namespace goes, too, with its devices, rules and sysctls
    remove "$1"
    connect "$1"
}

is_off() { ! is_running "$1"; }

reboot_host() { # $1: host; systemd-nspawn ends after the shutdown, and the next one gets a new network namespace
    ask_for_reboot "$1"
    within 300 "$1 shuts down" is_off "$1"
    cut_power "$1"
    power_on "$1"
    await_boot "$1"
}

on() { # Run standard input on a host, as root.
    local init
    init=$(init_of "$1") && [ -n "$init" ] || return 1
    # systemd would expand the script's variables, unless each $ is doubled.
    nsenter --all --target "$init" systemd-run --quiet --pipe --wait --collect --working-directory=/root \
        --setenv=HOME=/root --setenv=DEBIAN_FRONTEND=noninteractive bash -euc "$(sed 's/[$]/$$/g')" </dev/null
}

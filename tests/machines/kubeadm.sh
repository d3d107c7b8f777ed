# shellcheck shell=bash
# Two containers with Debian 12, as the installation guide of Kubernetes leaves its nodes: containerd, kubelet, kubeadm.
#
# No registry is in reach, so the images are made here: of conda-forge's programs, of Debian 13's etcd, and of busybox.

. tests/machines/containers.sh
hosts="h1 h2"
released= # No trial upgrades.
needs+=" /usr/lib/cni/tuning:containernetworking-plugins"
# A kubelet needs the controllers, so the nodes have this machine's old hierarchies.
unified=0
controllers="cpu cpuacct cpuset memory devices freezer blkio pids systemd"
eval "container_$(declare -f power_on)"
eval "container_$(declare -f remove)"

init_of() { # $1: host; the child of its systemd-nspawn
    pgrep --oldest --parent "$(pgrep --parent "$(cut -d ' ' -f 1 "$place/$1.process")")"
}

power_on() { # $1: host
    local each cpuset=/sys/fs/cgroup/cpuset
    for each in $controllers; do mkdir -p "/sys/fs/cgroup/$each/$run-$1"; done
    for each in cpus mems; do cat $cpuset/cpuset.$each >"$cpuset/$run-$1/cpuset.$each"; done
    # On a busy machine, a whole node would otherwise get the processor time of one process.
    echo 6144 >"/sys/fs/cgroup/cpu/$run-$1/cpu.shares"
    (
        for each in $controllers; do echo $BASHPID >"/sys/fs/cgroup/$each/$run-$1/cgroup.procs"; done
        container_power_on "$1"
    )
}

remove() { # $1: host
    local each
    container_remove "$1"
    for each in $controllers; do
        [ ! -e "/sys/fs/cgroup/$each/$run-$1" ] || find "/sys/fs/cgroup/$each/$run-$1" -depth -type d -exec rmdir {} +
    done
}

create() { # $1: host
    local root=$place/$1 programs
    [ -d /sys/fs/cgroup/cpuset ] || fail "the nodes' kubelets need a machine with cgroup v1"
    programs=$(scripts/kubernetes --programs)
    in_turn build_base bookworm
    cp -a "$cache/bookworm" "$root"
    prepare "$1" "$root"
    static_address eth1 "$(address_of "$1")" 192.0.2.1 >"$root/etc/network/interfaces.d/eth1"
    cp "$programs"/kube{adm,let,ctl} "$root/usr/bin"
    install -D -t "$root/usr/lib/cni" /usr/lib/cni/loopback
    configure_kubelet "$root"
    pack_image "$root" pause:3.10.1 '["sleep", "86400"]' "@$place/image.tar"
    pack_image "$root" coredns/coredns:v1.8.4 '["/coredns"]' -C "$programs" coredns
    [ "$1" != h1 ] || pack_control_plane "$root" "$programs"
    connect "$1"
}

pack_image() { # $1: a host's root, $2: the image, $3: its entry point; the others: its files for tar, or @ARCHIVE
    local work=$place/image digest
    mkdir -p "$work" "$1/root/images"
    if [[ $4 == @* ]]; then cp "${4#@}" "$work/layer.tar"; else tar chf "$work/layer.tar" "${@:4}"; fi
    digest=$(sha256sum <"$work/layer.tar")
    cat >"$work/config.json" <<END
{"os": "linux", "architecture": "$(dpkg --print-architecture)",
 "config": {"Entrypoint": $3, "Env": ["PATH=/:/bin"]}, "rootfs": {"type": "layers", "diff_ids": ["sha256:${digest%% *}"]}}
END
    echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"registry.k8s.io/$2\"], \"Layers\": [\"layer.tar\"]}]" \
        >"$work/manifest.json"
    tar cf "$1/root/images/${2%%[/:]*}.tar" -C "$work" layer.tar config.json manifest.json
}

pack_control_plane() { # $1: a host's root, $2: the folder of the programs
    local each version
    version=$("$2/kubeadm" version -o short)
    # These programs need no library, but the dynamic loader.
    for each in kube-{apiserver,controller-manager,scheduler}; do
        pack_image "$1" "$each:$version" '[]' -C "$2" "$each" -C / "$(ldd /bin/sh | grep -oP '^\s/\K\S+')"
    done
    in_turn build_base trixie
    dpkg-deb --extract "$cache"/trixie/var/local/packages/etcd-server_*.deb "$place/etcd"
    # shellcheck disable=SC2046
    pack_image "$1" etcd:3.5.16-0 '[]' -C "$place/etcd/usr/bin" etcd \
        -C "$cache/trixie" $(ldd "$place/etcd/usr/bin/etcd" | grep -oP '\s/\Klib\S+(?= \(0x)')
    cat >"$1/root/kubeadm.yaml" <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $version
etcd: {local: {imageTag: 3.5.16-0}}
dns: {imageTag: v1.8.4}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
protectKernelDefaults: true
failSwapOn: false
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
END
}

configure_kubelet() { # $1: a host's root
    cat >"$1/root/containerd.toml" <<'END'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.k8s.io/pause:3.10.1"
restrict_oom_score_adj = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d"}
END
    cat >"$1/root/before-kubelet" <<'END'
[ ! -e /dev/kmsg ] || exit 0
# systemd-nspawn mounts the container's own cgroups read-only.
findmnt -nlt cgroup -o TARGET | xargs -n 1 mount -o remount,bind,rw
# A kubelet demands these settings of the whole machine: it gets plain files instead.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    echo "${setting#*=}" >"/run/${setting//\//.}"
    [ ! -e "/proc/sys/${setting%=*}" ] || mount --bind "/run/${setting//\//.}" "/proc/sys/${setting%=*}"
done
touch /dev/kmsg
END
    cat >"$1/etc/systemd/system/kubelet.service" <<'END'
[Unit]
Wants=network-online.target
After=network-online.target
StartLimitIntervalSec=0
[Service]
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
ExecStartPre=bash -e /root/before-kubelet
ExecStart=kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf \
    --kubeconfig=/etc/kubernetes/kubelet.conf --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS
Restart=always
RestartSec=10
[Install]
WantedBy=multi-user.target
END
}

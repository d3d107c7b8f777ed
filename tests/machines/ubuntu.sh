# shellcheck shell=bash
# A stand-in for a rented server with Ubuntu 26.04, made of Debian's unstable release.
#
# It calls itself Ubuntu, and has sudo-rs, uutils, an enabled ufw, networkd and resolved. Its repository has that release's
# Docker, and conda-forge's Compose under Ubuntu's package name. Docker keeps its images in containerd, like a fresh Docker 29.
# The stand-in lacks Ubuntu's kernel, AppArmor, netplan and snapd.
# To get newer programs, remove sid.ready and compose from the cache.

fetch_newest_compose() {
    [ -d "$cache/compose" ] ||
        micromamba create --quiet --yes --prefix "$cache/compose" --override-channels --channel conda-forge 'docker-compose>=5' ||
        fail "Compose 5 can't be fetched from conda-forge: install micromamba, or fix its error above"
}

offer_newest_compose() { # $1: root
    local package=$place/compose version
    in_turn fetch_newest_compose
    # The program itself says "dev".
    version=$(basename "$cache"/compose/conda-meta/docker-compose-*.json | cut -d - -f 3)
    install -D -t "$package/usr/libexec/docker/cli-plugins" "$cache/compose/bin/docker-compose"
    mkdir -p "$package/DEBIAN"
    printf '%s\n' 'Package: docker-compose-v2' "Version: $version" 'Architecture: all' \
        'Maintainer: Plait' 'Description: Compose' >"$package/DEBIAN/control"
    dpkg-deb -Znone --build "$package" "$1/var/local/packages"
    inside "$1" sh -c 'cd /var/local/packages && apt-ftparchive packages . >Packages && apt-get update'
}

replace_docker() { # $1: host, which has Docker; it gets the programs in the folder of DOCKERD
    local program
    for program in /usr/sbin/docker{d,-proxy} /usr/libexec/docker/cli-plugins/docker-compose; do
        install "$(dirname "$DOCKERD")/${program##*/}" "$place/$1$program"
    done
    on "$1" <<<'systemctl restart docker'
}

resemble_ubuntu() { # $1: root, $2: its address, $3: its gateway and DNS server
    offer_newest_compose "$1"
    printf '%s\n' [Service] Environment=DOCKER_OPTS=--feature=containerd-snapshotter=true |
        install -D -m 644 /dev/stdin "$1/etc/systemd/system/docker.service.d/images.conf"
    inside "$1" sh -e <<'END' >/dev/null
apt-get purge ifupdown </dev/null
apt-get install --no-install-recommends sudo-rs rust-coreutils ufw systemd-resolved </dev/null
for program in /usr/lib/cargo/bin/coreutils/* /usr/lib/cargo/bin/*sudo; do ln -sf "$program" /usr/bin; done
printf '%s\n' 'root ALL=(ALL:ALL) ALL' '@includedir /etc/sudoers.d' >/etc/sudoers
mkdir -p /etc/sudoers.d
ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
sed -i s/^ENABLED=no/ENABLED=yes/ /etc/ufw/ufw.conf
systemctl enable systemd-networkd systemd-resolved ufw
END
    printf '%s\n' 'PRETTY_NAME="a stand-in for Ubuntu 26.04"' ID=ubuntu ID_LIKE=debian VERSION_ID=26.04 >"$1/usr/lib/os-release"
    printf '%s\n' [Match] Name=eth1 [Network] "Address=$2/24" "Gateway=$3" "DNS=$3" >"$1/etc/systemd/network/10-eth1.network"
}

has_ubuntus_programs() { # $1: host, on which the installer has run
    on "$1" <<'END'
sudo --version 2>&1 | grep sudo-rs
sort --version | grep uutils
ufw status verbose | grep 'deny (incoming)'
networkctl list eth1 | grep -w configured
grep -x 'nameserver 127.0.0.53' /etc/resolv.conf
docker info | grep 'driver-type: io.containerd.snapshotter'
docker compose version
docker=$(docker version --format '{{.Server.Version}}') compose=$(dpkg-query -Wf '${Version}' docker-compose-v2)
echo "Docker $docker, Compose $compose"
[ "${docker%%.*}" -ge 28 ] && [ "${compose%%.*}" -ge 5 ]
END
}

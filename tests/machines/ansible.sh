# shellcheck shell=bash
# Rented servers that have sshd, Python and the user `admin` with sudo, but no file of Plait: h1 with Debian 12, h2 like a
# current Ubuntu, and h4 with Debian 13. All have the same hostname. The laptop is far.example.
#
#   KIND=ansible scripts/machines open_laptop     after `up`: a shell there, with Ansible, a release and the shop
#   KIND=ansible scripts/machines pull_shop_images    in place of a registry, for each host that has Docker by now
#
# ANSIBLE_BIN is a folder with another version of Ansible.

. tests/machines/containers.sh
. tests/machines/ubuntu.sh
hosts="h1 h2 h4"
ubuntu_host=h2
released= # No trial upgrades from a release.
needs+=" dev docker shop ssh:openssh-client gpg:gpg gpg-agent:gpg-agent apt-ftparchive:apt-utils"
laptop=$place/laptop

equip() { # $1: root, $2: its release
    local packages="openssh-server python3"
    [ "$2" = sid ] || packages+=" sudo"
    [ -d "$laptop" ] || equip_laptop
    echo "deb $(debian_mirror) $2 main" >"$1/etc/apt/sources.list.d/mirror.list"
    install -m 755 <(printf '#!/bin/sh\nexit 101\n') "$1/usr/sbin/policy-rc.d"
    inside "$1" sh -c "apt-get update && apt-get install --no-install-recommends $packages" >/dev/null 2>&1 ||
        fail "$packages can't be installed in Debian $2"
    rm "$1/etc/apt/sources.list.d/mirror.list" "$1/usr/sbin/policy-rc.d"
    inside "$1" useradd --create-home --shell /bin/bash admin
    install -D -m 644 "$laptop/.ssh/key.pub" "$1/home/admin/.ssh/authorized_keys"
    install -D -m 440 <(echo 'admin ALL=(ALL) NOPASSWD: ALL') "$1/etc/sudoers.d/admin"
    echo "$(address_of "${1##*/}") $(cat "$1/etc/ssh/ssh_host_ed25519_key.pub")" >>"$laptop/.ssh/known_hosts"
}

hand_over() { # $1: host, before its first boot
    local root=$place/$1
    rm "$root"/root/plait_*.deb
    echo server >"$root/etc/hostname"
    echo '127.0.1.1 server' >>"$root/etc/hosts"
    case $1 in
    h1) install -D -t "$root/usr/local/lib/docker/cli-plugins" .venv/bin/docker-compose ;; # No mirror has it here.
    h2) sed -i '/^### RULES ###/a\\n### tuple ### allow tcp 22 0.0.0.0/0 any 0.0.0.0/0 in\n-A ufw-user-input -p tcp --dport 22 -j ACCEPT' "$root/etc/ufw/user.rules" ;;
    esac
}

equip_laptop() {
    local program
    scripts/ansible
    mkdir -p "$laptop"/{.ssh,release}
    : >"$laptop/resolv.conf"
    ssh-keygen -q -t ed25519 -N '' -f "$laptop/.ssh/key"
    printf '%s\n' "IdentityFile $laptop/.ssh/key" "UserKnownHostsFile $laptop/.ssh/known_hosts" 'IdentitiesOnly yes' \
        >"$laptop/.ssh/config"
    # The laptop's folder is first in its PATH. These keep its programs away from this machine's home folder.
    for program in ssh scp sftp; do
        install <(printf '#!/bin/sh\nexec /usr/bin/%s -F %s "$@"\n' $program "$laptop/.ssh/config") "$laptop/$program"
    done
    for program in ansible{,-galaxy,-inventory,-playbook,-vault}; do
        install <(printf '#!/bin/sh\nHOME=%s LC_ALL=C.UTF-8 exec %s "$@"\n' "$laptop" \
            "${ANSIBLE_BIN:-$PWD/.venv/ansible-tools/bin}/$program") "$laptop/$program"
    done
    cp dist/plait_*.deb packaging/install.sh "$laptop/release"
    scripts/ansible build "$laptop/release"
    pack_shop
    cp -r examples/shop "$laptop"
    # Without a registry, each version is built on the first one's image.
    printf 'FROM shop-base\nCOPY . /app/\n' >"$laptop/shop/app/Dockerfile"
    cp "$place/shop/.env" "$laptop/shop"
}

pull_shop_images() {
    local host
    for host in $hosts; do
        quietly on "$host" <<<'docker version' || continue
        pull_images "$host" >/dev/null
        pull_shop "$host"
        on "$host" <<<'docker tag shop-api shop-base'
    done
}

open_laptop() { # The arguments are for bash.
    cd "$laptop"
    PATH=$laptop:$PATH HOME=$laptop exec ip netns exec "$far" bash --norc "$@"
}

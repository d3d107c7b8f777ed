# shellcheck shell=bash
# The files on the disks of all hosts, and the steps that all trials use.

pack_site() { # The pages of far.example, and an image that serves the same. It stands in for those of Docker's registry.
    mkdir -p "$place/site/cgi-bin"
    echo paid >"$place/site/index.html"
    head -c 100K /dev/urandom | base64 >"$place/site/large"
    # By this page, a client outside makes a container fetch a page: http://HOST/cgi-bin/fetch?two/large
    # shellcheck disable=SC2016
    install <(printf '#!/bin/sh\necho; exec busybox timeout 10 wget -qO- "http://$QUERY_STRING"\n') \
        "$place/site/cgi-bin/fetch"
    .venv/bin/python -c 'import sys, pathlib, plait.lab.image as lab; lab.write_image(pathlib.Path(sys.argv[1]))' \
        "$place"
    tar rf "$place/image.tar" -C "$place/site" large cgi-bin
}

pack_shop() { # The reference application, with its images and the commands that import them.
    cp -r examples/shop "$place"
    cp .venv/bin/docker-compose "$place/shop"
    .venv/bin/python - "$place/shop" >"$place/shop/imports" <<'END'
import os, pathlib, shlex, sys
from tests.lab.reference.images import imports
os.chdir(sys.argv[1])
for arguments in imports(pathlib.Path()):
    print("docker", shlex.join(arguments))
END
    echo PAYMENT_URL=http://far.example/large >"$place/shop/.env"
}

pull_shop() { # $1: containers, which get the images of pack_shop, and Compose if they lack it
    local host
    for host in $1; do
        quietly on "$host" <<<'docker compose version' ||
            install -D -t "$place/$host/usr/local/lib/docker/cli-plugins" "$place/shop/docker-compose"
        cp -lf "$place"/shop/{imports,*.tar} "$place/$host/root"
    done
    on_each "$1" 'sh -e imports; docker tag shop-api shop-worker' >/dev/null
}

pack_newer_package() { # $1: the folder that gets this package with a higher version
    dpkg-deb --raw-extract dist/plait_*.deb "$place/newer"
    sed -i 's/^Version: .*/&.1/' "$place/newer/DEBIAN/control"
    dpkg-deb -Zzstd -z1 --build "$place/newer" "$1"
    rm -r "$place/newer"
}

prepare() { # $1: host, $2: its root
    echo "$1" >"$2/etc/hostname"
    printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$1" >"$2/etc/hosts"
    rm -f "$2/etc/resolv.conf"
    echo 'nameserver 192.0.2.1' >"$2/etc/resolv.conf"
    # With an empty id, systemd would enable all units at the first boot.
    tr -d - </proc/sys/kernel/random/uuid >"$2/etc/machine-id"
    cp dist/plait_*.deb "$place/image.tar" "$2/root"
    [ -z "$released" ] || install -D -m 644 -t "$2/root/released" "$cache/$released"/dist/plait_*.deb
    [ -z "$older" ] || install -D -m 644 -t "$2/root/older" "$cache/$older"/dist/plait_*.deb
}

static_address() { # $1: device, $2: address, $3: gateway
    printf 'auto %s\niface %s inet static\n address %s/24\n gateway %s\n' "$1" "$1" "$2" "$3"
}

move_nics_to_bridges() { # $1: containers, $2: a script for sed that changes the manual's lines
    local host page=docs/how-to/datapath.md
    for host in $1; do
        say "the NIC of $host goes to a bridge of Open vSwitch"
        block $page "$(grep -n '^```interfaces' $page | cut -d: -f1)" |
            sed "s/192.0.2.11/$(address_of "$host")/; s/$(mac_of h1)/$(mac_of "$host")/; ${2:-}" >"$place/$host/root/br-ex"
        on "$host" <<<'apt-get install openvswitch-switch >/dev/null; ifdown eth1
            rm /etc/network/interfaces.d/eth1; mv br-ex /etc/network/interfaces.d; ifup br-ex'
    done
}

offer_bgp() { # $@: packages, which all containers can then install. They also get the installer.
    local host
    mkdir -p "$place/bgp/partial"
    apt-get -qq install --download-only --no-install-recommends -o Debug::NoLocking=1 \
        -o "Dir::State::status=$place/h1/var/lib/dpkg/status" -o "Dir::Cache=$place/bgp" -o Dir::Cache::archives=. "$@"
    for host in $hosts; do
        install -D -m 644 -t "$place/$host/var/local/packages/bgp" "$place"/bgp/*.deb
        cp packaging/install.sh "$place/$host/root"
    done
    on_each "$hosts" 'cd /var/local/packages; apt-ftparchive packages bgp >>Packages; apt-get update'
}

boot_id() { on "$1" <<<'cat /proc/sys/kernel/random/boot_id'; }

await_boot() { # $1: host
    within 300 "$1 boots" quietly boot_id "$1"
    on "$1" <<<'systemctl is-system-running --wait >/dev/null || { systemctl --failed --no-legend; exit 1; }'
}

ask_for_reboot() { on "$1" <<<'systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1ms systemctl reboot'; }

on_each() { # $1: hosts, which run $2 at the same time
    local host job jobs=()
    for host in $1; do
        on "$host" <<<"$2" &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job"; done
}

pull_images() { # $1: hosts
    on_each "$1" 'docker import --change "CMD [\"httpd\", \"-f\"]" --change "EXPOSE 80" image.tar nginx >/dev/null
        docker tag nginx alpine'
}

pull_postgres() { on "$1" <<<'docker import --change "CMD [\"httpd\", \"-f\", \"-p\", \"5432\"]" image.tar postgres'; }

start_bystanders() { # $1: hosts, which get containers that are not on Plait. Their behaviour now is the judge.
    local host
    # shellcheck disable=SC2016
    on_each "$1" 'docker network create own; docker network create --internal inner
        run="docker run -d --restart always --stop-signal KILL"
        $run --name on-own --network own -p 7080:80 nginx
        for network in bridge inner host; do $run --name on-$network --network $network nginx sleep 99999; done' >/dev/null
    for host in $1; do
        observe_bystanders "$host" | tee "$place/$host.bystanders"
        [ "$(grep -c paid "$place/$host.bystanders")" = 3 ] || fail "the containers of $host lack their egress"
    done
}

observe_bystanders() { # $1: host; a container would ask its second DNS server only after 4 s
    within 60 "$1 publishes the port of its bridge" fetches "http://$(address_of "$1"):7080/large"
    # shellcheck disable=SC2016
    on "$1" <<<'for name in on-own on-bridge on-inner on-host; do
        echo "$name: $(docker exec $name busybox timeout 3 wget -qO- http://far.example/ 2>/dev/null)"
    done'
}

bystanders_are_unchanged() { # $1: hosts
    local host
    for host in $1; do
        observe_bystanders "$host" | diff "$place/$host.bystanders" - || fail "$host has changed for other containers"
    done
}

quietly() { "$@" >/dev/null 2>&1; }

within() { # $1: seconds of the hosts' time, $2: what is awaited; the others: a command that has to succeed by then
    local deadline=$((SECONDS + $1 * slower))
    until "${@:3}"; do
        [ $SECONDS -lt $deadline ] || fail "not within $1 s: $2"
        sleep 1
    done
}

eventually() { # $1: host, $2: a command that has to succeed there within a minute
    on "$1" <<<"until $2; do [ \$SECONDS -lt 60 ]; sleep 0.2; done >/dev/null"
}

refused() { # $1: host, $2: a command, $3: words of its last line
    local said
    if said=$(on "$1" <<<"$2" 2>&1); then
        say "'$2' was not refused"
        return 1
    fi
    echo "$said"
    [[ ${said##*$'\n'} == *"$3"* && $said != *Traceback* ]]
}

token() { on h1 <<<"plait cluster token $*" 2>/dev/null | sed 's/.* //'; }

fetches() { # $1: a URL at which a client outside gets the large page whole
    ip netns exec "$far" curl -sm $((10 * slower)) "$1" | cmp -s - "$place/site/large" && return
    echo "$1" >"$place/unanswered"
    return 1
}

pings_begin() { # $1: host, $2: a ping that runs there until pings_end
    on "$1" <<<"rm -f pings; systemd-run --quiet --unit=pings -p KillSignal=INT -p StandardOutput=file:/root/pings $2"
    eventually "$1" "grep -s 'bytes from' pings"
}

pings_end() { # $1: host; 100 more answers follow the trial, because the last pings are under way when ping stops
    local answered
    answered=$(on "$1" <<<"grep -c 'bytes from' pings")
    eventually "$1" "[ \$(grep -c 'bytes from' pings) -gt $((answered + 100)) ]"
    on "$1" <<<'systemctl stop pings; systemctl reset-failed; cat pings' | awk -F '[ =]' -v answered="$answered" '
        /bytes from/ { is_answered[$6]; if (++count <= answered + 1 && $6 > last) last = $6 }
        END {
            for (number = 1; number <= last; number++) if (!(number in is_answered) && ++lost <= 20) numbers = numbers " " number
            print lost + 0 " of " last " pings lost" (lost ? ":" numbers : "")
            exit lost > 0
        }'
}

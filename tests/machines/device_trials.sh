# shellcheck shell=bash
# docs/how-to/devices.md, on a cluster of h1 and h2 that has the network `web`. The laptop is far.example.

on_laptop() { # The output passes a file, because wireguard-go would keep a pipe open.
    local status=0
    (cd "$place/laptop" && PATH=$PWD:$PATH ip netns exec "$far" \
        bash -ec "mount --bind resolv.conf /etc/resolv.conf; $1" </dev/null >log 2>&1) || status=$?
    cat "$place/laptop/log"
    return $status
}

hand_over_to_the_laptop() { # Its resolvconf writes a file of the trial, because the real one would change this machine's.
    mkdir -p "$place/laptop"
    : >"$place/laptop/resolv.conf"
    # shellcheck disable=SC2016
    install <(printf '#!/bin/sh\n[ "$1" != -a ] || cat >resolv.conf\n') "$place/laptop/resolvconf"
    on h1 <<<'cat ana.conf' >"$place/laptop/ana.conf"
}

the_laptop_queries_the_database() { quietly on_laptop 'curl -fsm 5 http://database:5432/'; }

the_laptop_is_refused() { ! the_laptop_queries_the_database; }

a_laptop_joins() {
    OWN_VALUES=s/shop_back/web/ follow docs/how-to/devices.md '^## Add a device'
    on h2 <<'END'
plait group create database
plait rule add database --group admins --protocol tcp --port 5432
ip netns add database
plait port plug database --network web --netns database --group database
systemd-run --quiet --unit=database ip netns exec database python3 -m http.server -d /var/tmp 5432
END
    on h1 <<<'plait cluster firewall'
    hand_over_to_the_laptop
    follow docs/how-to/devices.md '^## Connect the laptop'
    within 60 "the laptop queries the database by its name" the_laptop_queries_the_database

    say "the device is refused outside the database's rule, and 'why' shows it"
    on h1 <<<'plait device set ana --no-groups; ! plait why ana database --port 5432'
    within 20 "the laptop is refused" the_laptop_is_refused
    on h1 <<<'plait device set ana --group admins'

    say "the tunnel returns after a reboot"
    reboot_host h1
    within 120 "the laptop queries the database again" the_laptop_queries_the_database
    eventually h1 'plait device list | grep connected'

    say "a deleted device is cut off, and leaves nothing on its host"
    on h1 <<<'plait device delete ana; rm ana.conf'
    within 20 "the laptop is cut off" the_laptop_is_refused
    eventually h1 '! ip netns list | grep plait-devices'
    on_laptop 'wg-quick down ./ana.conf'
    on h2 <<<'systemctl stop database; plait port delete database; ip netns del database
        plait group delete database; plait group delete admins'
}

# shellcheck shell=bash
# Three servers with wall clocks of their own: the manager h1, and the members h2 and h4. They begin with 0.4.0, whose
# CA and api.crt have an end, and are upgraded through the last release.

. tests/machines/containers.sh
hosts="h1 h2 h4"
needs+=" gcc:gcc"
newer_host=none
older=65159631

give_clocks() {
    local host
    gcc -O2 -shared -fPIC -o "$place/wall_clock.so" tests/machines/wall_clock.c
    for host in $hosts; do
        cp "$place/wall_clock.so" "$place/$host/usr/lib"
        cp tests/machines/set_clock.py "$place/$host/root"
        head -c 8 /dev/zero >"$place/$host/etc/clock-offset"
        echo /usr/lib/wall_clock.so >"$place/$host/etc/ld.so.preload"
    done
}

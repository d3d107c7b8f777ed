# shellcheck shell=bash
# The drivers of stores/ beside the package. No registry has their servers, so a driver gets as far as its connection,
# and the timer for dumps has a SQLite file as its store.

all_trials() {
    the_host_has_plait
    rethinkdb_s_driver_loads
    ramcloud_s_driver_starts_its_worker
    the_timer_keeps_the_dump_of_a_lost_store
}

the_host_has_plait() {
    on h1 <<<'apt-get install ./plait_*.deb >/dev/null'
    # It takes connections and closes them.
    on h1 <<<"systemd-run --quiet python3 -c '
import socket
for connection, _ in iter(socket.create_server((\"127.0.0.1\", 7000)).accept, None): connection.close()'"
}

rethinkdb_s_driver_loads() {
    refused h1 'plait network list --store rethinkdb://127.0.0.1' 'is none of'
    follow docs/reference/stores.md '^## RethinkDB' ' '
    follow docs/reference/stores.md '^## RethinkDB' ' ' # As after an upgrade.
    refused h1 'plait network list --store rethinkdb://127.0.0.1:7000' 'plait: rethinkdb 127.0.0.1:7000: '
    on h1 <<<'[ -z "$(dpkg --verify plait)" ]'
}

ramcloud_s_driver_starts_its_worker() {
    follow docs/how-to/ramcloud.md '^## Install the driver' ' '
    refused h1 'plait network list --store ramcloud://127.0.0.1:7000' "install RAMCloud's client library"
}

the_timer_keeps_the_dump_of_a_lost_store() {
    local dump=/var/backups/plait.dump
    move_nics_to_bridges h1
    on h1 <<'END'
echo 'datapath = "netdev"' >>/etc/plait/plait.toml
systemctl enable --now plait-agent
plait network create web --subnet 10.0.0.0/24
for n in 1 2; do ip netns add web-$n; plait port plug web-$n --network web --netns web-$n --address 10.0.0.1$n; done
plait status --wait 60
END
    follow docs/how-to/ramcloud.md '^## Take a dump every minute'
    on h1 <<<'plait network create later'
    within 120 "the timer takes a dump" grep -q later "$place/h1$dump"

    say "the store is emptied"
    pings_begin h1 'ip netns exec web-1 ping -i 0.1 10.0.0.12'
    on h1 <<<'rm /var/lib/plait/plait.db*; plait network create first; plait network delete first'
    refused h1 'systemctl start plait-dump' 'for details'
    on h1 <<<"journalctl -u plait-dump -o cat | grep 'is kept'; grep -q later $dump"
    follow docs/how-to/ramcloud.md '^## Restore the dump'
    pings_end h1
    on h1 <<<"systemctl start plait-dump; grep -q later $dump"
}

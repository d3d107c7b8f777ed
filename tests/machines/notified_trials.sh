# shellcheck shell=bash
# Notifications in an installed cluster, with its certificates, roles and units.

all_trials() {
    only_a_manager_sets_the_urls
    a_full_disk_is_reported
    the_member_reports_its_dead_manager
    an_announced_reboot_of_the_manager_sends_nothing
    the_remedy_of_a_manager_from_a_snapshot_works
    the_url_is_a_secret
}

is_received() { grep -qs "$1" "$place/received"; }

only_a_manager_sets_the_urls() {
    local url=http://far.example/cgi-bin/receive
    install /dev/stdin "$place/site/cgi-bin/receive" <<END
#!/bin/sh
echo "\$QUERY_STRING \$(head -c "\${CONTENT_LENGTH:-0}")" >>$place/received
printf 'Content-Length: 0\r\n\r\n'
END
    on h2 <<<'mkdir -p /var/lib/plait; mount -t tmpfs -o size=200m tmpfs /var/lib/plait'
    on_each "$hosts" 'apt-get install ./plait_*.deb >/dev/null'
    on h1 <<<'plait cluster init'
    on h2 <<<"plait cluster join $(token)"
    refused h2 "plait notify set $url?other" 'manager'
    on h1 <<<"echo $url?s3cret >url"
    on h1 <<<"plait notify set - --heartbeat $url?heartbeat <url; plait status --wait 60"
    is_received ^s3cret || fail "no test message has arrived"
    on h2 <<<'plait notify test; plait notify show'
}

a_full_disk_is_reported() {
    say "the disk of h2 is 98 % full"
    on h2 <<<'fallocate -l 196m /var/lib/plait/filler'
    within 120 "the disk is reported" is_received '"started": *\[{.*disk-low'
    on h1 <<<'plait problem accept disk-low h2 --for 1h; plait status; plait problem unaccept disk-low h2'
    say "the disk has room again"
    on h2 <<<'rm /var/lib/plait/filler'
    within 120 "its end is reported" is_received '"ended": *\[{.*disk-low'
}

the_member_reports_its_dead_manager() {
    say "h1 loses its power"
    : >"$place/received"
    cut_power h1
    within 120 "the manager is reported" is_received '"started": *\[{.*store-unreachable'
    say "h1 returns"
    power_on h1
    await_boot h1
    within 120 "its return is reported" is_received '"ended": *\[{.*store-unreachable'
    cat "$place/received"
    # h1 repeats its last message, about the disk, if it has lost its power before it could note the delivery.
    [ "$(grep ^s3cret "$place/received" | grep -vc disk-low)" = 2 ] ||
        fail "the outage has sent more than its start and its end"
    is_received ^heartbeat || fail "no heartbeat has arrived"
    eventually h1 'plait problem history | grep store-unreachable'
}

an_announced_reboot_of_the_manager_sends_nothing() {
    : >"$place/received"
    on h1 <<<'plait maintenance start h1 --for 20m'
    cut_power h1
    sleep 100
    power_on h1
    await_boot h1
    eventually h1 'plait maintenance end h1'
    sleep 90
    ! grep ^s3cret "$place/received" || fail "the maintenance has sent a message"
    on h1 <<<'plait status; plait problem history | grep "store-unreachable.*host:h1"'
}

the_remedy_of_a_manager_from_a_snapshot_works() {
    take_snapshot h1
    on h2 <<<'plait group create later; plait network create later; plait port create later --network later --host h2'
    eventually h2 'grep -q later /var/lib/plait/standby/current.dump'
    cut_power h1
    : >"$place/received"
    boot_snapshot h1
    within 240 "the message names the newest copy" is_received "run 'plait cluster recover' on h2"
    cat "$place/received"
    on h1 <<<"$(on h2 <<<'plait cluster recover')"
    on h1 <<<'plait status --wait 120; plait group show later'
}

the_url_is_a_secret() {
    on h2 <<<'plait bundle case.zip; python3 -m zipfile -e case.zip shown; [ -s shown/host/doctor.json ]'
    on_each "$hosts" 'mkdir -p shown; { journalctl -u "plait-*"; plait export; plait notify show; } >shown/more'
    on_each "$hosts" '! grep -r s3cret shown'
}

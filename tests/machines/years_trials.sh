# shellcheck shell=bash
# Twelve years without an operator. The clocks jump by 85 days, which a certificate of 90 days just survives. systemd
# keeps the true time, so after each jump the trial starts the service of plait-renew.timer. All else only observes.

day=0
running=$hosts

all_trials() {
    local processes
    the_released_package_makes_a_cluster
    the_cluster_is_upgraded
    processes=$(servers)
    pings_begin h2 'ip netns exec web-h2 ping -i 0.05 10.0.0.2'
    the_former_api_certificate_ends
    a_member_misses_the_renewal_of_the_ca
    time_passes_until 4420
    is_well
    pings_end h2
    [ "$(servers)" = "$processes" ] || fail "a renewal has restarted an agent, the API or the manager"
    new_connections_work
    a_wrong_clock_is_set_right
}

servers() { on_each 'h1 h2' 'systemctl show -P MainPID plait-agent plait-api plait-manager | xargs' | sort; }

is_well() { on h1 <<<'plait status --wait 120 >status || { cat status; exit 1; }; tail -n 1 status'; }

api_answers() { # $1: the file that the client on h2 trusts
    on h2 <<<"curl -sSf -m 30 --cacert $1 -H \"Authorization: Bearer \$(cat token)\" \
        https://192.0.2.11:8443/api/v1/projects/default/networks | grep -q web"
}

time_passes_until() { # $1: a day
    while [ $day -lt "$1" ]; do
        day=$((day + 85))
        printf '%s ' $day
        on_each "$running" "python3 set_clock.py $day"
        # systemd allows five starts in ten seconds.
        on_each "$running" 'systemctl reset-failed plait-renew
            systemctl start plait-renew || { journalctl -n 20 -u plait-renew; exit 1; }'
        api_answers api.crt
    done
    echo
}

the_released_package_makes_a_cluster() {
    say "commit $older makes a cluster with an API"
    local host page=docs/tutorial/namespaces.md
    give_clocks
    on_each "$hosts" 'apt-get install curl jq ./older/plait_*.deb >/dev/null'
    on h1 <<<'plait cluster init; plait network create web --subnet 10.0.0.0/24'
    on_each 'h2 h4' "plait cluster join $(token)"
    for host in h1 h2; do block $page $(($(grep -n '^name=web-' $page | cut -d: -f1) - 1)) | on $host; done
    on h1 <<<'echo OPTIONS=\"--listen 192.0.2.11:8443\" >/etc/default/plait-api; systemctl enable --now plait-api'
    on h1 <<<'plait api token create ana --role member' >"$place/h2/root/token"
    cp "$place/h1/var/lib/plait-api/api.crt" "$place/h2/root/former.crt"
}

the_cluster_is_upgraded() {
    say "the hosts are upgraded, and a second client gets api.crt"
    on_each "$hosts" 'apt-get install ./released/plait_*.deb >/dev/null'
    is_well
    on_each "$hosts" 'apt-get install ./plait_*.deb >/dev/null; systemctl start plait-renew'
    is_well
    cp "$place/h1/var/lib/plait-api/api.crt" "$place/h2/root"
    api_answers former.crt
    api_answers api.crt
}

the_former_api_certificate_ends() {
    say "the first client works until the end of its api.crt, which is reported 55 days before"
    time_passes_until 765
    api_answers former.crt
    eventually h2 'plait status | grep "api.crt expires at"'
    eventually h2 'plait doctor certificates | grep "api.crt expires at"'
    time_passes_until 850
    is_well
    refused h2 'PLAIT_SERVER=192.0.2.11:8443 PLAIT_CA=former.crt PLAIT_TOKEN_FILE=token plait network list' PLAIT_CA
}

a_member_misses_the_renewal_of_the_ca() {
    local original
    original=$(cat "$place/h1/etc/plait/pki/ca.crt")
    time_passes_until 2295
    is_well
    say "h4 is off for 425 days, in which the CA is renewed"
    cut_power h4
    running='h1 h2'
    time_passes_until 2720
    [ "$(cat "$place/h4/etc/plait/pki/ca.crt")" = "$original" ] || fail "h4 has not missed the renewal"
    [ "$(cat "$place/h2/etc/plait/pki/ca.crt")" != "$original" ] || fail "the CA was not renewed"
    say "h4 returns"
    chroot "$place/h4" python3 /root/set_clock.py $day
    power_on h4
    await_boot h4
    running=$hosts
    is_well
}

new_connections_work() {
    say "after twelve years all hosts connect anew, and a client changes the cluster"
    on h1 <<<'systemctl restart plait-etcd'
    eventually h2 'PLAIT_SERVER=192.0.2.11:8443 PLAIT_CA=api.crt PLAIT_TOKEN_FILE=token plait network create later'
    is_well
    on_each "$hosts" 'plait doctor certificates'
    on h1 <<<'plait cluster status; plait host keys'
}

a_wrong_clock_is_set_right() {
    say "the manager renews its certificates while its clock is a year ahead"
    local said
    on h1 <<<"python3 set_clock.py $((day + 365)); systemctl reset-failed plait-renew; systemctl start plait-renew"
    eventually h1 'plait status | grep "the clock of h1 is 365 days ahead"'
    on h1 <<<"systemctl mask --runtime --quiet --now plait-renew; python3 set_clock.py $day"
    said=$(on h1 <<<'plait network create never' 2>&1) && fail "the certificates are valid"
    echo "$said"
    [[ $said == *'plait cluster renew'* && $said != *'etcd runs'* ]] || fail "the remedy does not fit"
    on h1 <<<'systemctl unmask --runtime --quiet plait-renew'
    eventually h1 'plait network create soon'
    is_well
}

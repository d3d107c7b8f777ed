# shellcheck shell=bash
# dpkg upgrades commit $released under traffic. The cluster has adopted networks, a split project and a confined host.

. tests/machines/moved_trials.sh

all_trials() {
    the_released_package_splits_a_project
    on h1 <<<'plait status --wait 90; plait host confine h2; plait status --wait 90'
    no_process_keeps_its_code_in_the_upgrade
    hosts_name_their_build
    the_app_reads_its_note
    refused h2 'docker compose -f pad/compose.yaml up -d' 'belongs to h1, not to h2'
    refused h2 'plait group create mine' 'run this on a manager'
    refused h2 'plait export' 'run this on a host that is not confined'
}

# execve(2) keeps a process's pid, but gives it a new auxiliary vector with random addresses.
programs_of_plait() {
    on_each "$hosts" 'for pid in $(pgrep -f "^[^ ]*python3[^ ]* .*plait"); do
        echo $(cat /etc/hostname) $(cksum </proc/$pid/auxv) $(ps -o pid=,args= -p $pid | cut -c -100)
    done' | sort
}

no_process_keeps_its_code_in_the_upgrade() {
    local before after
    # The relay serves IPv6 clients of this port. This one sends its request slowly, until the upgrade is done.
    cat >"$place/h2/root/client" <<'END'
exec 3<>/dev/tcp/::1/8080
printf 'GET /large HTTP/1.0\r\n' >&3
touch /root/connected
until [ -e /root/upgraded ]; do printf 'A: b\r\n' >&3; sleep 2; done
printf '\r\n' >&3
cat <&3 >/root/response
END
    on h2 <<<'systemd-run --quiet bash -e /root/client'
    eventually h2 '[ -e connected ]'
    before=$(programs_of_plait)
    echo "$before"
    [[ $before == *host_uplink.relay* && $before == *features.dns* ]] || fail "the relay or the resolver does not run"
    the_split_project_is_upgraded
    after=$(programs_of_plait)
    echo "$after"
    ! grep -xFf <(echo "$before") <<<"$after" || fail "these processes have the code of $released"
    on h2 <<<'touch upgraded'
    eventually h2 'grep -s "200 OK" response'
}

hosts_name_their_build() {
    local commit
    commit=$(dpkg-deb --fsys-tarfile dist/plait_*.deb | tar xO ./usr/lib/plait/plait/COMMIT)
    on_each "$hosts" "plait --version | grep -F '(commit $commit)'"
    on h1 <<<"plait host list; plait host list | grep -c ' $commit' | grep -x 2"
}

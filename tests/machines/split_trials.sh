# shellcheck shell=bash
# Recoveries on a host that was only cut off, on the fresh containers h1, h2 and h4. Each split ends by the commands that
# `plait status` prints. The trials follow each other.

split_trials() {
    three_hosts_share_a_network
    a_member_recovers_during_a_partition
    the_member_gives_its_recovery_up
    a_manager_recovers_beside_a_majority
    the_majority_gives_its_store_up
    a_removed_host_says_so
}

status_has() { on "$1" <<<'plait status 2>&1 || true' >"$place/status" && grep -E "$2" "$place/status"; }

plug() { on "$1" <<<"ip netns add $2; plait port plug $2 --network web --netns $2 --address $3"; }

recover_cut_off() { # $1: commands that run on h1 meanwhile
    eventually h2 'grep -q group/.*/rule/ /var/lib/plait/standby/current.dump'
    on_wire ip link set h2 nomaster
    on h2 <<<'plait cluster recover'
    on h1 <<<"$1"
    on_wire ip link set h2 master switch
}

all_name_the_split() {
    local host began=$SECONDS
    for host in h2 h1 h4; do
        within $((60 - (SECONDS - began))) "$host names both managers" status_has $host 'is split, .*(h1.*h2|h2.*h1)'
    done
    cat "$place/status"
    say "all hosts name the split $((SECONDS - began)) s after the link is back"
}

remedy_to_keep() { # $1: a manager; print the command that the status of h1 names, with a token
    status_has h1 'is split' | sed -E "s/.*to keep $1[^']*'([^']*)TOKEN'.*/\1$(token_of "$1")/"
}

three_hosts_share_a_network() {
    local host
    on_each 'h1 h2 h4' 'apt-get install ./plait_*.deb >/dev/null 2>&1 </dev/null'
    on h1 <<<'plait cluster init; plait network create web --subnet 10.0.0.0/24; plait group create db
        plait rule add db --name http --protocol tcp --port 80'
    on_each 'h2 h4' "plait cluster join $(token_of h1)"
    for host in h1 h2 h4; do plug $host web-$host "10.0.0.10${host#h}"; done
    on h1 <<<'plait status --wait 90'
    eventually h4 'ip netns exec web-h4 ping -c 1 -W 1 10.0.0.102'
}

a_member_recovers_during_a_partition() {
    say "the member h2 is cut off and recovers; h4 takes no new endpoint from it"
    recover_cut_off 'plait rule add db --name kept --protocol tcp --port 443'
    all_name_the_split
    on h2 <<<'plait rule add db --name ssh --protocol tcp --port 22'
    plug h2 new-h2 10.0.0.202
    within 90 "h4 hears h2 again" status_has h4 '^h4: it ignores the announcements of 1 host \(h2\)'
    eventually h4 'ip netns exec web-h4 ping -c 1 -W 1 10.0.0.102'
    on h4 <<<'! ip netns exec web-h4 ping -c 2 -W 1 10.0.0.202'
}

the_member_gives_its_recovery_up() {
    say "the side of h1 stays, and the rule that h2 has added is a problem until it is accepted"
    local join
    join=$(remedy_to_keep h1)
    on h2 <<<"$join --dry-run 2>&1 | tee said; [ \"\$(grep lose said)\" = 'would lose: rule db/ssh was created' ]; $join"
    status_has h4 '^lost change: rule db/ssh was created'
    on h1 <<<'plait cluster accept-losses; plait status --wait 90; plait audit; plait rule list db | grep kept'
    eventually h1 'ip netns exec web-h1 ping -c 1 -W 1 10.0.0.102'
}

a_manager_recovers_beside_a_majority() {
    say "h2, one of three managers, is cut off and recovers; the others delete a rule, and keep their store"
    local host
    for host in h2 h4; do on $host <<<"plait cluster promote $(token_of h1 --manager)"; done
    on_each 'h1 h2' 'systemctl start plait-renew; plait status --wait 90 -q'
    recover_cut_off 'plait rule remove db http'
    all_name_the_split
    on_each 'h1 h4' 'systemctl start plait-renew; systemctl is-active plait-etcd; [ -e /etc/plait/pki/ca.key ]'
    refused h4 'plait cluster demote' 'plait cluster join TOKEN'
}

the_majority_gives_its_store_up() {
    say "the side of h2 stays, and the rule that has returned is a problem until it is deleted again"
    local join
    join=$(remedy_to_keep h2)
    on h1 <<<"$join"
    within 60 "h4, which has no quorum now, names h2" status_has h4 "but h2 runs another one"
    on h4 <<<"$join"
    status_has h2 '^lost change: rule db/http was deleted'
    on h2 <<<'plait rule remove db http; plait status --wait 90; plait audit'
}

a_removed_host_says_so() {
    on h2 <<<'plait host delete h4 --force'
    within 60 "h4 says that it was removed" status_has h4 "this host was removed .*'plait cluster join TOKEN'"
    cat "$place/status"
    grep -q 'from the agent of h4' "$place/status"
    on h4 <<<"plait cluster join $(token_of h2); plait status --wait 90"
}

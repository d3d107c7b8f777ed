# shellcheck shell=bash
# The loss of servers, and a year of neglect, on fresh containers. The trials follow each other. h1 and h2 have Docker,
# and h3 has a namespace that pings the container `two` on h2.
# They also fill the manager's disk, kill all its processes, reinstall a member, bring a lost majority back, and roll the
# only manager back.

recovery_trials() {
    a_cluster_begins_beside_another_etcd
    a_member_reboots_without_its_manager
    the_only_manager_is_destroyed
    the_manager_returns_from_a_snapshot
    two_of_three_managers_are_lost
    the_lost_majority_returns
    a_corrupt_etcd_is_recovered_by_killed_commands
    the_managers_disk_was_full
    a_clone_becomes_a_new_host
    a_host_is_reinstalled
    the_only_manager_is_rolled_back
    all_hosts_boot_after_400_days
    the_footprint_is_measured
    all_processes_are_killed
}

token_of() { on "$1" <<<"plait cluster token -q ${*:2}" 2>/dev/null; }

boot() {
    local host
    for host; do power_on "$host"; done
    for host; do within 300 "$host boots" quietly boot_id "$host"; done
}

take_snapshot() { # $1: a host, which is frozen meanwhile
    echo 1 >"$(cgroup_of "$1")/cgroup.freeze"
    within 30 "$1 freezes" grep -q 'frozen 1' "$(cgroup_of "$1")/cgroup.events"
    rm -rf "$place/snapshot"
    cp -a "$place/$1" "$place/snapshot"
    echo 0 >"$(cgroup_of "$1")/cgroup.freeze"
}

boot_snapshot() { # $1: a host whose power is cut
    rm -rf "${place:?}/$1"
    mv "$place/snapshot" "$place/$1"
    boot "$1"
}

policy() { on "$1" <<<'plait rule list db -q; plait device list -q; plait api token list -q'; }

change_policy() { # $1: a manager, $2: a port
    on "$1" <<<"plait rule add db --name r$2 --protocol tcp --port $2; plait api token create t$2 --role member >/dev/null
        plait device add d$2 --network web --host h2 >/dev/null"
    policy "$1" >"$place/policy"
    sleep 10
}

is_whole() { # $1: a manager
    on "$1" <<<'plait status --wait 90; plait audit'
    policy "$1" | diff "$place/policy" -
}

address_of_container() { on "$1" <<<"docker inspect -f '{{.NetworkSettings.Networks.web.IPAddress}}' $2"; }

started_at_of_two() { on h2 <<<"docker inspect -f '{{.State.Running}} {{.State.StartedAt}}' two"; }

h3_pings() { # $1: an address, until pings_end
    eventually h3 "ip netns exec web-h3 ping -c 1 -W 1 $1"
    pings_begin h3 "ip netns exec web-h3 ping -i 0.05 -w 900 $1"
}

without_harm() { # A command runs under pings between h3 and a container of h2, which does not restart.
    local started
    started=$(started_at_of_two)
    h3_pings "$(address_of_container h2 two)"
    "$@"
    pings_end h3
    [ "$(started_at_of_two)" = "$started" ]
}

recover_on_h2() { # $1: the hosts that are lost, $2: those that have to run the printed command
    local host join began
    for host in $1; do cut_power "$host"; done
    began=$SECONDS
    join=$(on h2 <<<'plait cluster recover')
    on_each "${2:-}" "$join"
    on h2 <<<'plait status --wait 90 -q' || true
    began=$((SECONDS - began))
    is_whole h2
    say "all is well $began s after the command began"
}

a_cluster_begins_beside_another_etcd() {
    say "a cluster begins on a host whose own etcd goes on"
    on_each 'h1 h2' 'apt-get install docker.io >/dev/null 2>&1 </dev/null'
    on_each "$hosts" 'apt-get install ./plait_*.deb >/dev/null 2>&1 </dev/null'
    on h1 <<<'apt-get install etcd-server >/dev/null 2>&1 </dev/null; systemctl start etcd; etcdctl put own yes
        plait cluster init; plait status --wait 60 | grep "warning: only h1 has"
        etcdctl get own | grep yes; systemctl disable --now etcd'
    on_each 'h2 h3' "plait cluster join $(token_of h1)"
    pull_images 'h1 h2'
    on h1 <<<'plait network create web --subnet 10.0.0.0/24; plait group create db'
    on_each 'h1 h2' 'systemctl restart docker; docker network create -d plait --ipam-driver plait -o plait.network=web --subnet 10.0.0.0/24 web'
    on h1 <<<'docker run -d --name one --network web --restart always nginx'
    on h2 <<<'docker run -d --name two --network web --restart always nginx'
    on h3 <<<'ip netns add web-h3; plait port plug web-h3 --network web --netns web-h3'
    on h2 <<<'plait status --wait 60 >said; plait cluster status | grep -E "^h2 .* limited"; ! grep warning said'
    on h2 <<<'timeout 3 bash -c ": </dev/tcp/192.0.2.11/7954"; ! timeout 3 bash -c ": </dev/tcp/192.0.2.11/7955"'
    on h1 <<<'grep -x -- -500 /proc/$(systemctl show -P MainPID plait-etcd)/oom_score_adj ||
        systemctl show plait-etcd | grep -x OOMScoreAdjust=-500'
    refused h2 'plait cluster recover' 'needs no recovery'
}

a_member_reboots_without_its_manager() {
    say "h2 loses its power while h1 is off, and its containers return"
    cut_power h1
    cut_power h2
    boot h2
    eventually h2 'docker exec two sh -c :'
    on h2 <<<'docker run -d --name late --network web nginx'
    eventually h2 'docker exec late ping -c 1 -W 1 two'
    eventually h3 "ip netns exec web-h3 ping -c 1 -W 1 $(address_of_container h2 late)"
    on h2 <<<'systemctl start plait-renew'
    boot h1
    eventually h1 'plait port show late'
    on h2 <<<'docker rm -f late; plait status --wait 90; plait audit'
}

the_only_manager_is_destroyed() {
    say "h1's disk is destroyed, and the member h2 recovers the cluster"
    take_snapshot h1
    change_policy h1 1001
    without_harm recover_on_h2 h1 h3
}

the_manager_returns_from_a_snapshot() {
    say "h1 returns from an old snapshot, allocates an address that h2 uses, and joins again"
    on h2 <<<'docker run -d --name new --network web --ip 10.0.0.200 nginx; docker exec new sh -c "echo new >/who"'
    h3_pings 10.0.0.200
    boot_snapshot h1
    the_stale_manager_joins
}

the_stale_manager_joins() {
    local address
    eventually h1 'docker exec one sh -c :'
    on h1 <<<'docker run -d --name stale --network web --ip 10.0.0.200 nginx'
    within 60 "h2 finds h1" status_has h2 '^manager h1: the cluster is split'
    refused h3 "plait cluster join $(token_of h1)" "before the cluster's recovery"
    on h1 <<<"plait cluster join $(token_of h2); ls -d /var/lib/plait-etcd/data.before-*; [ ! -e /etc/plait/pki/ca.key ]"
    eventually h1 '! docker exec stale ping -c 1 -W 1 two'
    on h2 <<<'docker exec two wget -qO- 10.0.0.200/who | grep new'
    on h1 <<<'docker rm -f stale; docker restart -t 0 one'
    address=$(address_of_container h1 one)
    eventually h3 "ip netns exec web-h3 ping -c 1 -W 1 $address"
    pings_end h3
    on h2 <<<'docker rm -f new'
    is_whole h2
}

two_of_three_managers_are_lost() {
    say "two of three managers are lost, and the member follows the third by itself"
    on h1 <<<"plait cluster promote $(token_of h2 --manager)"
    on h4 <<<"plait cluster join $(token_of h2 --manager)"
    renew_all
    change_policy h1 1002
    without_harm recover_on_h2 'h1 h4'
}

the_lost_majority_returns() {
    say "the two managers return, keep their store, and join again"
    local host
    boot h1 h4
    for host in h1 h4; do
        within 240 "h2 finds $host" status_has h2 "^manager $host: the cluster is split"
        [ -e "$place/$host/etc/plait/pki/ca.key" ]
    done
    on h1 <<<"plait cluster join $(token_of h2); docker restart -t 0 one"
    on h4 <<<"plait cluster join $(token_of h2); plait cluster leave"
    is_whole h2
}

a_corrupt_etcd_is_recovered_by_killed_commands() {
    say "etcd's database is corrupt, and the recovery is killed at each of its steps"
    change_policy h2 1003
    on h2 <<<'systemctl stop plait-etcd; head -c 1M /dev/urandom >/var/lib/plait-etcd/data/member/snap/db
        systemctl start plait-etcd'
    without_harm recover_with_kills
}

recover_with_kills() {
    interrupted h2 'plait cluster recover' 'check that the managers' 'set aside' "sign a manager's" 'fill a new' \
        'start etcd' 'start the service' 'start the agent'
    is_whole h2
}

the_managers_disk_was_full() {
    say "the disk of the manager's etcd and agent is full while both restart"
    on h2 <<'END'
systemctl stop plait-agent plait-etcd
mount --mkdir -t tmpfs -o size=500m small /small
mkdir /small/plait-etcd; cp -a /var/lib/plait /small; cp -a /var/lib/plait-etcd/data /small/plait-etcd
for each in plait plait-etcd; do mount --bind /small/$each /var/lib/$each; done
! cat /dev/zero >/small/filler
systemctl start plait-etcd plait-agent
# A starting etcd frees some of its files.
for second in $(seq 30); do ! cat /dev/zero >>/small/filler 2>/dev/null; sleep 1; done
plait status >said 2>&1 || true
cat said
grep -E 'disk of /var/lib/plait|No space left' said
rm /small/filler
END
    is_whole h2
    change_policy h2 1004
    on h2 <<'END'
grep -q d1004 /var/lib/plait/standby/current.dump
systemctl stop plait-agent plait-etcd
umount --lazy /var/lib/plait /var/lib/plait-etcd
rm -r /var/lib/plait-etcd/data; cp -a /small/. /var/lib; umount --lazy /small
systemctl start plait-etcd plait-agent
END
    is_whole h2
}

a_clone_becomes_a_new_host() {
    say "h4 boots from a copy of h3's disk"
    cut_power h4
    take_snapshot h3
    cp "$place"/{h4,snapshot}/etc/network/interfaces.d/eth1
    without_harm the_clone_waits_and_joins
}

the_clone_waits_and_joins() {
    boot_snapshot h4
    eventually h2 'plait status | grep "clone of h3 at 192.0.2.14.* 10.77.0.2"'
    refused h4 'plait cluster renew' 'has the disk of'
    refused h4 "plait cluster join $(token_of h2)" 'choose a new --name'
    on h4 <<<"plait cluster join $(token_of h2) --name h4; ip netns add web-h4
        plait port plug web-h4 --network web --netns web-h4"
    eventually h4 "ip netns exec web-h4 ping -c 1 -W 1 $(address_of_container h2 two)"
    is_whole h2
}

a_host_is_reinstalled() {
    say "h4 is reinstalled, and joins under its name"
    remove h4
    rm -rf "${place:?}/h4"
    create h4
    boot h4
    on h4 <<<'apt-get install ./plait_*.deb >/dev/null 2>&1 </dev/null'
    eventually h2 'plait host list | grep -E "^h4 +dead"'
    on h4 <<<"plait cluster join $(token_of h2)"
    is_whole h2
    on h4 <<<'plait cluster leave'
    cut_power h4
}

the_only_manager_is_rolled_back() {
    say "the provider restores the manager h2 while h1 is off; h1 holds back, and recovers the lost rule"
    eventually h2 '! grep -q admitted/h4 /var/lib/plait/standby/current.dump'
    take_snapshot h2
    change_policy h2 1005
    cut_power h2
    cut_power h1
    cut_power h3
    boot_snapshot h2
    boot h1
    eventually h2 "plait status | grep \"run 'plait cluster recover' on h1\""
    boot h3
    on_each 'h2 h3' "$(on h1 <<<'plait cluster recover')"
    on h2 <<<'docker restart -t 0 two'
    is_whole h1
}

all_hosts_boot_after_400_days() {
    # Containers share this machine's clock, so the certificates and keys are dated back instead.
    say "all hosts boot with certificates and keys that are 400 days old"
    local host began
    for host in h1 h2 h3; do cut_power $host; done
    .venv/bin/python tests/machines/age.py 400 "$place"/h{1,2,3}
    began=$SECONDS
    boot h1 h2 h3
    within 180 "the containers reach each other" quietly eval "on h2 <<<'docker exec two wget -qO- one'"
    is_whole h1
    say "all is well $((SECONDS - began)) s after the boot"
}

the_footprint_is_measured() {
    say "the manager h1 and the member h2 rest with 10 containers each"
    local host
    for host in h1 h2; do cp bench/footprint "$place/$host/root"; done
    on_each 'h1 h2' 'until [ "$(docker ps -q | wc -l)" -ge 10 ]; do docker run -d --network web nginx >/dev/null; done
        sleep 20; ./footprint >figures'
    cat "$place"/h{1,2}/root/figures
}

all_processes_are_killed() {
    say "all processes of Plait and the switch are killed on the manager h1, as for a lack of memory"
    on h1 <<'END'
units='plait-etcd plait-manager plait-agent ovs-vswitchd'
for unit in $units; do [ "$(systemctl show -P OOMScoreAdjust $unit)" -lt 0 ]; done
systemctl kill --signal KILL $units
END
    eventually h2 'docker exec two busybox timeout 2 wget -qO- one'
    is_whole h1
}

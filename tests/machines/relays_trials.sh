# shellcheck shell=bash
# dpkg upgrades commit $released under traffic: the servers, and then the controller.

servers="h2 h4"

all_trials() {
    the_released_guide_is_followed
    the_pool_is_upgraded
    a_restart_and_a_reboot_change_nothing
}

the_released_guide_is_followed() {
    local host tree=$cache/$released
    for host in $hosts; do cp "$tree/packaging/install.sh" "$place/$host/root/released"; done
    on_each "$hosts" 'cd released; sh install.sh'
    [ -z "$OWN_VALUES" ] || move_nics_to_bridges "$hosts"
    pull_images "$servers"
    start_bystanders "$servers"
    follow "$tree/docs/how-to/controllers.md" '^## (Start|Add the)'
    for host in $servers; do copy_script "$host"; done
    follow "$tree/docs/how-to/controllers.md" '^(### Run|## Create)'
    on h1 <<<'plait group create closed --egress deny'
    on h4 <<<'docker run -d --restart always --name red-web-4 --network red -p 8080:80 nginx'
    for host in $servers; do
        on "$host" <<<"docker run -d --restart always --name closed-$host --network red --label plait.groups=closed nginx"
    done
    nothing_has_changed
}

has_gateway() { # $1: server, $2: its port. A large page can overflow the userspace datapath's socket, and so lose a ping.
    [ "$(ip netns exec "$far" curl -sm 10 "http://$(address_of "$1"):$2/cgi-bin/fetch?far.example/")" = paid ]
}

nothing_has_changed() {
    local host
    for host in $servers; do
        within 60 "$host has its port and its egress" has_gateway "$host" 8080
        on "$host" <<<"docker exec closed-$host ping -c 1 127.0.0.1; if docker exec closed-$host ping -c 2 -W 2 198.51.100.10; then exit 1; fi"
    done
    bystanders_are_unchanged "$servers"
}

upgrade() { # $1: host
    local host
    say "$1 is upgraded"
    on "$1" <<<'apt-get install ./plait_*.deb'
    for host in $servers; do
        eventually "$host" "docker run -d --rm --stop-signal KILL --name new --network red -p 8081:80 nginx"
        within 60 "a new container on $host has its port and its egress" has_gateway "$host" 8081
        on "$host" <<<'docker rm -f new'
    done
    nothing_has_changed
}

the_pool_is_upgraded() {
    local host
    pings_begin h2 'docker run --rm --network red alpine ping -i 0.1 198.51.100.10'
    on_each "$servers" 'systemd-run --quiet --unit=notices -p StandardOutput=file:/root/notices ip -ts monitor link address route'
    # shellcheck disable=SC2016
    pings_begin h4 'nsenter -n -t $(docker inspect -f {{.State.Pid}} red-web-4) ping -D -i 0.1 10.0.0.200'
    # shellcheck disable=SC2016
    in_background client ip netns exec "$far" sh -c 'for _ in $(seq 6000); do
        for host in 12 14; do curl -sm 10 -o /dev/null -w "%{http_code}\n" http://192.0.2.$host:8080/large; done; sleep 0.2; done'
    for host in $servers h1; do upgrade $host; done
    stop_process client
    sort "$place/client.log" | uniq -c
    [ "$(sort -u "$place/client.log")" = 200 ] || fail "a client outside has lost a request"
    pings_end h2
    only_link_changes_have_lost_pings
}

# In the userspace datapath, any change of a link can lose a tunnelled packet, also one by a container on Docker's bridge.
# So a single ping may be lost there within 50 ms of such a change. The kernel's datapath may lose none.
only_link_changes_have_lost_pings() {
    local answered host
    answered=$(on h4 <<<"grep -c 'bytes from' pings")
    eventually h4 "[ \$(grep -c 'bytes from' pings) -gt $((answered + 10)) ]"
    on h4 <<<'systemctl stop pings'
    {
        for host in ${OWN_VALUES:+$servers}; do
            on "$host" <<<"systemctl stop notices; grep -oP '^\[\K[^]]+' notices | date -f - +'notice %s.%N'"
        done
        on h4 <<<'cat pings' | sed -nE 's/^\[([0-9.]+)\].*bytes from.*icmp_seq=([0-9]+).*time=([0-9.]+).*/reply \1 \2 \3/p'
    } | awk '
        $1 == "notice" { notices[++count] = $2 }
        $1 == "reply" { sent[$3] = $2 - $4 / 1000; if ($3 > last) last = $3 }
        END {
            for (number = 1; number <= last; number++) {
                if (number in sent) continue
                is_explained = 0
                if ((number - 1) in sent && (number + 1) in sent)
                    for (i = 1; i <= count; i++)
                        if ((notices[i] - (sent[number - 1] + sent[number + 1]) / 2) ^ 2 < 0.05 ^ 2) is_explained = 1
                if (is_explained) explained++; else lost++
            }
            print lost + 0 " of " last " pings lost, and " explained + 0 " at the change of a link"
            exit lost > 0 || !last
        }'
}

a_restart_and_a_reboot_change_nothing() {
    on h1 <<<'plait group set closed --egress deny' # The upgrade step for a group whose DNS was open.
    on h1 <<<'plait status --wait 60'
    on h2 <<<'docker restart -t 0 red-web blue-web closed-h2'
    reboot_host h4
    eventually h4 'docker exec closed-h4 ping -c 1 127.0.0.1'
    nothing_has_changed
    on h1 <<<'plait status --wait 60'
}

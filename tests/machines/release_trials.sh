# shellcheck shell=bash
# Trials of a release on the web server far.example: install.sh, cloud-init, apt-get upgrade and the wheel.

url=http://far.example/plait

all_trials() {
    publish_release
    a_refusal_changes_nothing
    a_busy_host_founds_a_cluster
    cloud_init_joins_a_host
    the_shop_is_split
    on h1 <<<'plait docker setup; systemctl restart docker'
    follow docs/tutorial/two-servers.md '^### Publish a web server' h4
    names_outside_plait_resolve_as_before
    apt_upgrades_without_loss
    a_host_joins_without_the_package
    the_installer_works_without_settings
    follow docs/tutorial/two-servers.md '^### Clean up' h4
    a_host_is_removed
}

sign_release() ( # $1: a folder of the web server, which has a key of its own
    export GNUPGHOME=$place/$1.keys
    trap 'gpgconf --kill gpg-agent' EXIT
    [ -d "$GNUPGHOME" ] || { mkdir -m 700 "$GNUPGHOME" && gpg -q --batch --passphrase '' --quick-gen-key Trial ed25519; }
    PLAIT_URL=http://far.example/$1 PLAIT_SIGNING_KEY=Trial scripts/release "$place/site/$1" >/dev/null
)

publish_release() {
    local folder
    for folder in plait foreign; do
        install -D -m 644 -t "$place/site/$folder" dist/plait_*.deb
        sign_release $folder
    done
}

line_of_the_manual() { # $1: how the line ends
    grep -m 1 -o "curl .*install.sh | .*$1\$" docs/reference/installation.md | sed "s|URL|$url|"
}

a_refusal_changes_nothing() {
    say "install.sh refuses other systems, bad arguments, foreign signatures and half of itself"
    on h2 <<<"curl -fsSO $url/install.sh"
    on h2 <<'END'
state() { find /etc/apt /var/lib/apt /var/lib/dpkg /tmp -type f -printf '%p %T@\n'; }
refused() {
    if "${@:2}" >said 2>&1; then exit 1; fi
    cat said
    grep -q "$1" said
    [ "$(wc -l <said)" = 1 ]
}
before=$(state)
printf '%s\n' ID=ubuntu VERSION_ID=22.04 'PRETTY_NAME="Ubuntu 22.04"' >other
refused 'Ubuntu 22.04 is not supported' unshare --mount sh -c 'mount --bind other /etc/os-release; sh install.sh init'
refused 'systemd does not run' unshare --mount sh -c 'mount -t tmpfs none /run/systemd; sh install.sh'
refused 'needs root' setpriv --reuid nobody sh <install.sh
refused 'needs a token' sh install.sh join ''
refused 'not a join token' sh install.sh join TOKEN
refused "no option '--nmae'" sh install.sh init --nmae h2
refused "'found' is not an action" sh install.sh found
refused 'does not have a Release file' env PLAIT_URL=http://far.example/nothing sh install.sh
refused 'is not signed' env PLAIT_URL=http://far.example/foreign sh install.sh
head -c -15 install.sh | refused 'Syntax error' sh
sh install.sh init --help | grep '^usage:'
sh install.sh init --dry-run 2>&1 | grep 'would install plait'
[ "$(state)" = "$before" ]
END
}

while_apt_is_locked() { # $1: host, $2: a command that has to wait for each of the other arguments, and to say so
    on "$1" <<END
python3 - ${*:3} <<'PYTHON'
import fcntl, subprocess, sys
locks = {name: open(name, "w") for name in sys.argv[1:]}
for file in locks.values():
    fcntl.lockf(file, fcntl.LOCK_EX)
command = subprocess.Popen(["sh", "-ec", """$2"""], stderr=subprocess.PIPE, text=True)
for line in command.stderr:
    print(line, end="")
    for name in [name for name in locks if f"waiting for another program to release {name}." in line]:
        locks.pop(name).close()
sys.exit(command.wait() or len(locks))
PYTHON
END
}

a_busy_host_founds_a_cluster() {
    say "one line founds a cluster on a host that runs a container, while apt is locked"
    local running='docker inspect -f "{{.State.Pid}} {{.State.StartedAt}}" before; pidof dockerd' before
    pull_images h1
    on h1 <<<'echo "{\"dns\": [\"198.51.100.11\", \"198.51.100.12\"]}" >/etc/docker/daemon.json; systemctl restart docker
        docker run -d --name before -p 8000:80 nginx'
    before=$(on h1 <<<"$running")
    pings_begin h1 'docker exec before ping -i 0.1 198.51.100.10'
    while_apt_is_locked h1 "$(line_of_the_manual init)" /var/lib/apt/lists/lock /var/lib/dpkg/lock-frontend |
        tee "$place/output"
    ! grep 'restart Docker' "$place/output" || fail "Docker needs no restart"
    say "the line is safe to run again"
    on h1 <<<"$(line_of_the_manual init); test -s /usr/share/doc/plait/docs/how-to/cluster.md"
    pings_end h1
    [ "$(on h1 <<<"$running")" = "$before" ] || fail "the container or Docker was restarted"
    fetches http://192.0.2.11:8000/large
    on h1 <<<'docker rm -f before'
}

cloud_init_joins_a_host() {
    say "cloud-init joins a host that has no Docker, and installs no recommended packages"
    local seed=$place/h4/var/lib/cloud/seed/nocloud
    install -D <(echo 'instance-id: h4') "$seed/meta-data"
    sed -n '/^#cloud-config/,/^```/p' docs/reference/installation.md |
        sed -e '$d' -e "s|URL|$url|" -e "s|TOKEN|$(token)|" >"$seed/user-data"
    rm -f "$place/h4/etc/cloud/cloud-init.disabled"
    echo 'APT::Install-Recommends "false";' >"$place/h4/etc/apt/apt.conf.d/no-recommends"
    reboot_host h4
    on h4 <<<'tail /var/log/cloud-init-output.log; plait status --wait 60; docker version'
    pull_images h4
}

dockers_dns_servers() { # Start those of h1's daemon.json until this subshell ends. Each knows a name that the other does not.
    local server
    trap 'stop_process dns11; stop_process dns12' EXIT
    for server in 11 12; do
        ip -n "$far" address replace 198.51.100.$server/24 dev eth0
        in_background dns$server ip netns exec "$far" dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file= \
            --no-resolv --no-hosts --local=/#/ --bind-interfaces --listen-address=198.51.100.$server \
            --host-record=only$server.example,far.example,example.com,198.51.100.10
    done
}

the_shop_is_split() (
    say "the shop moves from h1's bridge to two hosts and back; h1's Docker still has its former configuration"
    dockers_dns_servers
    pack_shop
    pull_shop 'h1 h4'
    walk docs/tutorial/shop.md '^## [1-4]' h4
    eventually h1 'curl -fsS http://localhost:8080/api/orders/2 | grep paid'
    on h4 <<<'cd shop; docker compose up -d; [ "$(docker ps --format {{.Names}} | sort | xargs)" = "shop-api-1 shop-worker-1" ]'
    on h1 <<<'plait doctor docker >said; ! grep "restart docker" said'
    ip netns exec "$far" curl -fsSm 10 http://192.0.2.11:8080/api/orders/1
    walk docs/how-to/compose.md '^## Move it back' h4
    eventually h1 'curl -fsS http://localhost:8080/api/orders/2'
    walk docs/tutorial/shop.md '^## 5' h4
)

names_outside_plait_resolve_as_before() (
    say "Docker's own DNS servers answer in their order, in all kinds of networks"
    dockers_dns_servers
    on h1 <<<'docker network create own'
    for server in 11 12; do
        for network in web own bridge host; do
            echo "server $server, network $network"
            eventually h1 "docker run --rm --network $network alpine ping -c 1 only$server.example"
        done
        stop_process dns$server
    done
    on h1 <<<'docker network rm own; plait docker setup --undo; grep -F "[\"198.51.100.11\", " /etc/docker/daemon.json
        rm /etc/docker/daemon.json; plait docker setup; systemctl restart docker; plait status --wait 120'
)

apt_upgrades_without_loss() {
    say "a newer release appears, and apt-get upgrade installs it under pings"
    local host agent='systemctl show --value -p MainPID plait-agent' before
    pack_newer_package "$place/site/plait"
    sign_release plait
    pings_begin h4 'docker exec two ping -i 0.05 one'
    pings_begin h1 'docker exec one ping -i 0.05 198.51.100.10'
    for host in h1 h4; do
        before=$(on $host <<<"$agent")
        on $host <<<'apt-get update; apt-get upgrade --yes; dpkg-query -W plait | grep "\.1$"; plait status --wait 60'
        [ "$(on $host <<<"$agent")" != "$before" ] || fail "the former agent still runs on $host"
    done
    pings_end h4
    pings_end h1
}

a_host_joins_without_the_package() {
    say "a host with the wheel joins while apt is locked, and founds a cluster of its own"
    cp dist/plait-*.whl requirements.lock "$place/h2/root"
    cp -rT "build/deb/wheels-$(dpkg --print-architecture)" "$place/h2/root/wheels"
    printf '%s\n' '[global]' 'no-index = true' 'find-links = /root/wheels' 'quiet = 1' >"$place/h2/etc/pip.conf"
    follow docs/reference/installation.md '^## Without the package'
    while_apt_is_locked h2 "plait cluster join $(token)" /var/lib/dpkg/lock-frontend
    on h2 <<<'plait status --wait 60; plait cluster leave
        plait cluster init; systemctl is-active plait-agent plait-manager plait-renew.timer; plait network create own
        plait cluster leave --force; plait cluster uninstall'
    follow docs/reference/installation.md '^### Remove the wheel'
}

the_installer_works_without_settings() {
    say "install.sh installs the package beside it, and no Docker if it is told so"
    cp dist/plait_*.deb packaging/install.sh "$place/h2/root"
    on h2 <<<"sh install.sh --no-docker join $(token) --name other; plait status --wait 60; plait host show other
        [ ! -e /usr/bin/docker ]"
}

a_host_is_removed() {
    echo 'APT::Get::Assume-Yes "1";' >"$place/h4/etc/apt/apt.conf.d/yes"
    walk docs/how-to/uninstall.md '^# Remove a host' h4
    grep plait.sources "$place/output"
    on h1 <<<'plait status --wait 60 >said; ! grep h4 said'
}

# shellcheck shell=bash
# docs/how-to/ansible.md with real ansible-core, over SSH as a user with sudo. The trials follow each other.

. tests/machines/ansible_move_trials.sh
page=docs/how-to/ansible.md
token_form='plait-1-[a-z2-7]{52}'

all_trials() {
    the_inventory_is_written
    a_refused_installation_changes_nothing
    two_hosts_form_a_cluster
    a_cluster_that_was_made_by_hand_is_kept
    the_shop_is_deployed
    a_new_version_loses_no_request
    a_running_project_keeps_its_data
    a_crash_stops_a_deployment_without_a_script
    an_untidy_project_is_deployed_after_a_failure
    a_crashing_worker_fails_a_release
    a_label_lets_a_worker_leave_its_logs
    an_orphan_is_removed_on_request
    an_ended_application_is_deployed_again
    a_changed_proxy_takes_effect
    nginx_follows_an_app_on_another_host
    a_later_host_brings_the_fix_for_a_site
    end_pinboard
    a_ci_user_deploys_through_sudo
    move_trials
    watch_commands h2 # It has rebooted.
    a_third_host_joins_after_a_failure
    three_hosts_become_managers
    the_upgrade_stops_at_a_broken_host
    the_upgrade_loses_no_request
    no_secret_was_shown_or_left
}

# $1: playbook, $2: its exit status, $3: further arguments. Each run is as verbose as users make it, and its output is kept.
play() {
    local status=0
    say "plait.cluster.$1 ${3:-}"
    on_laptop "ansible-playbook -i ${inventory:-inventory.yml} plait.cluster.$1 -vvv --diff ${3:-}" >"$place/output" || status=$?
    cat "$place/output" >>"$place/outputs"
    grep -E '^(\[ERROR\]|\S+ +: ok=)' "$place/output" || true
    [ $status = "$2" ] || fail "the playbook has exited with $status:"$'\n'"$(tail -n 60 "$place/output" | cut -c -2000)"
}

has_said() { grep -qF -- "$1" "$place/output" || fail "the output lacks: $1"; }

has_changed() { # $1: exactly these hosts of the last run
    [ "$(awk '/ : ok=/ && !/changed=0/ { print $1 }' "$place/output" | xargs)" = "$1" ] || fail "the changed hosts are not '$1'"
}

state_of() { # $1: hosts; their files, packages, services and containers. Certificates and firewalls have their own timers.
    local host
    for host in $1; do
        on "$host" <<'END'
find /etc/apt /etc/docker /etc/plait/plait.toml /srv /home /var/lib/dpkg/status -regex ".*/[.]\(ansible\|sudo_as.*\)" -prune -o \
    -type f ! -name worker.log -printf '%p %T@ %m\n' 2>/dev/null | sort
ls -A /home/admin/.ansible/tmp 2>/dev/null || true
systemctl show --value -p MainPID plait-agent docker
[ ! -e /usr/bin/docker ] || docker ps -aq | xargs -r docker inspect -f \
    '{{.Name}} {{.Id}} {{if .RestartCount}}has crashed{{else}}{{.State.StartedAt}}{{end}}' | sort
END
    done
}

keeps() { # $1: hosts, which the other arguments leave as they are
    local before
    before=$(state_of "$1")
    "${@:2}"
    diff <(echo "$before") <(state_of "$1") || fail "'${*:2}' has changed $1"
}

changes_nothing() { # $1: playbook, $2: further arguments
    keeps "$hosts" play "$1" 0 "${2:-}"
    has_changed ''
}

while_unreachable() { # $1: a host, whose sshd is down while the other arguments run
    on "$1" <<<'systemctl stop ssh.socket 2>/dev/null || true; systemctl stop ssh'
    on_laptop "for socket in .ansible/cp/*; do [ ! -S \$socket ] || ssh -qS \$socket -O exit any || true; done" >/dev/null
    "${@:2}"
    on "$1" <<<'systemctl start ssh'
}

inventory_of_the_page() { block $page "$(grep -n "^\`\`\`yaml $1" $page | cut -d : -f 1)"; }

watch_commands() { # $1: hosts
    on_each "$1" "systemd-run --quiet --unit=watcher -p StandardOutput=append:/var/local/commands \
        sh -c 'while sleep 0.3; do ps -eww -o args; done | grep --line-buffered -E \"cluster (join|promote)|plait-1\"'"
}

the_inventory_is_written() {
    inventory_of_the_page inventory.yml >"$laptop/inventory.yml"
    OWN_VALUES=/ansible-playbook/d follow $page '^## Install'
    watch_commands "$hosts"
    on h1 <<<'apt-get install docker.io >/dev/null 2>&1'
    pull_images h1
    on h1 <<<'docker run -d --name before nginx'
}

a_refused_installation_changes_nothing() {
    keeps "$hosts" play install 0 --check
    has_changed 'h1 h2'
    keeps "$hosts" play install 2 '-e plait_package=nowhere'
    has_said 'nowhere, which is or has no plait_*_'
    play install 2 '-e plait_manger=true'
    has_said 'did you mean plait_manager?'
    keeps "$hosts" play install 2 '-e plait_manager=true'
    has_said 'the cluster would have 2 managers'
    keeps "$hosts" while_unreachable h2 play install 4
    has_said 'h2 did not answer, and may have a cluster already'
}

two_hosts_form_a_cluster() {
    local running='docker inspect -f "{{.State.Pid}} {{.State.StartedAt}}" before; pidof dockerd' before
    before=$(on h1 <<<"$running")
    OWN_VALUES='s/cluster.install$/& -vvv --diff/' follow $page '^## Install' >>"$place/outputs"
    [ "$(on h1 <<<"$running")" = "$before" ] || fail "the container or Docker was restarted"
    has_ubuntus_programs h2
    on h2 <<<'plait status; plait cluster status | xargs | grep "h1 manager alive .* h2 host alive"'
    on_each 'h1 h2' 'plait config show image_labels | grep -w refuse'
    on h1 <<<'plait cluster token --withdraw | grep "^0 tokens"; plait cluster token -q >/dev/null'
    changes_nothing install
    changes_nothing install --check
    on h1 <<<'plait cluster token --withdraw | grep "^1 tokens"'
    keeps "$hosts" play install 2 "-e '{plait_options: {log_levle: debug}}'"
    has_said "unknown option 'log_levle' in plait_options"
}

a_cluster_that_was_made_by_hand_is_kept() {
    say "h4 has a cluster of its own, and then stands for a node of OpenStack"
    cp "$laptop"/release/{install.sh,*.deb} "$place/h4/root"
    on h4 <<<'sh install.sh init --no-docker --name old >/dev/null 2>&1; echo "log_format = \"json\"" >>/etc/plait/plait.toml'
    sed -i '/^    h2:/a\    h4: {ansible_host: 192.0.2.14, plait_docker: false}' "$laptop/inventory.yml"
    keeps "$hosts" play install 2
    has_said 'h1 and h4 belong to different clusters'
    inventory_of_the_page openstack.yml >"$laptop/openstack.yml"
    # The other nodes don't exist, and this one's manager is the only one.
    sed -i -e 's/{control1.*/{control1.example.com: {ansible_host: 192.0.2.14}}/' -e '/hosts: {\(network\|"compute\)/d' "$laptop/openstack.yml"
    echo 'nova_metadata_secret: "Secret-of-Nova"' >"$laptop/vault.yml"
    inventory=openstack.yml play install 0 '-e @vault.yml'
    inventory=openstack.yml changes_nothing install '-e @vault.yml'
    on h4 <<'END'
plait config show --changed host log_format metadata_proxy image_labels | xargs | tee said
grep 'host old .* log_format json .* metadata_proxy http://192.0.2.11:8775 /etc/plait/plait.toml$' said
[ "$(stat -c %a /etc/plait/plait.toml)" = 600 ]
plait cluster leave --force; apt-get purge plait wireguard-go; rm -rf /var/lib/plait-etcd install.sh plait_*.deb
END
    sed -i '/^    h4:/d' "$laptop/inventory.yml"
}

order() { ip netns exec "$far" curl -sm 10 --noproxy '*' "http://192.0.2.11:8080/api/orders" -d tea "$@"; }

is_paid() { [[ $(ip netns exec "$far" curl -sm 10 --noproxy '*' "http://192.0.2.11:8080/api/orders/$1") == *'"paid"'* ]]; }

under_requests() { # Run the arguments while a visitor orders.
    rm -f "$place/enough"
    while [ -d "$place" ] && [ ! -e "$place/enough" ] && kill -0 $$ 2>/dev/null; do
        order -o /dev/null -w '%{http_code}\n' || true
        sleep 0.2
    done >"$place/requests" &
    local visitor=$!
    "$@"
    touch "$place/enough"
    wait $visitor
    say "the statuses of the requests: $(sort "$place/requests" | uniq -c)"
    [ "$(sort -u "$place/requests")" = 201 ] || fail "a request has failed"
}

the_shop_is_deployed() {
    pull_shop_images
    printf '%s\r\n' 'DB_PASSWORD="Secret-of-db"' "PAYMENT_URL='http://far.example/large'" >"$laptop/shop/.env"
    keeps "$hosts" play deploy 2 "-e '{plait_seed: []}'"
    has_said "'init' is data, because a service can write to it"
    keeps "$hosts" play deploy 2 "-e '{plait_placement: {db: h1, apy: h2}}'"
    has_said "no valid service 'apy'"
    keeps "$hosts" while_unreachable h2 play deploy 4
    keeps "$hosts" play deploy 0 --check
    has_changed 'h1 h2'
    on h1 <<<'[ -z "$(plait application list -q)" ]'
    OWN_VALUES='s/cluster.deploy$/& -vvv --diff/' follow $page '^## Deploy a project' >>"$place/outputs"
    within 60 "the shop takes an order" quietly order -f
    within 60 "the order is paid" is_paid 1
    on h2 <<<'plait application show shop | xargs | grep "api server h1,h2 h1,h2 .* db server h1 h1 .* worker server h2 h2"
        [ "$(stat -c %a /srv/shop/.env)" = 600 ]'
    changes_nothing deploy
    changes_nothing deploy "--check -e '{plait_placement: {}}'"
    changes_nothing install
    keeps "$hosts" play deploy 2 "-e '{plait_placement: {db: h2}}'"
    has_said 'takes db from h1, which has its data in /docker-entrypoint-initdb.d, /var/lib/postgresql/data'
}

fail_and_deploy() {
    echo 'import os; print("the last line of", os.environ["DATABASE_URL"]); raise SystemExit(3)' >"$laptop/shop/app/api.py"
    keeps h2 play deploy 2
    has_said 'the last line of postgresql://shop:********@db/shop'
    cp examples/shop/app/api.py "$laptop/shop/app"
    echo 'ALTER TABLE orders ADD colour int' >"$laptop/shop/app/migrations/002-colour.sql"
    play deploy 0
}

a_new_version_loses_no_request() {
    under_requests fail_and_deploy
    on_each 'h1 h2' 'cd /srv/shop; docker compose exec -T api cat /app/migrations/002-colour.sql'
    [[ $(order) == *colour* ]] || fail "the migration has not run"
}

a_running_project_keeps_its_data() {
    say "a project without deploy.sh runs on h1's bridge, in a folder with a space; the laptop has other data"
    local notes="$laptop/my notes" there="$place/h1/home/admin/my notes"
    mkdir -p "$notes/the data" "$notes/old pages"
    echo 'services:
  app: {image: nginx, stop_signal: SIGKILL, restart: always, environment: {KEY: $KEY}, volumes: ["./the data:/data"]}
  viewer: {image: nginx, stop_signal: SIGKILL, restart: always}' >"$notes/compose.yaml"
    echo 'services: {app: {labels: {stage: production}}}' >"$notes/compose.override.yaml"
    cp -r "$notes" "$there"
    echo real >"$there/the data/note"
    echo trial | tee "$notes/the data/"{note,other} >"$notes/old pages/a page"
    printf '%s\r\n' '# a comment' 'KEY="Secret with \"quotes\""' >"$laptop/production.env"
    printf '%s\n' 'plait_project: my notes' 'plait_env_file: production.env' 'plait_placement: {app: h1, viewer: h2}' >"$laptop/notes.yml"
    on h1 <<<'cd "/home/admin/my notes"; docker compose up -d'
    keeps "$hosts" play deploy 2 '-e @notes.yml -e plait_project_path=/opt/other'
    has_said 'mynotes runs from /home/admin/my notes, not from /opt/other'
    printf '%s\n' 'plait_project_path: /home/admin/my notes' 'plait_exclude: [/the data]' >>"$laptop/notes.yml"
    echo KEY=only-here >"$there/.env"
    keeps "$hosts" play deploy 2 '-e @notes.yml'
    has_said 'my notes/.env differs from yours'
    rm "$there/.env"
    play deploy 0 '-e @notes.yml'
    changes_nothing deploy '-e @notes.yml'
    on h1 <<<"docker exec mynotes-app-1 sh -c 'echo \$KEY' | grep -x 'S.cret with \"quotes\"'; cat '/home/admin/my notes/old pages/a page'"
    eventually h2 'docker exec mynotes-viewer-1 busybox timeout 3 wget -qO- http://app/data/note | grep real'
    rm -r "$notes/old pages"
    keeps h2 while_unreachable h2 play deploy 0 "-e @notes.yml -e '{plait_exclude: []}' --limit '!h2'"
    [ ! -e "$there/old pages" ] || fail "a removed folder has stayed"
    [ "$(cd "$there/the data" && grep -r .)" = note:real ] || fail "the data has changed"
    say "the files drop the mount of the data, while h1's agent is down"
    on h1 <<<'systemctl stop plait-agent'
    sed -i 's|, volumes: .*}|}|' "$notes/compose.yaml"
    keeps h2 play deploy 2 "-e @notes.yml -e '{plait_exclude: []}'"
    on h1 <<<'systemctl start plait-agent'
    ! grep -q volumes "$there/compose.yaml" || fail "the files were not copied"
    [ "$(cd "$there/the data" && grep -r .)" = note:real ] || fail "the data has changed"
    printf '%s\n' 'KEY="Secret without its end' >"$laptop/production.env"
    keeps "$hosts" play deploy 2 '-e @notes.yml'
    has_said 'Compose refuses the project'
}

a_crash_stops_a_deployment_without_a_script() {
    say "a project has a job, a link, an encrypted env file, and a server that crashes"
    local blog=$laptop/blog arguments='-e @blog.yml --vault-password-file password'
    mkdir "$blog"
    echo 'services:
  job: {image: nginx, entrypoint: [sh, -c, "exit 0"]}
  app:
    image: nginx
    stop_signal: SIGKILL
    restart: unless-stopped
    entrypoint: [sh, /start]
    environment: {KEY: $KEY}
    volumes: ["./start:/start:ro"]' >"$blog/compose.yaml"
    echo 'echo "it ends with $KEY"; exit 3' >"$laptop/start"
    ln -s ../start "$blog/start"
    echo KEY=Secret-of-blog | tee "$blog/live" >"$blog/staging.env"
    echo trial >"$laptop/password"
    on_laptop 'ansible-vault encrypt --vault-password-file password blog/live && chmod 644 blog/live'
    printf '%s\n' 'plait_project: blog' 'plait_env_file: blog/live' 'plait_placement: {job: h1, app: [h1, h2]}' >"$laptop/blog.yml"
    play deploy 2 '-e @blog.yml'
    has_said 'add --ask-vault-pass'
    keeps "$hosts" play deploy 2 "$arguments"
    has_said "would lack its target '/srv/start'"
    mv "$laptop/start" "$blog/start"
    play deploy 2 "$arguments"
    has_said 'it ends with ********'
    has_said 'container blog-app-1 has exited with status 3, and keeps restarting'
    sed -i /restart:/d "$blog/compose.yaml"
    play deploy 2 "$arguments"
    has_said 'container blog-app-1 has exited with status 3'
    echo 'while sleep 60; do :; done' >"$blog/start"
    sed -i 's/^    stop_signal.*/&\n    restart: unless-stopped/' "$blog/compose.yaml"
    play deploy 0 "$arguments"
    on_each 'h1 h2' 'cd /srv/blog; docker exec blog-app-1 sh -c "echo \$KEY" | grep -qx "S.cret-of-blog"
        [ "$(stat -c %a .env live staging.env | xargs)" = "600 600 600" ]'
    changes_nothing deploy "$arguments"
}

pinboard=$laptop/pinboard

pin() { ip netns exec "$far" curl -fsm 10 --noproxy '*' http://192.0.2.11:8081/; }

place_pins() { printf '%s\n' 'plait_project: pinboard' 'plait_exclude: [/logs]' "plait_placement: {db: h1, nginx: h1, app: h2, $1}" >"$laptop/pins.yml"; }

an_untidy_project_is_deployed_after_a_failure() {
    say "nginx on the first host needs the app on the second, whose first build fails"
    cp -r tests/machines/pinboard "$laptop"
    install -D /dev/null "$pinboard/logs/worker.log"
    printf '%s\n' TAG=1 WORKERS=2 LOG_LEVEL=info REDIS_HOST=redis APP_NAME=pinboard DB_PASSWORD=Secret-of-pins \
        'DATABASE_URL=postgresql://pins:${DB_PASSWORD}@db/pins' 'REDIS_URL=redis://redis' >"$pinboard/.env"
    place_pins 'worker: h2'
    keeps "$hosts" play deploy 2 "-e @pins.yml -e '{plait_exclude: []}'"
    has_said "list it in the service's label plait.no-data"
    echo 'COPY missing.py /' >>"$pinboard/app/Dockerfile"
    play deploy 2 '-e @pins.yml'
    has_said missing.py
    sed -i /missing/d "$pinboard/app/Dockerfile"
    play deploy 0 '-e @pins.yml'
    pin
    changes_nothing deploy '-e @pins.yml'
}

a_crashing_worker_fails_a_release() {
    say "the worker ends after three seconds, which the user's command does not notice"
    echo 'sleep 3; echo "$APP_NAME at $REDIS_HOST:6379 has $WORKERS databases, see information in line 1: $DB_PASSWORD"; exit 1' \
        >"$pinboard/app/crash.sh"
    echo 'COPY crash.sh /' >>"$pinboard/app/Dockerfile"
    sed -i 's|sh, /worker.sh|sh, /crash.sh|' "$pinboard/docker-compose.yml"
    play deploy 2 '-e @pins.yml'
    has_said 'pinboard at redis:6379 has 2 databases, see information in line 1: ********'
    has_said 'service app is rolled back, and runs'
    within 30 "the former release answers" pin
    play deploy 2 "-e @pins.yml -e '{plait_deploy_command: docker compose up -d --build}'"
    has_said 'container pinboard-worker-1 has exited with status 1'
    sed -i 's|sh, /crash.sh|sh, /worker.sh|' "$pinboard/docker-compose.yml"
}

a_label_lets_a_worker_leave_its_logs() {
    place_pins 'worker: h1'
    keeps "$hosts" play deploy 2 '-e @pins.yml'
    has_said 'takes worker from h2, which has its data in /logs: add worker to plait_move'
    sed -i 's|^    user: root|&\n    labels: {plait.no-data: /logs}|' "$pinboard/docker-compose.yml"
    play deploy 0 '-e @pins.yml'
    on h1 <<<'plait application show pinboard | xargs | grep "worker server h1 h1"'
    on h2 <<<'grep -m 1 "it works" /srv/pinboard/logs/worker.log'
}

an_orphan_is_removed_on_request() {
    sed -i '/^  worker:/,/^$/d' "$pinboard/docker-compose.yml"
    place_pins ''
    play deploy 0 '-e @pins.yml'
    has_said 'set plait_remove_orphans for that'
    on h1 <<<'docker ps | grep pinboard-worker-1'
    echo 'plait_remove_orphans: true' >>"$laptop/pins.yml"
    play deploy 0 '-e @pins.yml'
    on h1 <<<'[ -z "$(docker ps -aqf name=pinboard-worker)" ]; grep -m 1 "it works" /srv/pinboard/logs/worker.log'
    changes_nothing deploy '-e @pins.yml'
}

end_pinboard() {
    on h1 <<<'plait application end pinboard'
    eventually h1 '[ -z "$(docker ps -aqf name=pinboard)" ]'
    eventually h2 '[ -z "$(docker ps -aqf name=pinboard)" ]'
}

an_ended_application_is_deployed_again() {
    local before
    before=$(pin)
    end_pinboard
    play deploy 0 '-e @pins.yml'
    [ "$(pin)" -gt "$before" ] || fail "the database has lost its rows"
    say "the same with a script that only calls the command, and so judges each host at once"
    end_pinboard
    echo 'exec plait docker deploy "$@"' >"$pinboard/deploy.sh"
    play deploy 0 '-e @pins.yml'
    pin
}

a_changed_proxy_takes_effect() {
    say "nginx gets a wrong port, and then the app's load balancer"
    sed -i s/app:8000/app:8001/ "$pinboard/nginx.conf"
    keeps h2 play deploy 2 '-e @pins.yml'
    has_said 502
    sed -i s/app:8001/app:8000/ "$pinboard/nginx.conf"
    echo 'services: {app: {labels: {plait.service: "pins:8000"}, healthcheck: {test: [CMD, curl, -f, "127.0.0.1:8000"], interval: 2s}}}' \
        >"$pinboard/docker-compose.override.yml"
    sed -i s/app:8000/pins.plait.internal:8000/ "$pinboard/nginx.conf"
    play deploy 0 '-e @pins.yml' # h2 comes first, because it creates the load balancer.
    pin
}

nginx_follows_an_app_on_another_host() {
    say "nginx has the plain upstream again, so the app is stopped and started"
    sed -i s/pins.plait.internal:8000/app:8000/ "$pinboard/nginx.conf"
    play deploy 0 '-e @pins.yml'
    echo '# A new release.' >>"$pinboard/app/pins.py"
    play deploy 0 '-e @pins.yml'
    has_said 'stop and start app, which must keep its address'
    pin
}

a_later_host_brings_the_fix_for_a_site() {
    on h2 <<<'nsenter -n -t "$(docker inspect -f {{.State.Pid}} "$(docker ps -qf name=pinboard-app)")" iptables -I INPUT -p tcp --dport 8000 -j REJECT'
    echo '# The fix.' >>"$pinboard/app/pins.py"
    play deploy 0 '-e @pins.yml'
    has_said 'was down before, and still is'
    pin
}

a_ci_user_deploys_through_sudo() {
    local host
    for host in h1 h2; do
        say "on $host, the user admin has a variable and a registry's login, which root lacks"
        cp tests/machines/registry.py "$place/$host/root"
        on "$host" <<'END'
systemd-run --quiet --unit=registry python3 /root/registry.py /root/image.tar "$(dpkg --print-architecture)"
install -d -o admin /srv/ci /home/admin/.docker
cd /srv/ci
echo 'services: {app: {image: "127.0.0.1:5000/private", stop_signal: SIGKILL, environment: {KEY: "${KEY:?}"}}}' >compose.yaml
if KEY=1 plait docker deploy 2>/root/said; then exit 1; fi
grep -i 'auth' /root/said
echo "{\"auths\": {\"127.0.0.1:5000\": {\"auth\": \"$(printf ci:trial | base64)\"}}}" >/home/admin/.docker/config.json
KEY=$(echo S-cret-of-ci | sed s/-/e/) setpriv --reuid admin --regid admin --init-groups env HOME=/home/admin plait docker deploy
docker exec ci-app-1 sh -c 'echo $KEY' | grep -qx 'S.cret-of-ci'
plait application end ci
systemctl stop registry
END
    done
}

publish_release() ( # $1: a package
    export GNUPGHOME=$place/keys
    trap 'gpgconf --kill gpg-agent' EXIT
    [ -d "$GNUPGHOME" ] || { mkdir -m 700 "$GNUPGHOME" && gpg -q --batch --passphrase '' --quick-gen-key Trial ed25519; }
    install -D -m 644 -t "$place/site/plait" "$1"
    PLAIT_URL=http://far.example/plait PLAIT_SIGNING_KEY=Trial scripts/release "$place/site/plait" >/dev/null
)

a_third_host_joins_after_a_failure() {
    say "h4 installs from a repository, and is admitted before it fails to install WireGuard"
    publish_release dist/plait_*.deb
    sed -i '/^    h2:/a\    h4: {ansible_host: 192.0.2.14, plait_docker: false, plait_package: "http://far.example/plait"}' "$laptop/inventory.yml"
    on h4 <<<'mv /var/local/packages/wireguard-go_*.deb .'
    keeps 'h1 h2' play install 2
    has_said wireguard-go
    on h1 <<<'plait cluster status | grep ^h4; plait cluster token --withdraw | grep "^0 tokens"'
    on h4 <<<'mv wireguard-go_*.deb /var/local/packages'
    keeps 'h1 h2' play install 0 '--limit h4'
    on h4 <<<'plait host list | grep "^h4 .*alive"; plait config show image_labels | grep -w refuse; [ ! -e /usr/bin/docker ]'
}

three_hosts_become_managers() {
    sed -i -E '/^    h[24]:/s/}$/, plait_manager: true}/' "$laptop/inventory.yml"
    keeps "$hosts" while_unreachable h4 play install 4
    has_said 'the cluster would have 2 managers, so h2 stays as it is'
    under_requests play install 0
    # Each agent restarts once when its timer learns of the new managers, which would look like a later playbook's change.
    on_each "$hosts" 'systemctl start plait-renew'
    on h1 <<<'plait cluster status | grep -c "manager *alive" | grep -x 3; plait cluster token --withdraw | grep "^0 tokens"'
    changes_nothing install
}

the_upgrade_stops_at_a_broken_host() {
    say "the agent of a newer package does not start"
    dpkg-deb --raw-extract dist/plait_*.deb "$place/broken"
    sed -i 's/^Version: .*/&.0/' "$place/broken/DEBIAN/control"
    sed -i 's|^ExecStart=.*|ExecStart=/bin/false|' "$place/broken/usr/lib/systemd/system/plait-agent.service"
    mkdir "$laptop/broken"
    dpkg-deb -Zzstd -z1 --build "$place/broken" "$laptop/broken"
    keeps "$hosts" play upgrade 2 '-e plait_package=broken'
    has_said '[site-no-proxy shop.example.com]'
    OWN_VALUES='/ansible-galaxy\|ansible-playbook/d' follow $page '^## Upgrade'
    keeps "$hosts" while_unreachable h4 play upgrade 4 '-e plait_package=broken'
    keeps "$hosts" play upgrade 0 '-e plait_package=broken --check'
    has_changed 'h1 h2 h4'
    sed -i -E '/^    h[12]:/s/}$/, plait_upgrade_last: true}/' "$laptop/inventory.yml"
    keeps 'h1 h2' play upgrade 2 '-e plait_package=broken -e plait_wait_s=10'
    has_said "this host's agent does not run"
    keeps 'h1 h2' play upgrade 2 '-e plait_package=broken' # systemd keeps restarting h4's agent.
    has_changed ''
    on h4 <<<'apt-get install --allow-downgrades plait=$(apt-cache madison plait | cut -d "|" -f 2 | xargs); plait status --wait 120'
}

the_upgrade_loses_no_request() {
    local before running='docker inspect -f {{.State.StartedAt}} $(docker ps -q)'
    before=$(on_each 'h1 h2' "$running" | sort)
    rm "$laptop"/release/*.deb
    pack_newer_package "$laptop/release"
    publish_release "$laptop"/release/*.deb
    OWN_VALUES='/problem accept/d; s/cluster.upgrade$/& -vvv --diff/' under_requests follow $page '^## Upgrade' >>"$place/outputs"
    echo "$(wc -l <"$place/requests") requests"
    on_each "$hosts" 'dpkg-query -W plait | grep "\.1$"'
    [ "$(on_each 'h1 h2' "$running" | sort)" = "$before" ] || fail "a container was restarted"
    changes_nothing upgrade
    mkdir "$laptop/older"
    cp dist/plait_*.deb "$laptop/older"
    keeps "$hosts" play upgrade 2 '-e plait_package=older'
    has_said 'but this host has the newer'
}

no_secret_was_shown_or_left() {
    say "no output, command line or log has a secret, and no file has a token"
    ! grep -E "$token_form|Secret" "$place/outputs" | cut -c -300 | grep . || fail "Ansible has shown a secret"
    ! grep -rlE "$token_form" "$laptop" || fail "the laptop has a token"
    on_each 'h2 h4' 'grep -m 1 "cluster join" /var/local/commands'
    # The journal has this command, too.
    on_each "$hosts" "! { grep -rlsE '$token_form' /var/local/commands /etc /home /root /tmp /var/tmp /var/log /var/lib/plait || true
        journalctl | grep -E '$token_form|S[e]cret'; } | grep ."
}

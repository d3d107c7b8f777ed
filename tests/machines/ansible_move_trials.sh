# shellcheck shell=bash
# The playbook moves PostgreSQL between h1 and h2, while a client on h1 notes each row that it has acknowledged.

ledger=$laptop/ledger
ledger_volume=/var/lib/docker/volumes/ledger_rows/_data

move_trials() {
    the_ledger_is_deployed
    a_wrong_move_stops_nothing
    a_cut_transfer_goes_back
    a_killed_move_continues
    an_entry_that_stays_does_nothing
    a_failed_start_goes_back
    a_move_back_survives_a_reboot
    the_ledger_ends
}

# $1: the host of db and viewer, $2: the services to move
place_ledger() {
    printf '%s\n' 'plait_project: ledger' "plait_placement: {db: $1, viewer: $1, writer: h1}" "plait_move: [${2-db, viewer}]" >"$laptop/ledger.yml"
}

play_ledger() { play deploy "$1" "-e @ledger.yml ${2:-}"; }

databases() { # Print the number of the ledger's running databases.
    local pid
    for pid in $(pgrep -x postgres); do
        [ ! -e "/proc/$pid/root/$run" ] || readlink "/proc/$pid/ns/pid" || true
    done | sort -u | wc -l
}

acknowledged() { wc -l <"$place/h1/var/tmp/ledger/rows"; }

has_acknowledged() { [ "$(acknowledged)" -gt "$1" ]; }

files_of_ledger() { # $1: host
    on "$1" <<'END'
cd /srv/ledger
find files key.bin /srv/bound /var/lib/docker/volumes/outer/_data -printf '%p %y %U:%G %m %T@ %n %l\n' | sort
cat key.bin files/ballast | cksum
python3 -c 'import os; print(os.getxattr("files/a b", "user.note"), os.getxattr("files", "user.note"), os.stat("files/sparse").st_blocks < 100)'
END
}

has_all_rows() { # $1: the host of the database
    within 90 "the database takes writes" has_acknowledged $(($(acknowledged) + 3))
    sort "$place/h1/var/tmp/ledger/rows" >"$place/acknowledged"
    on "$1" <<<'docker exec ledger-db-1 psql -U ledger -Atc "SELECT id FROM rows"' | sort >"$place/stored"
    say "$(wc -l <"$place/acknowledged") rows are acknowledged, and $1 has $(wc -l <"$place/stored")"
    [ -z "$(comm -23 "$place/acknowledged" "$place/stored")" ] || fail "an acknowledged row is lost"
    [ "$(sort -n "$place/databases" | tail -n 1)" = 1 ] || fail "two databases have run"
    files_of_ledger "$1" | diff "$place/files" - || fail "the files differ"
}

the_ledger_is_deployed() {
    mkdir -p "$ledger/db"
    echo 'services:
  db:
    build: db
    restart: always
    environment: {POSTGRES_USER: ledger, POSTGRES_PASSWORD: Secret-of-ledger}
    volumes: ["rows:/var/lib/postgresql/data", "./files:/files", "./key.bin:/key", "bound:/bound", "outer:/outer", "memory:/memory"]
  viewer: {image: nginx, restart: always, stop_signal: SIGKILL, volumes: ["./files:/files:ro"]}
  writer:
    image: shop-base
    user: root
    restart: always
    stop_signal: SIGKILL
    command: [python3, /writer.py]
    environment: {PGPASSWORD: Secret-of-ledger}
    labels: {plait.no-data: /notes}
    volumes: ["./writer.py:/writer.py:ro", "/var/tmp/ledger:/notes"]
volumes:
  rows: {}
  memory: {driver_opts: {type: tmpfs, device: tmpfs}}
  bound: {driver_opts: {type: none, o: bind, device: /srv/bound}}
  outer: {external: true}' >"$ledger/compose.yaml"
    printf '%s\n' 'FROM postgres:15' 'STOPSIGNAL SIGINT' "COPY rows.sql /docker-entrypoint-initdb.d/" "COPY rows.sql /$run" >"$ledger/db/Dockerfile"
    echo 'CREATE TABLE rows (id bigint);' >"$ledger/db/rows.sql"
    cat >"$ledger/writer.py" <<'END'
import time, psycopg2
notes = open("/notes/rows", "a", buffering=1)
while True:
    try:
        connection = psycopg2.connect("host=db user=ledger connect_timeout=2 tcp_user_timeout=3000 keepalives_idle=2 keepalives_interval=1")
        while True:
            with connection, connection.cursor() as cursor:
                cursor.execute("INSERT INTO rows VALUES (%s)", [row := time.time_ns()])
            print(row, file=notes)
            time.sleep(0.02)
    except psycopg2.Error:
        time.sleep(0.2)
END
    on h1 <<'END'
mkdir -p /srv/ledger/files/empty /srv/bound; cd /srv/ledger
docker volume create outer; echo text | tee /srv/bound/note /var/lib/docker/volumes/outer/_data/note
head -c 60M /dev/urandom >files/ballast; head -c 99 /dev/urandom >key.bin; truncate -s 1G files/sparse
echo text >"files/a b"; ln "files/a b" files/hard; ln -s /nowhere files/link
python3 -c 'import os; os.setxattr("files/a b", "user.note", b"one"); os.setxattr("files", "user.note", b"two")'
chown -hR 1234:42 files key.bin; chmod 2750 files; chmod 4711 files/hard; touch -d 2001-02-03 files/empty files
END
    place_ledger h1
    play_ledger 0
    on h1 <<<'docker exec -u 0 ledger-db-1 sh -c "echo text >/files/upload"' # Unchanged files would not tie viewer to db.
    files_of_ledger h1 >"$place/files"
    touch "$place/databases"
    while [ -e "$place/databases" ] && sleep 0.2; do databases | dd of="$place/databases" oflag=append conv=notrunc,nocreat status=none; done >/dev/null 2>&1 &
    has_all_rows h1
}

keeps_running() { # The database is not restarted while the arguments run.
    local started='docker inspect -f {{.State.StartedAt}} ledger-db-1' before
    before=$(on h1 <<<"$started")
    "$@"
    [ "$(on h1 <<<"$started")" = "$before" ] || fail "the database was restarted"
}

a_wrong_move_stops_nothing() {
    place_ledger h2 'dbs'
    keeps_running play_ledger 2
    has_said "plait_move names 'dbs'"
    place_ledger h2
    keeps "$hosts" play_ledger 0 --check
    has_said 'would move db, viewer from h1 to h2, with '
    keeps_running play_ledger 2
    has_said "the external volume 'outer' is missing"
    on h2 <<<'docker image inspect ledger-db >/dev/null; docker volume create outer'
    place_ledger h2 db
    sed -i 's/viewer: h2/viewer: h1/' "$laptop/ledger.yml"
    keeps_running play_ledger 2
    has_said "service 'viewer' shares ./files with 'db'"
    on h2 <<<'mkdir -p /srv/ledger/files; mount -t tmpfs -o size=10M small /srv/ledger/files'
    place_ledger h2
    keeps_running play_ledger 2
    has_said '/srv/ledger/files on h2 has only 10.5 MB free'
    on h2 <<<'umount /srv/ledger/files'
    on h1 <<<'docker run -d --name stranger -v outer:/outer nginx'
    keeps_running play_ledger 2
    has_said "the container stranger would go on writing to the former '/outer' of db"
    on h1 <<<'docker rm -f stranger'
}

descendants() { # $1: a process
    local child
    echo "$1"
    for child in $(pgrep -P "$1"); do descendants "$child"; done
}

# $1: the playbook's exit status; the further arguments: a condition, and after `--` the interruption
interrupt_ledger() {
    local words=("${@:2}") split=0 playbook status=0
    while [ "${words[split]}" != -- ]; do split=$((split + 1)); done
    say "the move is interrupted: ${words[*]}"
    : >"$laptop/log"
    on_laptop 'ansible-playbook -i inventory.yml plait.cluster.deploy -vvv -e @ledger.yml' >"$place/output" &
    playbook=$!
    until "${words[@]:0:split}"; do
        kill -0 $playbook || fail "the playbook has ended first:"$'\n'"$(tail -n 30 "$place/output" | cut -c -2000)"
        sleep 0.05
    done
    "${words[@]:split+1}" $playbook
    wait $playbook || status=$?
    cat "$place/output" >>"$place/outputs"
    [ $status = "$1" ] || fail "the playbook has exited with $status:"$'\n'"$(tail -n 30 "$place/output" | cut -c -2000)"
}

# shellcheck disable=SC2046
kill_playbook() { kill -KILL $(descendants "$1" | tail -n +2) 2>/dev/null || true; }

kill_playbook_and_h2() { # Before the stopped container is removed, so that Docker may restart it.
    kill_playbook "$1"
    cut_power h2
}

cut_connections() {
    local socket
    for socket in "$laptop"/.ansible/cp/*; do "$laptop/ssh" -qS "$socket" -O exit any || true; done
}

is_receiving() { [ -s "$place/$1/srv/ledger/files/.plait-incoming/files/ballast" ]; }

is_down() { [ "$(databases)" = 0 ]; }

is_starting() { grep -q "^<$1> start db" "$laptop/log" && pgrep -f 'docker move --add --only db viewer' >/dev/null; }

a_cut_transfer_goes_back() {
    interrupt_ledger 2 is_receiving h2 -- cut_connections
    has_said 'db, viewer runs on h1 again'
    has_all_rows h1
    [ -z "$(find "$place/h2/srv/ledger" "$place/h2$ledger_volume" -name '*.plait-incoming')" ] || fail "a part of the copy has stayed"
}

a_killed_move_continues() {
    interrupt_ledger 137 is_down -- kill_playbook
    interrupt_ledger 137 is_receiving h2 -- kill_playbook
    is_down || fail "a database runs"
    say "sudo asks for a password on h1, and not on h2"
    on h1 <<<'echo admin:trial | chpasswd; sed -i s/NOPASSWD:/PASSWD:/ /etc/sudoers.d/admin'
    play_ledger 0 '-e ansible_become_password=trial'
    on h1 <<<'sed -i s/PASSWD:/NOPASSWD:/ /etc/sudoers.d/admin'
    grep '^moved db, viewer from h1 to h2, with a downtime of [0-9]* s; h1 keeps its former copy' "$place/output"
    has_all_rows h2
    [ -s "$place/h1$ledger_volume/PG_VERSION" ] || fail "the former copy is gone"
}

an_entry_that_stays_does_nothing() { changes_nothing deploy '-e @ledger.yml'; }

a_failed_start_goes_back() {
    say "h1 has the former copy, and can't start the database"
    cp "$ledger/compose.yaml" "$place/ledger.yaml"
    sed -i 's/^    build: db/&\n    entrypoint: [missing]/; s/^  viewer: {/&entrypoint: [missing], /' "$ledger/compose.yaml"
    place_ledger h1
    play_ledger 2
    has_said 'h1 had files in ledger_rows, which are now in the volume ledger_rows.before-'
    has_said 'db, viewer runs on h2 again'
    has_all_rows h2
    on h1 <<<'ls /var/lib/docker/volumes/ledger_rows.before-*/_data/PG_VERSION'
    cp "$place/ledger.yaml" "$ledger/compose.yaml"
}

a_move_back_survives_a_reboot() {
    interrupt_ledger 137 is_down -- kill_playbook_and_h2
    power_on h2
    await_boot h2
    on h2 <<<'plait status --wait 60 >/dev/null || true'
    interrupt_ledger 137 is_starting h1 -- kill_playbook
    play_ledger 0
    reboot_host h2
    has_all_rows h1
}

the_ledger_ends() {
    rm "$place/databases"
    on h1 <<<'plait application end ledger'
    on h2 <<<'plait status --wait 60 >/dev/null || true'
}

"""`plait ps` has what each host's `docker ps -a` has, and its filters select the same."""

import json
import random
import re
from contextlib import aclosing

from tests.lab.docker.containers import WAIT, says
from tests.lab.docker.outage import needs_store

from plait.lab.host import plait_command
from plait.lab.image import IMAGE, write_image
from plait.lab.waiting import WaitedInVain, wait_until
from plait.store import keys

HOSTS = ("h1", "h2")
SERVER = "image: lab, command: [httpd, -f], stop_signal: SIGKILL"
CHECK = '{test: "true", interval: 1s}'
COMPOSE = f"""\
services:
  app: {{{SERVER}, environment: {{KEY: $KEY}}, networks: [plait], healthcheck: {CHECK}}}
  web: {{{SERVER.replace("lab", "web")}, networks: [plait], ports: ["18080:80"], volumes: [/cache]}}
  job: {{image: lab, command: [sh, -c, exit 3], restart: "on-failure:2", network_mode: none}}
  side: {{{SERVER}, networks: [default], expose: [53/udp]}}
networks: {{plait: {{name: $NETWORK, external: true}}}}
"""
FILTERS = (
    *("status=exited", "exited=3", "health=healthy", "name=^pad-.*b", f"ancestor={IMAGE}", "volume=/cache"),
    *("expose=53/udp", "label=com.docker.compose.oneoff=True"),
)
_FORMAT = "{{.ID}}|{{.Names}}|{{.State}}|{{.Image}}|{{.Status}}"

pytestmark = needs_store("it reads the list")


def plait_ps(lab, *options):
    return json.loads(lab.host("h3").run(plait_command(), "ps", "-o", "json", *options))


def by_plait(lab, *options):
    return {
        (row["host"], row["id"], row["name"], row["state"], row["image"], row["health"], row["exit_code"])
        for row in plait_ps(lab, *options)
    }


def by_docker(engines, *options):
    rows = set()
    for host in HOSTS:
        for line in (
            engines[host].docker("ps", "-a", "--no-trunc", f"--format={_FORMAT}", *options).splitlines()
        ):
            id, name, state, image, status = line.split("|")
            health, code = (
                re.search("(healthy|unhealthy|starting)\\)", status),
                re.search(r"\((\d+)\)", status),
            )
            if not name.startswith("plain"):
                rows.add((host, id, name, state, image, health and health[1], code and int(code[1])))
    return rows


def assert_same(lab, engines):
    try:
        wait_until(lambda: by_plait(lab) == by_docker(engines), "the lists agree")
    except WaitedInVain:
        assert by_plait(lab) == by_docker(engines)
        raise


def test_the_list_follows_a_history_of_commands_on_two_hosts(lab, engines, network, tmp_path):
    name, chance = network(hosts=HOSTS), random.Random(1)
    (file := tmp_path / "compose.yaml").write_text(COMPOSE)
    for host in HOSTS:
        compose = (f"--file={file}", "--project-name=pad")
        env = {"KEY": f"secret-of-{host}", "NETWORK": name}
        engines[host].docker("import", f"--change=LABEL built={host}", str(write_image(tmp_path)), "web")
        engines[host].compose(*compose, "up", "--detach", env=env)
        engines[host].docker("run", "--detach", "--name=plain", "--network=none", IMAGE, *WAIT)
        engines[host].docker("create", "--name=alone", f"--network={name}", IMAGE, *WAIT)
    engines["h2"].compose(*compose, "run", "--detach", "side", "sh", "-c", ":", env=env)
    wait_until(lambda: len(by_docker(engines, "--filter=status=exited")) == 3, "the jobs and the one-off end")
    wait_until(lambda: len(by_docker(engines, "--filter=health=healthy")) == 2, "the apps are healthy")
    assert_same(lab, engines)
    for text in FILTERS:
        assert by_plait(lab, f"--filter={text}") == by_docker(engines, f"--filter={text}") != set(), text
    rows = {(row["service"], row["host"]): row for row in plait_ps(lab) if not row["is_one_off"]}
    # Each host has imported the image by itself, so it has another id, and the same content.
    assert len({engines[host].docker("images", "--quiet", IMAGE) for host in HOSTS}) == 2
    for number, host in enumerate(HOSTS, 1):
        assert rows["app", host]["differs"] == {"configuration": number}
        assert rows["web", host]["differs"] == {"image": number}
        assert rows["web", host]["ports"] == ["18080->80/tcp"]
    assert (rows["job", "h1"]["restarts"], rows["job", "h1"]["project"]) == (2, "")
    stored = lab.frontend.run(lambda intent: intent.store.snapshot(keys.ROOT)).items
    assert not any(b"secret-of" in item.value for item in stored.values())

    commands = ("stop -t0", "start", "kill", "pause", "unpause", "restart -t0", "rm --force", "rename")
    for number in range(16):
        host, id, *_ = chance.choice(sorted(by_docker(engines), key=lambda row: (row[0], row[2])))
        command = chance.choice(commands)
        says(engines[host], *command.split(), id, *([f"new{number}"] if command == "rename" else ()))
        if number % 8 == 7:
            assert_same(lab, engines)


def test_the_record_of_a_start_is_in_the_commit_of_its_port(lab, engines, network):
    id = engines["h1"].docker("create", f"--network={network(hosts=('h1',))}", IMAGE, *WAIT).strip()
    key = keys.container("h1", id)
    wait_until(lambda: [row["state"] for row in plait_ps(lab)] == ["created"], "it is listed")
    before = lab.frontend.run(lambda intent: intent.store.get([key])).revision
    engines["h1"].docker("start", id)

    async def first_commit_of_record(intent):
        async with aclosing(intent.store.watch(keys.ROOT, before)) as batches:
            async for batch in batches:
                if key in (changed := [change.key for change in batch.changes]):
                    break
        return changed

    assert any(other.startswith(keys.BOUND) for other in lab.frontend.run(first_commit_of_record))
    assert [row["state"] for row in plait_ps(lab)] == ["running"]

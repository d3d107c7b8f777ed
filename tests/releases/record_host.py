"""Record a host with containers. A release moves a Compose project to two hosts, and the store then fails.

Before that, h1 adopts the bridge `proxy` under its container, and h2 is confined. A database's volume goes
from h2 to h1, and h1 shares a network with a rack, runs a swarm's service, and sends a notification.
The swarm takes the border's UDP port, so the records have that open problem, too.
A second database leaves h2 and gets no new host, so its record keeps the size of its volume.
A wiki runs on both hosts, with accepted copies of a volume, a text file, a folder of its project, and a
volume that is declared as no data. A file expects that the shop's API never reaches port 22 of its database.
Finally, h1 goes into maintenance, which covers the problem of the port.

folder.json       the project's folder on h1, before and after `plait docker move`
store.json.gz     all records of the store before it fails, with those of the running agents
answers.json      placements, containers, grants, neighbours, notifications and services, as commands print
maintenance.json  the answers that hold only during the maintenance, and their time
NAME.gz           the files in the `state_dir` of h1, whose replica has changes that the store lacks
"""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

from tests.lab.conftest import lab_name
from tests.releases.inputs import PROJECT, write_files
from tests.releases.running import store_as_json
from tests.support.receiver import Receiver

from plait.lab import netns
from plait.lab.engine import COMPOSE, start_engines
from plait.lab.host import LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.rack import ASN, MACHINE, VNI, start_rack
from plait.lab.swarm import Swarm
from plait.lab.waiting import wait_until

STATE_FILES = ("replica", "view", "mesh", "outage", "gossip-keys")
_READING = (
    *("application list", "application show shop", "application show books", "host confine h2 --dry-run"),
    *("bgp list", "network show racks", "network foreign racks", "service list"),
    *("application show ledger", "application show wiki", "ps"),
    *("notify show", "problem history --since 36500d"),
)
_DURING_MAINTENANCE = ("maintenance list", "problem list")
_BOOKS = """\
services:
  db: {image: lab, command: sh -c 'echo row >>/data/table; exec httpd -f', stop_signal: SIGKILL,
    restart: always, volumes: ["rows:/data"]}
volumes: {rows: }
"""
_WIKI = {
    "compose.yaml": """\
services:
  app: {image: lab, command: sh -c 'echo page >>/data/page; exec httpd -f', stop_signal: SIGKILL,
    restart: always, labels: {plait.no-data: /logs},
    volumes: ["pages:/data", "logs:/logs", "./app.conf:/etc/app.conf", "./static:/static"]}
volumes: {pages: , logs: }
""",
    "app.conf": "title = Wiki\n",
    "static/logo.txt": "wiki\n",
}
_EXPECTED = "expect: [{from: shop/api, never: ['shop/db:22']}]"
_STACK = """\
version: "3.8"
services:
  queue: {image: lab, command: httpd -f, deploy: {labels: {plait.groups: servers}}}
networks:
  default: {driver: "plait:swarm", ipam: {driver: "plait:swarm"}}
"""
_PATIENCE_S = 180
_RUN = "docker run --detach --stop-signal=KILL --network shop_back"
# A lab has no CA, so the release's own types write what `plait cluster init` and `join` would have stored.
_ADMIT = """
import asyncio, os
from plait.model.codec import encode
from plait.model.cluster.membership import Admission, ClusterSettings
from plait.store import keys
from plait.store.api import Put
from plait.store.open import open_store

async def admit():
    digests = dict.fromkeys(("public_key", "permit", "signed_by"), "ab" * 32)
    member = Admission(host="h2", address="203.0.113.2", expires_at=2**32, is_limited=True, **digests)
    settings = ClusterSettings(encryption="wireguard", authorities=())
    writes = [Put(keys.SETTINGS, encode(settings)), Put(keys.admitted("h2"), encode(member))]
    await open_store(os.environ["PLAIT_STORE"]).commit([], writes)

asyncio.run(admit())
"""


def record_host(source: Path, scratch: Path) -> dict[str, bytes]:
    """Return the files by name. `source`: the release's."""
    (plugin := scratch / "cli-plugins/docker-compose").parent.mkdir(parents=True)
    plugin.symlink_to(COMPOSE)

    def run(host: LabHost, line: str, project: str = "shop") -> bytes:
        words = (plait_command() if word == "plait" else word for word in line.split())
        env = os.environ | host.env | {"DOCKER_CONFIG": str(scratch)}
        folder = scratch / host.name / project
        return subprocess.check_output(["ip", "netns", "exec", host.namespace, *words], env=env, cwd=folder)

    with (
        patch.dict(os.environ, PYTHONPATH=str(source)),
        Lab.up(lab_name(), hosts=3, provider=True, cluster=True, rack=True) as lab,
        netns.inside(lab.provider.far, lambda: Receiver(FAR_V4)).serving() as receiver,
    ):
        h1, h2, _ = lab.hosts.values()
        for name in ("h1", "h2"):
            write_files({"compose.yaml": _BOOKS}, scratch / name / "books")
            write_files(PROJECT, scratch / name / "shop")
            write_files(_WIKI, scratch / name / "wiki")
        write_files({"compose.yaml": _BOOKS}, scratch / "h2/ledger")
        lab.start_agents(docker=True, timeout_s=_PATIENCE_S)
        start_engines((h1, h2), "--userland-proxy=true")
        for line in ("host-uplink enable", "group create servers", "rule add servers --port 80/tcp"):
            run(h1, f"plait {line}")
        run(h2, "plait docker move worker")
        run(h1, "plait docker move web api db")
        run(h1, f"{_RUN} --name visitor lab sleep 999")
        run(h1, f"{_RUN} --name vpn --label plait.routes=10.8.0.0/24 lab sleep 999")
        run(h1, "docker network create --subnet 10.50.0.0/24 --label owner=ops proxy")
        run(h1, "docker run --detach --stop-signal=KILL --network proxy --name edge lab sleep 999")
        run(h1, "plait docker adopt proxy")
        run(h2, "plait docker move db", "books")
        run(h2, "plait docker move --remove db", "books")
        run(h1, "plait docker move db --accept-data db", "books")
        run(h2, "plait docker move db", "ledger")
        run(h2, "plait docker move --remove db", "ledger")
        run(h1, "plait docker move app", "wiki")
        run(h2, "plait docker move --add app --accept-data app", "wiki")
        write_files({"expect.yaml": _EXPECTED}, scratch)
        run(h1, f"plait apply -f {scratch}/expect.yaml")
        _share_network(lab, partial(run, h1))
        _run_stack(lab)
        _notify(receiver, partial(run, h1))

        def is_stored() -> bool:
            routes = lab.frontend.run(lambda intent: intent.http_routes.list())
            return bool(routes) and not any(host.ask("status")["unstored"] for host in (h1, h2))

        wait_until(is_stored, "the store has all containers", timeout_s=_PATIENCE_S)
        (scratch / "admit.py").write_text(_ADMIT)
        run(h1, f"{sys.executable} {scratch}/admit.py")
        run(h1, "plait host confine h2 --network proxy --name probe-* --group servers")
        lab.wait_ready("h1", "h2", timeout_s=_PATIENCE_S)
        run(h1, "plait maintenance start h1 --for 2h --reason kernel")

        def ask(lines: Iterable[str]) -> dict[str, Any]:
            return {line: json.loads(run(h1, f"plait {line} -o json")) for line in lines}

        maintenance = {"answers": ask(_DURING_MAINTENANCE), "at": time.time()}
        answers, stored = ask(_READING), store_as_json(lab)
        lab.storage.stop()
        run(h1, f"{_RUN} --name late --label plait.service=api:80 --label plait.health=http:/ lab httpd -f")
        wait_until(lambda: h1.ask("status")["unstored"], "the replica has a pending change")
        run(h1, "docker stop visitor")
        h1.kill_agent(signal.SIGTERM)
        state = {f"{name}.gz": (h1.directory / "state" / name).read_bytes() for name in STATE_FILES}
    moved = {file.name: file.read_bytes().decode() for file in sorted((scratch / "h1/shop").iterdir())}
    return state | {
        "answers.json": json.dumps(answers, indent=1).encode() + b"\n",
        "folder.json": json.dumps({"before": PROJECT, "moved": moved}, indent=1).encode() + b"\n",
        "maintenance.json": json.dumps(maintenance, indent=1).encode() + b"\n",
        "store.json.gz": stored,
    }


def _share_network(lab: Lab, run: Callable[[str], bytes]) -> None:
    run(f"plait bgp add {start_rack(lab).host.address} --as {ASN} --host h1")
    run(f"plait network create racks --vni {VNI} --subnet 10.1.0.0/24")
    run(f"plait network share racks --target {ASN}:{VNI}")
    run("docker network create --driver=plait --ipam-driver=plait --subnet 10.1.0.0/24 racks")
    run("docker run --detach --stop-signal=KILL --network racks --name racked lab sleep 999")
    machine = lab.find_endpoint(MACHINE)

    def is_learned() -> bool:
        machine.ping("10.1.0.2")
        return machine.mac.encode() in run("plait network foreign racks")

    wait_until(is_learned, "h1 knows the rack's machine", timeout_s=_PATIENCE_S)


def _run_stack(lab: Lab) -> None:
    swarm = Swarm(lab)
    swarm.engines = {"h1": swarm.manager}
    swarm.manager.docker("swarm", "init", "--advertise-addr", swarm.manager.host.address)
    swarm.prepare()
    swarm.deploy("jobs", _STACK)
    swarm.tasks()


def _notify(receiver: Receiver, run: Callable[[str], bytes]) -> None:
    def await_message(field: str) -> None:
        def has_arrived() -> bool:
            messages = (json.loads(request.body) for request in receiver.requests if request.body)
            return any("books" in row["object"] for message in messages for row in message[field])

        wait_until(has_arrived, f"a problem has {field}", timeout_s=_PATIENCE_S)

    run(f"plait notify set {receiver.url} --heartbeat {receiver.url}")
    run("plait problem accept host-dead h2 --force --reason spare")
    run("docker kill books-db-1")
    await_message("started")
    run("docker start books-db-1")
    await_message("ended")

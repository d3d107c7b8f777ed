"""Record what a migration needs, and a release's folder lacks: `python -m tests.releases.migrations.record`.

Each script runs with the source of a release, and leaves what that has stored in `recorded`. This module
writes it to `recorded/NAME-COMMIT.json.gz`, unless that file exists. Needs root.
"""

import gzip
import json
import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.earlier import unpack

FOLDER = Path(__file__).parent / "recorded"
RELEASES = Path(__file__).parents[1]

_JOURNAL = """
from plait.features.alerts.journal import Journal
from plait.features.alerts.model import JournalRecord
from plait.model import codec, fault_kinds

reason = "it can't start: failed to mount local volume: data: username=shop,password=Sesame: no route to host"
fault = fault_kinds.SERVICE_FAILED(service="db", host="h2", container="shop-db-1", reason=reason, options="")
journal = Journal()
for now in (1e9, 1e9 + 600):
    journal.observe([fault.of("application", "shop", "default", seen_by="h2")], now)
recorded = codec.encode(JournalRecord(host="h1", incidents=journal.recorded(now))).decode()
"""
_API_CERTIFICATE = """
import time
from plait.api.server import own_certificate

files = own_certificate(Path(), "127.0.0.1")
recorded = {"at": time.time(), "files": {file.name: file.read_text() for file in files}}
"""
_ETCD_DROP_IN = """
from plait.cluster import etcd
from plait.cluster.files import Files

members = {"h1": "https://192.0.2.1:2380"}
recorded = {
    "settings": etcd.settings(Files(), "h1", "192.0.2.1", members=members, is_first=True),
    "unit": etcd._UNIT.format(settings=Files().etcd_settings),
}
"""
_ETCD_UNIT = """
from plait.cluster import etcd
from plait.cluster.files import Files

recorded = etcd.own_unit(Files())
"""
_FORWARDING = """
from plait.net.host_uplink import forwarding

for line in (
    "link add plait-host type veth peer name plait-uplink",
    "link add eth0 up type veth peer name far",
    "link set far up",
    "address add 192.0.2.1/24 dev eth0",
    "route add default via 192.0.2.254",
):
    subprocess.run(["ip", *line.split()], check=True)
Path("/proc/sys/net/ipv4/ip_forward").write_text("0")
forwarding.guard([4])
recorded = json.loads(subprocess.check_output("ip -json link show plait-host".split()))[0]["ifalias"]
"""
_HELD_PORTS = """
from plait.agent.host_uplink.desired import HostPort
from plait.agent.host_uplink.ports import HeldPorts
from plait.model.host_uplink import Listener
from plait.model.policy import Protocol
from plait.net.host_uplink.relay import Port
from plait.net.host_uplink.ruleset import Target

Path("state").mkdir()
held = HeldPorts(Path("control").resolve(), Path("state"), {})
relayed = Port("tcp", "0.0.0.0", 8080, "198.19.64.2", 8080, "198.19.64.1", "")
target = Target("198.19.64.2", 8080, "198.19.64.1")
held.hold([HostPort("first", Listener(Protocol.TCP, "0.0.0.0", 8080), relayed, target, True)], 0)
recorded = {file.name: file.read_text() for file in Path("state").iterdir()}
held.release(0)
"""
_VIRTUAL_IP = """
from plait.agent.engine import Engine
from plait.agent.punts.learning import Learning
from plait.agent.state_cache import to_disk
from plait.model.entities import FixedAddress, Network, Port, Subnet
from plait.model.view.records import Attachment, Change

async def learn():
    engine = Engine("h1", lambda changes: cache.update(to_disk(changes)))
    port = Port(
        id="p1", name="vm", network="n1", mac="02:00:00:00:00:01", host="h1", security=False,
        has_unknown_addresses=True, addresses=(FixedAddress("s4", "10.0.0.1"),),
    )
    engine.change([
        Change(Network, "n1", Network(id="n1", name="web", vni=5000)),
        Change(Subnet, "s4", Subnet(id="s4", name="s4", network="n1", prefix="10.0.0.0/24")),
        Change(Port, "p1", port),
        Change(Attachment, "p1", Attachment("p1", 1)),
    ])
    engine.open_gate()
    assert Learning(engine).learn(port, "10.0.0.9", mac=port.mac)

cache = {}
asyncio.run(learn())
recorded = {key: value.decode() for key, value in cache.items() if value}
"""
_DISABLED_CONTAINER = """
import gzip
from plait.intent import Intent
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore

async def disable():
    store = MemoryStore()
    for key, value in before.items():
        await store.commit([], [Put(key, value.encode())])
    (port,) = (port for port in await Intent(store).ports.list() if port.workload == "shop/db")
    await Intent(store).ports.set(port.id, enabled=False)
    return {key: item.value.decode() for key, item in (await store.snapshot(keys.ROOT)).items.items()}

before = json.loads(gzip.decompress(Path(sys.argv[1], "1aa4a6bc/host/store.json.gz").read_bytes()))
after = asyncio.run(disable())
assert before.keys() <= after.keys()
recorded = {key: value for key, value in after.items() if before.get(key) != value}
"""
_CONTAINER_AND_TAP = """
from plait.lab.engine import start_engines
from plait.lab.host import PHYSICAL
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.store import keys

def plait(line):
    command = [sys.executable, "-m", "plait.cli.main", *line.split()]
    return subprocess.check_output(command, env=os.environ | h1.env)

with Lab.up(f"m{os.getpid()}", hosts=1, outside=True) as lab:
    h1 = lab.hosts["h1"]
    lab.start_agents(docker=True)
    docker = start_engines([h1])["h1"].docker
    drivers = "--driver plait --ipam-driver plait"
    docker(*f"network create {drivers} -o plait.network=web --subnet 10.1.0.0/24 web".split())
    plait(f"network create outside --external {PHYSICAL}")
    plait("subnet create 203.0.113.0/24 --network outside --pool 203.0.113.100-203.0.113.199")
    for line in ("create edge", "interface add edge --network web", "set-gateway edge outside"):
        plait(f"router {line}")
    labels = "--label plait.service=shop:80:8080 --label plait.publish=8088:80"
    docker(*f"run --detach --stop-signal=KILL --name app --network web {labels} lab sleep 999".split())
    wait_until(lambda: lab.frontend.run(lambda intent: intent.published.list()), "the port is published")
    plait("port plug vm --network web --tap")
    stored = lab.frontend.run(lambda intent: intent.store.snapshot(keys.ROOT)).items
    recorded = {
        "store": {key: item.value.decode() for key, item in stored.items()},
        "docker": json.loads(docker("inspect", "app"))[0]["NetworkSettings"]["Networks"]["web"],
        "ovs_rundir": h1.agent_config()["ovs_rundir"],
    }
"""
_GUARDED_BRIDGE = """
from plait.controller.docker.gateway_guard import GatewayGuard

def ip(line):
    return subprocess.check_output(["ip", *line.split()])

subprocess.run("mount -t tmpfs none /run".split(), check=True)
ip("link add docker_gwbridge up type bridge")
for number, name in enumerate(("web", "chosen", "task"), 2):
    ip(f"netns add {name}")
    ip(f"link add p{name} up type veth peer eth0 netns {name}")
    ip(f"link add {name} up master docker_gwbridge type veth peer eth1 netns {name}")
    ip(f"-netns {name} address add 172.18.0.{number}/16 dev eth1")
    ip(f"-netns {name} link set eth1 up")
guard = GatewayGuard()
guard.exempt("pchosen")
guard.guard("pweb", ())
recorded = json.loads(ip("-json link show type veth"))
"""
_HOST_WITHOUT_AGENT = """
from plait.lab.engine import start_engines
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.store import keys

with Lab.up(f"m{os.getpid()}", hosts=1, provider=True) as lab:
    lab.enable_host_uplink()
    lab.pool.start("h1", docker=True)
    docker = start_engines([lab.host("h1")])["h1"].docker
    docker(*"network create --driver plait --ipam-driver plait -o plait.network=web web".split())
    docker(*"run --detach --stop-signal=KILL --name app --network web lab sleep 999".split())
    wait_until(lambda: lab.frontend.run(lambda intent: intent.ports.list())[0].workload, "it is named")
    stored = lab.frontend.run(lambda intent: intent.store.snapshot(keys.ROOT)).items
    recorded = {key: item.value.decode() for key, item in stored.items()}
"""
SCRIPTS = {
    "container-and-tap-784d506": _CONTAINER_AND_TAP,
    "etcd-drop-in-6ca11d40": _ETCD_DROP_IN,
    "etcd-unit-b61fbb31": _ETCD_UNIT,
    "forwarding-b61fbb31": _FORWARDING,
    "api-certificate-65159631": _API_CERTIFICATE,
    "host-without-agent-65159631": _HOST_WITHOUT_AGENT,
    "journal-65159631": _JOURNAL,
    "disabled-container-1aa4a6bc": _DISABLED_CONTAINER,
    "guarded-bridge-1aa4a6bc": _GUARDED_BRIDGE,
    "held-ports-1aa4a6bc": _HELD_PORTS,
    "virtual-ip-1aa4a6bc": _VIRTUAL_IP,
}
_FRAME = """
import asyncio, json, os, socket, subprocess, sys
from pathlib import Path
socket.sethostname("h1")
{script}
Path("recorded").write_text(json.dumps(recorded))
"""


def recorded(name: str) -> Any:
    return json.loads(gzip.decompress((FOLDER / f"{name}.json.gz").read_bytes()))


def record(name: str, scratch: Path) -> bytes:
    """Run a script with a network, mounts and a host name of its own."""
    env = os.environ | {"PYTHONPATH": str(unpack(name.rpartition("-")[2], scratch))}
    command = [sys.executable, "-c", _FRAME.format(script=SCRIPTS[name]), str(RELEASES)]
    subprocess.run(["unshare", "--net", "--uts", "--mount", *command], env=env, cwd=scratch, check=True)
    return gzip.compress((scratch / "recorded").read_bytes(), mtime=0)


if __name__ == "__main__":
    FOLDER.mkdir(exist_ok=True)
    for name in sys.argv[1:] or SCRIPTS:
        if not (file := FOLDER / f"{name}.json.gz").exists():
            with TemporaryDirectory() as scratch:
                file.write_bytes(record(name, Path(scratch)))

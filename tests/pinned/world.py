"""A store with every kind of record, built by commands. Its ids are the same on every run."""

import asyncio
import io
import os
import random
import re
import shlex
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import TypeVar
from unittest.mock import patch

from tests.releases.record import WORLD

from plait.cli.main import run
from plait.features.chains.model import MemberHealth
from plait.features.chains.records import HEALTH
from plait.intent import Intent
from plait.model.cluster.pool import AgentlessHost, Controller
from plait.model.codec import encode
from plait.model.engines.docker import DockerNetwork, DockerPool
from plait.model.entities import FixedAddress, Health, LiveHost, PortState, PortStatus
from plait.model.routing import host_uplink
from plait.model.routing.external import HostSnatAddresses
from plait.model.services import BackendHealth
from plait.model.underlay.mesh import MeshHost
from plait.model.view.announced import endpoint_of
from plait.store import keys
from plait.store.api import Put, Store
from plait.store.kinds import records_of
from plait.store.open import open_store

T = TypeVar("T")

HOSTS = ("h1", "h2")
COMMANDS = (
    *(f"host create {host} --label rack=1" for host in (*HOSTS, "h3")),
    *(line.replace("lab endpoint add", "port create") for line in WORLD),
    "port set firewall-in --host h1",
    "port set firewall-out --host h1",
    "port set web-2 --title 'Web two' --device veth2 --alias www",
    "port set web-2 --address-pair 10.1.0.99 --multicast 239.1.1.1",
    "port create tagged --network db --parent web-1 --vlan 7",
    "port create wired --network outside --host h1",
    "network create lan --physical out --vlan 12 --subnet 192.168.0.0/24 --title LAN",
    "router set edge --multicast --import-target 65000:1",
    "router route add edge 198.18.0.0/15 --next-hop 203.0.113.9",
    "router interface add edge --network lan",
    "port create rack --network lan --host h1",
    "floating create --network outside --name front",
    "publish desk 2222:22/tcp --name ssh --address front",
    "host-uplink enable",
    "function set firewall --probe 1s",
    "group set servers --log all",
    "publish --service shop 8443:80/tcp --name shop --network outside",
    "qos set floating shop --ingress 5mbit",
    "mirror create collect --network db --collector erspan://192.0.2.9/5",
    "network create web --subnet 10.1.0.0/24 --project tenant",
    "port create web-1 --network web --host h1 --project tenant",
    "router create edge --project tenant",
    "router interface add edge --network web --project tenant",
    "router set-gateway edge default/outside --project tenant",
    "network create apps --subnet 10.77.0.0/24 --project tenant",
    "port create app --network apps --host h1 --project tenant",
    "host-uplink enable apps --project tenant",
    "host-uplink set apps --routed --metadata --project tenant",
)


class World:
    """The store in `folder`. `transcript` has what the commands that built it printed."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.url = f"sqlite://{folder}/plait.db?synchronous=normal"
        (folder / "plait.toml").touch()
        self.in_store(_start_hosts)
        self.transcript = {line: self.run(line) for line in COMMANDS}
        failed = {line: text for line, text in self.transcript.items() if not text.startswith("exit code 0")}
        assert not failed, failed
        self.in_store(_report)

    def run(self, line: str) -> str:
        """Return the exit code of a command, and all that it prints."""
        out, err = io.StringIO(), io.StringIO()
        with self._environment(seed=line), redirect_stdout(out), redirect_stderr(err):
            code = run(shlex.split(line))
        text = f"exit code {code}\n{out.getvalue()}standard error:\n{err.getvalue()}"
        return re.sub(r"answers \(\d+ ms\)", "answers (N ms)", text.replace(str(self.folder), "FOLDER"))

    def in_store(self, work: Callable[[Store], Awaitable[T]]) -> T:
        async def call() -> T:
            store = open_store(self.url)
            try:
                return await work(store)
            finally:
                await store.close()

        return asyncio.run(call())

    @contextmanager
    def _environment(self, *, seed: str) -> Iterator[None]:
        chance = random.Random(seed)
        variables = {name: value for name, value in os.environ.items() if not name.startswith("PLAIT_")} | {
            "PLAIT_STORE": self.url,
            "PLAIT_CONFIG": str(self.folder / "plait.toml"),
            "PLAIT_SOCKET": str(self.folder / "no-agent.sock"),
            "COLUMNS": "100",
        }
        with (
            patch.dict(os.environ, variables, clear=True),
            patch("secrets.token_hex", lambda size: chance.randbytes(size).hex()),
        ):
            yield


async def _start_hosts(store: Store) -> None:
    """Write the records of running agents."""
    for number, name in enumerate(HOSTS, 1):
        abilities = ("chains", "mirrors", "routes multicast", host_uplink.ABILITY, host_uplink.ROUTES)
        live = LiveHost(
            name=name,
            vtep=f"192.0.2.{number}",
            uplinks=("out", host_uplink.PHYSICAL),
            abilities=abilities,
            vxlan_port=4788 + number,
        )
        await store.commit(
            (), [Put(keys.host(name), encode(live)), Put(keys.health(name), encode(Health(host=name)))]
        )


async def _report(store: Store) -> None:
    """Write what agents and controllers write about the objects."""
    intent = Intent(store)
    pool, *_ = await intent.subnets.list(network="outside")
    subnet, *_ = await intent.subnets.list(network="web")
    backend, shop = await intent.ports.get("web-2"), await intent.services.get("shop")
    function = await intent.functions.get("firewall")
    member = function.chain, function.id, function.members[0].ingress
    reports = {
        keys.backend_health(shop.id, backend.id): BackendHealth(
            service=shop.id, port=backend.id, host="h2", is_alive=False, reason="refused"
        ),
        HEALTH.key(*member): MemberHealth(chain=member[0], function=member[1], port=member[2], is_alive=True),
        keys.agentless("h3"): AgentlessHost(name="h3", certificate="ab" * 32, underlay_address="192.0.2.3"),
        keys.controller("c1"): Controller(name="c1", address="192.0.2.200", authority="cd" * 32),
    }
    for port in (*await intent.ports.list(), *await Intent(store, project="tenant").ports.list()):
        if port.host is not None:
            status = PortStatus(port=port.id, host=port.host, state=PortState.UP, sequence=port.sequence)
            reports[keys.status(port.host, port.id)] = status
            reports[keys.reach(port.network, port.id, port.host)] = endpoint_of(port, port.host, ())
    written = {key: encode(each) for key, each in reports.items()}
    of_host, *_ = await Intent(store, project=host_uplink.PROJECT).subnets.list()
    for number, host in enumerate(HOSTS, 1):
        for each, address in ((pool, f"203.0.113.19{number}"), (of_host, f"198.19.64.1{number}")):
            mac, addresses = f"02:00:00:00:ee:0{number}", (FixedAddress(each.id, address),)
            written |= records_of(
                HostSnatAddresses(host=host, network=each.network, mac=mac, addresses=addresses)
            )
    pools = (DockerPool("pool", subnet.id, subnet.prefix),)
    written |= records_of(DockerNetwork(host="h1", id="d0" * 32, network=subnet.network, pools=pools))
    written |= records_of(MeshHost(name="h3", address="100.64.0.3", public_key="A" * 43 + "="))
    await store.commit((), [Put(key, value) for key, value in written.items()])

"""Two rented servers as `plait cluster` leaves them: one NIC, encryption, and the host uplink."""

import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import ip_network
from itertools import count

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import Engines
from tests.lab.host_uplink.edge import Stage, clear
from tests.lab.host_uplink.servers import MOMENT_S, Seen, ask

from plait.agent.api.calls import CallFailed
from plait.intent import egress
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.engine import start_engines
from plait.lab.host import LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

_numbers = count(1)

OPTIONS = {"docker": True, "dns_upstreams": [FAR_V4]}


@pytest.fixture(scope="package")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab:
        lab.start_agents(**OPTIONS)
        yield lab


@pytest.fixture(scope="package")
def underlay() -> None:
    """Not judged in this lab."""


def plait(host: LabHost, *arguments: str, status: int | None = 0) -> str:
    """Run a command on a host; return its output, or its error if it is to fail."""
    command = [
        "ip",
        "netns",
        "exec",
        host.namespace,
        "env",
        *(f"{key}={each}" for key, each in host.env.items()),
    ]
    done = subprocess.run(
        [*command, plait_command(), *arguments], capture_output=True, text=True, check=False
    )
    assert status in (None, done.returncode), done.stdout + done.stderr
    return done.stdout + done.stderr


def state(host: LabHost) -> str:
    """Return the state of the host uplink; "" while the agent has none."""
    try:
        return host.ask("status")["components"].get("host uplink", "")
    except CallFailed:
        return ""


def problems(host: LabHost) -> str:
    """Return the text of `plait status`, whatever its verdict."""
    return " ".join(plait(host, "status", status=None).split())


def soon(namespace: str, address: str, port: int, *, udp: bytes | None = None) -> Seen:
    """Return the first answer of a port that is about to be in force."""
    answers = []

    def is_answered() -> bool:
        answers.append(ask(namespace, address, port, udp=udp, patience_s=MOMENT_S))
        return answers[-1] is not None

    wait_until(is_answered, f"{address} answers {namespace} at port {port}", timeout_s=30)
    return answers[-1]


@dataclass(frozen=True)
class Servers:
    """A network with egress by the host uplink, with one endpoint on each host."""

    lab: Lab
    network: str
    one: Endpoint
    two: Endpoint

    @property
    def h1(self) -> LabHost:
        return self.lab.host("h1")

    @property
    def h2(self) -> LabHost:
        return self.lab.host("h2")

    @property
    def far(self) -> str:
        return self.lab.provider.far

    def public(self, host: LabHost, version: int) -> str:
        return host.address if version == 4 else self.lab.settings.public_v6(host.index)

    def publish(self, number, end: Endpoint, **options):
        options = {"network": "host", "port": end.name} | options
        return self.lab.frontend.run(lambda intent: intent.published.publish(number, **options))


def connected(lab: Lab, *subnets: str) -> Iterator[Servers]:
    """Yield a new network with these subnets; remove it afterwards."""
    number = next(_numbers)
    network = lab.network(f"net{number}", *subnets)

    async def connect(intent):
        uplink = await egress.enable_host_uplink(intent.store)
        await egress.connect(intent, network, router=None, external=uplink.id)

    async def remove(intent):
        for each in await intent.services.list(network=network.id):
            await intent.services.delete(each.id, cascade=True)
        await egress.remove_own_router(intent, network)
        await intent.networks.delete(network.id, cascade=True)

    lab.frontend.run(connect)
    ends = [lab.endpoint(f"{host}-{number}", network=network.id, host=host) for host in ("h1", "h2")]
    for each in ends:
        routes = [f"route add default via {ip_network(subnet)[1]}" for subnet in subnets]
        netns.ip_batch(routes, namespace=each.namespace)
    wait_until(lambda: ends[0].reaches(ends[1].address), "the endpoints reach each other", timeout_s=30)
    yield Servers(lab, network.name, *ends)
    for each in ends:
        each.delete()
    lab.frontend.run(remove)
    lab.wait_ready(*lab.hosts)
    wait_until(lambda: not lab.differences(), "all flows equal a fresh compile")


@pytest.fixture
def servers(lab: Lab) -> Iterator[Servers]:
    """With both IP versions. No frame may reach the provider with an address that is not its host's."""
    lab.provider.forget_forged()
    yield from connected(lab, "10.0.0.0/24", "fd00:10::/64")
    assert lab.provider.forged_frames() == 0


@pytest.fixture
def v4_servers(lab: Lab) -> Iterator[Servers]:
    yield from connected(lab, "10.0.0.0/24")


@pytest.fixture(scope="package")
def all_engines(lab: Lab) -> Engines:
    """With their own bridge, proxy and firewall rules."""
    return start_engines(lab.hosts.values())


@pytest.fixture
def engines(lab: Lab, all_engines: Engines) -> Iterator[Engines]:
    yield all_engines
    clear(all_engines)
    assert lab.frontend.run(lambda intent: intent.networks.list()) == []
    assert lab.frontend.run(lambda intent: intent.routers.list()) == []
    lab.wait_ready(*lab.hosts)


@pytest.fixture(params=["bridge", "plait"])
def stage(request: pytest.FixtureRequest, lab: Lab, engines: Engines) -> Stage:
    """Docker's bridge is the judge: it has to pass each test, too."""
    return Stage(lab, engines, is_plait=request.param == "plait")


@pytest.fixture
def ours(lab: Lab, engines: Engines) -> Stage:
    return Stage(lab, engines)

"""Seeded containers, published ports and rules pass the same connections with and without an agent.

The judge h1 has an agent, and h2 has a relay. Each gets networks of its own, with equal subnets.
"""

import random
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import create_network
from tests.lab.docker.containers import start
from tests.lab.pool.probes import Probe, Socket, answers
from tests.support.tiers import sized

from plait.cli.main import run
from plait.diagnose.status import overview
from plait.lab import netns
from plait.lab.engine import Engine, start_engines
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

FAR = (FAR_V4, "198.51.100.11", FAR_V6, "2001:db8:1::11")
PROTOCOLS, SERVED, OUTSIDE = ("tcp", "udp"), (80, 81), (7000, 7001)
GROUPS = ("one", "two")
NETWORKS = {"web": (1, ()), "twin": (1, ()), "inner": (2, ("--internal",))}
"""The number of each network's subnets, and its options. Of equal subnets, a host routes only the first."""
CIDRS = (
    *(f"{address}/{128 if ':' in address else 32}" for address in FAR),
    *("0.0.0.0/0", "::/0", "198.51.100.0/24", "2001:db8:1::/64", "198.19.64.0/19"),
)
FIREWALLS = (
    "ip saddr 198.51.100.11",
    "ip6 saddr 2001:db8:1::11",
    "ip saddr 10.1.0.0/24 th dport 7001",
    "ip6 daddr 2001:db8:1::11 tcp dport 7000",
)

Observed = dict[str, tuple[str, str]]


@dataclass(frozen=True)
class Container:
    """`publishing` has its options, with the fields `port`, `everywhere`, `host` and `address`."""

    number: int
    network: str
    groups: tuple[str, ...] = ()
    publishing: tuple[str, ...] = ("-p{port}:80", "-p{port}:80/udp")
    is_admin: bool = False

    @property
    def name(self) -> str:
        return f"c{self.number}"

    def ports(self, host: LabHost) -> tuple[int, int]:
        """Return its port at its own host, and that of its service, which all hosts publish."""
        return 8000 + self.number, 9000 + 100 * host.index + self.number

    def start(self, engine: Engine) -> None:
        host, subnet = engine.host, NETWORKS[self.network][0]
        port, everywhere = self.ports(host)
        values = {"port": port, "everywhere": everywhere, "host": host.name, "address": host.address}
        # The services take their addresses from the beginning of the subnet.
        options = [f"--ip=10.{subnet}.0.20{self.number}", f"--ip6=fd00:{subnet}::20{self.number}"]
        options += (option.format(**values) for option in self.publishing)
        options += [f"-lplait.groups={','.join(self.groups)}"] if self.groups else []
        options += ["--cap-add=NET_ADMIN"] if self.is_admin else []
        start(engine, f"{self.network}-{host.name}", self.name, *options)


def containers_of(rng: random.Random) -> list[Container]:
    """The first one is unfiltered, and the second has a group and a published service."""

    def service(number: int) -> tuple[str, ...]:
        return f"-lplait.service=site-{number}-{{host}}:80", "-lplait.publish={everywhere}:80"

    containers = [Container(0, "web"), Container(1, "web", ("one",), (*service(1), "-p{port}:80"))]
    for number in (2, 3, 4):
        network = rng.choice(("web", "web", "twin", "twin", "inner"))
        choices = (
            ("-p{port}:80", "-p{port}:81/udp"),
            ("-p127.0.0.1:{port}:80",),
            ("-p{address}:{port}:81",),
            ("-lplait.publish={port}:81",),
            service(number),
        )
        groups = tuple(rng.sample(GROUPS, rng.randint(0, 2)))
        publishing = () if network == "inner" else rng.choice(choices)
        containers.append(Container(number, network, groups, publishing, rng.random() < 0.3))
    return containers


def plait(lab: Lab, *arguments: str) -> None:
    assert run(["--store", lab.settings.store_url, *arguments]) == 0


def add_rules(lab: Lab, rng: random.Random, cidrs: list[str]) -> None:
    for cidr, is_egress in product(cidrs, (False, True)):
        ports = OUTSIDE if is_egress else SERVED
        narrow = "--protocol", rng.choice(PROTOCOLS), "--port", str(rng.choice(ports))
        options = (*(("--egress",) if is_egress else ()), *rng.choice(((), narrow)))
        plait(lab, "rule", "add", rng.choice(GROUPS), "--cidr", cidr, *options)


def observe(lab: Lab, engine: Engine, containers: list[Container]) -> Observed:
    """Return the connections of a host that pass, with the names of roles in place of hosts' addresses."""
    host, far, inside = engine.host, lab.provider.far, engine.namespaces()
    (other,) = (each for each in lab.hosts.values() if each is not host)
    at = {
        f"{role} host v{version}": address
        for role, each in (("own", host), ("other", other))
        for version, address in ((4, each.address), (6, lab.settings.public_v6(each.index)))
    }
    own = {name: address for name, address in at.items() if name.startswith("own")}
    outside = {address: address for address in FAR} | own
    servers, probes = [], {}
    for (name, address), protocol, port in product(outside.items(), PROTOCOLS, OUTSIDE):
        servers.append(
            ("outside", Socket(far if address in FAR else host.namespace, protocol, address, port))
        )
        for container in containers:
            client = Socket(inside[container.name], protocol)
            probes[f"{container.name} to {name} {port}/{protocol}"] = Probe(client, address, port)
    for container, protocol in product(containers, PROTOCOLS):
        servers += (
            (f"{container.name}:{n}", Socket(inside[container.name], protocol, "::", n)) for n in SERVED
        )
        clients = {source: (Socket(far, protocol, source), at) for source in FAR}
        clients["host"] = Socket(host.namespace, protocol), own | {"lo v4": "127.0.0.1", "lo v6": "::1"}
        clients["c0"] = Socket(inside["c0"], protocol), own
        for source, (client, targets) in clients.items():
            ports = zip(("port", "service"), container.ports(host), strict=True)
            for (name, address), (kind, port) in product(targets.items(), ports):
                is_routable = not client.address or (":" in client.address) == (":" in address)
                if is_routable and (kind == "service" or not name.startswith("other")):
                    label = f"{source} to {container.name}'s {kind} at {name} by {protocol}"
                    probes[label] = Probe(client, address, port)
    roles = {address: name for name, address in at.items()}
    exits = lab.frontend.run(lambda intent: intent.hosts.get(host.name)).exits
    roles |= {each.address: "own SNAT address" for record in exits for each in record.addresses}
    return {name: (by, roles.get(seen, seen)) for name, (by, seen) in answers(servers, probes).items()}


def agreed(lab: Lab, engines: dict[str, Engine], containers: list[Container]) -> Observed:
    """Return what passes on both hosts. A first packet may be lost, so each host gets several attempts."""

    def are_up() -> bool:
        hosts = lab.frontend.run(lambda intent: overview(intent.store)).hosts
        return all(host.up >= len(containers) for host in hosts)

    wait_until(are_up, "all ports are up", timeout_s=60)
    judged: Observed = {}
    found: Observed = {}
    for _ in range(6):
        before = len(judged), len(found)
        judged |= observe(lab, engines["h1"], containers)
        found |= observe(lab, engines["h2"], containers)
        if found == judged and before == (len(judged), len(found)):
            break
    assert found == judged
    return judged


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    # A cluster would encrypt, which a host without an agent can't.
    with Lab.up(lab_name(), hosts=2, provider=True) as lab:
        lab.enable_host_uplink()
        more = [f"addr add {FAR[1]}/24 dev eth0", f"addr add {FAR[3]}/64 dev eth0 nodad"]
        netns.ip_batch(more, namespace=lab.provider.far)
        lab.host("h1").start_agent(docker=True)
        lab.pool.start("h2", docker=True)
        lab.wait_ready("h1")
        yield lab
        assert "Traceback" not in lab.pool.log("c1").read_text()


@pytest.fixture(scope="module")
def all_engines(lab: Lab) -> dict[str, Engine]:
    engines = start_engines(lab.hosts.values())
    for (host, engine), (name, (number, options)) in product(engines.items(), NETWORKS.items()):
        subnets = f"--subnet=10.{number}.0.0/24", "--ipv6", f"--subnet=fd00:{number}::/64"
        create_network(f"{name}-{host}", *subnets, *options, engine)
    return engines


@pytest.fixture
def engines(lab: Lab, all_engines: dict[str, Engine]) -> Iterator[dict[str, Engine]]:
    for group in GROUPS:
        plait(lab, "group", "create", group, "--isolated", "--egress", "deny")
    yield all_engines
    if lab.pool.process("c1") is None:
        lab.pool.start_controller("c1")
        lab.pool.wait_settled("h2")
    for engine in all_engines.values():
        engine.host.run("nft", "add table inet own; delete table inet own")
        if running := engine.docker("ps", "--all", "--quiet").split():
            engine.docker("rm", "--force", *running)
    wait_until(
        lambda: not lab.frontend.run(lambda intent: intent.ports.list()), "no port is left", timeout_s=60
    )
    for group in GROUPS:
        plait(lab, "group", "delete", group)


@pytest.mark.parametrize("seed", range(sized(6, quick=1)))
def test_the_same_connections_pass_with_the_same_sources(
    lab: Lab, engines: dict[str, Engine], seed: int
) -> None:
    rng = random.Random(seed)
    containers, cidrs = containers_of(rng), rng.sample(CIDRS, 6)
    add_rules(lab, rng, cidrs[:3])
    for engine, container in product(engines.values(), containers):
        container.start(engine)
    first = agreed(lab, engines, containers)
    for version, address in ((4, FAR_V4), (6, FAR_V6)):
        assert first[f"c0 to {address} 7000/tcp"] == ("outside", f"own host v{version}")
        assert first[f"{address} to c0's port at own host v{version} by udp"] == ("c0:80", address)

    add_rules(lab, rng, cidrs[3:])
    chain = f"type filter hook forward priority 0; {rng.choice(FIREWALLS)} drop;"
    for host in lab.hosts.values():
        host.run("nft", f"table inet own {{ chain forward {{ {chain} }}; }}")
    second = agreed(lab, engines, containers)
    assert first.keys() - second.keys(), "the hosts' own firewall has closed nothing"

    lab.pool.kill("c1")
    alone: Observed = {}
    for _ in range(3):
        if alone != second:
            alone |= observe(lab, engines["h2"], containers)
    assert alone == second

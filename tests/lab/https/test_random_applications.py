"""Random Compose applications are recorded and closed. Real packets judge `suggest`, `diff` and `why`.

Each seed has five applications and a neighbour that stays open. $SEEDS, like 0-19, runs more of them.
"""

import json
import os
import socket
from collections.abc import Collection, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import NamedTuple

import pytest
from tests.lab.host_uplink.conftest import plait
from tests.lab.host_uplink.servers import PATIENCE_S, serving
from tests.lab.host_uplink.test_suggest import recorder
from tests.lab.https.stage import Stage
from tests.support.internet import query

from plait.diagnose.why import Question, why
from plait.features.suggest.recording import decoded
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.model.policy import Protocol
from plait.net.namespaces import inside

pytestmark = pytest.mark.slow

FIRST, LAST = map(int, os.environ.get("SEEDS", "0-0").split("-"))
APPLICATIONS, SERVICES, PORTS = [f"app{number}" for number in range(6)], ("a", "b", "c"), (81, 82)
COMPOSE = "com.docker.compose."


class Request(NamedTuple):
    """A lookup of this type, and with a `port` a connection to its answer. `target`: a service, or a name."""

    sender: str
    target: str
    port: int = 0
    type: str = "A"


def container(service: str) -> str:
    return service.replace("/", "-") + "-1"


class World:
    """Each service is in its application's ordinary network, in its internal one, or in both."""

    def __init__(self, stage: Stage, stack: ExitStack) -> None:
        self.stage, self.h1, lab = stage, stage.lab.host("h1"), stage.lab
        self.site = stage.name()
        self._hosts = {
            f"{app}/{name}": "h1" if name == "a" else "h2" for app, name in product(APPLICATIONS, SERVICES)
        }
        both = ("h1", "h2")
        front = stage.network(hosts=both)
        self._networks = {app: (front, stage.network("--internal", hosts=both)) for app in APPLICATIONS}
        self._joined = {service: {front} for service in self._hosts}
        self._front = front
        stage.run(front, "site", f"plait.http={self.site}")
        for service, host in self._hosts.items():
            app, name = service.split("/")
            labels = f"{COMPOSE}project={app}", f"{COMPOSE}service={name}", f"{COMPOSE}container-number=1"
            stage.run(front, container(service), *labels, host=host, port=None)
        self._inside = stage.engines["h1"].namespaces() | stage.engines["h2"].namespaces()
        for namespace in (*self._inside.values(), lab.provider.far, lab.settings.fabric, self.h1.namespace):
            stack.enter_context(serving(namespace, "server", *PORTS))
        stage.browser.soon(self.site, stage.h1)

    def shuffle(self, random: Random) -> None:
        for service, host in self._hosts.items():
            front, back = self._networks[service.partition("/")[0]]
            before = self._joined[service]
            after = self._joined[service] = random.choice(
                [before, {front}, {back}, {front, back}, {front, back}]
            )
            for verb, networks in (("connect", after - before), ("disconnect", before - after)):
                for network in networks:
                    self.stage.engines[host].docker("network", verb, network, container(service))

    def possible(self, seed: int, random: Random) -> Iterator[Request]:
        """Yield requests that pass without rules. Two of the names share their address."""
        addresses = {
            "cdn1": FAR_V4,
            "cdn2": FAR_V4,
            "registry": self.stage.lab.settings.underlay_address(0),
            "host": self.stage.h1,
        }
        names = {f"{name}.s{seed}.example.net": address for name, address in addresses.items()}
        others = {f"_db._tcp.s{seed}.example.net": "SRV", f"s{seed}.example.net": "MX"}
        self.stage.ca.records |= names | dict.fromkeys(others, FAR_V4)
        for sender, networks in self._joined.items():
            peers = [f"{sender.partition('/')[0]}/{name}" for name in SERVICES] + [
                random.choice([*self._hosts])
            ]
            for peer, port in product(dict.fromkeys(peers), PORTS):
                if peer != sender and networks & self._joined[peer]:
                    yield Request(sender, peer, port)
            if self._front in networks:
                yield from (Request(sender, name, port) for name, port in product(names, PORTS))
                yield from (Request(sender, name, type=type) for name, type in others.items())
                yield from (Request(sender, self.site, port) for port in (80, 443))

    def passing(self, requests: Iterable[Request], expected: Collection[Request]) -> set[Request]:
        """All lookups come first, as in a caching client. Only `expected` answers are awaited for long."""

        def resolve(request: Request) -> str | None:
            name = container(request.target) if "/" in request.target else request.target
            answer = query(
                SimpleNamespace(namespace=self._inside[container(request.sender)]), name, request.type
            ).answer
            return answer[-1][0].to_text() if answer else None

        def connects(request: Request) -> bool:
            with inside(self._inside[container(request.sender)], socket.socket) as client:
                client.settimeout(PATIENCE_S if request in expected else 0.5)
                return not request.port or client.connect_ex((resolved[request], request.port)) == 0

        resolved = {request: answer for request in requests if (answer := resolve(request))}
        with ThreadPoolExecutor(30) as pool:
            return {
                request
                for request, passes in zip(resolved, pool.map(connects, resolved), strict=True)
                if passes
            }

    def record(self, used: set[Request], traffic: Path) -> None:
        """Repeat the requests that the sampling has left out."""

        def is_complete() -> bool:
            recording = decoded(traffic.read_bytes(), traffic.name)
            edges = (connection.edge for connection in recording.connections)
            seen = {(edge.source.name, edge.destination.name, edge.ports[0]) for edge in edges}
            seen |= {(node.name, name, 0) for node, name in recording.lookups}
            missing = {request for request in used if request[:3] not in seen}
            assert self.passing(missing, missing) == missing
            return not missing

        wait_until(lambda: self.passing(used, ()) == used, "the applications work", timeout_s=60)
        with recorder(self.h1, traffic, traffic.with_suffix(".out")):
            wait_until(traffic.exists, "the recording begins", timeout_s=30)
            wait_until(is_complete, "all requests are recorded", timeout_s=60, every_s=2)

    def explains(self, request: Request) -> bool:
        question = Question(
            protocol=Protocol.TCP, number=request.port, to_address=self.stage.ca.records.get(request.target)
        )
        return self.stage.lab.frontend.run(
            lambda intent: why(intent.store, intent.project, request.sender, request.target, question)
        ).passes

    def remove_groups(self) -> None:
        async def remove(intent) -> None:
            groups = {group.id for group in await intent.groups.list() if group.name.startswith("app")}
            for group in groups:
                await intent.groups.set(group, containers=())
            for port in await intent.ports.list():
                if groups.intersection(port.groups):
                    await intent.ports.set(port.id, groups=())
            for group in groups:
                for rule in await intent.rules.list(group):
                    await intent.rules.remove(group, rule.id)
            for group in groups:
                await intent.groups.delete(group)

        self.stage.lab.frontend.run(remove)


def damaged(document: dict, random: Random) -> dict:
    """Return rules without some of their peers, domains and lookups."""
    copy = json.loads(json.dumps(document))
    for group in copy["groups"].values():
        if rules := group.get("rules"):
            peers = sorted({rule.get("domain") or rule["name"] for rule in rules})
            kept = {peer for peer in peers if random.random() < 0.8}
            group["rules"] = [rule for rule in rules if (rule.get("domain") or rule["name"]) in kept]
            group["lookups"] = [name for name in group.get("lookups", ()) if random.random() < 0.6]
    return copy


def check(world: World, seed: int, folder: Path) -> None:
    random, records = Random(seed), world.stage.ca.records
    traffic, file = folder / f"{seed}.traffic", folder / f"{seed}.json"
    world.shuffle(random)
    possible = list(world.possible(seed, random))
    used = {request for request in possible if random.random() < 0.25}
    world.record(used, traffic)
    closed = random.sample(APPLICATIONS, 5)
    options = f"--traffic={traffic}", "--output=json"
    printed = plait(world.h1, "suggest", *options, *(f"--compose={app}" for app in closed))
    suggested = json.JSONDecoder().raw_decode(printed)[0]
    for document, status in ((damaged(suggested, random), 4), (suggested, 3)):
        file.write_text(json.dumps(document))
        cuts = json.JSONDecoder().raw_decode(
            plait(world.h1, "diff", "-f", str(file), *options, status=status)
        )[0]["cut"]
        cut = {(each["source"], each["destination"], int(each["ports"] or 0)) for each in cuts}
        kept = {request for request in used if request[:3] not in cut}
        plait(world.h1, "apply", "-f", str(file), "--wait")
        assert world.passing(used, kept) == kept
    assert kept == used

    def is_open(request: Request) -> bool:
        """No rule tells two resolved names with one address apart."""
        if not any(end.partition("/")[0] in closed for end in request[:2]):
            return True
        own = [other for other in used if other.sender == request.sender]
        address = records.get(request.target, request.target)
        is_used = any(
            (records.get(other.target, other.target), other.port) == (address, request.port) for other in own
        )
        return is_used and any(other.target == request.target for other in own)

    connections = [request for request in possible if request.port]
    expected = set(filter(is_open, connections))
    assert world.passing(connections, expected) == expected
    asked = random.sample(connections, 40)
    assert set(filter(world.explains, asked)) == expected.intersection(asked)
    print(f"seed {seed}: {len(used)} requests kept, {len(connections) - len(expected)} closed")


def test_suggested_rules_keep_all_requests_and_close_the_rest(stage: Stage, tmp_path: Path) -> None:
    with ExitStack() as stack:
        world = World(stage, stack)
        for seed in range(FIRST, LAST + 1):
            try:
                check(world, seed, tmp_path)
            finally:
                world.remove_groups()

"""Random Compose applications are recorded and closed. Real packets judge `suggest`, `diff` and `why`.

Each seed has ten applications and a neighbour that stays open. SEEDS=0-9 runs a hundred in the same lab.
"""

import asyncio
import json
import os
import select
import socket
import time
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import NamedTuple

import pytest
from tests.lab.docker.containers import start
from tests.lab.host_uplink.conftest import plait
from tests.lab.host_uplink.servers import PATIENCE_S, serving
from tests.lab.host_uplink.test_suggest import recorder
from tests.lab.https.far import far_address
from tests.lab.https.stage import Stage
from tests.support.internet import query

from plait.diagnose.who import who
from plait.diagnose.who.inside import TrafficFilter
from plait.diagnose.why import Question, why
from plait.features.suggest.recording import decoded
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.model.security.policy import Protocol
from plait.net.devices.namespaces import inside

pytestmark = pytest.mark.slow

FIRST, LAST = map(int, os.environ.get("SEEDS", "0-0").split("-"))
APPLICATIONS, SERVICES, PORTS = [f"app{number}" for number in range(11)], ("a", "b", "c"), (81, 82)
COMPOSE = "com.docker.compose."


class Request(NamedTuple):
    """A lookup of this type, and with a `port` a connection to its answer. `target`: a service, or a name."""

    sender: str
    target: str
    port: int = 0
    type: str = "A"


def container(service: str) -> str:
    return service.replace("/", "-") + "-1"


def connects(client: socket.socket, deadline: float) -> bool:
    (poll := select.poll()).register(client, select.POLLOUT)
    return [events for _, events in poll.poll(max(0, deadline - time.monotonic()) * 1000)] == [select.POLLOUT]


class World:
    """Each service is in some of two ordinary and two internal networks. Seeds reuse the containers."""

    def __init__(self, stage: Stage, stack: ExitStack) -> None:
        self.stage, self.h1, lab, random = stage, stage.lab.host("h1"), stage.lab, Random(FIRST)
        self.site, self._host_name = stage.name(), stage.name()
        self._fronts = [stage.network(hosts=("h1", "h2")) for _ in range(2)]
        self._backs = [stage.network("--internal", hosts=("h1", "h2")) for _ in range(2)]
        services = [f"{app}/{name}" for app, name in product(APPLICATIONS, SERVICES)]
        self._engines = {service: stage.engines[random.choice(["h1", "h2"])] for service in services}
        self._joined = {service: self._some_networks(service, random) for service in services}
        stage.run(self._fronts[0], "site", f"plait.http={self.site}")
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(self._start, services))
        self._inside = stage.engines["h1"].namespaces() | stage.engines["h2"].namespaces()
        for namespace in (*self._inside.values(), lab.provider.far, self.h1.namespace):
            stack.enter_context(serving(namespace, "server", *PORTS))
        stage.browser.soon(self.site, stage.h1)

    def _some_networks(self, service: str, random: Random) -> list[str]:
        side = APPLICATIONS.index(service.partition("/")[0]) % 2
        front, back = self._fronts[side], self._backs[side]
        return random.choice([[front], [back], [front, back], [back, front], [front, self._fronts[1 - side]]])

    def _start(self, service: str) -> None:
        (app, name), (first, *others) = service.split("/"), self._joined[service]
        labels = (
            f"--label={COMPOSE}{each}" for each in (f"project={app}", f"service={name}", "container-number=1")
        )
        start(self._engines[service], first, container(service), *labels, command=("sleep", "7200"))
        for network in others:
            self._engines[service].docker("network", "connect", network, container(service))

    def shuffle(self, random: Random) -> None:
        """Move some services into or out of an internal network."""

        def move(service: str, network: str) -> None:
            joined = self._joined[service]
            if network not in joined:
                joined.append(network)
                self._engines[service].docker("network", "connect", network, container(service))
            elif len(joined) > 1:
                joined.remove(network)
                self._engines[service].docker("network", "disconnect", network, container(service))

        with ThreadPoolExecutor() as pool:
            list(pool.map(move, random.sample([*self._joined], 5), random.choices(self._backs, k=5)))

    def possible(self, seed: int, random: Random) -> Iterator[Request]:
        """Yield requests that pass without rules. Two of the names share their address."""
        public, private = (
            far_address(self.stage.lab, f"{net}.{seed % 200 + 2}") for net in ("192.0.2", "192.168.77")
        )
        addresses = {"cdn1": public, "cdn2": public, "registry": private}
        names = {f"{name}.s{seed}.example.net": address for name, address in addresses.items()}
        others = {f"_db._tcp.s{seed}.example.net": "SRV", f"s{seed}.example.net": "MX"}
        self.stage.ca.records |= names | dict.fromkeys(others, FAR_V4)
        for sender, networks in self._joined.items():
            peers = [f"{sender.partition('/')[0]}/{name}" for name in SERVICES]
            peers += random.sample([*self._joined], 2)
            for peer, port in product(dict.fromkeys(peers), PORTS):
                if peer != sender and set(networks).intersection(self._joined[peer]):
                    yield Request(sender, peer, port)
            if set(networks).intersection(self._fronts):
                yield from (Request(sender, *end) for end in product((*names, self._host_name), PORTS))
                yield from (Request(sender, name, type=type) for name, type in others.items())
                yield from (Request(sender, self.site, port) for port in (80, 443))

    def _resolve(self, request: Request) -> str | None:
        name = container(request.target) if "/" in request.target else request.target
        client = SimpleNamespace(namespace=self._inside[container(request.sender)])
        answer = query(client, name, request.type).answer
        return answer[-1][0].to_text() if answer else None

    def passing(self, requests: Collection[Request], expected: Collection[Request]) -> set[Request]:
        """All lookups come first, as in a caching client, and then all connections at once.

        The unexpected ones begin first, and have a second longer than the slowest `expected` one.
        """
        lookups = list({request._replace(port=0) for request in requests})
        with ThreadPoolExecutor(8) as pool:
            answers = dict(zip(lookups, pool.map(self._resolve, lookups), strict=True))
        resolved = [request for request in requests if answers[request._replace(port=0)]]
        with ExitStack() as stack:
            clients = {}
            for request in sorted(
                (each for each in resolved if each.port), key=lambda each: each in expected
            ):
                client = stack.enter_context(inside(self._inside[container(request.sender)], socket.socket))
                client.setblocking(False)
                client.connect_ex((answers[request._replace(port=0)], request.port))
                clients[request] = client
            deadline = time.monotonic() + 2 * PATIENCE_S
            for request in filter(clients.get, expected):
                connects(clients[request], deadline)
            deadline = time.monotonic() + 1
            return {each for each in resolved if not each.port or connects(clients[each], deadline)}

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

        wait_until(lambda: self.passing(used, ()) == used, "the last seed's rules are gone", timeout_s=60)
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

    def reachers(self, service: str, port: int) -> set[str]:
        only = TrafficFilter(Protocol.TCP, port)
        found = self.stage.lab.frontend.run(lambda intent: who(intent.store, intent.project, service, only))
        return {source.port.workload for each in found for source in each.sources}

    def remove_groups(self) -> None:
        async def remove(intent) -> None:
            groups = {group.id for group in await intent.groups.list() if group.name.startswith("app")}
            await asyncio.gather(*(intent.groups.set(group, containers=()) for group in groups))
            members = [port for port in await intent.ports.list() if groups.intersection(port.groups)]
            await asyncio.gather(*(intent.ports.set(port.id, groups=()) for port in members))
            for group in groups:
                for rule in await intent.rules.list(group):
                    if rule.remote_group is not None:
                        await intent.rules.remove(group, rule.id)
            await asyncio.gather(*map(intent.groups.delete, groups))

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


def stays_open(request: Request, used: set[Request], closed: list[str], records: dict[str, str]) -> bool:
    """No rule tells two resolved names with one address apart, and only a rule by name restricts DNS."""
    if request in used or not any(end.partition("/")[0] in closed for end in request[:2]):
        return True
    outside = [other for other in used if other.sender == request.sender and other.target in records]
    if not request.port:
        return not any(other.port for other in outside)
    opened = {(records[other.target], other.port) for other in outside}
    is_resolved = any(other.target == request.target for other in outside)
    return is_resolved and (records[request.target], request.port) in opened


def check(world: World, seed: int, folder: Path) -> None:
    random, records = Random(seed), world.stage.ca.records
    traffic, file = folder / f"{seed}.traffic", folder / f"{seed}.json"
    world.shuffle(random)
    possible = list(world.possible(seed, random))
    used = {request for request in possible if random.random() < 0.2}
    world.record(used, traffic)
    closed = random.sample(APPLICATIONS, 10)
    options = f"--traffic={traffic}", "--output=json"
    printed = plait(world.h1, "suggest", *options, *(f"--compose={app}" for app in closed))
    suggested = json.JSONDecoder().raw_decode(printed)[0]
    expected = {request for request in possible if stays_open(request, used, closed, records)}
    inner = [request for request in possible if "/" in request.target]
    claims = [
        {"from": each.sender, "reaches" if each in expected else "never": f"{each.target}:{each.port}"}
        for each in inner
    ]

    def kept_by(document: dict, status: int) -> set[Request]:
        """Apply rules, and return the recorded requests that `diff` has promised to keep."""
        file.write_text(json.dumps(document))
        printed = plait(world.h1, "diff", "-f", str(file), *options, status=status)
        cuts = json.JSONDecoder().raw_decode(printed)[0]["cut"]
        cut = {(each["source"], each["destination"], int(each["ports"] or 0)) for each in cuts}
        plait(world.h1, "apply", "-f", str(file), "--wait")
        return {request for request in used if request[:3] not in cut}

    kept = kept_by(damaged(suggested, random), 4)
    assert world.passing(used, kept) == kept < used
    assert kept_by(suggested | {"expect": claims}, 3) == used
    assert world.passing(possible, expected) == expected >= used
    asked = random.sample([request for request in possible if request.port], 30)
    assert set(filter(world.explains, asked)) == expected.intersection(asked)
    for end in random.sample([request[1:3] for request in inner if request in used], 2):
        tried, listed = {request for request in inner if request[1:3] == end}, world.reachers(*end)
        assert {request for request in tried if request.sender in listed} == tried & expected
    print(f"seed {seed}: {len(used)} kept, {len(possible) - len(expected)} closed, {len(used - kept)} cuts")


def test_suggested_rules_keep_all_requests_and_close_the_rest(stage: Stage, tmp_path: Path) -> None:
    with ExitStack() as stack:
        world = World(stage, stack)
        for seed in range(FIRST, LAST + 1):
            try:
                check(world, seed, tmp_path)
            finally:
                world.remove_groups()

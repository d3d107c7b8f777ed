"""Random routers, gateways, floating addresses, published ports and rules around fixed endpoints.

Real packets are the judge: a connection is answered exactly if `plait why` finds that it passes, by the
endpoint that `why` names, which sees the source address that `why` names.

    a1, a2 -- network a -- outer -- the external network
                             |
    b1, b2 -- network b -- inner    joined by one of `LAYOUTS`

a2 also has the addresses `FORWARDED`, as a node of Kubernetes or a VPN server does.
"""

import os
import random
import socket
from collections.abc import Awaitable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from tests.lab.host_uplink.servers import Seen, serving
from tests.lab.outside.ways import exit_of, lead_out
from tests.lab.policy.conftest import obeyed

from plait.diagnose.why import Question, WhyVerdict, why, why_from_outside
from plait.intent import Intent, IntentError
from plait.intent.external.publishing import PortNumber
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.lab import netns
from plait.lab.answering import family_of
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.pinger import Pinger
from plait.lab.waiting import WaitedInVain, wait_until
from plait.model.checks import Invalid
from plait.model.entities import AddressPair, Network
from plait.model.routing.external import V6Egress
from plait.model.routing.host_uplink import is_host_uplink
from plait.model.security.policy import Action, Direction, Protocol

FIRST_SEED = int(os.environ.get("PLAIT_FIRST_SEED", "0"))
SEEDS = range(FIRST_SEED, FIRST_SEED + int(os.environ.get("PLAIT_LAB_WORLDS", "2")))
PROBES = 60
PATIENCE_S = 0.6
"""The time after which a probe counts as lost. One that has to pass is repeated."""

PREFIXES = {
    "a": ("10.61.0.0/24", "2001:db8:61::/64"),
    "b": ("10.62.0.0/24", "fd00:62::/64"),
    "transit": ("10.63.0.0/24", "2001:db8:63::/64"),
}
ROUTED_V6 = PREFIXES["a"][1], PREFIXES["b"][1]
FORWARDED = {"10.244.1.0/24": "10.244.1.5", "2001:db8:244::/64": "2001:db8:244::5"}
LAYOUTS = ("behind by a subnet", "one router", "behind as a peer", "apart", "both on b")
GROUPS = ("world-red", "world-blue")
CIDRS = ("198.51.100.0/24", "203.0.113.0/24", "10.0.0.0/8", "172.16.0.0/16", "2001:db8::/32", "fd00::/8")
SERVICE, PORT = "world-shop", 80
NUMBERS = (8080, 8081, 8082)


class Machine(NamedTuple):
    """A namespace that sends and answers. `is_port`: its name is that of a port."""

    name: str
    namespace: str
    addresses: Sequence[str]
    is_port: bool = True


class Probe(NamedTuple):
    """A connection; `receiver`: the name of the port whose own address `target` is, if any."""

    sender: Machine
    source: str
    target: str
    protocol: Protocol
    number: int
    receiver: str = ""

    def __str__(self) -> str:
        return f"{self.sender.name} {self.source} to {self.target} {self.number}/{self.protocol}"


@dataclass
class Stage:
    """The parts that all worlds of a lab share. `fronts`: the hosts' addresses outside."""

    lab: Lab
    external: Network
    fronts: Sequence[str]
    ends: Mapping[str, Endpoint]
    machines: Sequence[Machine]


@contextmanager
def stage(
    lab: Lab, external: Network, far: str, *, beside: Sequence[Endpoint] = (), others: Sequence[Machine] = ()
) -> Iterator[Stage]:
    """Make the endpoints. `beside`: those of physical networks; `others`: machines outside besides `far`."""
    with ExitStack() as stack:
        for name, prefixes in PREFIXES.items():
            made = lab.network(f"world-{name}", *prefixes)
            if name == "a" and is_host_uplink(external):
                lab.frontend.run(lambda intent, id=made.id: intent.networks.set(id, is_host_routed=True))
            stack.callback(
                lab.frontend.run, lambda intent, id=made.id: intent.networks.delete(id, cascade=True)
            )
        ends = {each.name: each for each in beside}
        for name in ("a1", "a2", "b1", "b2"):
            pairs = tuple(map(AddressPair, FORWARDED)) if name == "a2" else ()
            ends[name] = lab.endpoint(
                name, network=f"world-{name[0]}", host=f"h{name[1]}", address_pairs=pairs
            )
            stack.callback(ends[name].delete)
            lead_out(ends[name])
        netns.ip_batch(
            [f"addr add {each} dev lo" for each in FORWARDED.values()], namespace=ends["a2"].namespace
        )
        machines = [Machine(each.name, each.namespace, each.addresses) for each in ends.values()]
        machines += [Machine("far", far, (FAR_V4, FAR_V6), is_port=False), *others]
        for each in machines:
            stack.enter_context(serving(each.namespace, each.name, PORT))
        yield Stage(lab, external, _fronts(lab, external), ends, machines)


def _fronts(lab: Lab, external: Network) -> list[str]:
    """Have the hosts take their addresses outside, which they keep, and return those."""
    if is_host_uplink(external):
        return [
            each for host in lab.hosts.values() for each in (host.address, lab.settings.public_v6(host.index))
        ]

    async def lead_out(intent: Intent) -> None:
        await intent.routers.create("world-first")
        for network in ("world-a", "world-b"):
            await intent.interfaces.add("world-first", (await intent.subnets.list(network))[0].id)
        await intent.gateways.set("world-first", external.id)

    def addresses() -> list[str]:
        exits = filter(None, (exit_of(lab, host, external) for host in lab.hosts))
        return [fixed.address for each in exits for fixed in each.addresses]

    lab.frontend.run(lead_out)
    wait_until(lambda: len(addresses()) == 2 * len(lab.hosts), "the hosts have addresses outside")
    lab.frontend.run(lambda intent: intent.routers.delete("world-first", cascade=True))
    return addresses()


@dataclass
class World:
    """One seed's intent. Requests that are refused are no part of it."""

    stage: Stage
    seed: int
    targets: list[tuple[str, Protocol | None, int]] = field(default_factory=list)
    """Addresses that are no machine's own, with the only protocol and port to try there, if any."""
    history: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.chance = random.Random(f"world {self.seed}")

    async def build(self, intent: Intent) -> None:
        layout = LAYOUTS[self.seed % len(LAYOUTS)]
        self.history.append(layout)
        await self._routers(intent, layout)
        await self._gateway(intent, "outer")
        if layout in ("apart", "both on b") and self.chance.random() < 0.7:
            await self._gateway(intent, "inner")
        for prefix, hop in zip(FORWARDED, self.stage.ends["a2"].addresses, strict=True):
            await intent.routes.add("outer", prefix, next_hops=(hop,))
        await self._entrances(intent)
        await self._policy(intent)
        if self.seed >= len(LAYOUTS) and self.chance.random() < 0.15:
            router = self.chance.choice(("outer", "inner"))
            await self._request(f"disable {router}", intent.routers.set(router, enabled=False))

    async def remove(self, intent: Intent) -> None:
        for each in await intent.published.list():
            await intent.published.unpublish(each.id)
        for each in await intent.floating.list():
            await intent.floating.delete(each.id)
        await intent.services.delete(SERVICE, cascade=True)
        for router in await intent.routers.list():
            for route in router.routes if router.name in ("inner", "outer") else ():
                await intent.routes.remove(router.id, route.destination)
        for name in ("inner", "outer"):
            await intent.routers.delete(name, cascade=True)
        for name in self.stage.ends:
            await intent.ports.set(name, groups=())
        for group in GROUPS:
            for rule in await intent.rules.list(group):
                await intent.rules.remove(group, rule.id)
        for group in GROUPS:
            await intent.groups.delete(group)

    def probes(self) -> list[Probe]:
        """Return connections of all kinds: half of them to machines' own addresses."""
        chance, machines = self.chance, self.stage.machines
        forwarder = next(each for each in machines if each.name == "a2")
        far = next(each for each in machines if each.name == "far")
        senders = [*machines, far, far, forwarder._replace(addresses=tuple(FORWARDED.values()))]
        found: dict[str, Probe] = {}
        while len(found) < PROBES:
            sender, receiver = chance.choice(senders), chance.choice([*machines, far, far])
            own = (chance.choice(receiver.addresses), None, PORT)
            is_own = chance.random() < 0.5
            target, only, number = own if is_own else chance.choice(self.targets)
            if is_own and (receiver.name == sender.name or not (sender.is_port or receiver.is_port)):
                continue
            protocol = only or chance.choice((Protocol.TCP, Protocol.UDP, Protocol.ICMP))
            source = next(each for each in sender.addresses if (":" in each) == (":" in target))
            if source in FORWARDED.values() and protocol is Protocol.ICMP:
                continue
            # The backend may be reached through the outside then, where `why` does not follow a service.
            if (
                self.history[0] == "both on b"
                and sender.name[0] == "b"
                and target.startswith("2001:db8:61:")
                and not is_own
            ):
                continue
            name = receiver.name if is_own and receiver.is_port else ""
            probe = Probe(sender, source, target, protocol, number if protocol.has_ports else 0, name)
            found[str(probe)] = probe
        return list(found.values())

    async def _request(self, what: str, request: Awaitable[object]) -> object:
        with suppress(IntentError, Invalid):
            made = await request
            self.history.append(what)
            return made
        return None

    async def _routers(self, intent: Intent, layout: str) -> None:
        async def attach(router: str, network: str, last: int = 1) -> list[str]:
            """Return the router's addresses there, IPv4 first."""
            subnets = sorted(await intent.subnets.list(f"world-{network}"), key=lambda each: each.version)
            addresses = [f"{each.gateway[:-1]}{last}" for each in subnets]
            for subnet, address in zip(subnets, addresses, strict=True):
                # Endpoints keep the MAC of their gateway from one world to the next.
                await intent.interfaces.add(
                    router, subnet.id, address=address, mac=f"02:77:00:00:00:{last:02}"
                )
            return addresses

        for name in ("outer", "inner"):
            await intent.routers.create(name)
        await attach("outer", "a")
        await attach("outer" if layout == "one router" else "inner", "b")
        if layout == "both on b":
            await attach("outer", "b", 99)
        elif layout == "behind by a subnet":
            up, down = await attach("outer", "transit"), await attach("inner", "transit", 2)
            for everything, prefix, out, back in zip(
                ("0.0.0.0/0", "::/0"), PREFIXES["b"], up, down, strict=True
            ):
                await intent.routes.add("inner", everything, next_hops=(out,))
                await intent.routes.add("outer", prefix, next_hops=(back,))
        elif layout == "behind as a peer":
            await intent.peerings.add("outer", "inner")
            await intent.peerings.add("inner", "outer")
            await intent.routes.add("inner", "0.0.0.0/0", via="outer")

    async def _gateway(self, intent: Intent, router: str) -> None:
        chance, external = self.chance, self.stage.external
        options = {
            "snat": chance.random() < 0.8,
            "v6": chance.choice((None, V6Egress.ROUTED, V6Egress.NAT66)),
            "hosts": chance.choice(((), (), ("h1",), ("h2", "h1"))),
        }
        made = await self._request(f"{router} {options}", intent.gateways.set(router, external.id, **options))
        made = made or await self._request(f"{router} out", intent.gateways.set(router, external.id))
        self.targets += [(each.address, None, PORT) for each in (made.gateway.addresses if made else ())]

    async def _entrances(self, intent: Intent) -> None:
        chance, external, inside = self.chance, self.stage.external.id, ("a1", "a2", "b1", "b2")
        ports = parse_port(str(PORT)), parse_port(f"{PORT}/udp")
        service = await intent.services.create(ServiceSpec(name=SERVICE, network="world-a", ports=ports))
        backend = chance.choice(inside)
        await self._request(f"backend {backend}", intent.backends.add(SERVICE, backend))
        self.targets += [(each, Protocol.TCP, PORT) for each in service.ips]
        for port in chance.sample(inside, 2):
            request = intent.floating.create(external, port=port, version=chance.choice((4, 6)))
            if floating := await self._request(f"floating address of {port}", request):
                self.targets += [(floating.address, None, PORT)] * 3
        shared = await self._request("shared floating address", intent.floating.create(external))
        self.targets += [(each, Protocol.ICMP, 0) for each in self.stage.fronts]
        for number in NUMBERS:
            wanted = PortNumber(number, PORT, chance.choice((Protocol.TCP, Protocol.UDP)))
            to = chance.choice([{"service": SERVICE}, *({"port": each} for each in inside)])
            at = chance.choice([{}, {}, {"host": "h1"}, *([{"address": shared.address}] if shared else [])])
            place = at if "address" in at else {"network": external, **at}
            await self._request(
                f"publish {number} {to} {at}", intent.published.publish(wanted, **to, **place)
            )
            fronts = [at["address"]] if "address" in at else self.stage.fronts
            self.targets += [(each, wanted.protocol, number) for each in fronts]

    async def _policy(self, intent: Intent) -> None:
        chance = self.chance
        for group in GROUPS:
            await intent.groups.create(group)
        for group in GROUPS * 3:
            action = chance.choice((Action.ALLOW, Action.ALLOW, Action.DENY))
            direction = Direction.INGRESS if action is Action.ALLOW else chance.choice(list(Direction))
            options = {
                "action": action,
                "protocol": chance.choice((Protocol.ANY, Protocol.ANY, Protocol.TCP, Protocol.UDP)),
                **chance.choice(
                    ({}, {"cidr": chance.choice(CIDRS)}, {"remote_group": chance.choice(GROUPS)})
                ),
            }
            await self._request(
                f"{group} {direction} {options}", intent.rules.add(group, direction, **options)
            )
        for name in self.stage.ends:
            if chance.random() < 0.4:
                group = chance.choice(GROUPS)
                await self._request(f"{name} in {group}", intent.ports.set(name, groups=(group,)))


def judge(stage: Stage, seed: int, *, has_routes_back: bool = True) -> None:
    """Build a world, and hold `why` against packets. `has_routes_back`: the outside routes `ROUTED_V6`."""
    lab, world = stage.lab, World(stage, seed)
    lab.frontend.run(world.build)
    try:
        wait_until(lambda: not lab.differences(), "the hosts have the world's flows")
        answers = {str(each): (each, lab.frontend.run(partial(_why, each))) for each in world.probes()}
        expected = {key: _expected(stage, *each, has_routes_back) for key, each in answers.items()}
        seen: dict[str, Seen | None] = {}

        def agree(keys: list[str]) -> bool:
            wrong = [key for key in keys if key not in seen or not _is_alike(seen[key], expected[key])]
            with ThreadPoolExecutor(PROBES) as pool:
                seen.update(zip(wrong, pool.map(_send, (answers[key][0] for key in wrong)), strict=True))
            return all(_is_alike(seen[key], expected[key]) for key in keys)

        passing = [key for key in answers if expected[key] is not None]
        with suppress(WaitedInVain):
            wait_until(partial(agree, passing), "connections pass", timeout_s=15)
        # Only now does silence prove anything.
        for host in lab.hosts:
            obeyed(lab, host)
        agree([key for key in answers if key not in passing])
        wrong = [
            f"{key}: packets {seen[key]}, why {expected[key]} {answer.reason} {answer.conditions}"
            for key, (_, answer) in answers.items()
            if not _is_alike(seen[key], expected[key])
        ]
        assert not wrong, "\n".join((f"world {seed}", *world.history, "", *wrong))
        assert 0 < len(passing) < PROBES
    finally:
        lab.frontend.run(world.remove)


async def _why(probe: Probe, intent: Intent) -> WhyVerdict:
    asked = {"protocol": probe.protocol, "number": probe.number}
    if not probe.sender.is_port:
        return await why_from_outside(intent.store, probe.source, probe.target, Question(**asked))
    question = Question(
        **asked, from_address=probe.source, to_address=probe.target if probe.receiver else None
    )
    return await why(intent.store, "default", probe.sender.name, probe.receiver or probe.target, question)


def _expected(stage: Stage, probe: Probe, answer: WhyVerdict, has_routes_back: bool) -> Seen | None:
    """Return the server and the client's address there, as far as `why` names them; None: no answer."""
    needs_route = any(prefix in each for prefix in ROUTED_V6 for each in answer.conditions)
    # The lab's gateway routes no other prefix to a router.
    others = (each for each in answer.conditions if not any(prefix in each for prefix in ROUTED_V6))
    if (
        not answer.passes
        or any("of router" in each for each in others)
        or (needs_route and not has_routes_back)
    ):
        return None
    if probe.protocol is Protocol.ICMP:
        return Seen("", "")
    entering, there = answer.entering, answer.there
    client = "" if entering is None or entering.attempt is None else entering.attempt.source
    if (served := answer.served if entering is None else entering.served) is not None:
        return Seen(next(each.state.name for each in served.choices if each.attempt), client)
    if entering is not None:
        return Seen(entering.port.name, client)
    if there.leaving is None:
        return Seen(there.arrivals[0].port.name, probe.source)
    # `why` follows it as far as the uplink. Beyond, only the lab's own machines answer.
    others = (each for each in stage.machines if not each.is_port and probe.target in each.addresses)
    return next((Seen(each.name, there.leaving.source) for each in others), None)


def _is_alike(seen: Seen | None, expected: Seen | None) -> bool:
    if seen is None or expected is None:
        return seen is expected
    return all(wanted in ("", found) for found, wanted in zip(seen, expected, strict=True))


def _send(probe: Probe) -> Seen | None:
    """Return the server that answers, and the client's address there."""
    namespace = probe.sender.namespace
    if probe.protocol is Protocol.ICMP:
        is_answered = Pinger(namespace, [probe.target], interval_s=PATIENCE_S / 2).is_answered(tries=2)
        return Seen("", "") if is_answered else None
    kind = socket.SOCK_STREAM if probe.protocol is Protocol.TCP else socket.SOCK_DGRAM
    with netns.inside(namespace, lambda: socket.socket(family_of(probe.target), kind)) as client:
        client.settimeout(PATIENCE_S)
        client.bind((probe.source, 0))
        try:
            client.connect((probe.target, probe.number))
            if kind == socket.SOCK_DGRAM:
                client.send(b"?")
            line = client.recv(256).partition(b"\n")[0]
        except OSError:
            return None
    return Seen(*line.decode().split()) if line else None

"""A host that asks, above a real store with real intent: what it reads, follows and forgets."""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from time import monotonic

import pytest
from msgspec.structs import replace
from tests.support.stores import FaultyStore
from tests.unit.agent.scene import running, until

from plait.agent.engine import Engine
from plait.agent.feeds.intent import IntentFeed
from plait.agent.feeds.known_store import KnownStore
from plait.agent.feeds.reach import ReachFeed
from plait.agent.options.cluster import ClusterOptions
from plait.agent.punts.dispatch import Punted
from plait.agent.punts.learning import Learning
from plait.agent.state_cache import from_disk, to_disk
from plait.agent.switch.access import SwitchLink
from plait.features.dns.lookups import NameLookups
from plait.features.dns.resolver.held_queries import Ask as AskOfResolver
from plait.features.mirrors.model import MirrorEnd, Mirroring
from plait.features.on_demand import inquiries, waiting
from plait.features.on_demand.agent import OnDemandLookup
from plait.features.on_demand.flows import HINT_HEADER, hint_actions
from plait.features.on_demand.lookups import lookup_of
from plait.intent import Intent, PortSpec
from plait.intent.errors import IntentError
from plait.model import codec
from plait.model.checks import Invalid
from plait.model.entities import ASKS, Endpoint, Host, LiveHost, Network, Port, ReachMode, TransportChoice
from plait.model.networks.lookups import LookupKind, OnDemandNetwork, Question
from plait.model.view.announced import endpoint_of
from plait.model.view.records import Attachment, Change, Key, LearnedAddresses, Subscription
from plait.model.view.view import View
from plait.reach.api import Interest
from plait.reach.opening import Plane
from plait.reach.watch import WatchReach
from plait.store import keys
from plait.store.api import Delete, Put, StoreError
from plait.store.memory import MemoryStore
from plait.wire.errors import MalformedMessage


class World:
    """One network with a port on h1, and three on h2."""

    network: Network
    own: Port
    far: list[Port]

    def __init__(self) -> None:
        self.store = MemoryStore()
        self.intent = Intent(self.store)

    async def make(self, reach: ReachMode) -> None:
        for number in (1, 2, 3):
            host = LiveHost(name=f"h{number}", vtep=f"172.16.0.{number}", abilities=(ASKS,))
            known = Put(keys.inventory(host.name), codec.encode(Host(name=host.name)))
            await self.store.commit([], [known, Put(keys.host(host.name), codec.encode(host))])
        self.network = await self.intent.networks.create(
            "n", subnets=["10.0.0.0/16", "fd00::/64"], reach=reach
        )
        self.own = await self.port("own", "h1")
        self.far = [await self.port(f"far{number}", "h2") for number in range(3)]

    async def port(self, name: str, host: str, *addresses: str) -> Port:
        spec = PortSpec(name=name, network="n", host=host, addresses=addresses or None, security=False)
        port = await self.intent.ports.create(spec)
        await self.announce(endpoint_of(port, host, ()))
        return port

    async def announce(self, endpoint: Endpoint) -> None:
        await WatchReach(self.store, endpoint.host).announce(endpoint)

    def question(self, subject: str, about: LookupKind = LookupKind.ADDRESS) -> Question:
        return Question(self.network.id, about, subject)


class Agent:
    """The feeds of a host. `disk` is its last view."""

    def __init__(self, world: World, host: str, disk: dict[str, bytes], options: ClusterOptions) -> None:
        self.store, self.disk = FaultyStore(world.store), disk
        self.engine, interest = Engine(host, self._remember), Interest()
        self.view = self.engine.view
        self.engine.change(list(from_disk(dict(disk))))
        reach = ReachFeed(WatchReach(self.store, host), self.engine, interest)
        known = KnownStore(self.store, host, boot="", needed_keys=lambda: ())
        self.sent: list[tuple[bytes, bytes]] = []
        switch = SwitchLink()
        switch.put_out = self._put_out
        self.ask = OnDemandLookup(self.engine, known, reach, options, switch)
        self.answer = self.ask.inquiries.answer
        intent = IntentFeed(self.store, self.engine, interest, lambda reason: None)
        intent.unwatched = self.ask.networks.wanted
        self.engine.gate.on_ready(self.engine.open_gate)
        self.parts = (self.engine, intent, reach, *self.ask.subparts)

    async def _put_out(self, frame: bytes, actions: bytes) -> None:
        self.sent.append((frame, actions))

    def _remember(self, changes: list[Change]) -> None:
        self.disk.update(to_disk(changes))
        for key in [key for key, value in self.disk.items() if value is None]:
            del self.disk[key]

    def known(self) -> set[str]:
        return {each.names[0] for each in self.view.all(Endpoint)}

    def followed(self) -> tuple[int, int]:
        """Return how many ports and questions are followed."""
        return len(self.ask.inquiries.locations.used_at), len(self.ask.inquiries.all)

    def plug(self, port: Port) -> None:
        self.engine.change([Change(Attachment, port.id, Attachment(port.id, 1))])


@asynccontextmanager
async def agent(
    world: World,
    host: str = "h1",
    disk: dict[str, bytes] | None = None,
    planes: tuple[Plane, ...] = (Plane.WATCH,),
) -> AsyncIterator[Agent]:
    made = Agent(world, host, {} if disk is None else disk, ClusterOptions(reach=planes))
    async with running(*(part.run() for part in made.parts)):
        await until(lambda: made.engine.gate.is_open)
        yield made


@pytest.fixture
async def world() -> World:
    made = World()
    await made.make(ReachMode.ASK)
    return made


async def test_a_host_reads_its_own_ports_and_never_the_whole_network(world: World) -> None:
    async with agent(world) as h1:
        assert h1.known() == {"own"}
        assert not h1.store.asked["snapshot", keys.reach.prefix(world.network.id)]


@pytest.mark.parametrize("subject", ["v4", "v6", "mac", "link-local", "name"])
async def test_an_endpoint_is_found_by_each_of_its_claims(world: World, subject: str) -> None:
    port = await world.intent.ports.set("far1", mac="02:00:00:00:00:07")
    await world.announce(endpoint_of(port, "h2", ()))
    question = {
        "v4": world.question(port.ips[0]),
        "v6": world.question(port.ips[1]),
        "mac": world.question(port.mac, LookupKind.MAC),
        "link-local": world.question("fe80::ff:fe00:7"),
        "name": world.question("far1", LookupKind.NAME),
    }[subject]
    async with agent(world) as h1:
        assert await h1.answer(question)
        assert h1.known() == {"own", "far1"}
        assert h1.followed() == (2, 1)


async def test_a_question_takes_two_reads(world: World) -> None:
    async with agent(world) as h1:
        h1.store.asked.clear()
        await h1.answer(world.question(world.far[0].ips[0]))
        assert (h1.store.asked["get", keys.STORE_IDENTITY], h1.store.count("snapshot")) == (1, 1)


@pytest.mark.parametrize("groups", [(), ("g",)])
async def test_the_host_of_a_receiver_in_groups_reads_the_sender_by_a_hint(
    world: World, groups: tuple[str, ...]
) -> None:
    await world.announce(replace(endpoint_of(world.far[0], "h2", ()), groups=groups))
    async with agent(world) as h1, agent(world, "h2") as h2:
        h1.ask.hints.senders_to = lambda receiver: [world.own.id]
        await h1.answer(world.question(world.far[0].ips[0]))
        assert [actions for _, actions in h1.sent] == [hint_actions(world.network.vni, "172.16.0.2")] * len(
            groups
        )
        for frame, _ in h1.sent:
            h2.ask.hints.receive(Punted(1, world.network.vni, frame))
        await h2.ask.hints.followed()
        assert ("own" in h2.known()) == bool(groups)


async def test_forged_hints_cost_a_bounded_number_of_watches(world: World) -> None:
    chance, network = random.Random(1), world.network.id
    async with agent(world) as h1:
        for _ in range(500):
            tail = chance.randbytes(len(network) // 2).hex()
            for text in (
                chance.randbytes(chance.randrange(40)),
                f"{tail}{tail}".encode(),
                f"{network}{tail}".encode(),
            ):
                with suppress(MalformedMessage):
                    h1.ask.hints.receive(Punted(1, world.network.vni, HINT_HEADER + text))
        await h1.ask.hints.followed()
        assert (h1.known(), h1.followed()[0]) == ({"own"}, 1 + waiting.MAX_UNFOUND)


async def test_an_endpoint_that_was_asked_for_follows_moves_and_its_host_s_death(world: World) -> None:
    port = world.far[0]
    async with agent(world) as h1:
        await h1.answer(world.question(port.ips[0]))
        moved = replace(endpoint_of(port, "h3", ()), sequence=port.sequence + 1)
        await world.announce(moved)
        await until(lambda: h1.view.get(Endpoint, port.id) == moved)
        await world.store.commit([], [Delete(keys.host("h3"))])
        await until(lambda: h1.view.get(Endpoint, port.id) == endpoint_of(port, "h2", ()))


async def test_nobody_is_read_once_and_a_later_holder_arrives_unasked(world: World) -> None:
    question = world.question("10.0.9.9")
    async with agent(world) as h1:
        await h1.answer(question)
        assert not h1.view.count(Question)
        reads = h1.store.count("get")
        await h1.answer(question)
        assert (list(h1.view.all(Question)), h1.store.count("get")) == ([question], reads)
        await world.port("late", "h2", "10.0.9.9")
        await until(lambda: "late" in h1.known())


async def test_a_scan_leaves_a_bounded_number_of_questions_open(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inquiries, "MAX_OPEN", 5)
    async with agent(world) as h1:
        for number in (*range(20), *range(20)):
            assert await h1.answer(world.question(f"10.0.9.{number}")) is not None
        assert (h1.view.count(Question), h1.followed()[1]) == (5, 5 + 1)


async def test_the_next_holder_of_a_known_address_arrives_unasked(world: World) -> None:
    port = world.far[0]
    async with agent(world) as h1:
        await h1.answer(world.question(port.ips[0]))
        await world.intent.ports.delete(port.id)
        await until(lambda: h1.known() == {"own"})
        await world.port("heir", "h3", port.ips[0])
        await until(lambda: h1.known() == {"own", "heir"})


async def test_a_question_has_no_answer_while_the_store_is_away_and_known_ones_stay(world: World) -> None:
    known, unknown = (world.question(port.ips[0]) for port in world.far[:2])
    async with agent(world) as h1:
        await h1.answer(known)
        h1.store.lose()
        assert await h1.answer(unknown) is None
        assert await h1.answer(known)
        h1.store.find()
        assert await h1.answer(unknown)


async def test_idle_questions_go_first_then_idle_endpoints_and_nothing_while_the_store_is_away(
    world: World,
) -> None:
    busy, idle = world.far[:2]
    async with agent(world) as h1:
        for address in (busy.ips[0], idle.ips[0], "10.0.9.9", "10.0.9.9"):
            await h1.answer(world.question(address))
        forget, now = partial(h1.ask.idle.forget, {Key("station", busy.id)}), monotonic()
        h1.store.lose()
        with pytest.raises(StoreError):
            await forget(now + 1000)
        assert (h1.known(), h1.view.count(Question)) == ({"own", "far0", "far1"}, 1)
        h1.store.find()
        await forget(now + 100)
        assert (h1.known(), h1.view.count(Question)) == ({"own", "far0", "far1"}, 0)
        await forget(now + 1000)
        assert (h1.known(), h1.followed()) == ({"own", "far0"}, (2, 1))


async def test_a_restart_has_the_same_flows_and_follows_the_same_endpoints(world: World) -> None:
    disk: dict[str, bytes] = {}
    async with agent(world, disk=disk) as before:
        for address in (world.far[0].ips[0], "10.0.9.9", "10.0.9.9"):
            await before.answer(world.question(address))
    async with agent(world, disk=disk) as after:
        assert after.engine.compiler.flows == before.engine.compiler.flows
        await world.intent.ports.delete("far0")
        await world.port("late", "h2", "10.0.9.9")
        await until(lambda: after.known() == {"own", "late"})


async def test_a_network_changes_hands_both_ways_and_leaves_nothing_when_the_host_does() -> None:
    world = World()
    await world.make(ReachMode.ALL)
    async with agent(world) as h1:
        everyone = h1.known()
        assert len(everyone) == 4
        for _ in range(2):
            await world.intent.networks.set("n", reach=ReachMode.ALL)
            await until(lambda: h1.known() == everyone and not h1.view.count(OnDemandNetwork))
            assert h1.followed() == (0, 0)
            await world.intent.networks.set("n", reach=ReachMode.ASK)
            await until(lambda: h1.known() == {"own"})
        await h1.answer(world.question(world.far[0].ips[0]))
        await world.intent.ports.delete("own")
        await until(lambda: not h1.view.count(OnDemandNetwork))
        assert (h1.known(), h1.followed()) == (set(), (0, 0))


async def test_a_host_with_bgp_follows_the_whole_network(world: World) -> None:
    async with agent(world, planes=(Plane.WATCH, Plane.EVPN)) as h1:
        assert (len(h1.known()), h1.view.count(OnDemandNetwork)) == (4, 0)


async def test_learned_addresses_and_subscribers_are_found_by_their_host_s_listing(world: World) -> None:
    bridge, subscriber = world.far[:2]
    async with agent(world) as h1, agent(world, "h2") as h2:
        h2.engine.change(
            [
                *(
                    Change(Attachment, each.id, Attachment(each.id, at))
                    for at, each in enumerate(world.far, 1)
                ),
                Change(LearnedAddresses, bridge.id, LearnedAddresses(bridge.id, (("10.0.7.7", bridge.mac),))),
                Change(Subscription, subscriber.id, Subscription(subscriber.id, ("239.1.1.1",))),
            ]
        )
        await until(lambda: h1.known() == {"own", "far1"})
        await h1.answer(world.question("10.0.7.7"))
        assert h1.known() == {"own", "far0", "far1"}
        before = h2.store.count("commit")
        h2.engine.change([Change(Attachment, each.id, None) for each in world.far])
        await until(lambda: h2.store.count("commit") == before + 2)
        assert not (await world.store.snapshot(keys.LISTED)).items


async def test_an_endpoint_does_not_learn_the_address_of_an_unknown_one(world: World) -> None:
    async with agent(world) as h1:
        h1.plug(world.own)
        learning = Learning(h1.engine)
        learning.ask_first = h1.ask.inquiries.ask_first
        learn = partial(learning.learn, world.own, mac=world.own.mac)
        learn(world.far[0].ips[0])
        learn("10.0.7.7")
        await until(lambda: "far0" in h1.known() and h1.view.count(LearnedAddresses) == 1)
        assert [each.ips for each in h1.view.all(LearnedAddresses)] == [("10.0.7.7",)]


async def test_next_hops_of_routes_are_known_without_a_packet(world: World) -> None:
    await world.intent.routers.create("r")
    for subnet in await world.intent.subnets.list(world.network.id):
        await world.intent.interfaces.add("r", subnet.id)
    await world.intent.routes.add("r", "192.0.2.0/24", next_hops=[world.far[2].ips[0]])
    async with agent(world) as h1:
        assert h1.known() == {"own", "far2"}


async def test_the_target_of_a_mirror_is_known_without_a_packet(world: World) -> None:
    own, target = (MirrorEnd(each.network, each.id) for each in (world.own, world.far[1]))
    part = Mirroring(network=own.network, mirror="m", vni=9, sources=(own,), target=target)
    async with agent(world) as h1:
        h1.engine.change([Change(Mirroring, part.id, part)])
        await until(lambda: h1.known() == {"own", "far1"})


@pytest.mark.parametrize(
    ("about", "subject"),
    [
        (LookupKind.NAME, "a/b"),
        (LookupKind.ADDRESS, "10.0.0.300"),
        (LookupKind.ADDRESS, "fe80::1%x"),
        (LookupKind.MAC, "10.0.0.3"),
    ],
)
async def test_a_malformed_question_of_the_resolver_reads_nothing(
    world: World, about: LookupKind, subject: str
) -> None:
    async with agent(world) as h1:
        h1.plug(world.own)
        reads = h1.store.count("get")
        assert not await NameLookups(h1.engine, h1.ask.inquiries).answer(
            AskOfResolver(1, 1, (world.question(subject, about),))
        )
        assert h1.store.count("get") == reads
        assert await NameLookups(h1.engine, h1.ask.inquiries).answer(
            AskOfResolver(2, 1, (world.question("far0", LookupKind.NAME),))
        )


async def test_ask_is_refused_on_physical_networks_and_beside_hosts_that_can_not_be_asked(
    world: World,
) -> None:
    with pytest.raises(Invalid, match="physical network"):
        await world.intent.networks.create("wan", physical="public", reach=ReachMode.ASK)
    with pytest.raises(Invalid, match="transport direct"):
        await world.intent.networks.set("n", transport=TransportChoice.DIRECT)
    await world.store.commit([], [Put(keys.host("h3"), codec.encode(LiveHost(name="h3", vtep="172.16.0.3")))])
    with pytest.raises(IntentError, match=r"\(h3\) can't answer on-demand lookups"):
        await world.intent.networks.create("other", reach=ReachMode.ASK)


async def test_a_lookup_finds_a_port_by_the_last_of_many_aliases() -> None:
    world = World()
    await world.make(ReachMode.ASK)
    proxy = await world.intent.ports.set("far0", aliases=tuple(f"site{number}" for number in range(200)))
    found = await lookup_of(View("h1"), world.question("site199", LookupKind.NAME)).read(world.store)
    assert found.places == {(proxy.network, proxy.id)}

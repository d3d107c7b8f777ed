"""Simulated hosts that gossip: the real state machines, on a simulated network and clock.

The tests compare with `intent`: the records that every host has published, noted here at that moment.
"""

from collections.abc import Callable, Iterable, Iterator, MutableSet
from functools import partial
from hashlib import blake2b
from random import Random

from tests.support.gossip.network import Clock, Network, Weather

from plait.reach.gossip.authors import Authors
from plait.reach.gossip.knowledge import CLUSTER, Changed, Complete, Down, Event, Up
from plait.reach.gossip.members import place_of
from plait.reach.gossip.node import Node
from plait.reach.gossip.options import Timing
from plait.reach.gossip.topic import Topic
from plait.wire.gossip.signing import PUBLIC_BYTES, SIGNATURE_BYTES

Records = dict[tuple[str, str], bytes]
"""(owner, key) -> value."""

_NEVER = float("inf")
BIRTH_MS = 1_700_000_000_000


class QuickSigner:
    """Signs for a host of the simulation, with its name as the key: Ed25519 would take too long for a
    simulated day. Lying hosts can't use it.
    """

    def __init__(self, host: str) -> None:
        self.public = blake2b(host.encode(), digest_size=PUBLIC_BYTES).digest()

    def sign(self, data: bytes) -> bytes:
        return blake2b(data, key=self.public, digest_size=SIGNATURE_BYTES).digest()

    def has_signed(self, public: bytes, data: bytes, signature: bytes) -> bool:
        return len(public) == PUBLIC_BYTES and signature == blake2b(data, key=public).digest()


class SharedNames(MutableSet[str]):
    """A set that stores only its difference from `common`, which thousands of hosts share."""

    def __init__(self, common: frozenset[str]) -> None:
        self._common = common
        self._differing: set[str] = set()

    def __contains__(self, name: object) -> bool:
        return (name in self._common) != (name in self._differing)

    def __iter__(self) -> Iterator[str]:
        return iter(self._common ^ self._differing)

    def __len__(self) -> int:
        return len(self._common ^ self._differing)

    def add(self, name: str) -> None:
        if name not in self:
            self._differing ^= {name}

    def discard(self, name: str) -> None:
        if name in self:
            self._differing ^= {name}


class Host:
    """One life of a host: it may die and come back as another one of the same name."""

    def __init__(self, cluster: "Cluster", name: str, node: Node) -> None:
        self.name = name
        self.node = node
        self.is_alive = True
        self.up: MutableSet[str] = set()
        self.events: list[Event] = []
        self.wanted: frozenset[str] = frozenset()
        self._cluster = cluster
        self._wakes_at = _NEVER

    def receive(self, data: bytes, source: str) -> None:
        if self.is_alive:
            self.node.receive(data, source, self._cluster.clock.now)
            self.go_on()

    def go_on(self) -> None:
        """Send the node's packets, and set an alarm for its next deadline."""
        node, clock = self.node, self._cluster.clock
        while node.next_deadline() <= clock.now:
            node.tick(clock.now)
        for out in node.take_output():
            self._cluster.carry(self, out.address, out.packets, out.is_stream)
        for name, address in node.take_knocks():
            if self._cluster.answers(address, self.name):
                answered_at = clock.now + self._cluster.knock_s
                clock.at(answered_at, partial(node.host_lives, name, answered_at))
        if node.know.events:
            self._handle(node.take_events())
        deadline = node.next_deadline()
        if deadline < self._wakes_at:
            self._wakes_at = max(deadline, clock.now)
            clock.at(deadline, self._wake)

    def wake(self) -> None:
        """Handle deadlines that passed while the host slept."""
        self._wakes_at = _NEVER
        self.go_on()

    def _wake(self) -> None:
        # If a deadline was moved forward, the alarm for the old one means nothing.
        clock = self._cluster.clock
        if not self.is_alive or clock.now != self._wakes_at:
            return
        # Most often the answer has arrived that the deadline was for.
        if (deadline := self.node.next_deadline()) > clock.now:
            self._wakes_at = deadline
            clock.at(deadline, self._wake)
        else:
            self.wake()

    def _assert_again(self) -> None:
        """Replace records of an earlier life, which other hosts remember, by those that are true now."""
        now = self._cluster.clock.now
        if not self.is_alive:
            return
        self.node.take_part(self.wanted, now)
        for topic in sorted(self.wanted):
            if self.node.is_complete(topic):
                true = {
                    key: value
                    for (owner, key), value in self._cluster.written.get(topic, {}).items()
                    if owner == self.name
                }
                stale = {key: None for key, _ in self.node.know.topics[topic].get(self.name).records()}
                self.node.write(topic, {**stale, **true}.items(), now)
        self.go_on()

    def _handle(self, events: list[Event]) -> None:
        for event in events:
            if isinstance(event, Up):
                self.up.add(event.host)
            elif isinstance(event, Down):
                self.up.discard(event.host)
                self._cluster.downs.append((self._cluster.clock.now, self.name, event.host))
            elif isinstance(event, Complete):
                self._cluster.clock.at(0, self._assert_again)
            if self._cluster.is_recording:
                self.events.append(event)
        if self._cluster.on_events is not None:
            self._cluster.on_events(self, events)


class Cluster:
    """Hosts by name; a host's name is also its address."""

    def __init__(self, seed: int, weather: Weather | None = None, timing: Timing | None = None) -> None:
        self.seed = seed
        self.random = Random(seed)
        self.clock = Clock()
        self.network = Network(self.clock, self.random, weather or Weather())
        self.timing = timing or Timing()
        self.hosts: dict[str, Host] = {}
        self.signers: dict[str, QuickSigner] = {}
        self.written: dict[str, Records] = {}
        self.downs: list[tuple[float, str, str]] = []
        self.clock_step_ms = 0
        self.knock_s = 0.001
        self.is_recording = False
        self._without_agent: set[str] = set()
        self.on_events: Callable[[Host, list[Event]], None] | None = None

    # -- hosts

    def start(self, name: str, topics: Iterable[str] = (), seeds: Iterable[str] | None = None) -> Host:
        """Start a host, without any memory of an earlier life."""
        node = Node(
            name,
            name,
            authors=Authors(name, self.signers.setdefault(name, QuickSigner(name))),
            now_ms=BIRTH_MS + self.clock_step_ms + int(self.clock.now * 1000),
            random=Random(self.random.getrandbits(64)),
            now=self.clock.now,
            seeds=self.hosts if seeds is None else seeds,
            timing=self.timing,
        )
        host = self.hosts[name] = Host(self, name, node)
        self.take_part(name, topics)
        return host

    def start_acquainted(self, count: int, topic: str) -> None:
        """Start hosts h0, h1, … that take part in `topic` and know each other already.

        They share their knowledge, so that thousands fit into memory.
        """
        for number in range(count):
            self.start(f"h{number}", [topic], seeds=())
        cards = Topic(CLUSTER)
        for host in self.hosts.values():
            cards.put(host.node.know.cards.get(host.name))
        names = frozenset(self.hosts)
        places = {name: place_of(card) for name, card in cards.logs.items()}
        for host in self.hosts.values():
            know, others = host.node.know, [name for name in self.hosts if name != host.name]
            know.cards.logs, know.cards.sum = cards.logs.copy(), cards.sum
            know.cards.sums = cards.sums.copy()
            know.members.others += others
            know.members.awake = places.copy()
            del know.members.awake[host.name]
            know.members.follow(topic)
            know.up, host.up = SharedNames(names), SharedNames(names)  # type: ignore[assignment]
            know.up.discard(host.name)

    def take_part(self, name: str, topics: Iterable[str]) -> None:
        """Let the host take part in these topics; it withdraws its records on all others."""
        host = self.hosts[name]
        host.wanted = frozenset(topics)
        for topic, records in self.written.items():
            if topic not in host.wanted:
                for owner, key in [place for place in records if place[0] == name]:
                    del records[owner, key]
        host.node.take_part(host.wanted, self.clock.now)
        host.go_on()

    def kill(self, name: str, *, only_agent: bool = False) -> None:
        """End the host, or only its agent: then its kernel still answers."""
        self.hosts[name].is_alive = False
        (self._without_agent.add if only_agent else self._without_agent.discard)(name)

    def answers(self, name: str, asking: str) -> bool:
        """Whether the host's kernel can be reached, and answers a connection in time."""
        is_there = name in self._without_agent or (name in self.hosts and self.hosts[name].is_alive)
        return is_there and self.network.connects(asking, name)

    def resume(self, name: str) -> None:
        """Let the host continue with its earlier memory."""
        self.hosts[name].is_alive = True
        self.hosts[name].wake()

    def living(self) -> list[Host]:
        return [host for host in self.hosts.values() if host.is_alive]

    def carry(self, host: Host, address: str, packets: tuple[bytes, ...], is_stream: bool) -> None:
        self.network.carry(host.name, address, packets, is_stream, self._deliver)

    def _deliver(self, source: str, address: str, data: bytes) -> None:
        if (target := self.hosts.get(address)) is not None:
            target.receive(data, source)

    # -- their records

    def write(self, name: str, topic: str, key: str, value: bytes | None) -> None:
        host = self.hosts[name]
        host.node.write(topic, [(key, value)], self.clock.now)
        records = self.written.setdefault(topic, {})
        if value is None:
            records.pop((name, key), None)
        else:
            records[name, key] = value
        host.go_on()

    # -- time, and what holds

    def run(self, seconds: float) -> None:
        self.clock.run_until(self.clock.now + seconds)

    def known(self, host: Host, topic: str) -> Records:
        """Return the records of living owners, as the host knows them."""
        logs = host.node.know.topics[topic].logs.values()
        return {
            (log.owner, key): value for log in logs if log.owner in host.up for key, value in log.records()
        }

    def disagreements(self, topic: str) -> list[str]:
        """Return the participating hosts that differ from the records of living hosts, and how."""
        living = {host.name for host in self.living()}
        expected = {key: value for key, value in self.written.get(topic, {}).items() if key[0] in living}
        found = []
        for host in self.living():
            if topic in host.wanted and (known := self.known(host, topic)) != expected:
                missing, stale = expected.keys() - known.keys(), known.keys() - expected.keys()
                found.append(f"{host.name}: missing {sorted(missing)}, stale {sorted(stale)}")
        return found

    def mistaken(self) -> list[str]:
        """Return the hosts that are wrong about which hosts live."""
        living = {host.name for host in self.living()}
        return [host.name for host in self.living() if host.up != living]


__all__ = ["CLUSTER", "Changed", "Cluster", "Host"]

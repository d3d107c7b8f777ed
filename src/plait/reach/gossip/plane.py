"""The plane "gossip": hosts send each other the locations of endpoints. It works without the store.

An endpoint is a record on the topic of its network. A host takes part in the networks that it needs or has
endpoints in, and receives records of no other. Pings decide which hosts are alive, not leases.

Rule 1: a received record is decoded when a listener asks for the next event: so 10,000 records at once don't
block the event loop.
Rule 2: a listener gets the state at the moment when it asks. A record that changed twice meanwhile is one
event.
Rule 3: beside the store, a host is `Covered` in a network once its whole log is here. It stays covered
while its agent restarts or is dead, because its stored records get no better meanwhile.
Rule 4: a host that keeps its lease but does not gossip is left to the store: its gossip port may be blocked.
Rule 5: so is a host on the other side of a split cluster (`stores.py`).
Rule 6: while a host is confined, so is each host whose key the store has not named, because the confined one
may have made it up.
"""

import asyncio
import errno
import logging
from collections import OrderedDict
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from contextlib import aclosing

import structlog
from msgspec import structs

from plait.model import codec
from plait.model.entities import Endpoint, LiveHost
from plait.model.messages import socket_text
from plait.reach.api import (
    Announced,
    Covered,
    InSync,
    Interest,
    Left,
    Place,
    ReachEvent,
    ReachUnavailable,
    Withdrawn,
    require_own,
    unlike,
)
from plait.reach.gossip.authors import SIGNS, Authors
from plait.reach.gossip.identity import identity
from plait.reach.gossip.key_ring import KeyRing
from plait.reach.gossip.knowledge import CLUSTER, Changed, Closed, Complete, Down, Event, Up, Whole
from plait.reach.gossip.liveness import GossipLiving
from plait.reach.gossip.log import Change
from plait.reach.gossip.members import HOST, KEYS, RESTS
from plait.reach.gossip.options import GossipOptions, Timing
from plait.reach.gossip.report import members_of
from plait.reach.gossip.shell import Gossip
from plait.reach.gossip.stores import STORE, FollowedStores
from plait.reach.hosts import Living
from plait.reach.records import PortEvent, Records
from plait.reach.refusals import Refusals
from plait.runtime.retry import Retry
from plait.runtime.tasks import next_tick

log = structlog.get_logger("plait.gossip")

PATIENCE_S = 10.0
"""How long endpoints may wait to be announced; longer than a starting host waits for other members."""
_CHECK_S = 1.0
_PROBING_S = 3.0
"""A lease's end is reported this much later at most, because the host's switch is probed first."""


class _Listener:
    """One consumer of events: the endpoints that it has received, and those that may have changed since."""

    def __init__(self) -> None:
        self.wake = asyncio.Event()
        self.announced: dict[str, dict[str, Endpoint]] = {}
        self.in_sync: set[str] = set()
        self.covered: dict[str, frozenset[str]] = {}
        self.to_cover: dict[str, set[str]] = {}
        """By network, the hosts that may have become covered."""
        self.to_uncover: set[str] = set()
        self.to_check: OrderedDict[Place, None] = OrderedDict()

    def check(self, network: str, port: str) -> None:
        if network in self.announced:
            self.to_check[network, port] = None
            self.wake.set()

    def leave(self, network: str) -> None:
        del self.announced[network]
        self.in_sync.discard(network)
        self.covered.pop(network, None)
        self.to_cover.pop(network, None)
        for place in [place for place in self.to_check if place[0] == network]:
            del self.to_check[place]


class GossipReach:
    """The plane as `host` sees it, once `run` runs. It listens at `address`, an IP address.

    `rings` yields the keys that encrypt packets, and every change of them: all hosts have the same. `leased`:
    the live hosts by leases. `living` adds those by gossip; `run` waits until a caller follows it, because
    leases have the addresses of other members. `on_state` gets "ok" or the problem. `is_alone`: the store
    carries no endpoints.
    """

    def __init__(
        self,
        host: str,
        *,
        address: str,
        options: GossipOptions,
        rings: Callable[[], AsyncGenerator[KeyRing, None]],
        leased: Living,
        on_state: Callable[[str], None] = lambda state: None,
        timing: Timing | None = None,
        refusals: Refusals | None = None,
        is_alone: bool = True,
    ) -> None:
        self.host = host
        self._is_alone = is_alone
        self._is_whole = False
        self._keeping: dict[str, asyncio.Task[None]] = {}
        self._missed: asyncio.Queue[LiveHost] = asyncio.Queue()
        self._overdue: set[str] = set()
        self._stores = FollowedStores()
        self._foreign: frozenset[str] = frozenset()
        self._left_to_store: set[str] = set()
        self._leased_keys: dict[str, bytes] = {}
        self._lasting_keys: dict[str, bytes] = {}
        self._has_confined = False
        self.on_foreign: Callable[[frozenset[str]], None] = lambda hosts: None
        """Gets the live hosts of rule 5."""
        self.living = GossipLiving(leased, grace_s=options.grace_s, on_leased=self._leases_changed)
        self._authors = Authors(host, identity(options.identity_file))
        self.gossip = Gossip(
            host, self._handle_events, authors=self._authors, timing=timing or Timing(agent_s=options.agent_s)
        )
        self.received = 0
        """The number of endpoint records received from other hosts."""
        self._address = address
        self._options = options
        self._rings = rings
        self._seeds = options.seeds
        self._on_state = on_state
        self._state = "not started"
        self._card: dict[str, bytes | None] = {}
        self._has_keys = asyncio.Event()
        self._refusals = refusals or Refusals()
        self._records = Records()
        self._excused: frozenset[str] = frozenset()
        self._unread: OrderedDict[tuple[str, str, str], bytes | None] = OrderedDict()
        self._listeners: set[_Listener] = set()
        self._announcing: list[str] = []
        self._progress = asyncio.Event()

    @property
    def public_key(self) -> str:
        """The public key by which other hosts check this host's signatures; hex digits."""
        return self._authors.own_key.hex()

    async def report(self) -> dict[str, object]:
        """Return the members and the refused packets, for people."""
        node = self.gossip.node
        return {
            "host": self.host,
            "address": self.gossip.address,
            "members": [] if node is None else members_of(node),
            "refused": {**self.gossip.refused, "records": self._refusals.count},
        }

    def heard(self) -> set[str]:
        """Return the members that are not dead, including this host."""
        node = self.gossip.node
        return set() if node is None else node.know.cards.logs.keys() - node.know.cards.dead

    def share(self, key: str, record: bytes) -> None:
        """Put a record on this host's card, which all members receive."""
        if record != self._card.get(key, b""):
            self._describe(key, record)

    def shared(self, key: str) -> dict[str, bytes]:
        """Return that record of each host whose agent answers, including this one; b"" if it has none."""
        records = {}
        if (node := self.gossip.node) is not None:
            for host in node.know.cards.logs.keys() & node.know.members.awake.keys():
                records[host] = node.know.cards.logs[host].get(key) or b""
        return records | {self.host: self._card.get(key) or b""}

    async def run(self) -> None:
        """Run for ever. An address that is not there yet is tried again."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._follow_keys(), name="gossip keys")
                tasks.create_task(self._open(), name="gossip")
                while host := await self._missed.get():
                    if host.name in self.living.gossiped.kept and host.name not in self._keeping:
                        self._keeping[host.name] = tasks.create_task(self._keep(host), name="host kept")
        finally:
            await self.gossip.part(rests_s=self._options.rests_s())
            await self.gossip.close()

    async def _open(self) -> None:
        self._set_state("waiting for its keys from the store")
        await self._has_keys.wait()
        await self.living.wait_known()
        async for retry in Retry():
            try:
                await self.gossip.open(
                    self._address, self._options.port, self._seeds, bind=self._options.bind
                )
                break
            except OSError as error:
                reason, port = error.strerror or str(error), self._options.port
                # After a boot the address in the mesh comes a moment later. The state has the reason anyway.
                level = min(retry.level, logging.INFO) if error.errno == errno.EADDRNOTAVAIL else retry.level
                log.log(level, "gossip can't listen, trying again", address=self._address, reason=reason)
                way_out = "another program has the port: choose another one on all hosts (option gossip_port)"
                is_taken = error.errno == errno.EADDRINUSE
                self._set_state(
                    f"can't listen at {self._address}, port {port}: {way_out if is_taken else reason}"
                )
        log.info("gossip listens", address=self.gossip.address)
        self.gossip.describe(self._card.items())
        self._take_part()
        self._set_state("ok")
        await (asyncio.Event().wait() if self._is_alone else self._leave_silent_hosts_to_store())

    async def _leave_silent_hosts_to_store(self) -> None:
        """Apply rule 4 for ever. A host without a public key will not gossip again."""
        assert self.gossip.node is not None
        know = self.gossip.node.know
        silent_s: dict[str, float] = {}
        while True:
            await next_tick(_CHECK_S)
            silent = know.cards.logs.keys() - know.members.awake.keys() - {self.host}
            leased = [each for each in map(self.living.attended, silent) if each is not None]
            silent_s = {each.name: silent_s.get(each.name, 0) + _CHECK_S for each in leased}
            limit_s = self._options.grace_s + _PROBING_S
            overdue = {each.name for each in leased if silent_s[each.name] > limit_s or not each.public_key}
            self._overdue = self._overdue & silent | overdue
            self._leave_to_store()

    def follow_store(self, identity: str, *, is_reached: bool | None) -> None:
        """Name this host's store to the others; see `FollowedStores.follow`."""
        if (record := self._stores.follow(identity, is_reached=is_reached)) != self._card.get(STORE):
            self._describe(STORE, record)
        self._find_foreign_hosts()

    def distrust(self, confined: Mapping[str, str], keys: Mapping[str, str]) -> None:
        """Set the confined hosts' addresses, and the public keys that outlast leases; both by host."""
        self._has_confined = bool(confined)
        self._lasting_keys = {host: bytes.fromhex(key) for host, key in keys.items() if key}
        self._authors.confined_addresses = frozenset(confined.values())
        self._keys_changed()

    def _keys_changed(self) -> None:
        self._authors.stored_keys = self._lasting_keys | self._leased_keys
        if self._has_confined or self.living.gossiped.unproven:
            self._find_foreign_hosts()

    def _unproven_hosts(self) -> set[str]:
        """Return the hosts of rule 6."""
        cards = {} if self.gossip.node is None else self.gossip.node.know.cards.logs
        doubted = cards.keys() - {self.host} if self._has_confined else ()
        return {host for host in doubted if cards[host].get(SIGNS) != self._authors.stored_keys.get(host)}

    def _find_foreign_hosts(self) -> None:
        gossiped = self.living.gossiped
        gossiped.unproven = self._unproven_hosts()
        alive = gossiped.alive - gossiped.unproven
        self._foreign = self._stores.foreign_hosts(alive)
        self._leave_to_store()
        self.on_foreign(self._foreign & alive)

    def _leave_to_store(self) -> None:
        before = self._left_to_store
        self._left_to_store = self._overdue | self._foreign | self.living.gossiped.unproven
        for host in before ^ self._left_to_store:
            self._check_cover(host)
            self._stop_keeping(host)
            self._liveness_changed(host)

    def _set_state(self, state: str) -> None:
        self._state = state
        self._on_state(state)

    async def _follow_keys(self) -> None:
        async with aclosing(self._rings()) as rings:
            async for ring in rings:
                self.gossip.set_keys(ring.raw)
                self._describe(KEYS, ",".join(ring.ids).encode())
                self._has_keys.set()

    def set_seeds(self, seeds: Iterable[str]) -> None:
        """Replace the addresses at which other members may answer."""
        self._seeds = tuple(seeds)
        if self.gossip.node is not None:
            self.gossip.node.set_seeds(self._seeds)

    def _leases_changed(self, hosts: Iterable[LiveHost]) -> None:
        """All hosts of a cluster gossip at the same port."""
        hosts = tuple(hosts)
        before, self._excused = self._excused, frozenset(self.living.gossiped.excused)
        for host in sorted(before | self._excused):
            self._count_records(host)
        self._leased_keys = {host.name: bytes.fromhex(host.public_key) for host in hosts if host.public_key}
        self._keys_changed()
        self.set_seeds(
            {*self._options.seeds, *(socket_text(host.vtep, self._options.port) for host in hosts)}
        )

    def appear(self, here: LiveHost) -> None:
        """Set this host's record, so that other hosts get it even without the store."""
        # The card has the key already.
        self._describe(HOST, codec.encode(structs.replace(here, public_key="")))

    def _describe(self, key: str, value: bytes) -> None:
        self._card[key] = value
        self.gossip.describe([(key, value)])

    # -- this host's endpoints

    async def announce(self, *endpoints: Endpoint) -> None:
        """All at once. Waits, at most for a moment, until their networks are known here."""
        await self._write((own, codec.encode(own)) for own in require_own(self.host, endpoints))

    async def withdraw(self, *endpoints: Endpoint) -> None:
        await self._write((own, None) for own in require_own(self.host, endpoints))
        self._take_part()

    async def own_records(self) -> dict[Place, Endpoint]:
        """Return this host's endpoints as other hosts have them: after a restart only they know them."""
        await self._until(lambda: all(map(self._is_complete, (CLUSTER, *self._topics()))))
        return {
            (network, port): self._decode(network, port, self.host, value)
            or unlike((network, port), self.host)
            for network in self._topics()
            for port, value in self._own_log(network)
        }

    def declare_whole(self) -> None:
        """Declare that all endpoints of this host are announced here, from now on."""
        if not self._is_whole:
            self._is_whole = True
            self.gossip.declare_whole()

    async def _write(self, records: Iterable[tuple[Endpoint, bytes | None]]) -> None:
        changes: dict[str, list[Change]] = {}
        for endpoint, value in records:
            changes.setdefault(endpoint.network, []).append((endpoint.port, value))
        self._announcing += changes
        try:
            self._take_part()
            await self._until(lambda: all(map(self._is_complete, changes)))
            for network, network_changes in changes.items():
                self.gossip.write(network, network_changes)
        finally:
            for network in changes:
                self._announcing.remove(network)

    # -- topics that this host takes part in

    def _take_part(self) -> None:
        """Take part in networks with a listener or own endpoints, and in those that are not complete yet."""
        wanted = {network for listener in self._listeners for network in listener.announced}
        needed = (name for name in self._topics() if not self._is_complete(name) or self._own_log(name))
        self.gossip.take_part(frozenset(wanted.union(self._announcing, needed)))

    def _topics(self) -> list[str]:
        node = self.gossip.node
        return [] if node is None else [name for name in node.know.topics if name != CLUSTER]

    def _is_complete(self, topic: str) -> bool:
        return self.gossip.node is not None and self.gossip.node.is_complete(topic)

    def _own_log(self, topic: str) -> list[tuple[str, bytes]]:
        node = self.gossip.node
        return [] if node is None else node.know.topics[topic].get(self.host).records()

    async def _until(self, holds: Callable[[], bool]) -> None:
        """Wait for a condition. Raises ReachUnavailable if it does not become true soon."""
        try:
            async with asyncio.timeout(PATIENCE_S):
                while not holds():
                    await self._progress.wait()
        except TimeoutError:
            raise ReachUnavailable(f"this host can't gossip yet: {self._state}") from None

    # -- other hosts' endpoints

    async def events(self, interest: Interest) -> AsyncGenerator[ReachEvent, None]:
        """See `Reach.events`. Never ends by itself."""
        self._mark_changed(self._records.set_apart(interest.confined))
        listener = _Listener()
        self._listeners.add(listener)
        changes = asyncio.create_task(_wake_on_change(interest, listener))
        try:
            while True:
                listener.wake.clear()
                event = self._next(listener, interest.networks)
                if event is None:
                    await listener.wake.wait()
                else:
                    yield event
        finally:
            changes.cancel()
            self._listeners.discard(listener)
            self._take_part()

    def _next(self, listener: _Listener, networks: frozenset[str]) -> ReachEvent | None:
        """Return the listener's next event, or None."""
        for network in sorted(listener.announced.keys() - networks):
            listener.leave(network)
            self._take_part()
            return Left(network)
        if fresh := sorted(networks - listener.announced.keys()):
            for network in fresh:
                listener.announced[network] = {}
                for endpoint in self._records.winners(network):
                    listener.check(network, endpoint.port)
            self._take_part()
        while listener.to_uncover:
            # Before this plane withdraws a host's records, so that the store's replace them without a gap.
            network = listener.to_uncover.pop()
            if network in listener.covered and (covered := self._cover(listener, network, set())):
                return covered
        while self._unread or listener.to_check:
            if not listener.to_check:
                self._read_one()
                continue
            (network, port), _ = listener.to_check.popitem(last=False)
            if (event := self._difference(listener, network, port)) is not None:
                return event
        return self._next_summary(listener)

    def _next_summary(self, listener: _Listener) -> Covered | InSync | None:
        """Return the next event for a listener that has received all endpoints, or None."""
        while listener.to_cover:
            if (event := self._cover(listener, *listener.to_cover.popitem())) is not None:
                return event
        for network in sorted(listener.announced.keys() - listener.in_sync):
            if self._is_complete(network):
                if not self._is_alone and network not in listener.covered:
                    return self._cover(
                        listener, network, self.living.gossiped.alive | self.living.gossiped.dead
                    )
                listener.in_sync.add(network)
                return InSync(network)
        return None

    def _cover(self, listener: _Listener, network: str, hosts: set[str]) -> Covered | None:
        """Decide anew whether `hosts` are covered. Return None if the listener knows the result."""
        assert self.gossip.node is not None
        know, before = self.gossip.node.know, listener.covered.get(network)
        heard = hosts & self.living.gossiped.alive | hosts & self.living.gossiped.dead
        whole = frozenset(host for host in heard if know.is_whole(network, host))
        forgotten = {host for host in hosts if host not in know.cards.logs}
        after = listener.covered[network] = whole.union(before or ()) - self._left_to_store - forgotten
        return None if after == before else Covered(network, after)

    def _check_cover(self, host: str) -> None:
        for listener in self._listeners:
            if host in self._left_to_store:
                listener.to_uncover.update(listener.covered)
            for network in listener.covered:
                listener.to_cover.setdefault(network, set()).add(host)
            listener.wake.set()

    def _difference(self, listener: _Listener, network: str, port: str) -> ReachEvent | None:
        announced, now = listener.announced[network], self._records.winner(network, port)
        if announced.get(port) == now:
            return None
        if now is None:
            del announced[port]
            return Withdrawn(network, port)
        announced[port] = now
        return Announced(now)

    def _handle_events(self, events: list[Event]) -> None:
        have_stores_changed = False
        for event in events:
            match event:
                case Changed(topic, owner, key, value) if topic != CLUSTER:
                    self.received += owner != self.host
                    self._unread[topic, owner, key] = value
                case Changed(_, owner, key, value):
                    self._check_cover(owner)
                    have_stores_changed |= key == SIGNS
                    if key == HOST:
                        self._host_changed(owner, value)
                    elif key == STORE and owner != self.host:
                        self._stores.note(owner, value)
                        have_stores_changed = True
                case Whole(host):
                    self._check_cover(host)
                case Up(host):
                    self._set_alive(host, is_alive=True)
                    have_stores_changed = True
                case Down(host):
                    log.info("host does not answer any more", host=host)
                    self._set_alive(host, is_alive=False)
                    have_stores_changed = True
                case Closed(topic):
                    self._records.forget(topic)
                    self._refusals.forget_all(f"gossip/{topic}/")
                    for place in [place for place in self._unread if place[0] == topic]:
                        del self._unread[place]
        if have_stores_changed:
            self._find_foreign_hosts()
        for listener in self._listeners:
            listener.wake.set()
        progress, self._progress = self._progress, asyncio.Event()
        progress.set()
        if self._is_whole and any(isinstance(event, Complete) for event in events):
            self.gossip.declare_whole()

    def _host_changed(self, host: str, value: bytes | None) -> None:
        record = self._refusals.decode(LiveHost, f"gossip//{host}", value)
        if record is not None and record.name != host:
            self._refusals.refuse(f"gossip//{host}", f"it describes host {record.name!r}")
            record = None
        if record is None:
            self.living.gossiped.records.pop(host, None)
        else:
            self.living.gossiped.records[host] = record
        self.living.changed(host)

    def _set_alive(self, host: str, *, is_alive: bool) -> None:
        gossiped = self.living.gossiped
        (gossiped.alive if is_alive else gossiped.dead).add(host)
        (gossiped.dead if is_alive else gossiped.alive).discard(host)
        self._stop_keeping(host)
        record = self.living.record_of(host)
        if not is_alive and record is not None and not self._is_accounted_for(host):
            gossiped.kept[host] = record
            self._missed.put_nowait(record)
        self._check_cover(host)
        self._liveness_changed(host)

    def _is_accounted_for(self, host: str) -> bool:
        """Whether a silent host has announced its end, or is probed already because its lease has ended."""
        node = self.gossip.node
        has_parted = node is None or node.know.cards.get(host).get(RESTS) is not None
        return has_parted or host in self.living.gossiped.excused

    async def _keep(self, host: LiveHost) -> None:
        """Count a dead member as unattended while its switch answers."""
        kept = self.living.gossiped.kept
        async with aclosing(self._options.outlast(host)) as changes:
            async for forwards in changes:
                kept.pop(host.name, None)
                if forwards:
                    kept[host.name] = structs.replace(host, is_unattended=True)
                self._liveness_changed(host.name)
        del self._keeping[host.name]
        kept.pop(host.name, None)
        self._liveness_changed(host.name)

    def _stop_keeping(self, host: str) -> None:
        self.living.gossiped.kept.pop(host, None)
        if (task := self._keeping.pop(host, None)) is not None:
            task.cancel()

    def _liveness_changed(self, host: str) -> None:
        self.living.changed(host)
        self._count_records(host)

    def _count_records(self, host: str) -> None:
        """Let a host's records count while it is alive, excused or kept, and not left to the store."""
        gossiped = self.living.gossiped
        is_up = host in gossiped.alive or host in gossiped.excused or host in gossiped.kept
        counts = is_up and host not in self._left_to_store
        self._mark_changed(self._records.host_up(host) if counts else self._records.host_down(host))

    def _read_one(self) -> None:
        (network, host, port), value = self._unread.popitem(last=False)
        endpoint = self._decode(network, port, host, value)
        # An unreadable record replaces the previous one: treat it as withdrawn.
        if endpoint is None:
            self._mark_changed(self._records.remove(network, port, host))
        else:
            self._mark_changed(self._records.put(endpoint))

    def _decode(self, network: str, port: str, host: str, value: bytes | None) -> Endpoint | None:
        name = f"gossip/{network}/{port}/{host}"
        endpoint = self._refusals.decode(Endpoint, name, value)
        if endpoint is not None and (endpoint.network, endpoint.port, endpoint.host) != (network, port, host):
            self._refusals.refuse(name, "it describes another endpoint or host than its key names")
            return None
        return endpoint

    def _mark_changed(self, events: Iterable[PortEvent]) -> None:
        for event in events:
            place = event.endpoint if isinstance(event, Announced) else event
            for listener in self._listeners:
                listener.check(place.network, place.port)


async def _wake_on_change(interest: Interest, listener: _Listener) -> None:
    async with aclosing(interest.changes()) as changes:
        async for _ in changes:
            listener.wake.set()

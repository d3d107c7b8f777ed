"""An observation as parts of a recording.

Rule 1: a sample waits a moment, for the drop that may follow it and for the name of a new container.
Its port may be missing at first, because a host stores a port after the container has started.
Rule 2: a deleted port stays known for a while, because samples arrive after it has gone.
Rule 3: a part ends before its waiting samples, so a crash loses nothing of the time that counts as watched.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import aclosing, suppress
from itertools import product

from msgspec.structs import replace

from plait.features.https.paths import SiteBackend, read_backends
from plait.features.https.proxy.addresses import address_of
from plait.features.observe.inquiry import Inquiry, inquire
from plait.features.suggest.edges import Edge, Kind, Node, members_of, node_of
from plait.features.suggest.recording import EPHEMERAL, UNSEEN, Connection, Endpoint, Recording
from plait.features.suggest.states import lasting_drops
from plait.intent import Intent
from plait.intent.lookup.names import network_of_port
from plait.model.codec import decode
from plait.model.compose.applications import Mode
from plait.model.engines.docker import has_lasting_name
from plait.model.entities import Port, Subnet
from plait.model.health.observation import End, Filter, Reason, Sample, Stage, Verdict
from plait.model.routing.host_uplink import HAIRPIN_PORTS, PROXY, version_of
from plait.model.security import domains
from plait.model.security.openings import OwnAddresses, opening
from plait.model.security.policy import Direction, Group, Protocol
from plait.store import keys
from plait.store.api import StoreError
from plait.store.follow import Changes, Full, follow
from plait.store.reads import read_below, readable
from plait.wire.internet import ECHO_REQUEST, ECHO_REQUEST_V6, TCP_SYN

PART_S, WAIT_S, NAMING_S, REMEMBERED_S = 2.0, 2.0, 15.0, 60.0
_UNNAMED = "connections of containers without a name yet"
_HTTPS = 443


async def record(
    intent: Intent, lasts_s: float, send: Callable[[Recording], None], *, has_drops: bool = False
) -> None:
    """Observe for a time, and send a part every few seconds. Raises IntentError, StoreError."""
    async with inquire(intent.store, intent.project, Filter(), has_lookups=True) as inquiry:
        recorder, deadline = Recorder(intent, inquiry, has_drops=has_drops), time.monotonic() + lasts_s
        following = asyncio.create_task(recorder.follow_ports())
        try:
            await recorder.read(following)
            send(recorder.part())
            while (now := time.monotonic()) < deadline:
                while time.monotonic() < min(deadline, now + PART_S):
                    await inquiry.receive(min(deadline, now + PART_S))
                await recorder.read(following)
                send(recorder.part())
            await recorder.finish(following)
        except asyncio.CancelledError:
            with suppress(StoreError):
                await recorder.finish(following)
            raise
        finally:
            following.cancel()
            if recorder.has_read:
                send(recorder.part(wait_s=0, naming_s=0))
            await asyncio.wait([following])


async def recent_drops(intent: Intent) -> Recording:
    """Return the drops that hosts have reported within applications. Raises StoreError."""
    drops, groups = await lasting_drops(intent.store, intent.project), await intent.groups.list()
    # The other ports tell whether a group has further members.
    ports = [port for port in await intent.ports.list() if has_lasting_name(port)]
    ports += (port for lasting in drops for port in (lasting.sender, lasting.receiver))
    members = members_of(ports, {group.id: group.name for group in groups}, {})
    networks = {node_of(port): port.network for port in ports}
    now = time.time()
    return Recording(
        project=intent.project,
        began=now,
        ended=now,
        groups={group.name: group.containers for group in groups},
        endpoints=[Endpoint(member, networks[node], can_close=False) for node, member in members.items()],
        connections=[
            Connection(
                Edge(node_of(sender), node_of(receiver), drop.protocol, (drop.number, drop.number)),
                6 if ":" in drop.source.address else 4,
                count=1,
                last=drop.last,
                is_dropped=True,
            )
            for drop, sender, receiver, _ in drops
        ],
    )


class Recorder:
    """Turns the reports of an inquiry into parts. `has_drops`: also ports' attempts that no rule allows."""

    def __init__(self, intent: Intent, inquiry: Inquiry, *, has_drops: bool) -> None:
        self._has_drops = has_drops
        self._services: list[str] = []
        self._intent = intent
        self._inquiry = inquiry
        self._ports: dict[str, Port] = {}
        self._of_other_projects: set[str] = set()
        self._deleted_at: dict[str, float] = {}
        self._waiting: list[tuple[float, Sample]] = []
        self._lookups: list[tuple[float, str, str]] = []
        self._counted = Counter[str]()
        self._reporting: set[str | None] = set()
        self._has_ports = asyncio.Event()
        self._groups: Sequence[Group] = ()
        self._networks: dict[str, str] = {}
        self._sites: Sequence[SiteBackend] = ()
        self._own = OwnAddresses()
        self._gateways: set[tuple[str, str | None]] = set()
        self._ended = self._read_at = time.time()
        self.has_read = False

    async def follow_ports(self) -> None:
        async with aclosing(follow(self._intent.store, keys.PORTS)) as events:
            async for event in events:
                if isinstance(event, Full):
                    for key, value in event.items.items():
                        self._take(key, value)
                    self._has_ports.set()
                elif isinstance(event, Changes):
                    for change in event.changes:
                        self._take(change.key, change.value)

    def _take(self, key: str, value: bytes | None) -> None:
        if value is None:
            self._deleted_at[key.rpartition("/")[2]] = time.monotonic()
        elif (port := decode(Port, value)).project == self._intent.project:
            self._ports[port.id] = port
        else:
            self._of_other_projects.add(port.id)

    def _awaits_name(self, id: str | None) -> bool:
        if (port := self._ports.get(id or "")) is not None:
            return not has_lasting_name(port)
        return network_of_port(id or "") is not None and id not in self._of_other_projects

    async def read(self, following: asyncio.Task[None]) -> None:
        """Read all that a part needs of the store. `following` runs `follow_ports`. Raises StoreError."""
        while not self._has_ports.is_set() and not following.done():
            await self._inquiry.receive(time.monotonic() + 0.05)
        if following.done():
            following.result()
        began = time.time()
        self._groups = await self._intent.groups.list()
        self._services = [
            application.workload(service.name)
            for application in await self._intent.applications.list()
            for service in application.services
            if service.mode is not Mode.UNSEEN
        ]
        self._sites = await read_backends(self._intent.store, self._intent.project)
        self._own = OwnAddresses.of(self._inquiry.living, await self._external_prefixes())
        networks = await self._intent.networks.list()
        self._networks = {each.id: each.name for each in networks}
        routed = {each.id for each in networks if each.is_host_routed}
        for id in routed.difference(network for network, _ in self._gateways):
            subnets = await read_below(self._intent.store, Subnet, keys.subnet.prefix(id))
            self._gateways.update((id, each.gateway) for each in subnets)
        self._read_at, self.has_read = began, True

    async def _external_prefixes(self) -> list[str]:
        """An address in another network has a port, and so is no server outside."""
        store = self._intent.store
        networks = (key.rpartition("/")[2] for key in (await store.snapshot(keys.EXTERNAL)).items)
        snapshots = await store.snapshots([keys.subnet.prefix(id) for id in networks])
        return [subnet.prefix for found in snapshots for subnet in readable(Subnet, found.items)]

    async def finish(self, following: asyncio.Task[None]) -> None:
        """Get the hosts' last reports. Raises StoreError."""
        await self._inquiry.reach(Stage.END)
        await self.read(following)

    def part(self, *, wait_s: float = WAIT_S, naming_s: float = NAMING_S) -> Recording:
        """Return all that is new since the last part. It needs no store, so an outage loses no sample."""
        inquiry, now = self._inquiry, time.monotonic()
        for id in [id for id, at in self._deleted_at.items() if now - at > REMEMBERED_S]:
            self._ports.pop(id, None)
            self._of_other_projects.discard(id)
            del self._deleted_at[id]
        self._reporting.update(inquiry.answering)
        part = Recording(project=self._intent.project, began=self._ended, ended=self._read_at)
        self._add_endpoints(part)
        totals = Counter(
            {
                "dropped packets": inquiry.drops.total(),
                "new connections over the sampling rate": inquiry.missed,
                "datagrams and packets of open connections over the sampling rate": inquiry.unsampled,
                "the open connections of containers whose sockets can't be read": inquiry.unread,
                "reports of hosts that were lost": inquiry.lost_reports,
            }
        )
        mixed = {
            (node_of(each).name, name) for each in self._ports.values() for name in each.foreign_networks
        }
        totals.update(f"networks of {node} that Plait neither sees nor filters" for node, _ in mixed)
        named = (name for group in self._groups for name in group.containers if "/" in name)
        totals.update(UNSEEN + workload for workload in {*self._services, *named})
        part.missed, self._counted = dict(totals - self._counted), totals
        self._waiting += ((now, sample) for _, sample in inquiry.samples)
        inquiry.samples.clear()
        self._add_connections(part, now, wait_s=wait_s, naming_s=naming_s)
        self._add_lookups(part, now)
        part.connections += self._of_sites()
        if self._waiting:
            part.ended -= now - self._waiting[0][0] + PART_S
        self._ended = part.ended = max(part.began, part.ended)
        part.watched_s = part.ended - part.began
        hosts = {each.host for each in self._ports.values()}
        part.silent_s = {each: 0.0 for each in inquiry.interrupted if each in hosts}
        part.silent_s |= {each: part.watched_s for each in inquiry.silent if each in hosts}
        return part

    def _add_connections(self, part: Recording, now: float, *, wait_s: float, naming_s: float) -> None:
        waiting, self._waiting = self._waiting, []
        dropped = {_packet(each) for _, each in waiting if each.verdict is Verdict.DROP}
        for at, sample in waiting:
            ids = [end.port or "" for end in (sample.source, sample.destination)]
            ports = [self._ports.get(id) for id in ids]
            is_named = not any(map(self._awaits_name, ids))
            is_from_inside, is_to_inside = (id in self._ports or self._awaits_name(id) for id in ids)
            # The receiver's verdict follows the sender's, unless the receiver is outside.
            is_final = (sample.cause.direction is Direction.INGRESS) == is_to_inside
            if sample.verdict is Verdict.DROP:
                # A deny rule drops on purpose, and a client outside must not choose its own rules.
                if not (self._has_drops and is_from_inside and _lacks_rule(sample)):
                    continue
                sample, is_final = _as_attempt(sample), True
            elif not is_to_inside and _packet(sample) in dropped:
                continue
            if now - at < (wait_s if is_named else naming_s):
                self._waiting.append((at, sample))
            elif is_final and is_named:
                part.connections += _connections(
                    self._as_filtered(sample, ports[1]), ports[0], ports[1], self._own
                )
                if ports[1] is None:
                    address = sample.destination.address
                    opened = opening(address, None, self._own)
                    if opened.tcp_ports or (opened.refusal and domains.is_public(address)):
                        part.own_addresses[str(domains.after_nat64(address))] = opened.tcp_ports
            elif is_final:
                part.missed[_UNNAMED] = part.missed.get(_UNNAMED, 0) + 1

    def _of_sites(self) -> Iterator[Connection]:
        """Yield a connection with a count of 0 from each proxy to each backend: idle sites need rules."""
        running = {
            id: port
            for id, port in self._ports.items()
            if id not in self._deleted_at and has_lasting_name(port)
        }
        proxies = [port for port in running.values() if port.is_auxiliary]
        for (site, id, number), proxy in product(self._sites, proxies):
            if proxy.network == site.service.network and id in running:
                edge = Edge(node_of(proxy), node_of(running[id]), "tcp", (number, number))
                yield Connection(edge, 6 if ":" in address_of(site.service) else 4, 0, self._read_at)

    def _add_lookups(self, part: Recording, now: float) -> None:
        """A lookup waits for its container's name. A device's are a person's browsing, and are left out."""
        lookups = [*self._lookups, *((now, id, name) for id, name in self._inquiry.lookups)]
        self._lookups, self._inquiry.lookups = [], []
        for at, id, name in lookups:
            port = self._ports.get(id)
            if self._awaits_name(id):
                if port is not None or now - at < REMEMBERED_S:
                    self._lookups.append((at, id, name))
            elif port is not None and not port.is_of_device:
                part.lookups.append((node_of(port), name))
        part.allowed_lookups = {group.name: group.lookups for group in self._groups if group.lookups}

    def _as_filtered(self, sample: Sample, receiver: Port | None) -> Sample:
        """Return a sample with the source that the receiver will see once it has security groups."""
        source = sample.source
        is_gateway = receiver is not None and (receiver.network, source.address) in self._gateways
        if not is_gateway or (source.number or 0) not in HAIRPIN_PORTS:
            return sample
        return replace(sample, source=replace(source, address=PROXY[version_of(source.address)]))

    def _add_endpoints(self, part: Recording) -> None:
        groups, networks = self._groups, self._networks
        stateless = {each.id for each in groups if not each.stateful}
        named = [each for each in self._ports.values() if has_lasting_name(each)]
        running = {node_of(each) for each in named if each.id not in self._deleted_at}
        ports = [each for each in named if each.id not in self._deleted_at or node_of(each) not in running]
        unclosable = {
            node_of(each)
            for each in ports
            if each.host not in self._reporting or not each.security or stateless.intersection(each.groups)
        }
        network_of = {node_of(each): networks.get(each.network, each.network) for each in ports}
        members = members_of(ports, {each.id: each.name for each in groups}, {})
        part.groups = {each.name: each.containers for each in groups}
        part.endpoints = [
            Endpoint(each, network_of[at], at not in unclosable, at not in running)
            for at, each in members.items()
        ]


def _lacks_rule(sample: Sample) -> bool:
    """A refused name that no rule can have would get a rule for its made-up address."""
    if sample.cause.reason is Reason.NAME_REFUSED:
        return domains.is_host_name(sample.destination.domain or "")
    return sample.cause.reason is Reason.DEFAULT


def _as_attempt(sample: Sample) -> Sample:
    """Return a refused lookup as the connection that most often follows one."""
    if sample.cause.reason is not Reason.NAME_REFUSED:
        return sample
    address = domains.SOME_PUBLIC_ADDRESS[version_of(sample.source.address)]
    return replace(sample, protocol="tcp", destination=End(address, _HTTPS, domain=sample.destination.domain))


def _packet(sample: Sample) -> object:
    source, destination = sample.source, sample.destination
    return sample.protocol, source.address, source.number, destination.address, destination.number


def _connections(
    sample: Sample, sender: Port | None, receiver: Port | None, own: OwnAddresses
) -> Iterator[Connection]:
    """Yield a sample's connection; in both directions if it was open already and its ports tell nothing."""
    try:
        protocol = Protocol(sample.protocol.replace("icmpv6", "icmp"))
    except ValueError:
        return  # ARP and ND need no rule.
    source, destination = sample.source, sample.destination
    client, server = source.number or 0, destination.number or 0
    is_ping = sample.icmp_type in (ECHO_REQUEST, ECHO_REQUEST_V6)
    if (protocol is Protocol.ICMP and not is_ping) or (protocol.has_ports and not server):
        return
    outside = tuple(end.address for end, port in ((source, sender), (destination, receiver)) if port is None)
    is_open = protocol is Protocol.TCP and not sample.tcp_flags & TCP_SYN
    is_guessed = is_open and sample.cause.reason is Reason.NO_GROUP and not server < EPHEMERAL[0] <= client
    origin = Node(Kind.ADDRESS, source.address) if sender is None else node_of(sender)
    targets = list(_outside(destination, protocol, own)) if receiver is None else [node_of(receiver)]
    edges = [(Edge(origin, each, protocol.value, (server, server)), client) for each in targets]
    if is_guessed and destination.domain is None:
        edges.append((Edge(targets[0], origin, protocol.value, (client, client)), server))
    for edge, number in edges:
        guessed_from = number if is_guessed else 0
        yield Connection(
            edge,
            6 if ":" in source.address else 4,
            1,
            sample.time,
            outside,
            guessed_from,
            is_dropped=sample.verdict is Verdict.DROP,
        )


def _outside(end: End, protocol: Protocol, own: OwnAddresses) -> Iterator[Node]:
    """Yield the names of a server, and its address too where a rule for a name would not open it."""
    names = [name for name in (end.domain, *end.other_domains) if name is not None]
    yield from (Node(Kind.DOMAIN, name) for name in names)
    is_opened = opening(end.address, None, own).admits(end.number if protocol is Protocol.TCP else None)
    if not is_opened or not any(map(domains.is_host_name, names)):
        yield Node(Kind.ADDRESS, end.address)

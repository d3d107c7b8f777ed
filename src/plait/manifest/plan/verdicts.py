"""The verdicts on single connections in a state of a project that no host has yet.

Security groups are judged as by `plait why`, and paths as in rehearsals (`traffic.py`). Hosts take no part,
so every port counts as up. An end without a port gets a stand-in, which is judged by its groups alone.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address
from itertools import product
from typing import Any, NamedTuple

from plait.diagnose.connection import ConnectionCheck
from plait.diagnose.hooks import FEATURE_DIAGNOSIS
from plait.intent.lookup.stored_view import Stored
from plait.manifest.kinds.objects import Entities
from plait.manifest.plan.traffic import ALL_PACKETS, BITS, Packets, Traffic, TrafficEnd, paths_between
from plait.model import checks
from plait.model.engines.containers import ContainerIndex, by_container
from plait.model.entities import Port
from plait.model.routing.external import is_unique_local
from plait.model.routing.topology import Span, span
from plait.model.security import domains
from plait.model.security.openings import OwnAddresses, stand_ins
from plait.model.security.policy import AddressEntry, AddressGroup, Direction, Group, Protocol, Rule
from plait.model.security.sites import Site
from plait.model.security.verdict import ECHO_REQUEST, MAX_NUMBER, Attempt

_UNKNOWN_ADDRESSES = ("240.0.0.1", "100::1")
"""The addresses of a stand-in, which no network has (RFC 1112, section 4; RFC 6666)."""
_EXAMPLE = (Protocol.TCP.number << 16) + 80
_OUTSIDE = TrafficEnd(frozenset())


class Place(NamedTuple):
    """An address, and its `port` unless it is outside. `end` None: its paths are unknown."""

    address: str
    port: Port | None = None
    end: TrafficEnd | None = _OUTSIDE
    domain: str | None = None


class Party(NamedTuple):
    """An endpoint with its addresses in all its networks, or a machine outside."""

    name: str
    places: Sequence[Place]

    def of_version(self, version: int) -> list[Place]:
        return [each for each in self.places if span(each.address).version == version]


class Ruling(NamedTuple):
    """The verdict on one `packet`, like "5432/tcp". `denial`: the rule or default that denies it."""

    lacks_path: bool
    denial: str
    packet: str

    @property
    def passes(self) -> bool:
        return not self.lacks_path and not self.denial

    @property
    def reason(self) -> str:
        return self.denial or "no network, router or published port connects them"


def packets_of(protocol: Protocol, ports: tuple[int, int] | None, version: int) -> Packets:
    """Return the packets of a protocol and a closed range of ports. ICMP stands for pings."""
    if protocol is Protocol.ANY:
        return ALL_PACKETS
    ping = ECHO_REQUEST[version] << 8
    first, last = ports or ((1, MAX_NUMBER) if protocol.has_ports else (0, 0))
    first, last = (ping, ping) if protocol is Protocol.ICMP else (first, last)
    return (protocol.number << 16) + first, (protocol.number << 16) + last + 1


class ProjectJudge:
    """Judges connections between parties. `knows_outside` False: any path to the outside may exist."""

    def __init__(
        self, entities: Entities, *, knows_outside: bool = True, own: OwnAddresses | None = None
    ) -> None:
        self.entities = entities
        self.groups = {each.name: each for each in entities.own(Group) if not each.is_implicit}
        self._knows_outside = knows_outside
        self._traffic = Traffic(entities)
        stored = Stored()
        kinds: tuple[Any, ...] = (Port, Group, Rule, AddressGroup, AddressEntry)
        for kind in kinds:
            stored.of(kind).update((each.id, each) for each in entities.all(kind))
        self._check = ConnectionCheck(stored, {}, own)

    # -- parties

    @cached_property
    def ports(self) -> dict[str, Port]:
        """The project's ports by name."""
        return {each.name: each for each in self.entities.own(Port)}

    @cached_property
    def running(self) -> ContainerIndex:
        """The containers that have ports."""
        return ContainerIndex(self.ports.values())

    @cached_property
    def containers(self) -> dict[str, list[Port]]:
        """The ports of each workload that runs or that a group names."""
        found: dict[str, list[Port]] = {name: [] for each in self.groups.values() for name in each.containers}
        for port in self.ports.values():
            if port.workload is not None:
                found.setdefault(port.workload, []).append(port)
        return found

    @cached_property
    def sites(self) -> dict[str, Site]:
        return {site.name: site for feature in FEATURE_DIAGNOSIS for site in feature.sites(self.entities.own)}

    def proxies(self, site: Site) -> list[Party]:
        """Return the senders of the connections to a site's backends."""
        group = self.groups.get(site.group)
        beside = (port for port in self.ports.values() if port.network == site.service.network)
        running = self.endpoints(port for port in beside if group is not None and group.id in port.groups)
        return running or [self.stand_in(site.group, [site.group])]

    @cached_property
    def _places(self) -> dict[str, list[Place]]:
        found = defaultdict(list)
        for (name, version, index), end in self._traffic.ends.items():
            port = self.ports[name]
            address = [each for each in port.ips if span(each).version == version][index]
            found[name].append(Place(address, port, end))
        return found

    def endpoints(self, ports: Iterable[Port]) -> list[Party]:
        """Return the endpoints that have these ports; of those that are treated alike, only the first."""
        parties: dict[object, Party] = {}
        for own in by_container(sorted(ports, key=lambda each: each.name)):
            places = [place for port in own for place in self._places.get(port.name, ())]
            parties.setdefault(
                tuple(each.end for each in places), Party(own[0].workload or own[0].name, places)
            )
        return list(parties.values())

    def stand_in(self, name: str, groups: Iterable[str] = ()) -> Party:
        """Return an endpoint without a port: in those of `groups` that exist, and in those that name it."""
        naming = (each for each in self.entities.own(Group) if name in (*each.containers, *each.added))
        ids = {each.id for each in (*naming, *(self.groups[one] for one in groups if one in self.groups))}
        label = name.replace("/", "-")
        label = label if checks.is_name(label) else "container"
        port = Port(id="none", name=label, network="none", mac="02:00:00:00:00:01", groups=tuple(sorted(ids)))
        return Party(name, [Place(each, port, None) for each in _UNKNOWN_ADDRESSES])

    def within(self, prefix: Span) -> list[Party]:
        """Return a machine outside for each part of a prefix that the rules treat differently."""
        return self._distinct(self._edges(prefix))

    def internet(self) -> list[Party]:
        """Return a machine for each set of public addresses that the rules treat differently."""
        edges = (each for version in BITS for each in self._edges(Span(version, 0, 0)))
        usual = (*domains.SOME_PUBLIC_ADDRESS.values(), *(f"{first}.0.0.1" for first in range(256)))
        return self._distinct(filter(domains.is_public, (*usual, *edges)))

    def named(self, domain: str) -> list[Party]:
        """Return a public server of a domain, and one for each narrower domain that a rule has."""
        ruled = (rule.domain for rule in self.entities.all(Rule) if rule.domain)
        names = dict.fromkeys((domain, *(each for each in ruled if domain in domains.covering(each))))
        return [Party(name, [Place(each, domain=name) for each in self._answers(name)]) for name in names]

    def _answers(self, name: str) -> Iterator[str]:
        """Yield the addresses that a name may have: public ones, and one in each prefix of its rules."""
        yield from domains.SOME_PUBLIC_ADDRESS.values()
        yield from stand_ins(name, self.entities.all(Rule))

    def _edges(self, prefix: Span) -> Iterator[str]:
        """Yield the addresses of a prefix at which it or a prefix of a rule begins or ends."""
        address_of = IPv4Address if prefix.version == 4 else IPv6Address
        for each in (prefix, *(one for one in self._traffic.prefixes if prefix.covers(one))):
            last = _last(each)
            inside = (at for at in (each.first, last, last + 1) if at <= _last(prefix))
            yield from (str(address_of(at)) for at in inside)

    def _distinct(self, addresses: Iterable[str]) -> list[Party]:
        found: dict[object, Party] = {}
        for address in addresses:
            version, number, _ = span(address)
            found.setdefault(
                (version, self._traffic.labels(version, number)), Party(address, [Place(address)])
            )
        return list(found.values())

    # -- connections

    def rulings(self, source: Party, target: Party, packets: Packets, version: int) -> Iterator[Ruling]:
        """Yield a verdict for each part of `packets` that may be treated differently.

        If the ends have several addresses, the pair that gets furthest counts.
        """
        pairs = list(product(source.of_version(version), target.of_version(version)))
        for packet in self._samples(pairs, packets, version):
            found = (self._ruling(one, other, packet) for one, other in pairs)
            yield min(found, default=Ruling(True, "", _text(packet, version)))

    def lookup_denial(self, source: Party, name: str) -> str:
        """Return why an endpoint may not resolve a name. Its ports with egress decide, as in the resolver."""
        leaving = [place for place in source.places if place.end and place.end.ways_out] or source.places
        return max(
            (self._check.lookup_denial(place.port, name) for place in leaving if place.port), default=""
        )

    def _samples(self, pairs: Sequence[tuple[Place, Place]], packets: Packets, version: int) -> list[int]:
        first, end = packets
        if end == first + 1:
            return [first]
        edges = {first, _EXAMPLE}
        for one, other in pairs:
            for place, direction in ((one, Direction.EGRESS), (other, Direction.INGRESS)):
                clauses = self._traffic.filter(place.port.groups, direction, version) if place.port else ()
                edges.update(edge for each in clauses for edge in each.packets)
            edges.update(edge for each in (other.end or _OUTSIDE).ways_in for edge in each.packets)
        # A message names the first, so ports of TCP and UDP come before other protocols.
        return sorted(
            (each for each in edges if first <= each < end), key=lambda each: (each < _EXAMPLE, each)
        )

    def _ruling(self, source: Place, target: Place, packet: int) -> Ruling:
        protocol, number = Protocol(str(packet >> 16)), packet & 0xFFFF
        icmp_type, icmp_code = divmod(number, 256) if protocol is Protocol.ICMP else (0, 0)
        attempt = Attempt(
            source=source.address,
            target=target.address,
            protocol=protocol,
            number=number if protocol.has_ports else 0,
            icmp_type=icmp_type,
            icmp_code=icmp_code,
            domain=target.domain,
        )
        denial = self._check.denial(source.port, target.port, attempt)
        return Ruling(not self._has_path(source, target, packet), denial, _text(packet, attempt.family))

    def _has_path(self, source: Place, target: Place, packet: int) -> bool:
        is_external = source.port is None or target.port is None
        if source.end is None or target.end is None or (is_external and not self._knows_outside):
            return True
        is_global_v6 = ":" in target.address and not is_unique_local(target.address)
        if source.port is None and is_global_v6 and target.end.ways_out:
            return True  # A gateway may route it without NAT.
        return any(
            each.packets[0] <= packet < each.packets[1] for each in paths_between(source.end, target.end)
        )


def _last(prefix: Span) -> int:
    return prefix.first + (1 << BITS[prefix.version] - prefix.bits) - 1


def _text(packet: int, version: int) -> str:
    protocol, number = Protocol(str(packet >> 16)), packet & 0xFFFF
    if protocol is Protocol.ICMP and number >> 8 != ECHO_REQUEST[version]:
        return f"ICMP type {number >> 8}"
    return f"{number}/{protocol}" if protocol.has_ports else str(protocol)

"""The paths and filters of each address at one moment, and the connections that a change disturbs.

A state between two others disturbs a connection if it cuts one that both allow, or opens one that both deny.
A connection passes if there is a path between its ends, and the filters of both allow it
(`security/verdict.py`). All connections are compared, but not one by one. Addresses that are treated alike
count once, and a set of packets is a number with one bit for each range that the rules distinguish.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address
from itertools import product
from typing import NamedTuple

from plait.manifest.kinds.objects import Entities
from plait.model.entities import FixedAddress, Network, Port
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.routing.topology import Span, Topology, span
from plait.model.security import domains
from plait.model.security.policy import Action, AddressEntry, Direction, Group, Protocol, Rule
from plait.model.security.verdict import default_of
from plait.model.services import Backend, Service

Packets = tuple[int, int]
"""A half-open range of packets. A packet is its protocol << 16, plus its port, or ICMP type and code."""
ALL_PACKETS = (0, 256 << 16)
BITS = {4: 32, 6: 128}


class Clause(NamedTuple):
    """A rule or a default of one direction and IP version. `other`: the label of the other side; "": any."""

    rank: int
    allows: bool
    packets: Packets
    other: str = ""


class ExternalPath(NamedTuple):
    """A path between an address of the project and the outside, for some packets."""

    name: str
    packets: Packets = ALL_PACKETS


class TrafficEnd(NamedTuple):
    """All that decides on the connections of an address. Outside of the project `network` is "".

    `labels`: the groups, address groups and rules' prefixes that contain it. `reaches`: ids of subnets.
    """

    labels: frozenset[str]
    network: str = ""
    subnet: str = ""
    reaches: frozenset[str] = frozenset()
    ingress: frozenset[Clause] = frozenset()
    egress: frozenset[Clause] = frozenset()
    ways_in: frozenset[ExternalPath] = frozenset()
    ways_out: frozenset[ExternalPath] = frozenset()


class Traffic:
    """The ends of a project at one moment."""

    def __init__(self, entities: Entities) -> None:
        self.entities = entities
        self._groups = {each.id: each for each in entities.own(Group)}
        self._rules: defaultdict[str, list[Rule]] = defaultdict(list)
        for rule in entities.all(Rule):
            if rule.group in self._groups:
                self._rules[rule.group].append(rule)
        self._filters: dict[Hashable, frozenset[Clause]] = {}
        self._subnets: dict[str, tuple[frozenset[str], frozenset[ExternalPath], frozenset[ExternalPath]]] = {}

    @cached_property
    def ends(self) -> Mapping[tuple[str, int, int], TrafficEnd]:
        """The ends of the ports that pass packets: by name, IP version, and the address's place among those.

        So a port with another address is still the same end.
        """
        enabled = {each.id for each in self.entities.own(Network) if each.enabled}
        found = {}
        for port in self.entities.own(Port):
            versions: list[int] = []
            for fixed in port.addresses if port.enabled and port.network in enabled else ():
                version = span(fixed.address).version
                found[port.name, version, versions.count(version)] = self._end(port, fixed)
                versions.append(version)
        return found

    @cached_property
    def offers(self) -> frozenset[str]:
        """The services, floating IPs and published ports that have an endpoint."""
        services = (each for each in self.entities.own(Service) if each.id in self._backends)
        served = {f"service {each.name} at {address}" for each in services for address in each.ips}
        return frozenset(
            served
            | {
                external_path.name
                for external_paths in self.external_paths.values()
                for external_path in external_paths
            }
        )

    @cached_property
    def prefixes(self) -> Mapping[Span, set[str]]:
        """The prefixes that rules refer to, each with the labels that it gives."""
        found = defaultdict(set)
        rules = [rule for of_group in self._rules.values() for rule in of_group]
        for rule in rules:
            if rule.cidr is not None:
                found[span(rule.cidr)].add(rule.cidr)
        named = {rule.address_group for rule in rules}
        for entry in self.entities.all(AddressEntry):
            if entry.group in named:
                found[span(entry.prefix)].add(entry.group)
        return found

    def labels(self, version: int, address: int) -> frozenset[str]:
        """Return the labels of the prefixes that contain an address."""
        around = enclosing(Span(version, address, BITS[version]), self._lengths[version])
        return frozenset(label for each in around for label in self.prefixes.get(each, ()))

    @cached_property
    def _lengths(self) -> Mapping[int, set[int]]:
        return {version: {each.bits for each in self.prefixes if each.version == version} for version in BITS}

    def _end(self, port: Port, fixed: FixedAddress) -> TrafficEnd:
        version, address, _ = span(fixed.address)
        if fixed.subnet not in self._subnets:
            self._subnets[fixed.subnet] = self._ways(port.network, fixed.subnet)
        reaches, ways_in, ways_out = self._subnets[fixed.subnet]
        # A backend by address names no port.
        external_paths = [
            each for id in (port.id, None) for each in self.external_paths.get((id, fixed.address), ())
        ]
        return TrafficEnd(
            self.labels(version, address).union(port.groups),
            port.network,
            fixed.subnet,
            reaches,
            self.filter(port.groups, Direction.INGRESS, version),
            self.filter(port.groups, Direction.EGRESS, version),
            ways_in.union(external_paths) if external_paths and ways_out else ways_in,
            ways_out,
        )

    def filter(self, groups: tuple[str, ...], direction: Direction, version: int) -> frozenset[Clause]:
        """Return the clauses of a port in these groups."""
        if (groups, direction, version) not in self._filters:
            rules = (rule for id in groups for rule in self._rules.get(id, ()))
            found = clauses([self._groups[id] for id in groups], rules, direction, version)
            self._filters[groups, direction, version] = found
        return self._filters[groups, direction, version]

    @cached_property
    def _topology(self) -> Topology:
        routers = {each.id: each for each in self.entities.all(Router)}
        return Topology.in_force(routers, self.entities.all(RouterInterface), self.entities.all(Peering))

    def _ways(
        self, network: str, subnet: str
    ) -> tuple[frozenset[str], frozenset[ExternalPath], frozenset[ExternalPath]]:
        """Return the subnets of the project that a subnet reaches, and its ingress and egress paths."""
        reaches, out = set(), set()
        both = (
            {ExternalPath("its physical network")} if self.entities.get(Network, network).physical else set()
        )
        for router in (
            each.router for each in self._topology.interfaces_on(network) if each.subnet == subnet
        ):
            if (gateway := self._topology.routers[router].gateway) is not None:
                out.add(ExternalPath(f"network {self.entities.name(Network, gateway.network)}"))
            for route in self._topology.routes(router):
                for hop in route.hops:
                    if hop.address is None and hop.interface.project == self.entities.project:
                        reaches.add(hop.interface.subnet)
                    else:
                        both.add(ExternalPath(f"the route for {route.prefix}"))
        return frozenset(reaches), frozenset(both), frozenset(both | out)

    @cached_property
    def _backends(self) -> Mapping[str, list[Backend]]:
        found = defaultdict(list)
        for each in self.entities.all(Backend):
            if not each.is_draining:
                found[each.service].append(each)
        return found

    @cached_property
    def external_paths(self) -> Mapping[tuple[str | None, str], list[ExternalPath]]:
        """The floating IPs and published ports, by their target port and address."""
        found = defaultdict(list)
        for floating in self.entities.own(FloatingAddress):
            if floating.inside is not None:
                found[floating.port, floating.inside].append(ExternalPath(f"floating IP {floating.address}"))
        for each in self.entities.own(Publication):
            at = (
                self.entities.get(FloatingAddress, each.floating).address
                if each.floating
                else self.entities.name(Network, each.network)
            )
            ends = [(each.port, address, each.target_port) for address in each.inside]
            if each.service is not None:
                service = self.entities.get(Service, each.service)
                ends = [
                    (one.port, address, served.target)
                    for one in self._backends.get(each.service, ())
                    for served in one.served(service)
                    if (served.protocol, served.number) == (each.protocol, each.target_port)
                    for address in one.ips
                ]
            name = f"published port {each.number}/{each.protocol} of {at}"
            for port, address, target in ends:
                found[port, address].append(ExternalPath(name, _packets(each.protocol, target, target)))
        return found


def enclosing(inner: Span, lengths: Iterable[int]) -> list[Span]:
    """Return the prefixes of these lengths that contain a prefix or an address."""
    rests = (BITS[inner.version] - bits for bits in lengths if bits <= inner.bits)
    return [Span(inner.version, inner.first >> rest << rest, BITS[inner.version] - rest) for rest in rests]


def clauses(
    groups: Iterable[Group], rules: Iterable[Rule], direction: Direction, version: int
) -> frozenset[Clause]:
    """Return the filter of a port in these security groups, which have these rules."""
    allows = all(default_of(each, direction) is Action.ALLOW for each in groups)
    of_rules = (
        Clause(rule.rank, rule.action is Action.ALLOW, matched(rule, version), _label(rule))
        for rule in rules
        if rule.direction is direction and version in rule.families
    )
    return frozenset((Clause(-1, allows, ALL_PACKETS), *of_rules))


def _label(rule: Rule) -> str:
    """Return the label of a rule's other side. No prefix and no id is written like a domain."""
    return rule.remote_set or " ".join(filter(None, (rule.domain, rule.cidr)))


def matched(rule: Rule, version: int) -> Packets:
    """Return the packets of an IP version that a rule matches."""
    if rule.exact_protocol is Protocol.ANY:
        return ALL_PACKETS
    first, last = rule.ports or (0, 0xFFFF)
    if (icmp_type := rule.icmp_type_of(version)) is not None:
        first = icmp_type << 8 | (rule.icmp_code or 0)
        last = first | 0xFF if rule.icmp_code is None else first
    return _packets(rule.exact_protocol, first, last)


def _packets(protocol: Protocol, first: int, last: int) -> Packets:
    return (protocol.number << 16) + first, (protocol.number << 16) + last + 1


_History = tuple[TrafficEnd | None, ...]
"""An address before, between and after; None while it does not exist."""
_INSIDE = (ExternalPath(""),)


def disturbance(before: Traffic, between: Traffic, after: Traffic) -> str | None:
    """Return a description of one disturbed connection; None if there is none."""
    if lost := (before.offers & after.offers) - between.offers:
        return f"{min(lost)} has no endpoint"
    if any(between.ends == each.ends and between.prefixes == each.prefixes for each in (before, after)):
        return None
    for version in BITS:
        names = _histories((before, between, after), version)
        packets = _PacketSets(end for history in names for end in history if end is not None)
        for source, target in _suspects(names):
            if found := packets.disturbed(source, target):
                return f"{names[source][0]} -> {names[target][-1]} {found}"
    return None


def _histories(moments: Sequence[Traffic], version: int) -> dict[_History, list[str]]:
    """Return the names of ports and of addresses outside, by their histories."""
    before, between, after = moments
    found: dict[_History, list[str]] = {}
    for key in sorted(between.ends.keys() | (before.ends.keys() & after.ends.keys())):
        name, of_version, _ = key
        if of_version == version:
            found.setdefault(tuple(each.ends.get(key) for each in moments), []).append(name)
    if not any(end is not None and end.ways_out for history in found for end in history):
        return found
    edges = {0}
    for prefix in {prefix for each in moments for prefix in each.prefixes if prefix.version == version}:
        edges |= {prefix.first, (prefix.first + (1 << BITS[version] - prefix.bits)) % (1 << BITS[version])}
    outside = {tuple(each.labels(version, edge) for each in moments): edge for edge in sorted(edges)}
    for labels, edge in outside.items():
        name = str((IPv4Address if version == 4 else IPv6Address)(edge)) if edge else "outside"
        found[tuple(map(TrafficEnd, labels))] = [name]
    rules = (rule for each in moments for rule in each.entities.all(Rule) if version in rule.families)
    for domain, cidr in sorted({(rule.domain, rule.cidr or "") for rule in rules if rule.domain}):
        address = cidr.partition("/")[0] or domains.SOME_PUBLIC_ADDRESS[version]
        found[tuple(_server(each, domain, address) for each in moments)] = [domain]
    return found


def _server(moment: Traffic, name: str, address: str) -> TrafficEnd:
    """Return the end outside that a name was resolved to."""
    labels, covering = moment.labels(*span(address)[:2]), list(domains.covering(name))
    within = (f"{domain} {prefix}" for domain in covering for prefix in labels)
    return TrafficEnd(labels.union(within, covering if domains.is_public(address) else ()))


def _suspects(names: Mapping[_History, list[str]]) -> Iterator[tuple[_History, _History]]:
    """Yield the pairs that are neither as before nor as after.

    A port that is deleted and one that is created are no pair, because neither state has a verdict on them.
    """
    begun = [each for each in names if each[1] != each[0]]
    unfinished = [each for each in names if each[1] != each[2]]
    halfway = [each for each in begun if each[1] != each[2]]
    for pairs in (product(begun, unfinished), product(halfway, names)):
        for one, other in pairs:
            is_pair = one is not other or len(names[one]) > 1
            if is_pair and ((one[0] and other[0]) or (one[2] and other[2])):
                yield from ((one, other), (other, one))


class _PacketSets:
    """The sets of packets that pass between some ends."""

    def __init__(self, ends: Iterable[TrafficEnd]) -> None:
        deciding = {each for end in ends for each in (end.ingress, end.egress, end.ways_in)}
        self._edges = sorted(
            {*ALL_PACKETS, *(edge for some in deciding for each in some for edge in each.packets)}
        )
        self._bit = {edge: 1 << index for index, edge in enumerate(self._edges)}
        self._allowed: dict[tuple[frozenset[Clause], frozenset[str]], int] = {}

    def disturbed(self, source: _History, target: _History) -> str | None:
        """Return a packet between two addresses that is disturbed, and how."""
        moments = [self._passing(*ends) for ends in zip(source, target, strict=True)]
        for external_path in sorted({external_path for each in moments for external_path in each}):
            before, between, after = (each.get(external_path, 0) for each in moments)
            for verb, packets in (("open", between & ~before & ~after), ("cut", before & after & ~between)):
                if packets:
                    return f"({self._example(packets)}{external_path and ', by '}{external_path}) is {verb}"
        return None

    def _passing(self, source: TrafficEnd | None, target: TrafficEnd | None) -> dict[str, int]:
        """Return the packets that pass, by the name of their external path."""
        found: dict[str, int] = {}
        if source is None or target is None:
            return found
        for external_path in paths_between(source, target):
            allowed = self._filtered(source.egress, target.labels) & self._filtered(
                target.ingress, source.labels
            )
            found[external_path.name] = found.get(external_path.name, 0) | allowed & self._set(
                external_path.packets
            )
        return found

    def _filtered(self, clauses: frozenset[Clause], labels: frozenset[str]) -> int:
        if (clauses, labels) not in self._allowed:
            allowed = self._set(ALL_PACKETS)
            for each in sorted(each for each in clauses if not each.other or each.other in labels):
                matched = self._set(each.packets)
                allowed = allowed | matched if each.allows else allowed & ~matched
            self._allowed[clauses, labels] = allowed
        return self._allowed[clauses, labels]

    def _set(self, packets: Packets) -> int:
        return self._bit[packets[1]] - self._bit[packets[0]]

    def _example(self, packets: int) -> str:
        number, port = divmod(self._edges[(packets & -packets).bit_length() - 1], 1 << 16)
        protocol = Protocol(str(number))
        return (
            "any protocol"
            if not number
            else f"{port}/{protocol}"
            if protocol.has_ports and port
            else str(protocol)
        )


def paths_between(source: TrafficEnd, target: TrafficEnd) -> Iterable[ExternalPath]:
    """Return the paths from one end to another. Inside of the project a path has no name."""
    if not source.network:
        return target.ways_in
    if not target.network:
        return source.ways_out
    return _INSIDE if source.network == target.network or target.subnet in source.reaches else ()

"""The flows of observations: they select among tapped packets (`taps.py`), count drops, and take samples.

    OBSERVE --for each observation--> OBSERVED_PROJECT --> _SOURCE --> _DESTINATION --> _ENDPOINT
                                                                      --> _TRAFFIC --> SAMPLE --> the agent

The switch selects, and not the agent, so that counts are exact however few samples the meters let through.
A port of this host is recognised by its number, even if it forges its address; all others by their addresses.

Each cause of drops has a meter as its counter. The counter of a flow would be up to half a second behind, and
Open vSwitch credits those packets to the flow that matches them then.
"""

from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from itertools import product
from typing import Literal

from plait.apps.security_groups import FIRST, LOGGED_BYTES
from plait.apps.taps import Tap, number_of
from plait.flows.address_numbers import prefix_match
from plait.flows.connection import State
from plait.flows.flow import Flow, Meter
from plait.flows.matches import ARP, CT_REPLY, ETH_TYPES, MULTICAST, Fields, version_of
from plait.flows.pipeline import Table
from plait.flows.priority import Priority
from plait.flows.punt import Punt, packets_per_s, punt
from plait.flows.registers import DOMAIN, NETWORK, OBSERVATION, OUT_PORT, TAP
from plait.flows.tables.observation import (
    ObservedDestinationTable,
    ObservedDomainTable,
    ObservedEndpointTable,
    ObservedProjectTable,
    ObservedSenderTable,
    ObservedSourceTable,
    ObservedTrafficTable,
    ObserveTable,
    SampleTable,
)
from plait.flows.tables.output import DeliverTable
from plait.model.entities import Endpoint, Port
from plait.model.observation import Filter, LiveProbe, Observation, Selector, Verdict
from plait.model.policy import Protocol
from plait.model.slots import port_prefixes
from plait.model.view.lens import Lens
from plait.model.view.records import Key, Observed
from plait.model.view.view import View
from plait.wire.internet import ND_NEIGHBOUR_SOLICITATION, PROTO_ICMPV6, PROTO_TCP, TCP_ACK, TCP_SYN
from plait.wire.openflow.actions import apply, resubmit, set_field
from plait.wire.openflow.oxm import match

Side = Literal["src", "dst"]

MAX_COUNTED = 1000
"""Causes that an observation counts apart on one host; further ones count as the first."""
_FIRST_METER, _METERS_EACH = 0x10000, 1024
_SIDES: tuple[Side, ...] = ("src", "dst")


class Lane(IntEnum):
    """Kinds of samples. Each has its own meter, so that a flood of one kind does not hide the others."""

    DROP = 0
    OPENING = 1
    STREAM = 2
    DATAGRAM = 3
    PROBE = 4
    COUNTER = 5
    """A counter lets one packet a second through: so each cause has a sample, even beside a flood."""


_PACKETS_PER_S = {Lane.DROP: 100, Lane.OPENING: 150, Lane.STREAM: 20, Lane.DATAGRAM: 50, Lane.PROBE: 500}


def counter(observation: Observation, index: int) -> Meter:
    """Return the meter that counts the drops of `Observed.counted[index]`."""
    return packets_per_s(_FIRST_METER + observation.number * _METERS_EACH + Lane.COUNTER + index, 1)


def taps_wanted(observations: Iterable[Observation]) -> Tap:
    """Return the kinds of taps that these observations need."""
    wanted = Tap(0)
    for each in observations:
        wanted |= Tap.STEP if each.probe is not None else 0
        wanted |= Tap.DROP if each.filter.verdict is not Verdict.ALLOW else 0
        wanted |= Tap.ALLOW if each.filter.verdict is not Verdict.DROP else 0
    return wanted


def concerned(view: View) -> Iterator[Key]:
    """Yield the owners that may get taps or flows: all but the endpoints elsewhere that no filter names."""
    selectors = [selector for each in view.all(Observed) for _, selector, _ in _stages(each.observation)]
    for owner in view.owners():
        if owner.kind != "station" or view.get(Port, owner.id) is not None:
            yield owner
    for endpoint in view.all(Endpoint):
        if any(each.has_port(endpoint.port, endpoint.groups) for each in selectors):
            yield Key("station", endpoint.port)


# -- apps


def switch_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the entry to each observation, and all its flows that depend on no port or network."""
    everything = lens.observed()
    ways_in = (
        OBSERVATION.set(each.number)
        + resubmit(Table.OBSERVED_TRAFFIC if each.probe else Table.OBSERVED_PROJECT)
        for each in (observed.observation for observed in everything)
    )
    to_each = apply(resubmit(Table.OBSERVED_SENDER), resubmit(Table.OBSERVED_DOMAIN), *ways_in)
    yield ObserveTable.EVERY_COPY.flow(match(), to_each)
    # Taps on hundreds of copies would exceed the switch's bounds for one packet. Behind a receiver's
    # connection tracker, a copy is a packet of its own.
    yield ObserveTable.MULTICAST_COPY.flow(match(**_has(Tap.COPIED), **MULTICAST), b"")
    tracked = match(**TAP.is_(Table.INGRESS_RULES, 0xFF), ct_state=(State.TRACKED, State.TRACKED))
    yield ObserveTable.TRACKED_COPY.flow(tracked, to_each)
    for observed in everything:
        each = observed.observation
        if each.probe is not None:
            yield from _passing(each, ObservedTrafficTable.MATCH, _like(each.probe))
            yield from _sampling(each, Lane.PROBE, SampleTable.PROBE, [{}])
            continue
        for priority, selector, sides in _stages(each):
            yield from _passing(each, priority, _addresses(selector.prefixes, sides) if selector else [{}])
        yield from _passing(each, ObservedTrafficTable.MATCH, _traffic(each.filter))
        yield from _drops(observed)
        if each.filter.verdict is not Verdict.DROP:
            yield from _connections(each)


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """A network's domain, its project, and its subnets where a filter names it."""
    network, domain = lens.network(id), lens.domain(id)
    if network is None or domain is None:
        return
    inside: Fields = {**NETWORK.is_(network.vni)}
    yield ObservedDomainTable.NETWORK.flow(match(**inside), apply(DOMAIN.set(domain)))
    for each in _filtering(lens):
        # Packets of all projects pass a physical network.
        if network.project == each.project and network.physical is None:
            yield from _passing(each, ObservedProjectTable.MATCH, [inside])
        for priority, selector, sides in _stages(each):
            if id in selector.networks:
                prefixes = [subnet.prefix for subnet in lens.subnets(id)]
                yield from _passing(each, priority, _in_network(lens, id, prefixes, sides))


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """The project of a port of this host, and any endpoint that a filter names."""
    port, ofport, endpoint = lens.port(id), lens.ofport(id), lens.endpoint(id)
    known = endpoint or port
    if known is None:
        return
    if port is not None and ofport is not None:
        mark = set_field(TAP.field, Tap.FROM_PORT.value, Tap.FROM_PORT.value)
        yield ObservedSenderTable.LOCAL_PORT.flow(match(in_port=ofport), apply(mark))
        # The switch skips an output to the port where a packet came in. This flow drops the same, with a tap.
        yield DeliverTable.OBSERVED_LOOP.flow(match(in_port=ofport, **OUT_PORT.is_(ofport)), b"")
    for each in _filtering(lens):
        if port is not None and ofport is not None:
            yield from _of_project(each, port, ofport)
        for priority, selector, sides in _stages(each):
            is_named = selector.has_port(id, known.groups)
            if is_named:
                # An endpoint elsewhere is compiled again when this observation ends: see `concerned`.
                lens.reads.add(Key("observed", each.id))
                yield from _passing(each, priority, _in_network(lens, known.network, known.ips, sides))
            if port is not None and ofport is not None and (is_named or known.network in selector.networks):
                yield from _passing(each, priority, (_at_port(ofport, side) for side in sides))


# -- selecting


def _filtering(lens: Lens) -> list[Observation]:
    return [each.observation for each in lens.observed() if each.observation.probe is None]


def _stages(of: Observation) -> Iterator[tuple[Priority, Selector, Sequence[Side]]]:
    yield ObservedSourceTable.MATCH, of.filter.source, ("src",)
    yield ObservedDestinationTable.MATCH, of.filter.destination, ("dst",)
    yield ObservedEndpointTable.MATCH, of.filter.endpoint, _SIDES


def _flow(of: Observation, priority: Priority, fields: Fields, *actions: bytes) -> Flow:
    return priority.flow(match(**OBSERVATION.is_(of.number), **fields), apply(*actions))


def _passing(of: Observation, priority: Priority, matches: Iterable[Fields]) -> Iterator[Flow]:
    """Send these packets to the next table."""
    return (_flow(of, priority, fields, resubmit(priority.table + 1)) for fields in matches)


def _has(bit: Tap) -> Fields:
    return {**TAP.is_(bit.value, bit.value)}


def _lacks(bit: Tap) -> Fields:
    return {**TAP.is_(0, bit.value)}


def _at_port(ofport: int, side: Side) -> Fields:
    return {"in_port": ofport} if side == "src" else {**_has(Tap.AT_RECEIVER), **OUT_PORT.is_(ofport)}


def _of_project(of: Observation, port: Port, ofport: int) -> Iterator[Flow]:
    """A decision for a port belongs to the port's project alone, in whichever network it is made."""
    onward = [resubmit(Table.OBSERVED_SOURCE)] if port.project == of.project else []
    for fields in (_at_port(ofport, "src") | _lacks(Tap.AT_RECEIVER), _at_port(ofport, "dst")):
        yield _flow(of, ObservedProjectTable.LOCAL_PORT, fields, *onward)


def _addresses(prefixes: Iterable[str], sides: Iterable[Side]) -> Iterator[Fields]:
    """Match IP packets from or to these prefixes, and questions by ARP or ND from or about them."""
    for prefix, side in product(prefixes, sides):
        fields: Fields = {**prefix_match(prefix, side)}
        yield fields
        if (v4 := fields.get(f"ipv4_{side}")) is not None:
            yield {**ARP, "arp_spa" if side == "src" else "arp_tpa": v4}
        elif (v6 := fields.get("ipv6_dst")) is not None:
            yield _protocol(6, Protocol.ICMP) | {"icmpv6_type": ND_NEIGHBOUR_SOLICITATION, "nd_target": v6}


def _in_network(lens: Lens, network: str, prefixes: Sequence[str], sides: Sequence[Side]) -> Iterator[Fields]:
    """Match addresses of a network wherever they mean that network: other tenants may have equal ones."""
    domains = {domain for each in lens.joined(network) if (domain := lens.domain(each)) is not None}
    for domain, side in product(sorted(domains), sides):
        for fields in _addresses(prefixes, (side,)):
            yield {**fields, **DOMAIN.is_(domain), **(_lacks(Tap.FROM_PORT) if side == "src" else {})}


def _protocol(family: int, protocol: Protocol) -> Fields:
    number = PROTO_ICMPV6 if (family, protocol) == (6, Protocol.ICMP) else protocol.number
    return {"eth_type": ETH_TYPES[family], "ip_proto": number}


def _traffic(filter: Filter) -> Iterator[Fields]:
    asked = Protocol(filter.protocol)
    if asked is Protocol.ANY and filter.ports is None:
        yield {}
        return
    protocols = [each for each in Protocol if each.has_ports] if asked is Protocol.ANY else [asked]
    families = [each for each in ETH_TYPES if filter.family in (None, each)]
    ranges = (None,) if filter.ports is None else port_prefixes(*filter.ports)
    for family, protocol, ports in product(families, protocols, ranges):
        yield _protocol(family, protocol) | ({} if ports is None else {f"{protocol}_dst": ports})


def _like(probe: LiveProbe) -> Iterator[Fields]:
    """Match the probe and its answer loosely, as one end may be translated; the agent checks the token."""
    family = version_of(probe.source)
    for side in _SIDES:
        for address in (probe.source, probe.destination):
            yield {**_protocol(family, Protocol.ICMP), **prefix_match(address, side)}
        if probe.protocol.has_ports:
            yield _protocol(family, probe.protocol) | {f"{probe.protocol}_{side}": probe.source_port}
    # Source NAT may have changed its port, too.
    leaving = {**TAP.is_(Table.UPLINK, 0xFF), **prefix_match(probe.destination, "dst")}
    yield {**_protocol(family, probe.protocol), **leaving}


# -- counting and sampling


def lane_meter(of: Observation, lane: Lane) -> Meter:
    """Return the meter that limits the samples of one kind."""
    return packets_per_s(_FIRST_METER + of.number * _METERS_EACH + lane, _PACKETS_PER_S[lane])


def _to_agent(of: Observation, lane: Lane, meter: Meter) -> bytes:
    return punt(Punt.SAMPLE, LOGGED_BYTES, note=bytes((lane,)) + of.id.encode(), meter=meter)


def _sampling(
    of: Observation, lane: Lane, priority: Priority, matches: Iterable[Fields]
) -> Iterator[Flow | Meter]:
    yield (meter := lane_meter(of, lane))
    yield from (_flow(of, priority, each, _to_agent(of, lane, meter)) for each in matches)


def _drops(observed: Observed) -> Iterator[Flow | Meter]:
    of = observed.observation
    yield (shared := lane_meter(of, Lane.DROP))
    for index, cause in enumerate(observed.counted):
        yield (own := counter(of, index))
        high, low = divmod(number_of(cause), 1 << 32)
        fields = _has(Tap.DROP) | ({"reg6": high, "reg7": low} if index else {})
        actions = _to_agent(of, Lane.DROP, shared), _to_agent(of, Lane.COUNTER, own)
        yield _flow(of, SampleTable.DROP_BY_CAUSE if index else SampleTable.OTHER_DROP, fields, *actions)


def _connections(of: Observation) -> Iterator[Flow | Meter]:
    allowed = _has(Tap.ALLOW)
    tcp: list[Fields] = [allowed | {"eth_type": each, "ip_proto": PROTO_TCP} for each in ETH_TYPES.values()]
    opening: list[Fields] = [each | {"tcp_flags": (TCP_SYN, TCP_SYN | TCP_ACK)} for each in tcp]
    yield _flow(of, SampleTable.REPLY, allowed | CT_REPLY)
    yield from _sampling(of, Lane.OPENING, SampleTable.TCP_SYN, opening)
    yield from _sampling(of, Lane.STREAM, SampleTable.TCP_STREAM, tcp)
    yield from _sampling(of, Lane.OPENING, SampleTable.NEW_CONNECTION, [allowed | FIRST])
    yield from _sampling(of, Lane.DATAGRAM, SampleTable.DATAGRAM, [allowed])

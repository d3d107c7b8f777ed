"""The flows of `plait observe`, which reports dropped and allowed packets: they filter, count and sample.

An observation is one run of that command. While it runs, the flows that drop or allow a packet copy it to the
table OBSERVE (`taps.py`). For each observation, the copy then passes one table for each filter:

    OBSERVE --> OBSERVED_PROJECT --> OBSERVED_SOURCE --> OBSERVED_DESTINATION --> OBSERVED_ENDPOINT
            --> OBSERVED_TRAFFIC --> SAMPLE --> the agent

The switch filters, and not the agent, so that counts are exact however few samples the meters let through. A
local port is recognised by its OpenFlow port number, even if it spoofs its address. All other endpoints are
recognised by their addresses.

Drops are counted by one meter for each cause. A flow's counter would be up to half a second behind, and Open
vSwitch credits those packets to the flow that matches them at that later time.
"""

from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from itertools import product
from typing import Literal

from plait.apps.security_groups import FIRST_PACKET, LOGGED_BYTES
from plait.apps.taps import Tap, cause_digest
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
from plait.model.health.observation import Filter, LiveProbe, Observation, Selector, Verdict
from plait.model.security.policy import Protocol
from plait.model.security.slots import port_prefixes
from plait.model.view.lens import Lens
from plait.model.view.records import Key, Observed
from plait.model.view.view import View
from plait.wire.internet import ND_NEIGHBOUR_SOLICITATION, PROTO_ICMPV6, PROTO_TCP, TCP_ACK, TCP_SYN
from plait.wire.openflow.actions import apply, resubmit, set_field
from plait.wire.openflow.oxm import match

Side = Literal["src", "dst"]

MAX_COUNTED_CAUSES = 1000
"""The most drop causes, such as security group rules, that a run of `plait observe` counts separately on one
host. Drops with further causes share one catch-all counter."""
_FIRST_METER, _METERS_EACH = 0x10000, 1024
_SIDES: tuple[Side, ...] = ("src", "dst")


class SampleKind(IntEnum):
    """The kinds of packet samples that the switch sends to the agent for `plait observe`.

    Each kind has its own meter, so that a flood of one kind does not hide the others.
    """

    DROP = 0
    OPENING = 1
    STREAM = 2
    DATAGRAM = 3
    PROBE = 4
    COUNTER = 5
    """Samples of dropped packets, at most one a second for each drop cause, such as a security group rule.
    The meter that counts the cause's drops lets them through, so a flood of other drops can't hide them."""


_PACKETS_PER_S = {
    SampleKind.DROP: 100,
    SampleKind.OPENING: 150,
    SampleKind.STREAM: 20,
    SampleKind.DATAGRAM: 50,
    SampleKind.PROBE: 500,
}


def drop_counter_meter(observation: Observation, index: int) -> Meter:
    """Return the meter that counts the dropped packets of one cause for a run of `plait observe`.

    `index` is the cause's position in `Observed.counted`. The meter passes one packet a second as a sample.
    """
    return packets_per_s(_FIRST_METER + observation.number * _METERS_EACH + SampleKind.COUNTER + index, 1)


def taps_wanted(observations: Iterable[Observation]) -> Tap:
    """Return the kinds of flows that must copy their packets for these runs of `plait observe`.

    The kinds are flows that drop packets and flows that allow them. A live trace, which follows one injected
    packet, also needs the flows that receive or output packets.
    """
    wanted = Tap(0)
    for observation in observations:
        wanted |= Tap.STEP if observation.probe is not None else 0
        wanted |= Tap.DROP if observation.filter.verdict is not Verdict.ALLOW else 0
        wanted |= Tap.ALLOW if observation.filter.verdict is not Verdict.DROP else 0
    return wanted


def affected_owners(view: View) -> Iterator[Key]:
    """Yield the keys of the objects whose flows must be recompiled when `plait observe` starts or stops.

    Any flow may have to copy its packets for the command. So these are all objects that have flows, but a
    remote endpoint is included only if the filter of an active run selects it. Such an endpoint depends on
    that run's record, and is therefore also recompiled when the run ends.
    """
    selectors = [
        selector for observed in view.all(Observed) for _, selector, _ in _filter_stages(observed.observation)
    ]
    for owner in view.owners():
        if owner.kind != "station" or view.get(Port, owner.id) is not None:
            yield owner
    for endpoint in view.all(Endpoint):
        if any(selector.has_port(endpoint.port, endpoint.groups) for selector in selectors):
            yield Key("station", endpoint.port)


# -- apps


def switch_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the flows and meters of `plait observe` that depend on no port or network.

    They pass the copy of each dropped or allowed packet to every run of the command. For each run they filter
    the copies by prefix, protocol and L4 port, count the drops, and send samples to the agent.
    """
    all_observed = lens.observed()
    entry_actions = (
        OBSERVATION.set(observation.number)
        + resubmit(Table.OBSERVED_TRAFFIC if observation.probe else Table.OBSERVED_PROJECT)
        for observation in (observed.observation for observed in all_observed)
    )
    to_observations = apply(resubmit(Table.OBSERVED_SENDER), resubmit(Table.OBSERVED_DOMAIN), *entry_actions)
    yield ObserveTable.EVERY_COPY.flow(match(), to_observations)
    # Taps on hundreds of multicast copies would exceed the switch's limits for one packet. After the
    # receiver's conntrack lookup, a copy has been recirculated, and has limits of its own.
    yield ObserveTable.MULTICAST_COPY.flow(match(**_has(Tap.COPIED), **MULTICAST), b"")
    tracked = match(**TAP.is_(Table.INGRESS_RULES, 0xFF), ct_state=(State.TRACKED, State.TRACKED))
    yield ObserveTable.TRACKED_COPY.flow(tracked, to_observations)
    for observed in all_observed:
        observation = observed.observation
        if observation.probe is not None:
            yield from _pass_flows(observation, ObservedTrafficTable.MATCH, _probe_matches(observation.probe))
            yield from _sample_flows(observation, SampleKind.PROBE, SampleTable.PROBE, [{}])
            continue
        for priority, selector, sides in _filter_stages(observation):
            yield from _pass_flows(
                observation, priority, _prefix_matches(selector.prefixes, sides) if selector else [{}]
            )
        yield from _pass_flows(observation, ObservedTrafficTable.MATCH, _traffic_matches(observation.filter))
        yield from _drop_counter_flows(observed)
        if observation.filter.verdict is not Verdict.DROP:
            yield from _allowed_sample_flows(observation)


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows by which the filters of `plait observe` recognise the packets of a network.

    One flow sets DOMAIN to the network's routing domain, because tenants may use the same addresses. Unless
    the network is physical, its packets pass OBSERVED_PROJECT for the runs in the network's project. An
    address filter that names the network matches the prefixes of its subnets.
    """
    network, domain = lens.network(id), lens.domain(id)
    if network is None or domain is None:
        return
    in_network: Fields = {**NETWORK.is_(network.vni)}
    yield ObservedDomainTable.NETWORK.flow(match(**in_network), apply(DOMAIN.set(domain)))
    for observation in _filter_observations(lens):
        # A physical network carries the packets of all projects, so it does not identify the project.
        if network.project == observation.project and network.physical is None:
            yield from _pass_flows(observation, ObservedProjectTable.MATCH, [in_network])
        for priority, selector, sides in _filter_stages(observation):
            if id in selector.networks:
                prefixes = [subnet.prefix for subnet in lens.subnets(id)]
                yield from _pass_flows(observation, priority, _network_matches(lens, id, prefixes, sides))


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows by which the filters of `plait observe` recognise the packets of an endpoint.

    The endpoint may be local or remote. An address filter that selects it matches its IP addresses and, if it
    is local, its OpenFlow port number. Packets that are dropped or allowed at a local port pass
    OBSERVED_PROJECT only for the runs in the port's project.
    """
    port, ofport, endpoint = lens.port(id), lens.ofport(id), lens.endpoint(id)
    record = endpoint or port
    if record is None:
        return
    if port is not None and ofport is not None:
        mark = set_field(TAP.field, Tap.FROM_PORT.value, Tap.FROM_PORT.value)
        yield ObservedSenderTable.LOCAL_PORT.flow(match(in_port=ofport), apply(mark))
        # The switch silently skips an output to the input port. This flow makes that drop visible to a tap.
        yield DeliverTable.OBSERVED_LOOP.flow(match(in_port=ofport, **OUT_PORT.is_(ofport)), b"")
    for observation in _filter_observations(lens):
        if port is not None and ofport is not None:
            yield from _port_project_flows(observation, port, ofport)
        for priority, selector, sides in _filter_stages(observation):
            is_selected = selector.has_port(id, record.groups)
            if is_selected:
                # This read recompiles a remote endpoint when the observation ends: see `affected_owners`.
                lens.reads.add(Key("observed", observation.id))
                yield from _pass_flows(
                    observation, priority, _network_matches(lens, record.network, record.ips, sides)
                )
            if (
                port is not None
                and ofport is not None
                and (is_selected or record.network in selector.networks)
            ):
                yield from _pass_flows(observation, priority, (_port_match(ofport, side) for side in sides))


# -- selecting


def _filter_observations(lens: Lens) -> list[Observation]:
    """Return the active runs of `plait observe`, without live traces, which follow one injected packet."""
    return [observed.observation for observed in lens.observed() if observed.observation.probe is None]


def _filter_stages(observation: Observation) -> Iterator[tuple[Priority, Selector, Sequence[Side]]]:
    """Yield the three address filters of a run of `plait observe`: for source, destination and either end.

    Each is a tuple: the table and priority of its flows; the endpoints, security groups, networks and
    prefixes that it selects; and the sides of a packet (`src`, `dst`) that it compares with them.
    """
    yield ObservedSourceTable.MATCH, observation.filter.source, ("src",)
    yield ObservedDestinationTable.MATCH, observation.filter.destination, ("dst",)
    yield ObservedEndpointTable.MATCH, observation.filter.endpoint, _SIDES


def _flow(observation: Observation, priority: Priority, fields: Fields, *actions: bytes) -> Flow:
    """Return a flow for one run of `plait observe` that applies `actions` to packets that match `fields`.

    `priority` gives the flow's table and priority. The flow also matches the run's number in OBSERVATION.
    """
    return priority.flow(match(**OBSERVATION.is_(observation.number), **fields), apply(*actions))


def _pass_flows(observation: Observation, priority: Priority, matches: Iterable[Fields]) -> Iterator[Flow]:
    """Return the flows by which packets pass one filter of a run of `plait observe`.

    `priority` identifies the filter's table. A packet with any of `matches` continues in the next table.
    """
    return (_flow(observation, priority, fields, resubmit(priority.table + 1)) for fields in matches)


def _has(bit: Tap) -> Fields:
    return {**TAP.is_(bit.value, bit.value)}


def _lacks(bit: Tap) -> Fields:
    return {**TAP.is_(0, bit.value)}


def _port_match(ofport: int, side: Side) -> Fields:
    """Return the match fields for observed packets from (`src`) or to (`dst`) the local port `ofport`.

    `src` matches `in_port`. `dst` matches OUT_PORT, and only in copies with the flag `Tap.AT_RECEIVER`.
    """
    return {"in_port": ofport} if side == "src" else {**_has(Tap.AT_RECEIVER), **OUT_PORT.is_(ofport)}


def _port_project_flows(observation: Observation, port: Port, ofport: int) -> Iterator[Flow]:
    """Yield the flows that hide a local port's packets from a run of `plait observe` in another project.

    They match the packets that were dropped or allowed at the port, in whichever network. These continue to
    the run's other filters only if the port belongs to the run's project.
    """
    actions = [resubmit(Table.OBSERVED_SOURCE)] if port.project == observation.project else []
    for fields in (_port_match(ofport, "src") | _lacks(Tap.AT_RECEIVER), _port_match(ofport, "dst")):
        yield _flow(observation, ObservedProjectTable.LOCAL_PORT, fields, *actions)


def _prefix_matches(prefixes: Iterable[str], sides: Iterable[Side]) -> Iterator[Fields]:
    """Yield the match fields for IP, ARP and ND packets from or to `prefixes`, as `sides` selects.

    `src` matches the IP source or the ARP sender. `dst` matches the IP destination, or the target of ARP or
    of a neighbour solicitation.
    """
    for prefix, side in product(prefixes, sides):
        fields: Fields = {**prefix_match(prefix, side)}
        yield fields
        if (v4 := fields.get(f"ipv4_{side}")) is not None:
            yield {**ARP, "arp_spa" if side == "src" else "arp_tpa": v4}
        elif (v6 := fields.get("ipv6_dst")) is not None:
            yield _protocol_match(6, Protocol.ICMP) | {
                "icmpv6_type": ND_NEIGHBOUR_SOLICITATION,
                "nd_target": v6,
            }


def _network_matches(
    lens: Lens, network: str, prefixes: Sequence[str], sides: Sequence[Side]
) -> Iterator[Fields]:
    """Yield the match fields for packets from or to (`sides`) the addresses `prefixes` of one network.

    Other tenants may use the same addresses, so a packet must be in this network or in one that routers join
    to it. Source matches exclude packets from local ports, which are matched by OpenFlow port number instead.
    """
    domains = {domain for joined in lens.joined(network) if (domain := lens.domain(joined)) is not None}
    for domain, side in product(sorted(domains), sides):
        for fields in _prefix_matches(prefixes, (side,)):
            yield {**fields, **DOMAIN.is_(domain), **(_lacks(Tap.FROM_PORT) if side == "src" else {})}


def _protocol_match(family: int, protocol: Protocol) -> Fields:
    number = PROTO_ICMPV6 if (family, protocol) == (6, Protocol.ICMP) else protocol.number
    return {"eth_type": ETH_TYPES[family], "ip_proto": number}


def _traffic_matches(filter: Filter) -> Iterator[Fields]:
    """Yield the match fields for the IP protocol and L4 destination ports in a filter of `plait observe`.

    Ports without a protocol match in every protocol that has ports. A filter with neither matches all
    packets.
    """
    selected = Protocol(filter.protocol)
    if selected is Protocol.ANY and filter.ports is None:
        yield {}
        return
    protocols = (
        [protocol for protocol in Protocol if protocol.has_ports] if selected is Protocol.ANY else [selected]
    )
    families = [family for family in ETH_TYPES if filter.family in (None, family)]
    ranges = (None,) if filter.ports is None else port_prefixes(*filter.ports)
    for family, protocol, ports in product(families, protocols, ranges):
        yield _protocol_match(family, protocol) | ({} if ports is None else {f"{protocol}_dst": ports})


def _probe_matches(probe: LiveProbe) -> Iterator[Fields]:
    """Yield the match fields for the test packet (`probe`) that a live trace injects, and for its reply.

    NAT may translate any address or port, so each match needs only one, as the source or as the destination:
    either address of the probe in an ICMP packet, or the probe's source port in a packet of its protocol. In
    UPLINK, its protocol and destination address also suffice. The agent discards unrelated packets, which
    lack the probe's random token.
    """
    family = version_of(probe.source)
    for side in _SIDES:
        for address in (probe.source, probe.destination):
            yield {**_protocol_match(family, Protocol.ICMP), **prefix_match(address, side)}
        if probe.protocol.has_ports:
            yield _protocol_match(family, probe.protocol) | {f"{probe.protocol}_{side}": probe.source_port}
    # At the uplink, SNAT may have changed the probe's source port, too.
    at_uplink = {**TAP.is_(Table.UPLINK, 0xFF), **prefix_match(probe.destination, "dst")}
    yield {**_protocol_match(family, probe.protocol), **at_uplink}


# -- counting and sampling


def sample_rate_meter(observation: Observation, lane: SampleKind) -> Meter:
    """Return the meter that limits the packet samples of the kind `lane` for a run of `plait observe`."""
    return packets_per_s(_FIRST_METER + observation.number * _METERS_EACH + lane, _PACKETS_PER_S[lane])


def _to_agent(observation: Observation, lane: SampleKind, meter: Meter) -> bytes:
    """Return the action that sends the start of an observed packet to the agent, rate-limited by `meter`.

    The message carries the sample's kind (`lane`) and the id of the run of `plait observe` that it is for.
    """
    return punt(Punt.SAMPLE, LOGGED_BYTES, note=bytes((lane,)) + observation.id.encode(), meter=meter)


def _sample_flows(
    observation: Observation, lane: SampleKind, priority: Priority, matches: Iterable[Fields]
) -> Iterator[Flow | Meter]:
    """Yield the flows that send packets with any of `matches` to the agent, as samples for `plait observe`.

    `lane` is the kind of these samples, and `priority` gives the flows' table and priority. The meter that
    limits the rate of this kind is yielded first.
    """
    yield (meter := sample_rate_meter(observation, lane))
    yield from (
        _flow(observation, priority, fields, _to_agent(observation, lane, meter)) for fields in matches
    )


def _drop_counter_flows(observed: Observed) -> Iterator[Flow | Meter]:
    """Yield the flows and meters that count dropped packets by cause for `plait observe`, and sample them.

    Each cause in `observed.counted` has a flow, and a meter as its counter. The flow of the first cause is
    the catch-all: it matches every drop whose cause has no flow of its own.
    """
    observation = observed.observation
    yield (sample_meter := sample_rate_meter(observation, SampleKind.DROP))
    for index, cause in enumerate(observed.counted):
        yield (cause_meter := drop_counter_meter(observation, index))
        high, low = divmod(cause_digest(cause), 1 << 32)
        fields = _has(Tap.DROP) | ({"reg6": high, "reg7": low} if index else {})
        actions = (
            _to_agent(observation, SampleKind.DROP, sample_meter),
            _to_agent(observation, SampleKind.COUNTER, cause_meter),
        )
        yield _flow(
            observation, SampleTable.DROP_BY_CAUSE if index else SampleTable.OTHER_DROP, fields, *actions
        )


def _allowed_sample_flows(observation: Observation) -> Iterator[Flow | Meter]:
    """Yield the flows and meters that send samples of allowed packets to the agent for `plait observe`.

    Replies are not sampled. New connections, other TCP packets and all remaining packets each have their own
    rate limit.
    """
    allowed = _has(Tap.ALLOW)
    tcp: list[Fields] = [
        allowed | {"eth_type": eth_type, "ip_proto": PROTO_TCP} for eth_type in ETH_TYPES.values()
    ]
    syn: list[Fields] = [fields | {"tcp_flags": (TCP_SYN, TCP_SYN | TCP_ACK)} for fields in tcp]
    yield _flow(observation, SampleTable.REPLY, allowed | CT_REPLY)
    yield from _sample_flows(observation, SampleKind.OPENING, SampleTable.TCP_SYN, syn)
    yield from _sample_flows(observation, SampleKind.STREAM, SampleTable.TCP_STREAM, tcp)
    yield from _sample_flows(
        observation, SampleKind.OPENING, SampleTable.NEW_CONNECTION, [allowed | FIRST_PACKET]
    )
    yield from _sample_flows(observation, SampleKind.DATAGRAM, SampleTable.DATAGRAM, [allowed])

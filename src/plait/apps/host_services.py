"""Between endpoints and their host's own services, which know them by aliases (flows/alias.py).

    question for a name          RESOLVE: the sender's address --> its alias --> out to the services
                                 on a host without an agent: to its controller
    answer to a check of health  RESOLVE: the same
    from the services            HOST: an alias --> the address --> out to the endpoint

Nothing is remembered: each packet has all that is needed, so restarts lose nothing. The services answer from
the address that was asked, and check from one that the endpoint knows (model/host_address.py); security
groups judge only the checks of backends by address.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from plait.apps import address_backends
from plait.apps.resolve import responder_flow
from plait.apps.tracking import filter_of, ingress_policy_actions
from plait.flows.actions import responder_instructions, set_address
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.alias import (
    CHECK_PORTS,
    LINK_LOCAL,
    OUTSIDERS_ALIAS,
    alias_v4,
    alias_v6,
)
from plait.flows.flow import Flow, Meter
from plait.flows.matches import ECHO_REQUESTS, ICMPV4, at_port, request_for, version_of
from plait.flows.pipeline import Table
from plait.flows.punt import (
    CHECK_METERS,
    NAMES_METER,
    OUTSIDERS_NAMES_METER,
    Punt,
    meter_of_reader,
    packets_per_s,
    punt,
)
from plait.flows.registers import NETWORK, OUT_PORT
from plait.flows.tables.admission import ClassifyTable, HostTable, PortSecurityTable
from plait.flows.tables.local_replies import ResolveTable
from plait.model.entities import Network
from plait.model.host_address import RESOLVERS, checked_from, link_local, resolver_of
from plait.model.host_uplink import DNS_CLIENT, GATEWAY_MAC, PHYSICAL
from plait.model.policy import Protocol
from plait.model.services import Backend, HealthCheck, Service
from plait.model.view.lens import Lens
from plait.model.view.records import HostServices, ResolvedEndpoint
from plait.wire.internet import PROTO_ICMP, PROTO_ICMPV6, PROTO_TCP, PROTO_UDP, UNREACHABLE, UNREACHABLE_V6
from plait.wire.openflow.actions import apply, clone, ct, goto, instructions, meter, output, set_field
from plait.wire.openflow.oxm import match

_BY_UDP = {"ip_proto": PROTO_UDP, "udp_dst": 53}
_BY_TCP = {"ip_proto": PROTO_TCP, "tcp_dst": 53}
_QUERY_BYTES = 2048
_PACKETS_OF_CHECK = 200
"""Twice what a backend can send in both families before a check closes: a TCP window of 64 KB in each."""


def switch_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Send packets from the host's services to HOST."""
    services = lens.host_services()
    if services is not None and services.ofport:
        yield ClassifyTable.HOST_SERVICES.flow(match(in_port=services.ofport), goto(Table.HOST))
        if services.has_names and (uplink := lens.uplink_to(PHYSICAL)) is not None:
            yield from _names_for_outsiders(services, uplink)


def _names_for_outsiders(services: HostServices, uplink: int) -> Iterator[Flow | Meter]:
    """Join the resolver to the containers outside Plait's networks (`net/host_uplink/docker_dns.py`)."""
    yield OUTSIDERS_NAMES_METER
    sent, onward = _sent(uplink, DNS_CLIENT), apply(to_services(services, OUTSIDERS_ALIAS))
    yield PortSecurityTable.BRIDGE_CONTAINER.flow(match(**sent), goto(Table.RESOLVE))
    asked = instructions(meter(OUTSIDERS_NAMES_METER.id), onward, goto(Table.DELIVER))
    for protocol in (_BY_UDP, _BY_TCP):
        yield ResolveTable.BRIDGE_DNS_QUERY.flow(match(**sent, **protocol), asked)
    back = set_address("dst", DNS_CLIENT), set_field("eth_dst", mac_number(GATEWAY_MAC)), output(uplink)
    yield HostTable.TO_BRIDGE_CONTAINER.flow(match(**prefix_match(OUTSIDERS_ALIAS, "dst")), apply(*back))


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """The addresses at which endpoints of a network meet their host: they have a MAC, and answer pings.

    Also where no router has them.
    """
    network = lens.network(id) if lens.takes_part(id) else None
    services = lens.host_services() if network is not None else None
    if services is None or network is None:
        return
    subnets = lens.subnets(id)
    addresses = {found for subnet in subnets if (found := resolver_of(network, subnet)) is not None}
    addresses |= {link_local(version=each.version) for each in subnets if resolver_of(network, each) is None}
    mac = mac_number(services.mac)
    for address in sorted(addresses):
        yield responder_flow(
            network.vni, address, responder_instructions(mac), ResolveTable.HOST_SERVICES_ADDRESS
        )
        if network.physical is not None and (uplink := lens.uplink(network)) is not None:
            # Every host would answer with the same MAC.
            from_wire = match(**NETWORK.is_(network.vni), in_port=uplink, **request_for(address))
            yield ResolveTable.UPLINK_FOR_HOST_SERVICES.flow(from_wire, b"")
        ping = prefix_match(address, "dst") | (ECHO_REQUESTS[6] if ":" in address else ICMPV4)
        yield ResolveTable.HOST_SERVICES_PING.flow(
            match(**NETWORK.is_(network.vni), eth_dst=mac, **ping), goto(Table.LOCAL)
        )


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows between an endpoint of this host and the host's services."""
    endpoint = lens.endpoint(id)
    services = lens.host_services() if endpoint is not None and endpoint.ofport is not None else None
    if services is None or endpoint is None or endpoint.ofport is None:
        return
    for address, alias in aliases(endpoint):
        if not services.ofport:
            handed = apply(punt(Punt.NAME, _QUERY_BYTES, meter=meter_of_reader(endpoint.ofport)))
            yield from _names(lens, endpoint, address, handed, (_BY_UDP,))
            continue
        yield from_services(endpoint, endpoint.ofport, address, alias)
        if services.has_names:
            onward = apply(to_services(services, alias))
            asked = instructions(meter(meter_of_names(lens, id)), onward, goto(Table.DELIVER))
            yield from _names(lens, endpoint, address, asked, (_BY_UDP, _BY_TCP))


def meter_of_names(lens: Lens, port: str) -> int:
    """Return the meter of all ports' queries, or a flooding port's own."""
    restraint = lens.restraint(port)
    own = () if restraint is None else restraint.meters
    return next((each.id for each in own if each.reason == Punt.NAME), NAMES_METER.id)


def health_check_reply_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Send an endpoint's answers to health checks back to this host, by a meter of its own.

    Separate from the endpoint's other flows, which stay as they are when it becomes a backend or is removed.
    `id` is its port, or addresses of it; each of them yields all its flows, because they share the meter.
    """
    endpoints = {lens.endpoint(id)}
    for backend in (each for each in lens.backends_at(id) if each.port is None):
        if (service := lens.service(backend.service)) is not None and backend.check_in(service) is not None:
            endpoints.update(address_backends.checked_holder(lens, service, each) for each in backend.ips)
    for endpoint in sorted(filter(None, endpoints), key=lambda each: each.id):
        yield from _checks_of(lens, endpoint)


def _checks_of(lens: Lens, endpoint: ResolvedEndpoint) -> Iterator[Flow | Meter]:
    if endpoint.ofport is None or not (behind := list(_checked(lens, endpoint))):
        return
    services, network = lens.host_services(), lens.network(endpoint.network)
    if services is None or not services.ofport or network is None:
        return
    yield (own := meter_of_checks(CHECK_METERS[endpoint.ofport], (check for _, _, check in behind)))
    for address, alias in aliases(endpoint):
        here = [each for each in behind if address in each[0].ips]
        checked = {
            (checked_from(address, network, lens.subnets(network.id), service), check.protocol)
            for _, service, check in here
        }
        filtered = _filtered_ports(here) if endpoint.policy else []
        # The tracker has to see both directions, or the rules take the check's later packets for invalid.
        seen = clone(ct(zone=endpoint.ofport)) if filtered else b""
        way = instructions(meter(own.id), apply(seen, to_services(services, alias)), goto(Table.DELIVER))
        for source, protocol in sorted(checked):
            answer = {**_sent(endpoint.ofport, address), **prefix_match(source, "dst")}
            for part in _answers(protocol, is_v6=":" in address):
                yield ResolveTable.HEALTH_CHECK_REPLY.flow(match(**answer, **part), way)
        for protocol, port in filtered:
            sent = {
                **at_port(protocol, "dst", port),
                f"{protocol}_src": CHECK_PORTS,
                **prefix_match(alias, "dst"),
            }
            yield HostTable.FILTERED_CHECK.flow(match(**sent), _by_rules(lens, endpoint, address, network))


def _filtered_ports(behind: Iterable[tuple[Backend, Service, HealthCheck]]) -> list[tuple[Protocol, int]]:
    """Return the ports whose checks the rules judge: those that only backends by address are checked at."""
    by_address: set[tuple[Protocol, int]] = set()
    by_port: set[tuple[Protocol, int]] = set()
    for backend, service, check in behind:
        if (port := backend.checked_port(service)) is not None:
            (by_address if backend.port is None else by_port).add((check.protocol, port))
    return sorted(by_address - by_port)


def _checked(lens: Lens, endpoint: ResolvedEndpoint) -> Iterator[tuple[Backend, Service, HealthCheck]]:
    """Yield the backends with a health check that are an endpoint of this host, or one of its addresses."""
    found = [("", each) for each in lens.backends_at(endpoint.id)]
    found += ((address, each) for address in endpoint.ips for each in lens.backends_with(address))
    for address, backend in found:
        service = lens.service(backend.service)
        if service is None or (check := backend.check_in(service)) is None:
            continue
        if not address or address_backends.checked_holder(lens, service, address) == endpoint:
            yield backend, service, check


def _by_rules(lens: Lens, endpoint: ResolvedEndpoint, address: str, network: Network) -> bytes:
    """Return the instructions that send a check through an endpoint's ingress rules, as from no group.

    OpenStack's tenants share a project and may name any address, so checks must not reveal closed ports.
    """
    assert endpoint.ofport is not None
    if (of := filter_of(lens, endpoint)) is None:
        return b""
    to_endpoint_rules = ingress_policy_actions(endpoint.ofport, of._replace(domain=0))
    return apply(to_endpoint(endpoint, endpoint.ofport, address), NETWORK.set(network.vni), to_endpoint_rules)


def meter_of_checks(id: int, checks: Iterable[HealthCheck]) -> Meter:
    """Return a meter with room for the answers to these checks."""
    checks_per_s = sum(1000 / each.interval_ms for each in checks)
    return packets_per_s(id, round(_PACKETS_OF_CHECK * max(checks_per_s, 1)))


def aliases(endpoint: ResolvedEndpoint) -> Iterator[tuple[str, str]]:
    """(address, alias) of an endpoint of this host; addresses too many to count have none."""
    assert endpoint.ofport is not None
    for version, alias in ((4, alias_v4), (6, alias_v6)):
        addresses = [each for each in dict.fromkeys(endpoint.ips) if (":" in each) == (version == 6)]
        for index, address in enumerate(addresses[:LINK_LOCAL]):
            yield address, str(alias(endpoint.ofport, index))


def to_services(services: HostServices, alias: str) -> bytes:
    """Send a packet to the services as coming from `alias`: the actions before DELIVER."""
    to_services = set_field("eth_dst", mac_number(services.mac)) + set_address("src", alias)
    return to_services + OUT_PORT.set(services.ofport)


def _sent(ofport: int, address: str) -> dict[str, Any]:
    return {"in_port": ofport, **prefix_match(address, "src")}


def to_endpoint(endpoint: ResolvedEndpoint, ofport: int, address: str) -> bytes:
    """Send a packet of the services to an endpoint's own address: the actions before DELIVER."""
    mac = mac_number(endpoint.mac_of(address))
    return set_address("dst", address) + set_field("eth_dst", mac) + OUT_PORT.set(ofport)


def from_services(endpoint: ResolvedEndpoint, ofport: int, address: str, alias: str) -> Flow:
    """The flow by which packets to `alias` reach an endpoint at its own address."""
    way = apply(to_endpoint(endpoint, ofport, address))
    return HostTable.TO_ENDPOINT.flow(
        match(**prefix_match(alias, "dst")), instructions(way, goto(Table.DELIVER))
    )


def _names(
    lens: Lens, endpoint: ResolvedEndpoint, address: str, way: bytes, protocols: Iterable[dict[str, Any]]
) -> Iterator[Flow]:
    """Questions at the resolver of any subnet of the network, or at an address that is the same in all:
    which one an endpoint asks is up to it."""
    assert endpoint.ofport is not None
    network = lens.network(endpoint.network)
    found = [] if network is None else [resolver_of(network, each) for each in lens.subnets(network.id)]
    found += (link_local(version=6), *RESOLVERS)
    for resolver in sorted({each for each in found if each and version_of(each) == version_of(address)}):
        asked = {**_sent(endpoint.ofport, address), **prefix_match(resolver, "dst")}
        for protocol in protocols:
            yield ResolveTable.DNS_QUERY.flow(match(**asked, **protocol), way)


def _answers(protocol: Protocol, *, is_v6: bool) -> Iterable[dict[str, Any]]:
    if protocol is Protocol.TCP:
        return ({"ip_proto": PROTO_TCP, "tcp_dst": CHECK_PORTS},)
    refused = (
        {"ip_proto": PROTO_ICMPV6, "icmpv6_type": UNREACHABLE_V6}
        if is_v6
        else {"ip_proto": PROTO_ICMP, "icmpv4_type": UNREACHABLE}
    )
    return {"ip_proto": PROTO_UDP, "udp_dst": CHECK_PORTS}, refused

"""Flows between local endpoints and the host services: the host's DNS resolver and its health checks.

Tenants may use equal addresses, so the host services know each endpoint address by an alias that is unique on
the host (`flows/alias.py`).

    a DNS query                  RESOLVE: the source address becomes its alias --> the host services
                                 on a host without an agent: unchanged --> the OpenFlow controller
    a reply to a health check    RESOLVE: the source address becomes its alias --> the host services
    from the host services       HOST: the destination alias becomes the address --> the endpoint

The translation is stateless, so a restart loses nothing. The resolver replies from the address that was
queried, and health checks come from an address that the endpoint can reach (`networks/host_address.py`).
These packets bypass security groups, except for the health checks of backends given by address.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from plait.apps import address_backends
from plait.apps.resolve import responder_flow
from plait.apps.tracking import filter_of, ingress_policy_actions
from plait.flows.actions import responder_instructions, set_address
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.alias import (
    BRIDGE_CONTAINERS_ALIAS,
    CHECK_PORTS,
    LINK_LOCAL_INDEX,
    alias_v4,
    alias_v6,
)
from plait.flows.flow import Flow, Meter
from plait.flows.matches import ECHO_REQUESTS, ICMPV4, l4_port_match, request_for, version_of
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
from plait.model.networks.host_address import RESOLVERS, checked_from, dns_addresses, link_local, resolver_of
from plait.model.routing.host_uplink import DNS_CLIENT, GATEWAY_MAC, PHYSICAL
from plait.model.security.policy import Protocol
from plait.model.services import Backend, HealthCheck, Service
from plait.model.view.lens import Lens
from plait.model.view.records import HostServices, ResolvedEndpoint
from plait.wire.internet import PROTO_ICMP, PROTO_ICMPV6, PROTO_TCP, PROTO_UDP, UNREACHABLE, UNREACHABLE_V6
from plait.wire.openflow.actions import apply, clone, ct, goto, instructions, meter, output, set_field
from plait.wire.openflow.oxm import match

_DNS_OVER_UDP = {"ip_proto": PROTO_UDP, "udp_dst": 53}
_DNS_OVER_TCP = {"ip_proto": PROTO_TCP, "tcp_dst": 53}
_QUERY_BYTES = 2048
_PACKETS_PER_CHECK = 200
"""The number of reply packets for each health check that a backend's rate limit allows.

Before a check closes, a backend can send one TCP window of 64 KB over IPv4, and one over IPv6. This number is
twice the packets of both windows together.
"""


def switch_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the flow that admits all packets from the switch port of the host services, if it exists.

    It sends them to the table HOST, which readdresses them to their endpoint. If the host serves DNS and has
    a host uplink, also yield the flows and the meter by which containers on Docker's own bridges query the
    resolver.
    """
    services = lens.host_services()
    if services is not None and services.ofport:
        yield ClassifyTable.HOST_SERVICES.flow(match(in_port=services.ofport), goto(Table.HOST))
        if services.has_names and (uplink := lens.uplink_to(PHYSICAL)) is not None:
            yield from _docker_bridge_dns_flows(services, uplink)


def _docker_bridge_dns_flows(services: HostServices, uplink: int) -> Iterator[Flow | Meter]:
    """Yield the flows and meter by which containers on Docker's own bridges query the host's DNS resolver.

    Their queries arrive from the host's kernel at the OpenFlow port `uplink`, all with the source address
    `DNS_CLIENT` (`net/host_uplink/docker_dns.py`). Responses return by the same port.
    """
    yield OUTSIDERS_NAMES_METER
    client_match, rewrite = (
        _source_match(uplink, DNS_CLIENT),
        apply(to_services_actions(services, BRIDGE_CONTAINERS_ALIAS)),
    )
    yield PortSecurityTable.BRIDGE_CONTAINER.flow(match(**client_match), goto(Table.RESOLVE))
    to_resolver = instructions(meter(OUTSIDERS_NAMES_METER.id), rewrite, goto(Table.DELIVER))
    for protocol in (_DNS_OVER_UDP, _DNS_OVER_TCP):
        yield ResolveTable.BRIDGE_DNS_QUERY.flow(match(**client_match, **protocol), to_resolver)
    to_client = set_address("dst", DNS_CLIENT), set_field("eth_dst", mac_number(GATEWAY_MAC)), output(uplink)
    yield HostTable.TO_BRIDGE_CONTAINER.flow(
        match(**prefix_match(BRIDGE_CONTAINERS_ALIAS, "dst")), apply(*to_client)
    )


def network_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that answer ARP, ND and pings for the host services' addresses in the network `id`.

    Each subnet has one such address: its resolver address, which is usually the gateway address. A subnet
    without a resolver address uses the host's link-local address instead. The addresses of former servers
    are answered, too, each with that server's MAC. The flows exist while the network has a local port, even
    if it has no router. ARP and ND requests from an uplink are dropped.
    """
    network = lens.network(id) if lens.takes_part(id) else None
    services = lens.host_services() if network is not None else None
    if services is None or network is None:
        return
    subnets = lens.subnets(id)
    macs = {server.address: mac_number(server.mac) for subnet in subnets for server in subnet.former_servers}
    for subnet in subnets:
        macs[resolver_of(network, subnet) or link_local(version=subnet.version)] = mac_number(services.mac)
    for address, mac in sorted(macs.items()):
        yield responder_flow(
            network.vni, address, responder_instructions(mac), ResolveTable.HOST_SERVICES_ADDRESS
        )
        if network.physical is not None and (uplink := lens.uplink(network)) is not None:
            # Drop requests from the uplink, because every host would reply with the same MAC.
            from_uplink = match(**NETWORK.is_(network.vni), in_port=uplink, **request_for(address))
            yield ResolveTable.UPLINK_FOR_HOST_SERVICES.flow(from_uplink, b"")
        ping = prefix_match(address, "dst") | (ECHO_REQUESTS[6] if ":" in address else ICMPV4)
        yield ResolveTable.HOST_SERVICES_PING.flow(
            match(**NETWORK.is_(network.vni), eth_dst=mac, **ping), goto(Table.LOCAL)
        )


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows between the local endpoint `id` and the host services.

    DNS queries are rate-limited, and their source is rewritten to its alias, because tenants may use equal
    addresses. DNS responses and health checks to the alias are rewritten back and delivered. On a host
    without an agent, UDP queries go to the OpenFlow controller instead.
    """
    endpoint = lens.endpoint(id)
    services = lens.host_services() if endpoint is not None and endpoint.ofport is not None else None
    if services is None or endpoint is None or endpoint.ofport is None:
        return
    for address, alias in aliases(endpoint):
        if not services.ofport:
            to_controller = apply(punt(Punt.NAME, _QUERY_BYTES, meter=meter_of_reader(endpoint.ofport)))
            yield from _dns_query_flows(lens, endpoint, address, to_controller, (_DNS_OVER_UDP,))
            continue
        yield from_services_flow(endpoint, endpoint.ofport, address, alias)
        if services.has_names:
            rewrite = apply(to_services_actions(services, alias))
            to_resolver = instructions(meter(dns_meter_id(lens, id)), rewrite, goto(Table.DELIVER))
            yield from _dns_query_flows(lens, endpoint, address, to_resolver, (_DNS_OVER_UDP, _DNS_OVER_TCP))


def dns_meter_id(lens: Lens, port: str) -> int:
    """Return the id of the meter that rate-limits the DNS queries of the local port with the id `port`.

    This is the meter that all ports share, unless the agent has throttled the port for sending too many
    queries, and has given it its own.
    """
    throttle = lens.restraint(port)
    port_meters = () if throttle is None else throttle.meters
    return next(
        (port_meter.id for port_meter in port_meters if port_meter.reason == Punt.NAME), NAMES_METER.id
    )


def health_check_reply_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the health check flows and the meter of each local endpoint that the backend `id` refers to.

    `id` is a port id or, for a backend given by address, all its addresses joined by commas (`Backend.at`).
    Nothing is yielded for a remote endpoint. If several backends refer to one endpoint, the call for each
    yields the flows for all of them, because they share one meter. The flows are separate from
    `endpoint_flows`, so that those stay unchanged when the endpoint becomes a backend or stops being one.
    """
    endpoints = {lens.endpoint(id)}
    for backend in (backend for backend in lens.backends_at(id) if backend.port is None):
        if (service := lens.service(backend.service)) is not None and backend.check_in(service) is not None:
            endpoints.update(address_backends.checkable_owner(lens, service, ip) for ip in backend.ips)
    for endpoint in sorted(filter(None, endpoints), key=lambda endpoint: endpoint.id):
        yield from _health_check_flows(lens, endpoint)


def _health_check_flows(lens: Lens, endpoint: ResolvedEndpoint) -> Iterator[Flow | Meter]:
    """Yield the flows and the meter for the health checks of `endpoint`, if it is a local, checked backend.

    Its replies to the checks' source address pass the meter, and go to the host services from its alias.
    Checks of a backend given by address get flows that apply the endpoint's security groups
    (`_filtered_ports`). All other checks bypass the groups, by `from_services_flow`.
    """
    if endpoint.ofport is None or not (checked_backends := list(_checked_backends(lens, endpoint))):
        return
    services, network = lens.host_services(), lens.network(endpoint.network)
    if services is None or not services.ofport or network is None:
        return
    yield (
        reply_meter := health_check_meter(
            CHECK_METERS[endpoint.ofport], (check for _, _, check in checked_backends)
        )
    )
    for address, alias in aliases(endpoint):
        backends_at_address = [entry for entry in checked_backends if address in entry[0].ips]
        check_sources = {
            (checked_from(address, network, lens.subnets(network.id), service), check.protocol)
            for _, service, check in backends_at_address
        }
        filtered_ports = _filtered_ports(backends_at_address) if endpoint.policy else []
        # Conntrack must see both directions, or the rules drop the check's later packets as invalid.
        track_reply = clone(ct(zone=endpoint.ofport)) if filtered_ports else b""
        to_checker = instructions(
            meter(reply_meter.id),
            apply(track_reply, to_services_actions(services, alias)),
            goto(Table.DELIVER),
        )
        for source, protocol in sorted(check_sources):
            reply_match = {**_source_match(endpoint.ofport, address), **prefix_match(source, "dst")}
            for protocol_match in _check_reply_matches(protocol, is_v6=":" in address):
                yield ResolveTable.HEALTH_CHECK_REPLY.flow(match(**reply_match, **protocol_match), to_checker)
        for protocol, port in filtered_ports:
            check_match = {
                **l4_port_match(protocol, "dst", port),
                f"{protocol}_src": CHECK_PORTS,
                **prefix_match(alias, "dst"),
            }
            yield HostTable.FILTERED_CHECK.flow(
                match(**check_match), _filtered_check_instructions(lens, endpoint, address, network)
            )


def _filtered_ports(
    checked_backends: Iterable[tuple[Backend, Service, HealthCheck]],
) -> list[tuple[Protocol, int]]:
    """Return each (protocol, L4 port) at which health checks must pass an endpoint's security groups.

    `checked_backends` are the backends at one address of the endpoint. An L4 port qualifies if all those that
    are checked at it are backends given by address. One backend given by port id exempts that L4 port.
    """
    by_address: set[tuple[Protocol, int]] = set()
    by_port: set[tuple[Protocol, int]] = set()
    for backend, service, check in checked_backends:
        if (port := backend.checked_port(service)) is not None:
            (by_address if backend.port is None else by_port).add((check.protocol, port))
    return sorted(by_address - by_port)


def _checked_backends(
    lens: Lens, endpoint: ResolvedEndpoint
) -> Iterator[tuple[Backend, Service, HealthCheck]]:
    """Yield (backend, service, health check) for each health-checked backend that a local endpoint serves.

    The backend has either the endpoint's port id, or one of its IP addresses. A backend given by address
    qualifies only if its service and the endpoint belong to the same project.
    """
    candidates = [("", backend) for backend in lens.backends_at(endpoint.id)]
    candidates += ((address, backend) for address in endpoint.ips for backend in lens.backends_with(address))
    for address, backend in candidates:
        service = lens.service(backend.service)
        if service is None or (check := backend.check_in(service)) is None:
            continue
        if not address or address_backends.checkable_owner(lens, service, address) == endpoint:
            yield backend, service, check


def _filtered_check_instructions(
    lens: Lens, endpoint: ResolvedEndpoint, address: str, network: Network
) -> bytes:
    """Return the instructions that send a health check to the ingress security group rules of `endpoint`.

    They first rewrite the destination from the alias to the endpoint's `address`, and load NETWORK with the
    endpoint's `network`. The check's source counts as a member of no remote group, and the check is dropped
    while the endpoint's groups are unknown. The rules apply because OpenStack's tenants share a project and
    may name any address as a backend, so checks must not reveal L4 ports that the rules block.
    """
    assert endpoint.ofport is not None
    if (port_filter := filter_of(lens, endpoint)) is None:
        return b""
    to_endpoint_rules = ingress_policy_actions(endpoint.ofport, port_filter._replace(domain=0))
    return apply(
        to_endpoint_actions(endpoint, endpoint.ofport, address), NETWORK.set(network.vni), to_endpoint_rules
    )


def health_check_meter(id: int, checks: Iterable[HealthCheck]) -> Meter:
    """Return the meter `id`, which rate-limits the replies to all the periodic health checks in `checks`.

    It allows `_PACKETS_PER_CHECK` packets for each run of a check, and assumes at least one run a second.
    """
    checks_per_s = sum(1000 / check.interval_ms for check in checks)
    return packets_per_s(id, round(_PACKETS_PER_CHECK * max(checks_per_s, 1)))


def aliases(endpoint: ResolvedEndpoint) -> Iterator[tuple[str, str]]:
    """Yield (address, alias) for each IP address of a local endpoint.

    An alias is a host-unique address by which the host services tell apart tenants with equal addresses.
    Only the first 254 addresses of each IP version have one.
    """
    assert endpoint.ofport is not None
    for version, alias in ((4, alias_v4), (6, alias_v6)):
        addresses = [ip for ip in dict.fromkeys(endpoint.ips) if (":" in ip) == (version == 6)]
        for index, address in enumerate(addresses[:LINK_LOCAL_INDEX]):
            yield address, str(alias(endpoint.ofport, index))


def to_services_actions(services: HostServices, alias: str) -> bytes:
    """Return the actions that readdress an endpoint's packet to the host services.

    They set the destination MAC and OUT_PORT, and replace the source IP by `alias`. The caller sends the
    packet to DELIVER for output.
    """
    rewrite = set_field("eth_dst", mac_number(services.mac)) + set_address("src", alias)
    return rewrite + OUT_PORT.set(services.ofport)


def _source_match(ofport: int, address: str) -> dict[str, Any]:
    """Return the match for packets from the OpenFlow port `ofport` with the source address `address`."""
    return {"in_port": ofport, **prefix_match(address, "src")}


def to_endpoint_actions(endpoint: ResolvedEndpoint, ofport: int, address: str) -> bytes:
    """Return the actions that readdress a DNS response or health check from the host to an endpoint.

    They set the destination IP to `address`, the destination MAC to the endpoint's, and OUT_PORT to `ofport`.
    They don't output the packet.
    """
    mac = mac_number(endpoint.mac_of(address))
    return set_address("dst", address) + set_field("eth_dst", mac) + OUT_PORT.set(ofport)


def from_services_flow(endpoint: ResolvedEndpoint, ofport: int, address: str, alias: str) -> Flow:
    """Return the flow that delivers packets of the host services, such as DNS responses, to an endpoint.

    It matches the destination `alias`, rewrites that to the endpoint's real `address`, and sends the packets
    to the port `ofport`.
    """
    rewrite = apply(to_endpoint_actions(endpoint, ofport, address))
    return HostTable.TO_ENDPOINT.flow(
        match(**prefix_match(alias, "dst")), instructions(rewrite, goto(Table.DELIVER))
    )


def _dns_query_flows(
    lens: Lens,
    endpoint: ResolvedEndpoint,
    address: str,
    query_instructions: bytes,
    protocols: Iterable[dict[str, Any]],
) -> Iterator[Flow]:
    """Yield the flows that apply `query_instructions` to an endpoint's queries to the host's DNS resolver.

    The queries have the source `address`, and one of the UDP or TCP matches in `protocols`. Their destination
    is the resolver address or a former server of any subnet of the endpoint's network, or an address that the
    resolver has in all networks: one of `RESOLVERS`, or the host's IPv6 link-local address.
    """
    assert endpoint.ofport is not None
    network = lens.network(endpoint.network)
    resolvers = [] if network is None else list(dns_addresses(network, lens.subnets(network.id)))
    resolvers += (link_local(version=6), *RESOLVERS)
    for resolver in sorted({ip for ip in resolvers if version_of(ip) == version_of(address)}):
        query_match = {**_source_match(endpoint.ofport, address), **prefix_match(resolver, "dst")}
        for protocol in protocols:
            yield ResolveTable.DNS_QUERY.flow(match(**query_match, **protocol), query_instructions)


def _check_reply_matches(protocol: Protocol, *, is_v6: bool) -> Iterable[dict[str, Any]]:
    """Return the matches for a backend's replies to a TCP or UDP health check.

    Replies are recognized by their destination port, because checks use the source port range `CHECK_PORTS`.
    An ICMP "destination unreachable" also counts as a reply to a UDP check.
    """
    if protocol is Protocol.TCP:
        return ({"ip_proto": PROTO_TCP, "tcp_dst": CHECK_PORTS},)
    unreachable = (
        {"ip_proto": PROTO_ICMPV6, "icmpv6_type": UNREACHABLE_V6}
        if is_v6
        else {"ip_proto": PROTO_ICMP, "icmpv4_type": UNREACHABLE}
    )
    return {"ip_proto": PROTO_UDP, "udp_dst": CHECK_PORTS}, unreachable

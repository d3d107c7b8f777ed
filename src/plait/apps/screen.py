"""Source validation of the packets that a confined host sends by tunnel.

A confined host is a cluster member that may use only the networks and addresses that it was granted.
WireGuard authenticates the outer source address of its tunnels, so that address identifies the host.

    CLASSIFY   from a confined host's mesh address, unless it is a tunnel probe --> SCREEN
    SCREEN     from a granted address, into its network or one that routers join to it --> L2
               from a granted address, to a router for which this host is a gateway host --> EXIT
               from a floating IP that this host relays for an endpoint of the confined host --> EXIT
               a reply from a port that this host publishes for an endpoint of the confined host --> EXIT
               BFD --> PEERS
               any other packet --> dropped, and reported to the agent

Packets of other hosts never enter SCREEN, which is empty unless a host is confined.
"""

from collections.abc import Iterator
from ipaddress import IPv6Address
from itertools import chain
from typing import NamedTuple

from plait.apps import gateway_hosts, transport
from plait.apps.address_backends import network_for
from plait.apps.assignment import DHCPV6
from plait.apps.external import PUBLISHED_REPLY_MAC
from plait.apps.floating_ips import public_address
from plait.apps.floating_relay import RELAYED_MAC, relayed_floating_ip
from plait.apps.switch import ROUTER_ONLY_MATCHES
from plait.flows.address_numbers import link_local_number, mac_number, prefix_match
from plait.flows.flow import Flow, Meter
from plait.flows.matches import (
    ANY_SOLICITATION,
    FRAGMENT,
    ICMP_ERRORS,
    LATER_FRAGMENT,
    ROUTER_SOLICITATION,
    TO_DHCP_SERVER,
    Fields,
    from_vtep,
    l4_port_match,
    version_of,
)
from plait.flows.pipeline import Table
from plait.flows.punt import SCREEN_METER, UNDERLAY, Punt, punt
from plait.flows.registers import LOOKUP, NETWORK
from plait.flows.tables.admission import ClassifyTable, ScreenTable
from plait.model.external import Publication
from plait.model.grants import Confinement
from plait.model.policy import Protocol
from plait.model.view.lens import Lens
from plait.model.view.screening import grant_in
from plait.wire.internet import ETHERNET_HEADER_BYTES, TCP_ACK, TCP_SYN
from plait.wire.openflow.actions import apply, goto, move
from plait.wire.openflow.oxm import match

_REPORTED_BYTES = ETHERNET_HEADER_BYTES + 40
_NEVER_TUNNELLED = (*ROUTER_ONLY_MATCHES, ANY_SOLICITATION, ROUTER_SOLICITATION, TO_DHCP_SERVER, DHCPV6)
"""Matches for the ND, DHCP and ICMP redirects that a correct host drops or answers, and never tunnels."""


class Permit(NamedTuple):
    """A flow that admits a confined host's packets with the VNI `vni` and the inner source `source`."""

    vni: int
    source: str
    flow: Flow


def host_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the flows that validate the tunnelled packets of the confined host `id`.

    BFD and packets from permitted source addresses pass. All others are dropped, and the agent gets their
    headers through a meter, which is also yielded. A host that is not confined needs no flows.
    """
    confinement = lens.get(Confinement, id)
    if confinement is None or not confinement.mesh_address or id == lens.here_is():
        return
    from_host = from_vtep(confinement.mesh_address)
    # CONFINED_HOST is below TUNNEL_PROBE and TUNNEL_ECHO, and above all other flows for tunnels.
    yield ClassifyTable.CONFINED_HOST.flow(match(**from_host), goto(Table.SCREEN))
    yield ScreenTable.BFD.flow(match(**from_host, tun_id=0), goto(Table.PEERS))
    yield from (permit.flow for permit in permits(lens, confinement))
    report = punt(Punt.SCREENED, _REPORTED_BYTES, note=id.encode(), meter=SCREEN_METER)
    drop_and_report = apply(NETWORK.set(UNDERLAY), move("tun_id", LOOKUP.field, 24), report)
    yield SCREEN_METER
    yield from (
        ScreenTable.NEVER_TUNNELLED.flow(match(**from_host, **fields), drop_and_report)
        for fields in _NEVER_TUNNELLED
    )
    yield ScreenTable.REFUSED.flow(match(**from_host), drop_and_report)


def permits(lens: Lens, confinement: Confinement) -> Iterator[Permit]:
    """Yield a permit for each VNI and source address that this host accepts from a confined host.

    The confined host must have a mesh address. Only frames without a VLAN tag match.
    """
    from_host = {**from_vtep(confinement.mesh_address), "vlan_vid": 0}
    source_kinds = (
        _endpoint_sources(lens, confinement),
        _floating_ip_sources(lens, confinement),
        _published_port_sources(lens, confinement),
    )
    for vni, source, fields, ingress in chain(*source_kinds):
        permit_match = match(**from_host, tun_id=vni, **prefix_match(source, "src") | fields)
        yield Permit(vni, source, ScreenTable.GRANTED_SOURCE.flow(permit_match, ingress))


_PermittedSource = tuple[int, str, Fields, bytes]
"""A confined host's permitted traffic: its VNI, source address, further match fields, and instructions."""


def _endpoint_sources(lens: Lens, confinement: Confinement) -> Iterator[_PermittedSource]:
    """Yield the source addresses that a confined host's endpoints may use, with the VNIs that they may reach.

    An endpoint with an IPv6 address may also send from its link-local address, inside its own network.
    """
    for network in filter(None, map(lens.network, sorted(confinement.networks))):
        if (grant := grant_in(confinement, network)) is None:
            continue
        for vni, ingress in _reachable_vnis(lens, network.id):
            yield from ((vni, address, {}, ingress) for address in grant.addresses)
        for address in grant.addresses:
            endpoint = lens.endpoint_at(network.id, address) if ":" in address else None
            if endpoint is not None and endpoint.host == confinement.host:
                link_local = str(IPv6Address(link_local_number(mac_number(endpoint.mac))))
                yield network.vni, link_local, {}, transport.tunnel_ingress_instructions(network)


def _reachable_vnis(lens: Lens, id: str) -> Iterator[tuple[int, bytes]]:
    """Yield each VNI with which packets from the network `id` may arrive, and the instructions for them.

    The VNIs are those of the network and of the networks that routers join to it, except physical ones, and
    those of the routers for which this host is the network's gateway host.
    """
    for network in filter(None, map(lens.network, lens.joined(id))):
        if network.physical is None:
            yield network.vni, transport.tunnel_ingress_instructions(network)
    for external in lens.external_networks():
        for router in lens.gateways_to(external.id):
            is_gateway_host = router.enabled and router.gateway and lens.here_is() in router.gateway.hosts
            if is_gateway_host and any(interface.network == id for interface in lens.served_by(router.id)):
                yield router.vni, gateway_hosts.arrival_instructions(router, external)


def _floating_ip_sources(lens: Lens, confinement: Confinement) -> Iterator[_PermittedSource]:
    """Yield the floating IPs that this host relays for a confined host's endpoints, as permitted sources.

    Their packets must have the VNI of a relaying router and the destination RELAYED_MAC, and go to EXIT.
    """
    for network in sorted(confinement.networks):
        for id in sorted(lens.members("floating of network", network)):
            if (relayed := relayed_floating_ip(lens, id)) is None or relayed.host.name != confinement.host:
                continue
            for router in relayed.routers:
                ingress = gateway_hosts.arrival_instructions(router, relayed.external)
                yield router.vni, relayed.floating.address, {"eth_dst": RELAYED_MAC}, ingress


def _published_port_sources(lens: Lens, confinement: Confinement) -> Iterator[_PermittedSource]:
    """Yield the permitted sources for a confined host's replies from the ports that this host publishes.

    Only the endpoint's host has conntrack entries for a published port's connections, so the matches are
    stateless: the public address, the published port, and the destination PUBLISHED_REPLY_MAC.
    """
    for external in lens.external_networks():
        for _, publication in sorted(lens.members("publications", external.id).items()):
            assert isinstance(publication, Publication)
            for version in sorted(set(map(version_of, _granted_targets(lens, confinement, publication)))):
                if (public := public_address(lens, publication, version)) is None:
                    continue
                for fields in _reply_matches(publication, version):
                    reply = fields | {"eth_dst": PUBLISHED_REPLY_MAC}
                    yield external.vni, public.address, reply, transport.tunnel_ingress_instructions(external)


def _granted_targets(lens: Lens, confinement: Confinement, publication: Publication) -> Iterator[str]:
    """Yield the target addresses of a published port that are granted to a confined host."""
    targets = [(publication.port_network, address) for address in publication.inside]
    if publication.service and (service := lens.service(publication.service)):
        targets += (
            (backend.network or network_for(lens, service, address), address)
            for backend in lens.backends(service.id)
            for address in backend.ips
        )
    for network, address in targets:
        if network and (grant := grant_in(confinement, lens.network(network))) and address in grant.addresses:
            yield address


def _reply_matches(publication: Publication, version: int) -> list[Fields]:
    """Return the matches for a published port's replies: packets with its number as their source port.

    A TCP packet must have ACK or lack SYN, so that it can't open a connection. For other protocols, fragments
    and ICMP "destination unreachable" errors match, too.
    """
    from_port = l4_port_match(publication.protocol, "src", publication.number)
    if publication.protocol is Protocol.TCP:
        return [from_port | {"tcp_flags": flags} for flags in ((TCP_ACK, TCP_ACK), (0, TCP_SYN))]
    # The switch can't match the ports of a fragment, nor the protocol of a later IPv6 fragment.
    fragments = FRAGMENT | {"ip_proto": publication.protocol.number}, LATER_FRAGMENT
    return [from_port, *fragments, ICMP_ERRORS[version][0]]

"""Source validation of the packets that a confined host sends by tunnel.

A confined host is a cluster member that may use only the networks and addresses that it was granted.
WireGuard authenticates the outer source address of its tunnels, so that address identifies the host.

    CLASSIFY   from a confined host's WireGuard address, unless it is a tunnel probe --> SCREEN
    SCREEN     from a granted address, into that address's network or one that routers join to it --> L2
               from a granted address, to a router for which this host is a gateway host --> EXIT
               from a floating IP of the confined host that uses this host's uplink --> EXIT
               a reply from the confined host to a client of a published port --> EXIT
               BFD --> PEERS
               any other packet --> dropped, and reported to the agent

L2 is the MAC lookup, EXIT leads to external networks, and PEERS delivers to the BFD sessions. Packets of
other hosts never enter SCREEN, which is empty unless a host is confined.
"""

from collections.abc import Iterator
from itertools import chain
from typing import NamedTuple

from plait.apps import gateway_hosts, transport
from plait.apps.address_backends import network_for
from plait.apps.assignment import DHCPV6
from plait.apps.external import PUBLISHED_REPLY_MAC
from plait.apps.floating_ips import public_address
from plait.apps.floating_relay import RELAYED_MAC, relayed_floating_ip
from plait.apps.switch import ROUTER_ONLY_MATCHES
from plait.flows.address_numbers import link_local_address, prefix_match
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
from plait.model.cluster.grants import Confinement
from plait.model.routing.external import Publication
from plait.model.security.policy import Protocol
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.model.view.screening import grant_in
from plait.wire.internet import ETHERNET_HEADER_BYTES, TCP_ACK, TCP_SYN
from plait.wire.openflow.actions import apply, goto, move
from plait.wire.openflow.oxm import match

_REPORTED_BYTES = ETHERNET_HEADER_BYTES + 40
_NEVER_TUNNELLED = (*ROUTER_ONLY_MATCHES, ANY_SOLICITATION, ROUTER_SOLICITATION, TO_DHCP_SERVER, DHCPV6)
"""Matches for the packets that are dropped if a confined host tunnels them: ICMP redirects, ND and DHCP.

A correct host answers or drops these packets locally.
"""


class Permit(NamedTuple):
    """One entry of the allowlist for tunnelled packets from a confined host.

    `flow` admits the host's packets that have the VNI `vni` and the inner source IP `source`.
    """

    vni: int
    source: str
    flow: Flow


def host_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the anti-spoofing flows for tunnelled packets from the host `id`, if it is confined.

    A confined host is trusted only for the networks and addresses that it was granted. BFD and packets from
    those addresses pass. All others are dropped, and the agent gets their headers through a meter, which is
    also yielded.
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
    """Yield a `Permit` for each kind of tunnelled packet that this host accepts from a confined host.

    These are packets from its granted addresses, from its floating IPs that this host relays, and replies for
    published ports. `confinement` lists the host's grants. Its `mesh_address` must be set, because the flows
    match it as the outer source. Only frames without a VLAN tag match.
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
"""One kind of tunnelled packet to accept from a confined host.

The fields are the VNI, the inner source IP, further match fields, and the instructions for accepted packets.
"""


def _endpoint_sources(lens: Lens, confinement: Confinement) -> Iterator[_PermittedSource]:
    """Yield the VNIs and source IPs to accept in tunnelled packets from a confined host's endpoints.

    Each address that `confinement` grants in a network is paired with each VNI that this network reaches
    (`_reachable_vnis`). An endpoint of that host with a granted IPv6 address may also send from its
    link-local address, but only with the VNI of its own network.
    """
    for network in filter(None, map(lens.network, sorted(confinement.networks))):
        if (grant := grant_in(confinement, network)) is None:
            continue
        for vni, ingress in _reachable_vnis(lens, network.id):
            yield from ((vni, address, {}, ingress) for address in grant.addresses)
        for address in grant.addresses:
            endpoint = lens.endpoint_at(network.id, address) if ":" in address else None
            if endpoint is not None and endpoint.host == confinement.host:
                link_local = link_local_address(endpoint.mac)
                yield network.vni, link_local, {}, transport.tunnel_ingress_instructions(network)


def _reachable_vnis(lens: Lens, id: str) -> Iterator[tuple[int, bytes]]:
    """Yield each VNI that a tunnelled packet from the network `id` may have, with instructions to accept it.

    The sender's host routes first, so these are the VNIs of the network and of all networks that it reaches
    by routers. No physical network's VNI is yielded. Packets for an external network have the VNI of the
    router with that egress, which is yielded only if this host is one of that router's gateway hosts.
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
    """Yield the floating IPs to accept as source addresses in tunnelled packets from a confined host.

    A floating IP qualifies if its endpoint is on that host, in a granted network, and this host is a relay
    for it, because that host has no working uplink. The packets must have the router's VNI, and the marker
    RELAYED_MAC as their destination.
    """
    for network in sorted(confinement.networks):
        for id in sorted(lens.members("floating of network", network)):
            if (relayed := relayed_floating_ip(lens, id)) is None or relayed.host.name != confinement.host:
                continue
            for router in relayed.routers:
                ingress = gateway_hosts.arrival_instructions(router, relayed.external)
                yield router.vni, relayed.floating.address, {"eth_dst": RELAYED_MAC}, ingress


def _published_port_sources(lens: Lens, confinement: Confinement) -> Iterator[_PermittedSource]:
    """Yield the kinds of tunnelled replies to accept from a confined host for published ports.

    A published port qualifies if it leads to an address that the confined host was granted. Clients connect
    at this host, but only the confined host has the conntrack entries, so the matches are stateless: the
    external network's VNI, the published address and L4 port as the source (`_reply_matches`), and the marker
    PUBLISHED_REPLY_MAC as the destination.
    """
    for external in lens.external_networks():
        for publication in lens.sorted_members(Publication, Key("publications", external.id)):
            for version in sorted(set(map(version_of, _granted_targets(lens, confinement, publication)))):
                if (public := public_address(lens, publication, version)) is None:
                    continue
                for fields in _reply_matches(publication, version):
                    reply = fields | {"eth_dst": PUBLISHED_REPLY_MAC}
                    yield external.vni, public.address, reply, transport.tunnel_ingress_instructions(external)


def _granted_targets(lens: Lens, confinement: Confinement, publication: Publication) -> Iterator[str]:
    """Yield each inside IP address to which a published port leads, if `confinement` grants that address.

    The candidates are the addresses of the endpoint that `publication` names, or those of its service's
    backends. The grant must be for the network that the address is in.
    """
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
    """Return stateless matches for the replies of the published port `publication`, in one IP version.

    Replies have its external L4 port as their source port. A TCP packet must have ACK or lack SYN, so that it
    can't open a connection. For other protocols, these match at any L4 port, too: all fragments of that
    protocol, later fragments of any protocol, and ICMP "destination unreachable" errors.
    """
    from_port = l4_port_match(publication.protocol, "src", publication.number)
    if publication.protocol is Protocol.TCP:
        return [from_port | {"tcp_flags": flags} for flags in ((TCP_ACK, TCP_ACK), (0, TCP_SYN))]
    # The switch can't match the ports of a fragment, nor the protocol of a later IPv6 fragment.
    fragments = FRAGMENT | {"ip_proto": publication.protocol.number}, LATER_FRAGMENT
    return [from_port, *fragments, ICMP_ERRORS[version][0]]

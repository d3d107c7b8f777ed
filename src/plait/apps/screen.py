"""The packets that a confined host may send. WireGuard proves the source address of its tunnels.

    CLASSIFY   from a confined host's address, unless it is a probe --> SCREEN
    SCREEN     from an address that it holds, into that network or one that routers join to it --> L2
               the same, to a router whose gateway host this is --> EXIT
               from a floating IP that this host relays for an endpoint there --> EXIT
               an answer from a port that this host publishes for an endpoint there --> EXIT
               BFD --> PEERS
               all else --> dropped, and shown to the agent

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
from plait.apps.floating_relay import RELAYED_MAC, relayed_here
from plait.apps.switch import OF_ROUTERS_ONLY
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
    at_port,
    from_vtep,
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

_SHOWN_BYTES = ETHERNET_HEADER_BYTES + 40
_NEVER_TUNNELLED = (*OF_ROUTERS_ONLY, ANY_SOLICITATION, ROUTER_SOLICITATION, TO_DHCP_SERVER, DHCPV6)
"""An honest host drops or answers these itself."""


class Permit(NamedTuple):
    """The flow that admits packets from a `source` address with a VNI."""

    vni: int
    source: str
    flow: Flow


def host_flows(lens: Lens, id: str) -> Iterator[Flow | Meter]:
    """Yield the flows for the tunnels from one confined host."""
    confinement = lens.get(Confinement, id)
    if confinement is None or not confinement.mesh_address or id == lens.here_is():
        return
    sender = from_vtep(confinement.mesh_address)
    # Below the flows of probes, and above all others for tunnels.
    yield ClassifyTable.CONFINED_HOST.flow(match(**sender), goto(Table.SCREEN))
    yield ScreenTable.BFD.flow(match(**sender, tun_id=0), goto(Table.PEERS))
    yield from (permit.flow for permit in permits(lens, confinement))
    shown = punt(Punt.SCREENED, _SHOWN_BYTES, note=id.encode(), meter=SCREEN_METER)
    refused = apply(NETWORK.set(UNDERLAY), move("tun_id", LOOKUP.field, 24), shown)
    yield SCREEN_METER
    yield from (
        ScreenTable.NEVER_TUNNELLED.flow(match(**sender, **fields), refused) for fields in _NEVER_TUNNELLED
    )
    yield ScreenTable.REFUSED.flow(match(**sender), refused)


def permits(lens: Lens, confinement: Confinement) -> Iterator[Permit]:
    """Yield all that this host admits from a confined one, which has an address."""
    sender = {**from_vtep(confinement.mesh_address), "vlan_vid": 0}
    kinds = _of_endpoints(lens, confinement), _relayed(lens, confinement), _answers(lens, confinement)
    for vni, source, fields, onward in chain(*kinds):
        admitted = match(**sender, tun_id=vni, **prefix_match(source, "src") | fields)
        yield Permit(vni, source, ScreenTable.GRANTED_SOURCE.flow(admitted, onward))


_Admitted = tuple[int, str, Fields, bytes]
"""A VNI, a source address, further fields, and the instructions."""


def _of_endpoints(lens: Lens, confinement: Confinement) -> Iterator[_Admitted]:
    for network in filter(None, map(lens.network, sorted(confinement.networks))):
        if (grant := grant_in(confinement, network)) is None:
            continue
        for vni, onward in _destinations(lens, network.id):
            yield from ((vni, address, {}, onward) for address in grant.addresses)
        for address in grant.addresses:
            endpoint = lens.endpoint_at(network.id, address) if ":" in address else None
            if endpoint is not None and endpoint.host == confinement.host:
                link_local = str(IPv6Address(link_local_number(mac_number(endpoint.mac))))
                yield network.vni, link_local, {}, transport.arrival(network)


def _destinations(lens: Lens, id: str) -> Iterator[tuple[int, bytes]]:
    """Yield the VNIs with which a network's packets may arrive, each with its instructions."""
    for network in filter(None, map(lens.network, lens.joined(id))):
        if network.physical is None:
            yield network.vni, transport.arrival(network)
    for external in lens.external_networks():
        for router in lens.gateways_to(external.id):
            is_here = router.enabled and router.gateway and lens.here_is() in router.gateway.hosts
            if is_here and any(interface.network == id for interface in lens.served_by(router.id)):
                yield router.vni, gateway_hosts.arrival(router, external)


def _relayed(lens: Lens, confinement: Confinement) -> Iterator[_Admitted]:
    for network in sorted(confinement.networks):
        for id in sorted(lens.members("floating of network", network)):
            if (relayed := relayed_here(lens, id)) is None or relayed.host.name != confinement.host:
                continue
            for router in relayed.routers:
                onward = gateway_hosts.arrival(router, relayed.external)
                yield router.vni, relayed.floating.address, {"eth_dst": RELAYED_MAC}, onward


def _answers(lens: Lens, confinement: Confinement) -> Iterator[_Admitted]:
    """Only an endpoint's host knows the connections of a published port, so these flows are stateless."""
    for external in lens.external_networks():
        for _, publication in sorted(lens.members("publications", external.id).items()):
            assert isinstance(publication, Publication)
            for version in sorted(set(map(version_of, _held_targets(lens, confinement, publication)))):
                if (front := public_address(lens, publication, version)) is None:
                    continue
                for fields in _answers_of(publication, version):
                    answer = fields | {"eth_dst": PUBLISHED_REPLY_MAC}
                    yield external.vni, front.address, answer, transport.arrival(external)


def _held_targets(lens: Lens, confinement: Confinement, publication: Publication) -> Iterator[str]:
    """Yield the addresses of a confined host that a published port forwards to."""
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


def _answers_of(publication: Publication, version: int) -> list[Fields]:
    port = at_port(publication.protocol, "src", publication.number)
    if publication.protocol is Protocol.TCP:
        return [port | {"tcp_flags": flags} for flags in ((TCP_ACK, TCP_ACK), (0, TCP_SYN))]
    # Fragments show no port to the switch, and IPv6's later ones no protocol.
    fragments = FRAGMENT | {"ip_proto": publication.protocol.number}, LATER_FRAGMENT
    return [port, *fragments, ICMP_ERRORS[version][0]]

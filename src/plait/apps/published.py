"""A published port: packets to it, at this host's address outside or a floating one that it has, go to the
endpoint wherever it is.

    here                          ENTER_FIT: the endpoint's address and port, in its own zone
    on another host               ENTER_FIT: into the tunnel as it is, with the external network's VNI
    from the tunnel, there        the same as here; the other host's underlay address is kept as a label, and
                                  answers go back by it (`external.py`)
    in fragments                  the same, once their port is known (`fragments.py`)

So the endpoint sees the client's address, and only its own host knows the connection. Between hosts the
sender's MAC names the published port: hosts may have the same number for different ones. An error about its
answers is sent to a host's address. Only the quoted packet identifies the endpoint, so the agent reads it.
"""

from collections.abc import Iterator
from hashlib import blake2b

from plait.apps import icmp_mtu
from plait.apps.entering import Inside, delivered, going_into, inside
from plait.apps.external import CAME_BY_TUNNEL
from plait.apps.fragments import link_of
from plait.apps.fronts import front_of
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.flow import Flow, flow
from plait.flows.matches import ETH_TYPES, ICMP, version_of
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, LINK, NETWORK
from plait.flows.zones import nat_zone
from plait.model.entities import LiveHost, Network
from plait.model.external import Publication
from plait.model.policy import Protocol
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.internet import PROTO_TCP, PROTO_UDP
from plait.wire.openflow.actions import apply, goto, instructions, move, nat, set_field
from plait.wire.openflow.oxm import Value, match

PROTOCOLS = {Protocol.TCP: PROTO_TCP, Protocol.UDP: PROTO_UDP}
_MARK_BYTES = 5


def publication(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of a port that is published for an endpoint."""
    publication = lens.publication(id)
    if publication is None or publication.port is None:
        return
    external = lens.network(publication.network)
    if external is None or external.physical is None:
        return
    for target in publication.inside:
        port = lens.receiver(publication, target)
        if port is not None and (endpoint := lens.endpoint(port)) is not None and target in endpoint.ips:
            yield from _at_this_host(lens, publication, external, endpoint, target)
            yield from _from_another(lens, publication, external, endpoint, target)


def mark_of(publication: str) -> int:
    """The MAC that stands for a published port between hosts: a digest of its id, locally administered."""
    digest = blake2b(publication.encode(), digest_size=_MARK_BYTES).digest()
    return 0x02 << 8 * _MARK_BYTES | int.from_bytes(digest, "big")


def came_by_tunnel(here: LiveHost) -> bytes:
    """The actions that remember with a connection by which other host it came in."""
    label = move("tun_ipv6_src", "ct_label", 128) if here.vtep_is_v6 else move("tun_src", "ct_label", 32)
    return set_field("ct_mark", CAME_BY_TUNNEL) + label


def asked(publication: Publication) -> tuple[dict[str, Value], dict[str, Value]]:
    """The keywords of `match` for packets to the published port, and for fragments of such."""
    protocol = PROTOCOLS[publication.protocol]
    whole: dict[str, Value] = {"ip_proto": protocol, f"{publication.protocol}_dst": publication.number}
    return whole, {**LINK.is_(link_of(protocol, publication.number))}


def forwarded(external: Network, mark: int, version: int) -> dict[str, Value]:
    """Return the keywords of `match` for packets from another host, with the mark of their receiver."""
    eth_type = ETH_TYPES[version]
    return {**NETWORK.is_(external.vni), **FROM_TUNNEL.is_(1), "eth_src": mark, "eth_type": eth_type}


def _at_this_host(
    lens: Lens, publication: Publication, external: Network, endpoint: ResolvedEndpoint, target: str
) -> Iterator[Flow]:
    front = front_of(lens, publication, version_of(target))
    network = lens.network(endpoint.network)
    if front is None or network is None:
        return
    if endpoint.ofport is not None:
        to = inside(lens, endpoint, target, external)
        if to is None:
            return
        translated = nat("dst", first=packed(target), first_port=publication.target_port)
        fits, way = going_into(lens, network), delivered(to, translated)
    else:
        host = lens.host(endpoint.host or "")
        if host is None:
            return
        # Both MTUs have to be large enough: the tunnel, and the network where it ends.
        fits = going_into(lens, network, at_most_bytes=lens.tunnel_mtu_bytes(external))
        there = apply(
            NETWORK.set(external.vni),
            set_field("eth_src", mark_of(publication.id)),
            tunnel_to(host.vtep),
        )
        way = instructions(there, goto(Table.TRANSPORT))
    to_host = {"eth_dst": mac_number(front.mac), **prefix_match(front.address, "dst")}
    for to_port in asked(publication):
        entering = match(**NETWORK.is_(external.vni), **to_host, **to_port)
        yield flow(Table.ENTER, 200, entering, instructions(apply(fits), goto(Table.ENTER_FIT)))
        fitting = match(**NETWORK.is_(network.vni), **to_host, **to_port)
        yield flow(Table.ENTER_FIT, 200, fitting, way)


def _from_another(
    lens: Lens, publication: Publication, external: Network, endpoint: ResolvedEndpoint, target: str
) -> Iterator[Flow]:
    to = inside(lens, endpoint, target, external)
    here = lens.here()
    if to is None or here is None:
        return
    if publication.host != here.name:
        translated = nat("dst", first=packed(target), first_port=publication.target_port)
        came = match(**forwarded(external, mark_of(publication.id), to.gateway.version))
        yield flow(Table.ENTER, 290, came, goto(Table.ENTER_FIT))
        yield flow(Table.ENTER_FIT, 290, came, delivered(to, translated, came_by_tunnel(here)))
    yield from errors(external, to, mark_of(publication.id), publication.protocol)


def errors(external: Network, to: Inside, mark: int, protocol: Protocol) -> Iterator[Flow]:
    """Deliver errors about answers of an endpoint here, which the host that received them has found."""
    of_port = {**NETWORK.is_(external.vni), "eth_src": mark}
    error = match(**of_port, **ICMP[to.gateway.version])
    yield flow(Table.ENTER, 300, error, goto(Table.ENTER_FIT))
    if to.gateway.version == 6 and protocol is Protocol.UDP:
        yield from icmp_mtu.entering(of_port, nat_zone(to.ofport), is_published=True)
    # A Linux kernel translates an error about answers only with `commit`. No connection comes of an error.
    yield flow(Table.ENTER_FIT, 300, error, delivered(to, nat()))

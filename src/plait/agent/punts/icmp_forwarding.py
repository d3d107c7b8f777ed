"""ICMP errors that flows can't forward alone: those for published ports, and those with an MTU.

An error about the answers of a published port is sent to the host's address, but meant for the endpoint.
Only the quoted packet identifies the connection, and flows can't match on it. So the switch sends these
errors to the agent, which sends them on like packets to the published port. The host that tracks the
connection checks whether it exists: the endpoint's host, or for a published service this one.
"""

from ipaddress import ip_address

from plait.agent.engine import Engine
from plait.agent.punts.dispatch import Onward, Punted
from plait.apps.floating_ips import public_address
from plait.apps.published import mark_of
from plait.flows.actions import tunnel_to
from plait.flows.pipeline import Table
from plait.flows.registers import (
    FROM_TUNNEL,
    HAS_ICMP_MTU,
    ICMP_MTU,
    NAT_ZONE,
    NETWORK,
    NEXT_HOP_V6,
    OUT_PORT,
    ROUTER,
    SERVICE,
)
from plait.flows.zones import LAST_PORT, nat_zone
from plait.model.entities import LiveHost, Network
from plait.model.external import Publication
from plait.model.policy import Protocol
from plait.model.view.indexes import number_outside
from plait.model.view.lens import Lens
from plait.model.view.records import Number, ResolvedEndpoint
from plait.model.view.view import SERVICE as SERVICE_NUMBERS
from plait.model.view.view import SHARED_ZONE
from plait.wire.errors import MalformedMessage
from plait.wire.icmp import reported_mtu_bytes, with_mtu
from plait.wire.icmp_quote import quote
from plait.wire.openflow.actions import ct, resubmit, set_field

_VERSIONS = {4: 4, 16: 6}
"""IP versions by the bytes of an address."""
_PUBLISHED = {each.number: each for each in (Protocol.TCP, Protocol.UDP)}


class PublishedErrors:
    """Forwards ICMP errors to the endpoints behind published ports."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def forward(self, punted: Punted) -> Onward | None:
        """Return the error to forward; None where nothing is published. Raises MalformedMessage."""
        about = quote(punted.frame)
        view = self._engine.view
        network = next((each for each in view.all(Network) if each.vni == punted.vni), None)
        protocol = _PUBLISHED.get(about.protocol)
        if network is None or protocol is None:
            return None
        published = view.members(*number_outside(network.id, protocol, about.source_port))
        for each in published.values():
            if isinstance(each, Publication) and self._is_at(each, about.source):
                if each.service is not None:
                    return self._to_a_backend(punted, each)
                ports = (view.receiver(each, inside) for inside in each.inside)
                if (endpoint := view.endpoint(next(filter(None, ports), ""))) is not None:
                    return self._onward(punted, each, endpoint)
        return None

    def _is_at(self, publication: Publication, address: bytes) -> bool:
        """Whether this host publishes it at that address."""
        front = public_address(Lens(self._engine.view), publication, _VERSIONS[len(address)])
        return front is not None and ip_address(front.address).packed == address

    def _onward(self, punted: Punted, publication: Publication, endpoint: ResolvedEndpoint) -> Onward | None:
        as_published = NETWORK.set(punted.vni) + set_field("eth_src", mark_of(publication.id))
        if endpoint.ofport is not None:
            return Onward(punted.frame, as_published + resubmit(Table.ENTER))
        host = self._engine.view.get(LiveHost, endpoint.host or "")
        if host is None:
            return None
        return Onward(punted.frame, as_published + tunnel_to(host.vtep) + resubmit(Table.TRANSPORT))

    def _to_a_backend(self, punted: Punted, publication: Publication) -> Onward | None:
        """Send the error to the backend that the mark of its connection names."""
        view = self._engine.view
        port = f"{publication.service}/{publication.protocol}/{publication.target_port}"
        number = view.get(Number, f"{SERVICE_NUMBERS}/{port}")
        zone = view.get(Number, f"{SHARED_ZONE}/published/{publication.network}")
        if number is None or zone is None:
            return None
        way = NETWORK.set(punted.vni) + SERVICE.set(number.number) + _with_mtu(punted.frame)
        return Onward(punted.frame, way + ct(zone=zone.number, table=Table.ENTER_BACKEND))


def _with_mtu(frame: bytes) -> bytes:
    """Note the error's MTU before it is translated (`note_mtu`)."""
    try:
        return ICMP_MTU.set(HAS_ICMP_MTU | min(reported_mtu_bytes(frame), 0xFFFF))
    except MalformedMessage:
        return b""


def note_mtu(punted: Punted) -> Onward:
    """Note an IPv6 error's MTU, and send the error on to its translation. Raises MalformedMessage.

    The tracker may change the MTU inside the packet (`apps/nat_exceptions.py`). So the agent notes it in a
    register before the first translation, and writes it into the packet after the last.
    """
    # 16 bits hold the size of every IPv6 packet but a jumbogram.
    noted = ICMP_MTU.set(HAS_ICMP_MTU | min(reported_mtu_bytes(punted.frame), 0xFFFF))
    way = NETWORK.set(punted.vni)
    if punted.table != Table.EXIT:
        return Onward(punted.frame, noted + way + resubmit(punted.table))
    way += ROUTER.set(punted.router)
    if punted.ofport > LAST_PORT:
        return Onward(punted.frame, noted + way + FROM_TUNNEL.set(1) + resubmit(punted.table))
    way += NAT_ZONE.set(nat_zone(punted.ofport))
    return Onward(punted.frame, noted + way + resubmit(punted.table), in_port=punted.ofport)


def restore_mtu(punted: Punted) -> Onward:
    """Write the MTU back into the error, and send it on to its receiver. Raises MalformedMessage."""
    way = NETWORK.set(punted.vni) + ROUTER.set(punted.router)
    way += NEXT_HOP_V6.set(punted.next_hop_v6) + OUT_PORT.set(punted.out_port)
    return Onward(with_mtu(punted.frame, punted.icmp_mtu_bytes), way + resubmit(punted.table))

"""ICMP that flows can't forward alone: errors for published ports, errors with an MTU, and some pings.

An error about the answers of a published port is sent to the host's address, but meant for the endpoint.
Only the quoted packet identifies the connection, and flows can't match on it. So the switch sends these
errors to the agent, which sends them on like packets to the published port. The host that tracks the
connection checks whether it exists: the endpoint's host, or for a published service this one.
"""

from collections.abc import Iterable
from hashlib import blake2b
from ipaddress import ip_address
from itertools import count
from random import randrange

from plait.agent.engine import Engine
from plait.agent.punts.dispatch import Onward, Punted
from plait.apps.floating_ips import public_address
from plait.apps.nat_exceptions import RENUMBERED
from plait.apps.published import marker_mac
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
from plait.model.routing.external import HostSnatAddresses, Publication
from plait.model.routing.routers import Router
from plait.model.security.policy import Protocol
from plait.model.view.indexes import number_outside
from plait.model.view.lens import Lens
from plait.model.view.records import Number, ResolvedEndpoint
from plait.model.view.view import SERVICE as SERVICE_NUMBERS
from plait.model.view.view import SHARED_ZONE, View
from plait.wire.errors import MalformedMessage
from plait.wire.fragment import in_fragments
from plait.wire.icmp import reported_mtu_bytes, with_mtu
from plait.wire.icmp_echo import identifier, reply, with_identifier
from plait.wire.icmp_quote import quote
from plait.wire.internet import ETH_IPV6
from plait.wire.openflow.actions import ct, nat, resubmit, set_field

_VERSIONS = {4: 4, 16: 6}
"""IP versions by the bytes of an address."""
_PUBLISHED = {protocol.number: protocol for protocol in (Protocol.TCP, Protocol.UDP)}
_ADDRESSES = {True: slice(22, 54), False: slice(26, 34)}
"""Sender and receiver in a frame, by whether it is of IPv6."""


def forward_published_error(view: View, punted: Punted) -> Onward | None:
    """Return the error to forward; None where nothing is published. Raises MalformedMessage."""
    about = quote(punted.frame)
    network = next((network for network in view.all(Network) if network.vni == punted.vni), None)
    protocol = _PUBLISHED.get(about.protocol)
    if network is None or protocol is None:
        return None
    published = view.members(*number_outside(network.id, protocol, about.source_port))
    for publication in published.values():
        if isinstance(publication, Publication) and _is_published_at(view, publication, about.source):
            if publication.service is not None:
                return _to_a_backend(view, punted, publication)
            ports = (view.receiver(publication, inside) for inside in publication.inside)
            if (endpoint := view.endpoint(next(filter(None, ports), ""))) is not None:
                return _to_endpoint(view, punted, publication, endpoint)
    return None


def _is_published_at(view: View, publication: Publication, address: bytes) -> bool:
    """Whether this host publishes it at that address."""
    front = public_address(Lens(view), publication, _VERSIONS[len(address)])
    return front is not None and ip_address(front.address).packed == address


def _to_endpoint(
    view: View, punted: Punted, publication: Publication, endpoint: ResolvedEndpoint
) -> Onward | None:
    as_published = NETWORK.set(punted.vni) + set_field("eth_src", marker_mac(publication.id))
    if endpoint.ofport is not None:
        return Onward(punted.frame, as_published + resubmit(Table.ENTER))
    host = view.get(LiveHost, endpoint.host or "")
    if host is None:
        return None
    return Onward(punted.frame, as_published + tunnel_to(host.vtep) + resubmit(Table.TRANSPORT))


def _to_a_backend(view: View, punted: Punted, publication: Publication) -> Onward | None:
    """Send the error to the backend that the mark of its connection names."""
    port = f"{publication.service}/{publication.protocol}/{publication.target_port}"
    number = view.get(Number, f"{SERVICE_NUMBERS}/{port}")
    zone = view.get(Number, f"{SHARED_ZONE}/published/{publication.network}")
    if number is None or zone is None:
        return None
    actions = NETWORK.set(punted.vni) + SERVICE.set(number.number) + _with_mtu(punted.frame)
    return Onward(punted.frame, actions + ct(zone=zone.number, table=Table.ENTER_BACKEND))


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
    actions = NETWORK.set(punted.vni)
    if punted.table != Table.EXIT:
        return Onward(punted.frame, noted + actions + resubmit(punted.table))
    actions += ROUTER.set(punted.router)
    if punted.ofport > LAST_PORT:
        return Onward(punted.frame, noted + actions + FROM_TUNNEL.set(1) + resubmit(punted.table))
    actions += NAT_ZONE.set(nat_zone(punted.ofport))
    return Onward(punted.frame, noted + actions + resubmit(punted.table), in_port=punted.ofport)


def restore_mtu(punted: Punted) -> Onward:
    """Write the MTU back into the error, and send it on to its receiver. Raises MalformedMessage."""
    actions = NETWORK.set(punted.vni) + ROUTER.set(punted.router)
    actions += NEXT_HOP_V6.set(punted.next_hop_v6) + OUT_PORT.set(punted.out_port)
    return Onward(with_mtu(punted.frame, punted.icmp_mtu_bytes), actions + resubmit(punted.table))


class Pings:
    """Renumbers pings whose identifier is taken, and restores it in their replies.

    Two pings may have one number, go to one address outside, and leave with one that many endpoints share.
    The connection tracker translates addresses of pings, never their numbers, so the second one can't leave
    (`apps/nat_exceptions.py`). It leaves with another number, which the agent gives it. Which one it had is
    kept with the connection, as its mark, so nothing is to be remembered here.

    Others are for a router or a service, and larger than one packet (`apps/router_rules.py`).
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        # Not from the same one on after a restart: fragments may still be waiting.
        self._datagrams = count(randrange(1 << 16))

    def renumber(self, punted: Punted) -> Onward | None:
        """Return a ping whose identifier is taken, with another one. Raises MalformedMessage."""
        is_v6 = int.from_bytes(punted.frame[12:14], "big") == ETH_IPV6
        zone, addresses = self._snat_zone(punted)
        address = next((address for address in addresses if (":" in address) == is_v6), None)
        if zone is None or address is None:
            return None
        ping_id = identifier(punted.frame)
        # The same for all of a ping's packets. If that one is taken as well, the packet comes here again.
        ping_key = punted.frame[_ADDRESSES[is_v6]] + ping_id.to_bytes(2, "big")
        other = int.from_bytes(blake2b(ping_key, digest_size=2).digest(), "big")
        translated = ct(
            set_field("ct_mark", RENUMBERED | ping_id),
            nat("src", first=ip_address(address).packed),
            commit=True,
            zone=zone.number,
            table=Table.LEAVE,
        )
        actions = NETWORK.set(punted.vni) + ROUTER.set(punted.router)
        return Onward(with_identifier(punted.frame, other), actions + translated)

    def number_back(self, punted: Punted) -> Onward:
        """An answer, with the number that was asked with. Raises MalformedMessage."""
        frame = with_identifier(punted.frame, punted.ct_mark & 0xFFFF)
        actions = NETWORK.set(punted.vni) + ROUTER.set(punted.router)
        return Onward(frame, actions + resubmit(Table.ENTER_BACKEND))

    def answer_large(self, punted: Punted) -> tuple[bytes, ...]:
        """Return the answer to a ping, in as many fragments as it takes. Raises MalformedMessage."""
        view = self._engine.view
        port = punted.sender(view)
        network = None if port is None else view.get(Network, port.network)
        mtu_bytes = None if network is None else view.mtu_bytes(network)
        if mtu_bytes is None:
            return ()
        return in_fragments(reply(punted.frame), mtu_bytes, next(self._datagrams) & 0xFFFF)

    def _snat_zone(self, punted: Punted) -> tuple[Number | None, Iterable[str]]:
        """The zone of those that share an address, and what they share, of both families."""
        view = self._engine.view
        router = next((router for router in view.all(Router) if router.vni == punted.router), None)
        if router is not None and router.gateway is not None and router.gateway.hosts:
            of_router = (external.address for external in router.gateway.addresses)
            return view.get(Number, f"{SHARED_ZONE}/router/{router.id}"), of_router
        network = next((network for network in view.all(Network) if network.vni == punted.vni), None)
        exit = None if network is None else view.get(HostSnatAddresses, f"{network.id}/{view.host}")
        if network is None or exit is None:
            return None, ()
        return view.get(Number, f"{SHARED_ZONE}/exit/{network.id}"), (snat.address for snat in exit.addresses)

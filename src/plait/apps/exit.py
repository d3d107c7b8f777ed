"""A host's own addresses on an external network: what leaves without an address of its own leaves with these.

RESOLVE        ARP or ND for the address --> ANSWER
ENTER          a ping --> LOCAL; anything else --> ENTER_FIT: by its connection, in the zone of all that
               leave with it --> ENTER_BACKEND: whose it is (`leaving.py`)
EXIT_NEW       an answer of a published port here --> LEAVE
LEAVE          from the address, with its MAC

The same holds for a floating IP whose ports are published, on the gateway hosts that may have it.
"""

from collections.abc import Iterator

from plait.apps import echoes, fragments, icmp_mtu
from plait.apps.external import from_beside, here_too, smallest_mtu_bytes
from plait.apps.resolve import resolve_v4, resolve_v6, watch_sender
from plait.apps.way_out import echo_request, of_address, outside
from plait.flows.address_numbers import ipv4_number, ipv6_number, mac_number
from plait.flows.connection import State
from plait.flows.flow import Flow, flow
from plait.flows.pipeline import Table
from plait.flows.punt import Punt, punt
from plait.flows.registers import NETWORK, OVERSIZE
from plait.model.entities import Network
from plait.model.view.lens import Lens
from plait.wire.internet import ETHERNET_HEADER_BYTES, PROTO_ICMP, PROTO_ICMPV6
from plait.wire.openflow.actions import (
    WHOLE_PACKET,
    apply,
    check_pkt_larger,
    ct,
    dec_ttl,
    goto,
    instructions,
    nat,
    set_field,
)
from plait.wire.openflow.oxm import Value, match

_UNKNOWN = {"ct_state": (State.TRACKED | State.INVALID, State.TRACKED | State.INVALID)}
_ERRORS: dict[int, list[dict[str, Value]]] = {
    4: [{"ip_proto": PROTO_ICMP, "icmpv4_type": each} for each in (3, 11, 12)],
    6: [{"ip_proto": PROTO_ICMPV6, "icmpv6_type": each} for each in (1, 2, 3, 4)],
}
"""Unreachable, time exceeded, parameter problem; the same and too big (RFC 792; RFC 4443, section 2.1)."""
ANSWERING = {"ct_state": (State.TRACKED | State.REPLY, State.TRACKED | State.REPLY)}


def exit(lens: Lens, id: str) -> Iterator[Flow]:
    """This host's addresses on one external network."""
    here = outside(lens, id.partition("/")[0])
    if here is None:
        return
    external, mac = here.network, mac_number(here.exit.mac)
    zone = lens.shared_zone(f"exit/{external.id}")
    for each in here.exit.addresses:
        yield from answered(external.vni, each.address, mac)
        yield from shared(lens, external, each.address, mac, zone)
        if zone is not None:
            yield from echoes.of_exit(external, 6 if ":" in each.address else 4)


def shared(lens: Lens, external: Network, address: str, mac: int, zone: int | None) -> Iterator[Flow]:
    """An external address that many endpoints share: connections enter by `zone` or published ports."""
    mtu_bytes = smallest_mtu_bytes(lens, external)
    fits = _check(mtu_bytes)
    to = {**NETWORK.is_(external.vni), "eth_dst": mac, **of_address(address, "dst")}
    source = {**NETWORK.is_(external.vni), **of_address(address, "src")}
    yield here_too(external, of_address(address, "dst"), mac)
    yield from from_beside(lens, external, of_address(address, "dst"), mac)
    version = 6 if ":" in address else 4
    yield flow(Table.ENTER, 150, match(**to, **echo_request(version)), goto(Table.LOCAL))
    yield flow(Table.ENTER, 100, match(**to), instructions(apply(fits), goto(Table.ENTER_FIT)))
    if zone is not None:
        yield from icmp_mtu.entering(to, zone, fits)
        # Their network is known only with their port, and then it is too late for an ICMP error.
        fits_anywhere = _check(min(mtu_bytes, lens.tunnel_mtu_bytes(external) or mtu_bytes))
        yield from fragments.entering(to, fits_anywhere, is_published=lens.publishes(external.id))
        known = apply(dec_ttl(), ct(nat(), zone=zone, table=Table.ENTER_BACKEND))
        yield flow(Table.ENTER_FIT, 100, match(**to), known)
        for error in _ERRORS[version]:
            # It may be about what a published port answered.
            unknown = match(**to, **error, **_UNKNOWN)
            yield flow(Table.ENTER_BACKEND, 50, unknown, apply(punt(Punt.PUBLISHED_ERROR, WHOLE_PACKET)))
    yield flow(Table.EXIT_NEW, 200, match(**source, **ANSWERING), goto(Table.LEAVE))
    yield leaving(source, mac)


def _check(mtu_bytes: int) -> bytes:
    return check_pkt_larger(mtu_bytes + ETHERNET_HEADER_BYTES, OVERSIZE.field, OVERSIZE.offset)


def leaving(source: dict[str, Value], mac: int, *, bounded: bytes = b"") -> Flow:
    """Return LEAVE's flow for packets from `source`: out, with this MAC, within their limit (`qos.py`)."""
    with_mac = instructions(bounded, apply(set_field("eth_src", mac)), goto(Table.OUTSIDE))
    return flow(Table.LEAVE, 100, match(**source), with_mac)


def answered(vni: int, address: str, mac: int) -> Iterator[Flow]:
    """Answer ARP requests and solicitations from an external network for an address of this host."""
    answer = instructions(apply(set_field("eth_dst", mac)), goto(Table.ANSWER))
    if ":" in address:
        yield from resolve_v6(vni, ipv6_number(address), mac, answer, here=False)
    else:
        yield from resolve_v4(vni, ipv4_number(address), mac, answer, here=False)
        yield watch_sender(vni, ipv4_number(address))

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
from plait.apps.resolve import answering, watch_sender
from plait.apps.way_out import outside
from plait.flows.actions import answer_with, check_mtu, to_agent
from plait.flows.address_numbers import ipv4_number, mac_number, prefix_match
from plait.flows.flow import Flow, flow
from plait.flows.matches import ANSWERING, ECHO_REQUESTS, ICMP_ERRORS, INVALID, version_of
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK
from plait.model.entities import Network
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import (
    apply,
    ct,
    dec_ttl,
    goto,
    instructions,
    nat,
    set_field,
)
from plait.wire.openflow.oxm import Value, match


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
            yield from echoes.of_exit(external, version_of(each.address))


def shared(lens: Lens, external: Network, address: str, mac: int, zone: int | None) -> Iterator[Flow]:
    """An external address that many endpoints share: connections enter by `zone` or published ports."""
    mtu_bytes = smallest_mtu_bytes(lens, external)
    fits = check_mtu(mtu_bytes)
    to = {**NETWORK.is_(external.vni), "eth_dst": mac, **prefix_match(address, "dst")}
    source = {**NETWORK.is_(external.vni), **prefix_match(address, "src")}
    yield here_too(external, prefix_match(address, "dst"), mac)
    yield from from_beside(lens, external, prefix_match(address, "dst"), mac)
    version = version_of(address)
    yield flow(Table.ENTER, 150, match(**to | ECHO_REQUESTS[version]), goto(Table.LOCAL))
    yield flow(Table.ENTER, 100, match(**to), instructions(apply(fits), goto(Table.ENTER_FIT)))
    if zone is not None:
        yield from icmp_mtu.entering(to, zone, fits)
        # Their network is known only with their port, and then it is too late for an ICMP error.
        fits_anywhere = check_mtu(min(mtu_bytes, lens.tunnel_mtu_bytes(external) or mtu_bytes))
        yield from fragments.entering(to, fits_anywhere, is_published=lens.publishes(external.id))
        known = apply(dec_ttl(), ct(nat(), zone=zone, table=Table.ENTER_BACKEND))
        yield flow(Table.ENTER_FIT, 100, match(**to), known)
        for error in ICMP_ERRORS[version]:
            # It may be about what a published port answered.
            unknown = match(**to | error, **INVALID)
            yield flow(Table.ENTER_BACKEND, 50, unknown, to_agent(Punt.PUBLISHED_ERROR))
    yield flow(Table.EXIT_NEW, 200, match(**source, **ANSWERING), goto(Table.LEAVE))
    yield leaving(source, mac)


def leaving(source: dict[str, Value], mac: int, *, bounded: bytes = b"") -> Flow:
    """Return LEAVE's flow for packets from `source`: out, with this MAC, within their limit (`qos.py`)."""
    with_mac = instructions(bounded, apply(set_field("eth_src", mac)), goto(Table.OUTSIDE))
    return flow(Table.LEAVE, 100, match(**source), with_mac)


def answered(vni: int, address: str, mac: int) -> Iterator[Flow]:
    """Answer ARP requests and solicitations from an external network for an address of this host."""
    yield answering(vni, address, answer_with(mac))
    if ":" not in address:
        yield watch_sender(vni, ipv4_number(address))

"""A floating IP whose ports are forwarded to several endpoints: the router's gateway hosts have it.

On each gateway host    as a host's SNAT address (`exit.py`); published ports are forwarded (`published.py`)
On the first that lives    RESOLVE: ARP or ND for it --> ANSWER

So another host takes over when that one is gone, as with the router's own addresses (`gateway_hosts.py`).
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.apps.exit import answered, shared
from plait.apps.gateway_hosts import answers
from plait.apps.way_out import outside
from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow
from plait.model.entities import Network
from plait.model.external import FloatingAddress, Publication
from plait.model.view.lens import Lens


class Front(NamedTuple):
    """An address outside, and its MAC, of which ports may be published at this host."""

    address: str
    mac: str


def floating(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of a floating IP, if this is a gateway host of its router."""
    floating = lens.floating(id)
    external = None if floating is None else external_of(lens, floating)
    if floating is None or external is None:
        return
    mac = mac_number(floating.mac)
    if has_it(lens, floating):
        yield from answered(external.vni, floating.address, mac)
    zone = lens.shared_zone(f"router/{floating.router}")
    yield from shared(lens, external, floating.address, mac, zone)


def has_it(lens: Lens, floating: FloatingAddress) -> bool:
    """Whether this is the first of the router's gateway hosts that lives."""
    router = None if floating.router is None else lens.router(floating.router)
    external = external_of(lens, floating)
    if router is None or router.gateway is None or external is None:
        return False
    return answers(lens, router.gateway, external)


def front_of(lens: Lens, publication: Publication, version: int) -> Front | None:
    """Return the address of a family at which this host publishes a port; None: it does not."""
    if publication.floating is not None:
        floating = lens.floating(publication.floating)
        if floating is None or external_of(lens, floating) is None:
            return None
        is_alike = (":" in floating.address) == (version == 6)
        return Front(floating.address, floating.mac) if is_alike else None
    here = outside(lens, publication.network)
    address = None if here is None else here.exit.address(version)
    if here is None or address is None or publication.host not in (None, here.exit.host):
        return None
    return Front(address, here.exit.mac)


def external_of(lens: Lens, floating: FloatingAddress) -> Network | None:
    """Its network, if this is a gateway host of its router with an uplink there."""
    router = None if floating.router is None else lens.router(floating.router)
    external = lens.network(floating.network)
    if router is None or router.gateway is None or external is None:
        return None
    is_here = lens.here_is() in router.gateway.hosts and router.gateway.network == external.id
    return external if is_here and lens.uplink(external) is not None else None

"""The place of each MAC: a port of this host, or a tunnel. The table drops packets to unknown MACs.

Only ports that ask for those get them (`flooding.py`).

An endpoint may have several MACs: its port's, and those of machines behind a bridge in it.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache
from itertools import product

from plait.apps.tracking import UNFILTERED, filter_of, ingress_policy_actions, receiver
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow
from plait.flows.matches import IP_TYPES, UNICAST
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK
from plait.flows.tables.switching import L2Table
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, goto, instructions
from plait.wire.openflow.oxm import match, match_by

_TO_RESTORE = goto(Table.RESTORE)
_TO_TRANSPORT = goto(Table.TRANSPORT)


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows to one endpoint."""
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.is_bare_metal:
        return
    network = lens.network(endpoint.network)
    if network is None:
        return
    macs = dict.fromkeys((endpoint.mac, *dict(endpoint.macs).values()))
    if endpoint.ofport is None:
        if network.physical is not None:
            return  # It is on the wire: see `physical.py`.
        host = lens.host(endpoint.host or "")
        if host is not None:
            way = _way_to(host.vtep)
            for mac in macs:
                yield L2Table.ENDPOINT.flow(_destinations(network.vni)(mac_number(mac)), way)
        return
    destinations = [{**NETWORK.is_(network.vni), "eth_dst": mac_number(mac)} for mac in macs]
    yield unknown_destination(endpoint.ofport)
    filter = filter_of(lens, endpoint)
    if filter == UNFILTERED:
        way = instructions(apply(receiver(endpoint.ofport)), _TO_RESTORE)
        yield from (L2Table.ENDPOINT.flow(match(**each), way) for each in destinations)
    elif filter is not None:
        # Above the flow of a port that is not filtered, which may stand for a moment beside it.
        # Only IP reaches a filtered port: ARP is answered on the sender's host.
        way = apply(ingress_policy_actions(endpoint.ofport, filter))
        for each, eth_type in product(destinations, IP_TYPES):
            yield L2Table.FILTERED_ENDPOINT.flow(match(**each, eth_type=eth_type), way)


@lru_cache(maxsize=4096)
def _destinations(vni: int) -> Callable[[int], bytes]:
    """Return the match of a network's packets, by their destination MAC."""
    return match_by("eth_dst", **NETWORK.is_(vni))


@lru_cache(maxsize=4096)
def _way_to(vtep: str) -> bytes:
    """Return the instructions that all endpoints of a host share."""
    return instructions(apply(tunnel_to(vtep)), _TO_TRANSPORT)


def ways(vni: int, mac: str) -> tuple[bytes, ...]:
    """The keys of all flows that could forward to a MAC of a network, wherever that lives."""
    destination = {**NETWORK.is_(vni), "eth_dst": mac_number(mac)}
    filtered = (L2Table.FILTERED_ENDPOINT.key(match(**destination, eth_type=each)) for each in IP_TYPES)
    return L2Table.ENDPOINT.key(match(**destination)), *filtered


def unknown_destination(port: int) -> Flow:
    """Unicast of a port to an unknown MAC: dropped and counted."""
    return L2Table.UNKNOWN_MAC.flow(match(in_port=port, **UNICAST), b"")

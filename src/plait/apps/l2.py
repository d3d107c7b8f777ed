"""L2 forwarding: a destination MAC selects a local port, or the tunnel to another host.

Frames to unknown MACs are dropped, unless a port accepts all frames (`flooding.py`). An endpoint may have
several MACs: its port's, and those of machines behind a bridge inside the endpoint.
"""

from collections.abc import Callable, Iterator
from itertools import product

from plait.apps.tracking import UNFILTERED, filter_of, ingress_policy_actions, receiver_actions
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import mac_number
from plait.flows.flow import Flow
from plait.flows.matches import IP_TYPES, UNICAST
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK
from plait.flows.tables.switching import L2Table
from plait.model.recent import memo
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, goto, instructions
from plait.wire.openflow.oxm import match, match_by

_TO_RESTORE = goto(Table.RESTORE)
_TO_TRANSPORT = goto(Table.TRANSPORT)


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that forward frames for an endpoint's MACs to its local port, or tunnel them.

    A filtered local port receives only IP, which must pass its ingress rules. For a local port, one more flow
    drops and counts the unicast that it sends to unknown MACs. There are no flows for a bare-metal machine,
    or for a remote endpoint that is on a physical network or whose host is unknown.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None or endpoint.is_bare_metal:
        return
    network = lens.network(endpoint.network)
    if network is None:
        return
    macs = dict.fromkeys((endpoint.mac, *dict(endpoint.macs).values()))
    if endpoint.ofport is None:
        if network.physical is not None:
            return  # A remote endpoint on a physical network is reached by the uplink (`physical.py`).
        host = lens.host(endpoint.host or "")
        if host is not None:
            forwarding = _tunnel_instructions(host.vtep)
            for mac in macs:
                yield L2Table.ENDPOINT.flow(_destination_matcher(network.vni)(mac_number(mac)), forwarding)
        return
    destinations = [{**NETWORK.is_(network.vni), "eth_dst": mac_number(mac)} for mac in macs]
    yield unknown_mac_flow(endpoint.ofport)
    filter = filter_of(lens, endpoint)
    if filter == UNFILTERED:
        forwarding = instructions(apply(receiver_actions(endpoint.ofport)), _TO_RESTORE)
        yield from (L2Table.ENDPOINT.flow(match(**destination), forwarding) for destination in destinations)
    elif filter is not None:
        # FILTERED_ENDPOINT outranks ENDPOINT, because both flows may be installed for a moment.
        # Only IP reaches a filtered port: ARP is answered on the sender's host.
        forwarding = apply(ingress_policy_actions(endpoint.ofport, filter))
        for destination, eth_type in product(destinations, IP_TYPES):
            yield L2Table.FILTERED_ENDPOINT.flow(match(**destination, eth_type=eth_type), forwarding)


@memo(4096)
def _destination_matcher(vni: int) -> Callable[[int], bytes]:
    """Return a function that encodes the match for a destination MAC in the network `vni`."""
    return match_by("eth_dst", **NETWORK.is_(vni))


@memo(4096)
def _tunnel_instructions(vtep: str) -> bytes:
    """Return the instructions that tunnel a frame to the host whose tunnel address is `vtep`.

    They are cached, because the flows of all endpoints on that host use the same instructions.
    """
    return instructions(apply(tunnel_to(vtep)), _TO_TRANSPORT)


def forwarding_keys(vni: int, mac: str) -> tuple[bytes, ...]:
    """Return the keys (table, priority and match) of the flows in L2 that an endpoint with `mac` may have.

    One is for a remote endpoint or an unfiltered local port, and one for each IP version of a filtered local
    port. The agent looks these keys up to check whether an endpoint of the network `vni` has the MAC.
    """
    destination = {**NETWORK.is_(vni), "eth_dst": mac_number(mac)}
    filtered = (
        L2Table.FILTERED_ENDPOINT.key(match(**destination, eth_type=eth_type)) for eth_type in IP_TYPES
    )
    return L2Table.ENDPOINT.key(match(**destination)), *filtered


def unknown_mac_flow(ofport: int) -> Flow:
    """Return the flow that drops and counts a local port's unicast to unknown MACs."""
    return L2Table.UNKNOWN_MAC.flow(match(in_port=ofport, **UNICAST), b"")

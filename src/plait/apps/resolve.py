"""The ARP and ND responder: every address of a network is known, so the sender's own host replies.

    request for an endpoint's address --> its MAC is written to eth_dst --> the table ANSWER builds the reply
    request for an unknown address    --> the agent holds it, and reinjects it once a flow can answer it
    request for the sender's address  --> drop, so that probes (RFC 5227) and DAD (RFC 4862, 5.4) succeed

All addresses share the large flows of ANSWER, so an address takes 32 bytes of instructions instead of 208.
This matters because addresses make up half of a host's flows.

Routers and load balancers send no ARP or ND requests for endpoints, because the table NEIGHBOUR has the MAC
of every endpoint's address.
"""

from collections.abc import Callable, Iterator

from plait.flows.actions import to_agent
from plait.flows.address_numbers import ipv4_number, ipv6_number, link_local_number, mac_number
from plait.flows.flow import Flow
from plait.flows.matches import ARP_REQUEST, ETH_TYPES, SOLICITATION, request_for
from plait.flows.pipeline import Table
from plait.flows.priority import Priority
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK, NEXT_HOP, NEXT_HOP_V6, POLICY
from plait.flows.tables.local_replies import ResolveTable
from plait.flows.tables.routing import NeighbourTable
from plait.model.networks.flooding import FRAMES
from plait.model.recent import memo
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, goto, instructions, set_field
from plait.wire.openflow.oxm import match, match_by

_TO_ANSWER = goto(Table.ANSWER)
_TO_L2 = goto(Table.L2)
_PLACEHOLDER_MAC = b"\xfe" * 6
_REPLY_TEMPLATE = (apply(set_field("eth_dst", _PLACEHOLDER_MAC)) + _TO_ANSWER).split(_PLACEHOLDER_MAC)


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that answer ARP and ND requests for the addresses of a local or remote endpoint.

    Each address in `endpoint.ips` is answered with the MAC that uses it, and so is the link-local address of
    each MAC that uses IPv6. If the endpoint's port accepts all frames, unfiltered senders' requests for
    `endpoint.ips` go to L2 instead, so that the address's present owner replies.

    There are no flows while the endpoint's host is unknown. On a physical network only the endpoint's own
    host answers, and no host answers for a bare-metal machine.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None:
        return
    network = lens.network(endpoint.network)
    if network is None or (endpoint.host is not None and lens.host(endpoint.host) is None):
        return
    is_local = endpoint.ofport is not None
    if network.physical is not None and (not is_local or endpoint.is_bare_metal):
        return  # The endpoint's own host, or the bare-metal machine, replies on the physical network.
    ipv6_macs: set[int] = set()
    ipv6_addresses: set[int] = set()
    for address in endpoint.ips:
        mac = mac_number(endpoint.mac_of(address))
        reply = _reply_instructions(mac)
        if ":" in address:
            ipv6_macs.add(mac)
            ipv6_addresses.add(number := ipv6_number(address))
            yield from _resolve_v6(network.vni, number, mac, reply, is_local=is_local)
        else:
            yield from _resolve_v4(network.vni, ipv4_number(address), mac, reply, is_local=is_local)
    for mac in sorted(ipv6_macs):
        if (number := link_local_number(mac)) not in ipv6_addresses:
            yield from _resolve_v6(network.vni, number, mac, _reply_instructions(mac), is_local=is_local)
    for address in dict.fromkeys(endpoint.ips) if FRAMES in endpoint.multicast else ():
        # Behind a port that accepts all frames, any machine may have the address by now. So the real owner
        # replies to senders without security groups, which are the only ones that can receive its ARP.
        unfiltered = match(**NETWORK.is_(network.vni), **POLICY.is_(0), **request_for(address))
        yield ResolveTable.BEHIND_OPEN_PORT.flow(unfiltered, _TO_L2)


def _reply_instructions(mac: int) -> bytes:
    """Return the instructions that answer an ARP or ND request with `mac`.

    They store the MAC in `eth_dst`, and go to the table ANSWER, which turns the request into the reply.
    """
    return mac.to_bytes(6, "big").join(_REPLY_TEMPLATE)


def _resolve_v4(vni: int, address: int, mac: int, reply: bytes, *, is_local: bool) -> Iterator[Flow]:
    """Yield the flow that answers ARP requests for an endpoint's `address` (RFC 826).

    `reply` has the instructions that build the reply. If the endpoint `is_local`, a second flow drops the
    requests for the address from its own `mac`, so that its probes find no false conflict.
    """
    yield ResolveTable.KNOWN_ADDRESS.flow(_arp_request_matcher(vni)(address), reply)
    if is_local:
        probe = match(**NETWORK.is_(vni), **ARP_REQUEST, arp_tpa=address, arp_sha=mac)
        yield ResolveTable.OWN_ADDRESS.flow(probe, b"")


def _resolve_v6(vni: int, address: int, mac: int, reply: bytes, *, is_local: bool) -> Iterator[Flow]:
    """Yield the flow that answers neighbour solicitations for an endpoint's `address` (RFC 4861, 7.2.4).

    `reply` has the instructions that build the reply. If the endpoint `is_local`, a second flow drops the
    solicitations for the address from its own `mac`, so that its duplicate address detection succeeds.
    """
    yield ResolveTable.KNOWN_ADDRESS.flow(_solicitation_matcher(vni)(address), reply)
    if is_local:
        probe = match(**NETWORK.is_(vni), **SOLICITATION, nd_target=address, eth_src=mac)
        yield ResolveTable.OWN_ADDRESS.flow(probe, b"")


def responder_flow(
    vni: int, address: str, reply: bytes, priority: Priority = ResolveTable.KNOWN_ADDRESS
) -> Flow:
    """Return the flow in RESOLVE that answers ARP or ND requests for `address`, such as a router's.

    It matches the requests from any port of the network `vni`. `reply` has the instructions that build the
    reply.
    """
    return priority.flow(match(**NETWORK.is_(vni), **request_for(address)), reply)


def address_conflict_flow(vni: int, address: int, **fields: int) -> Flow:
    """Return the flow that sends ARP requests with the sender address `address` to the agent.

    `address` is an IPv4 address of this host or of a local endpoint, on the physical network `vni`. Such a
    request shows that another machine uses it (RFC 5227, section 2.4). `fields` narrow the match, for example
    to the uplink's `in_port`.
    """
    request = match(**NETWORK.is_(vni), **ARP_REQUEST, arp_spa=address, **fields)
    return ResolveTable.ADDRESS_CONFLICT.flow(request, to_agent(Punt.NEIGHBOUR))


def responder_keys(vni: int, address: str) -> tuple[bytes, ...]:
    """Return the keys (table, priority and match) of the two flows that may answer ARP or ND for `address`.

    One is for a known address, such as an endpoint's or a router's, and one for an address of the host
    services. The agent looks these keys up to check whether the address has a responder in the network `vni`.
    """
    if ":" in address:
        request = _solicitation_matcher(vni)(ipv6_number(address))
    else:
        request = _arp_request_matcher(vni)(ipv4_number(address))
    return ResolveTable.KNOWN_ADDRESS.key(request), ResolveTable.HOST_SERVICES_ADDRESS.key(request)


@memo(4096)
def _arp_request_matcher(vni: int) -> Callable[[int], bytes]:
    """Return a function from a target address to the match for ARP requests for it in network `vni`."""
    return match_by("arp_tpa", **NETWORK.is_(vni), **ARP_REQUEST)


@memo(4096)
def _solicitation_matcher(vni: int) -> Callable[[int], bytes]:
    """Return a function from a target address to the match for ND requests for it in network `vni`."""
    return match_by("nd_target", **NETWORK.is_(vni), **SOLICITATION)


def next_hop_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the static neighbour entries of the local or remote endpoint `id`, one for each address.

    Each flow in NEIGHBOUR matches the routed or load-balanced packets whose next hop is that address, sets
    their destination MAC, and goes to L2. So no ARP or ND is needed. Only the IP versions for which the
    network has a router or a load balancer get flows. There are none while the endpoint's host is unknown, so
    that senders receive an ICMP error.
    """
    endpoint = lens.endpoint(id)
    if endpoint is None:
        return
    versions = lens.served_versions(endpoint.network)
    for interface in lens.interfaces_on(endpoint.network):
        versions.add(interface.version)
    network = lens.network(endpoint.network) if versions else None
    if network is None or (endpoint.host is not None and lens.host(endpoint.host) is None):
        return
    for address in endpoint.ips:
        if ":" not in address and 4 in versions:
            key = next_hop_key(network.vni, 4, ipv4_number(address))
        elif ":" in address and 6 in versions:
            key = next_hop_key(network.vni, 6, ipv6_number(address))
        else:
            continue
        mac = mac_number(endpoint.mac_of(address))
        yield Flow(key, instructions(apply(set_field("eth_dst", mac)), _TO_L2))


def next_hop_key(vni: int, version: int, address: int) -> bytes:
    """Return the key (table, priority and match) of the flow in NEIGHBOUR that sets an endpoint's MAC.

    `address` is the next hop's IP address as an integer, `version` is 4 or 6, and `vni` is its network.
    """
    register = NEXT_HOP if version == 4 else NEXT_HOP_V6
    return NeighbourTable.ENDPOINT.key(
        match(**NETWORK.is_(vni), eth_type=ETH_TYPES[version], **register.is_(address))
    )

"""ARP and ND: every address of a network is known, so the sender's own host answers.

request for an endpoint's address --> put its MAC into eth_dst --> ANSWER turns the packet around
request for an unknown address  --> the agent asks again for the endpoint, once one of `answers` is there
its owner asking for itself (a probe, RFC 5227; DAD, RFC 4862, 5.4) --> drop: no other endpoint has it

All addresses share the large flows of ANSWER, so an address takes 32 bytes of instructions instead of 208.
Addresses are half of a host's flows.

The MAC of every address that a router or a service finds on a network, in place of ARP and ND.
"""

from collections.abc import Callable, Iterator
from functools import lru_cache

from plait.flows.actions import to_agent
from plait.flows.address_numbers import ipv4_number, ipv6_number, link_local_number, mac_number
from plait.flows.flow import Flow
from plait.flows.matches import REQUEST, SOLICITATION, request_for
from plait.flows.pipeline import Table
from plait.flows.priority import Priority
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK, NEXT_HOP, NEXT_HOP_V6, POLICY
from plait.flows.tables.local_replies import ResolveTable
from plait.flows.tables.routing import NeighbourTable
from plait.model.flooding import FRAMES
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, goto, instructions, set_field
from plait.wire.openflow.oxm import match, match_by

_TO_ANSWER = goto(Table.ANSWER)
_TO_L2 = goto(Table.L2)
_ANY_MAC = b"\xfe" * 6
_AROUND_MAC = (apply(set_field("eth_dst", _ANY_MAC)) + _TO_ANSWER).split(_ANY_MAC)


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Answers for every address of an endpoint, here or elsewhere, as long as packets can reach it."""
    endpoint = lens.endpoint(id)
    if endpoint is None:
        return
    network = lens.network(endpoint.network)
    if network is None or (endpoint.host is not None and lens.host(endpoint.host) is None):
        return
    here = endpoint.ofport is not None
    if network.physical is not None and (not here or endpoint.is_bare_metal):
        return  # Its own host answers on the wire, or the machine itself.
    macs: set[int] = set()
    known: set[int] = set()
    for address in endpoint.ips:
        mac = mac_number(endpoint.mac_of(address))
        answer = _answer(mac)
        if ":" in address:
            macs.add(mac)
            known.add(number := ipv6_number(address))
            yield from _resolve_v6(network.vni, number, mac, answer, here=here)
        else:
            yield from _resolve_v4(network.vni, ipv4_number(address), mac, answer, here=here)
    for mac in sorted(macs):
        if (number := link_local_number(mac)) not in known:
            yield from _resolve_v6(network.vni, number, mac, _answer(mac), here=here)
    for address in dict.fromkeys(endpoint.ips) if FRAMES in endpoint.multicast else ():
        # On a plain switch any machine may have the address by now: let it answer those who can receive ARP.
        unfiltered = match(**NETWORK.is_(network.vni), **POLICY.is_(0), **request_for(address))
        yield ResolveTable.BEHIND_OPEN_PORT.flow(unfiltered, _TO_L2)


def _answer(mac: int) -> bytes:
    """Return the instructions that answer with a MAC."""
    return mac.to_bytes(6, "big").join(_AROUND_MAC)


def _resolve_v4(vni: int, address: int, mac: int, answer: bytes, *, here: bool) -> Iterator[Flow]:
    """Requests for `address` (RFC 826) get `answer`, but not those of its owner, if that is `here`."""
    yield ResolveTable.KNOWN_ADDRESS.flow(_requests(vni)(address), answer)
    if here:
        probe = match(**NETWORK.is_(vni), **REQUEST, arp_tpa=address, arp_sha=mac)
        yield ResolveTable.OWN_ADDRESS.flow(probe, b"")


def _resolve_v6(vni: int, address: int, mac: int, answer: bytes, *, here: bool) -> Iterator[Flow]:
    """The same for solicitations (RFC 4861, 7.2.4)."""
    yield ResolveTable.KNOWN_ADDRESS.flow(_solicitations(vni)(address), answer)
    if here:
        probe = match(**NETWORK.is_(vni), **SOLICITATION, nd_target=address, eth_src=mac)
        yield ResolveTable.OWN_ADDRESS.flow(probe, b"")


def responder_flow(
    vni: int, address: str, answer: bytes, priority: Priority = ResolveTable.KNOWN_ADDRESS
) -> Flow:
    """Return the flow that answers for an address which is no endpoint's, such as a router's."""
    return priority.flow(match(**NETWORK.is_(vni), **request_for(address)), answer)


def watch_sender(vni: int, address: int, **more: int) -> Flow:
    """Return the flow that shows the agent ARP requests from an address of this host on a physical network.

    Another machine has that address then (RFC 5227, section 2.4).
    """
    sent = match(**NETWORK.is_(vni), **REQUEST, arp_spa=address, **more)
    return ResolveTable.ADDRESS_CONFLICT.flow(sent, to_agent(Punt.NEIGHBOUR))


def responder_keys(vni: int, address: str) -> tuple[bytes, ...]:
    """Return the keys of all flows that can answer ARP or ND requests for `address` in a network."""
    if ":" in address:
        asked = _solicitations(vni)(ipv6_number(address))
    else:
        asked = _requests(vni)(ipv4_number(address))
    return ResolveTable.KNOWN_ADDRESS.key(asked), ResolveTable.HOST_SERVICES_ADDRESS.key(asked)


@lru_cache(maxsize=4096)
def _requests(vni: int) -> Callable[[int], bytes]:
    """Return the match of a network's ARP requests, by the address that they ask for."""
    return match_by("arp_tpa", **NETWORK.is_(vni), **REQUEST)


@lru_cache(maxsize=4096)
def _solicitations(vni: int) -> Callable[[int], bytes]:
    """Return the same for neighbour solicitations."""
    return match_by("nd_target", **NETWORK.is_(vni), **SOLICITATION)


def next_hop_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """The addresses of an endpoint, of the families that its network has a router or a service for.

    No flows while packets can't reach it, so that senders receive an ICMP error.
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
    """Return the key of the flow that finds the MAC of an address in a network."""
    hop = NEXT_HOP if version == 4 else NEXT_HOP_V6
    return NeighbourTable.ENDPOINT.key(match(**NETWORK.is_(vni), **hop.is_(address)))

"""Actions and instructions that several apps need."""

from plait.flows.address_numbers import ipv4_number, ipv6_number
from plait.flows.pipeline import Table
from plait.flows.punt import Punt, punt
from plait.flows.registers import NEXT_HOP, NEXT_HOP_V6, OVERSIZE, SCRATCH, SCRATCH_MAC
from plait.model.recent import memo
from plait.model.security.policy import Protocol
from plait.wire.internet import ETHERNET_HEADER_BYTES
from plait.wire.openflow.actions import (
    WHOLE_PACKET,
    apply,
    check_pkt_larger,
    goto,
    instructions,
    move,
    set_field,
)

LARGEST_MTU_BYTES = 0xFFFF - ETHERNET_HEADER_BYTES
"""The largest MTU that `check_mtu` can compare with; no frame of a tenant is larger."""

SWAP_MACS = (
    move("eth_src", SCRATCH_MAC.field, 48)
    + move("eth_dst", "eth_src", 48)
    + move(SCRATCH_MAC.field, "eth_dst", 48)
)
"""The actions that swap a frame's source and destination MAC."""
DESTINATION_AS_NEXT_HOP = {
    4: move("ipv4_dst", NEXT_HOP.field, 32),
    6: move("ipv6_dst", NEXT_HOP_V6.field, 128),
}
"""By IP version, the action that copies a packet's destination address to the next hop's register."""
TO_TUNNEL_SENDER = {4: move("tun_src", "tun_dst", 32), 6: move("tun_ipv6_src", "tun_ipv6_dst", 128)}
"""By the underlay's IP version, the action that addresses a tunnelled packet to the host that sent it."""


@memo(4096)
def tunnel_to(vtep: str) -> bytes:
    """Return the action that sets the tunnel destination to a VTEP's IPv4 or IPv6 address. The tunnel ports
    have `remote_ip=flow`."""
    if ":" in vtep:
        return set_field("tun_ipv6_dst", ipv6_number(vtep))
    return set_field("tun_dst", ipv4_number(vtep))


def set_address(end: str, address: str) -> bytes:
    """Return the action that sets a packet's source or destination IP address; `end` is src or dst."""
    if ":" in address:
        return set_field(f"ipv6_{end}", ipv6_number(address))
    return set_field(f"ipv4_{end}", ipv4_number(address))


def set_next_hop(address: str) -> bytes:
    """Return the action that stores an IPv4 or IPv6 address in the next hop's register."""
    return NEXT_HOP_V6.set(ipv6_number(address)) if ":" in address else NEXT_HOP.set(ipv4_number(address))


def check_mtu(mtu_bytes: int) -> bytes:
    """Return the action that sets the register bit OVERSIZE to whether the packet exceeds this MTU."""
    return check_pkt_larger(mtu_bytes + ETHERNET_HEADER_BYTES, OVERSIZE.field, OVERSIZE.offset)


def responder_instructions(mac: int, *actions: bytes) -> bytes:
    """Return the instructions that apply `actions` and send an ARP request or a neighbour solicitation to the
    table ANSWER, which replies with `mac`."""
    return instructions(apply(set_field("eth_dst", mac), *actions), goto(Table.ANSWER))


def to_agent(reason: Punt, size_bytes: int = WHOLE_PACKET) -> bytes:
    """Return the instructions that send a packet's first `size_bytes` to the agent, and don't forward it."""
    return apply(punt(reason, size_bytes))


def swap_addresses_and_ports(version: int, protocol: Protocol) -> bytes:
    """Return the actions that swap a packet's source and destination IP addresses and L4 ports."""
    ip = f"ipv{version}"
    words = ((ip, 32, offset) for offset in range(0, 32 if version == 4 else 128, 32))
    return b"".join(
        move(f"{field}_src", SCRATCH.field, bits, src_ofs=offset)
        + move(f"{field}_dst", f"{field}_src", bits, src_ofs=offset, dst_ofs=offset)
        + move(SCRATCH.field, f"{field}_dst", bits, dst_ofs=offset)
        for field, bits, offset in (*words, (protocol, 16, 0))
    )

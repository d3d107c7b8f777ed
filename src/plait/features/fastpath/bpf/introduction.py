"""SYNs of connections that opened on the fast path, rebuilt for the switch's connection tracker."""

from plait.features.fastpath.bpf.entries import OUTER_BYTES, WIRE, Flow, FlowActions, unmapped
from plait.wire.datagram import Datagram, encode_datagram, encode_opening

_VXLAN = b"\x08\0\0\0"
"""The flags of a header with a VNI (RFC 7348, section 5)."""
_LOWER_PORT = 0xBFFF
"""The bits that a UDP source port keeps which must not look as if the packet had gone past the switch."""


def opening_frame(flow: Flow, way: FlowActions, back: FlowActions | None, tunnel_port: int) -> bytes | None:
    """Return the SYN of a connection as it came in, at a device or in a tunnel.

    `way` is that of the flow and `back` that of its answers, which must be known for a tunnel.
    `tunnel_port`: the UDP port at which tunnels arrive here.
    """
    link = way.headers[OUTER_BYTES:]
    syn = encode_opening(
        Datagram(
            source_mac=link[6:12],
            destination_mac=link[:6],
            source=unmapped(flow.source),
            destination=unmapped(flow.destination),
            source_port=int.from_bytes(flow.source_port, "big"),
            destination_port=int.from_bytes(flow.destination_port, "big"),
            payload=b"",
        )
    )
    if not flow.at & WIRE:
        return syn
    return None if back is None else _tunnelled(syn, flow.at & ~WIRE, back.headers, tunnel_port)


def _tunnelled(frame: bytes, vni: int, back: bytes, port: int) -> bytes:
    """Return a frame in a tunnel, in the reverse direction of the headers `back`."""
    return encode_datagram(
        Datagram(
            source_mac=back[:6],
            destination_mac=back[6:12],
            source=back[30:34],
            destination=back[26:30],
            source_port=int.from_bytes(back[34:36], "big") & _LOWER_PORT,
            destination_port=port,
            payload=_VXLAN + (vni << 8).to_bytes(4, "big") + frame,
        )
    )

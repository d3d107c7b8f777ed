"""The frame by which `plait doctor` probes a tunnel, and the answer of the agent at its far end.

offset  bytes  field
0       12     `MAC`, as destination and as source
12      2      EtherType 0x88b5, for local experiments (IEEE 802, section 9.2)
14      1      0: question; 1: answer
15      8      number, which the answer repeats
23      2      size of the answer, without its Ethernet header
25      8      transport of the answer, ASCII
33      8      clock of the answering host, in microseconds since 1970
41      64     name of the asking host, ASCII
105            zeros, up to the size that is probed

An echo is an answer that an agent sends to `ECHO_MAC`, with the name of the far host, and usually with number
0. The far switch puts `MAC` in its place and returns the frame.
"""

from struct import Struct

import msgspec

from plait.wire.errors import MalformedMessage
from plait.wire.internet import ETH_EXPERIMENTAL, ETHERNET_HEADER_BYTES

MAC = 0x02_50_4C_00_00_D0
ECHO_MAC = MAC + 1
_HEADER = MAC.to_bytes(6, "big") * 2 + ETH_EXPERIMENTAL.to_bytes(2, "big")
_BODY = Struct("!?QH8sQ64s")

ECHO_NUMBER = 0
MIN_BYTES, MAX_BYTES = _BODY.size, 16_000
"""Sizes without the Ethernet header. The largest is more than any jumbo frame has."""


class TunnelProbe(msgspec.Struct, frozen=True, kw_only=True):
    """A probe of a tunnel, or the far agent's answer to it."""

    number: int
    host: str
    answer_by: str
    answer_bytes: int = MIN_BYTES
    is_answer: bool = False
    clock_us: int = 0


def encode_probe(probe: TunnelProbe, size_bytes: int) -> bytes:
    """Return the frame, with `size_bytes` after its Ethernet header."""
    body = _BODY.pack(
        probe.is_answer,
        probe.number,
        probe.answer_bytes,
        probe.answer_by.encode(),
        probe.clock_us,
        probe.host.encode(),
    )
    return _HEADER + body.ljust(size_bytes, b"\0")


def encode_echo(host: str, *, by: str = "", size_bytes: int = MIN_BYTES, number: int = ECHO_NUMBER) -> bytes:
    """Return the frame that the switch of `host` returns as an answer; it names the transport `by`."""
    echo = TunnelProbe(number=number, host=host, answer_by=by, answer_bytes=size_bytes, is_answer=True)
    answer = encode_probe(echo, size_bytes)
    return ECHO_MAC.to_bytes(6, "big") + answer[6:]


def decode_probe(frame: bytes) -> TunnelProbe:
    """Return the probe that a frame begins with. Raises MalformedMessage."""
    if not frame.startswith(_HEADER) or len(frame) < ETHERNET_HEADER_BYTES + MIN_BYTES:
        raise MalformedMessage("frame", 0, "no whole probe of a tunnel")
    is_answer, number, answer_bytes, by, clock_us, host = _BODY.unpack_from(frame, ETHERNET_HEADER_BYTES)
    if not MIN_BYTES <= answer_bytes <= MAX_BYTES:
        raise MalformedMessage("size of the answer", 23, f"{answer_bytes}, not {MIN_BYTES} to {MAX_BYTES}")
    if not (by + host).isascii():
        raise MalformedMessage("transport and host", 25, "not ASCII")
    return TunnelProbe(
        number=number,
        host=host.rstrip(b"\0").decode(),
        answer_by=by.rstrip(b"\0").decode(),
        answer_bytes=answer_bytes,
        is_answer=is_answer,
        clock_us=clock_us,
    )

"""Instructions as bytes, in the order in which Open vSwitch 3.1 prints them.

Source: OpenFlow 1.4.0, 7.2.4.
"""

from typing import Final

GOTO_TABLE: Final = 1
WRITE_METADATA: Final = 2
WRITE_ACTIONS: Final = 3
APPLY_ACTIONS: Final = 4
CLEAR_ACTIONS: Final = 5
METER: Final = 6

_ORDER: Final = {METER: 0, APPLY_ACTIONS: 1, GOTO_TABLE: 2}

_ACTIONS_BYTES: Final = 0xFFF0
"""The largest multiple of 8 that the 16-bit length can hold, its own header included."""


def apply(*actions: bytes) -> bytes:
    """Do these actions now, in this order. None at all is no instruction: the switch prints none.

    Raises ValueError for more than 65,520 bytes.
    """
    if not actions:
        return b""
    body = b"".join(actions)
    if len(body) > _ACTIONS_BYTES:
        raise ValueError(f"{len(body)} bytes of actions: a flow holds at most {_ACTIONS_BYTES:,}")
    return (APPLY_ACTIONS << 48 | len(body) + 8 << 32).to_bytes(8, "big") + body


def goto(table: int) -> bytes:
    """Continue in a later table, 0-253."""
    return b"\x00\x01\x00\x08" + table.to_bytes(1, "big") + b"\x00\x00\x00"


def meter(number: int) -> bytes:
    """Let a meter drop what is above its rate."""
    return b"\x00\x06\x00\x08" + number.to_bytes(4, "big")


def instructions(*parts: bytes) -> bytes:
    """The instructions of a flow in the switch's order; raises ValueError when one comes twice."""
    places = [_ORDER[part[1]] for part in parts if part]
    if len(set(places)) != len(places):
        raise ValueError("an instruction comes twice: a flow has at most one of each kind")
    if places != sorted(places):
        parts = tuple(sorted(filter(None, parts), key=_place))
    return b"".join(parts)


def with_first_action(action: bytes, of: bytes) -> bytes:
    """Return the instructions `of` a flow with one more action, which is applied before all others."""
    at = 8 if of and of[1] == METER else 0
    if at == len(of) or of[at + 1] != APPLY_ACTIONS:
        return of[:at] + apply(action) + of[at:]
    end = at + int.from_bytes(of[at + 2 : at + 4], "big")
    return of[:at] + apply(action, of[at + 8 : end]) + of[end:]


def _place(part: bytes) -> int:
    return _ORDER[part[1]]

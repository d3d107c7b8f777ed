"""Connection tracking: ct, nat and ct_clear, as Open vSwitch 3.1 prints them back.

Source: ovs-actions(7), "ct".
"""

from struct import Struct
from typing import Final, Literal

from plait.wire.openflow.nicira import Bits, nicira, short_header

COMMIT: Final = 1
FORCE: Final = 2

NAT_SRC: Final = 1
NAT_DST: Final = 2
NAT_PERSISTENT: Final = 4
NAT_HASH: Final = 8
NAT_RANDOM: Final = 16

RANGE_IPV4_MIN: Final = 0x01
RANGE_IPV4_MAX: Final = 0x02
RANGE_IPV6_MIN: Final = 0x04
RANGE_IPV6_MAX: Final = 0x08
RANGE_PORT_MIN: Final = 0x10
RANGE_PORT_MAX: Final = 0x20

NO_RECIRC: Final = 0xFF

_DIRECTIONS: Final = {None: 0, "src": NAT_SRC, "dst": NAT_DST}
_FAMILIES: Final = {0: 0, 4: RANGE_IPV4_MIN, 16: RANGE_IPV6_MIN}

_CT: Final = Struct("!HIHB3xH")
_NAT: Final = Struct("!2xHH")


def ct(
    *actions: bytes,
    commit: bool = False,
    table: int | None = None,
    zone: int | Bits = 0,
) -> bytes:
    """Send the packet through the connection tracker, and recirculate it to `table` if one is given.

    `actions` run inside: `nat(...)`, and `set_field`, `load` or `move` into ct_mark and ct_label. `zone` is
    a number or 16 bits of a field.
    """
    if isinstance(zone, Bits):
        if zone.bits != 16:
            raise ValueError(f"a zone has 16 bits, {zone.field} gives {zone.bits}")
        source, immediate = int.from_bytes(short_header(zone), "big"), zone.ofs_nbits
    else:
        source, immediate = 0, zone
    head = _CT.pack(COMMIT if commit else 0, source, immediate, NO_RECIRC if table is None else table, 0)
    return nicira(35, head + b"".join(actions))


def nat(
    direction: Literal["src", "dst"] | None = None,
    *,
    first: bytes = b"",
    first_port: int | None = None,
    last_port: int | None = None,
) -> bytes:
    """Translate addresses, inside `ct`: to `first`, a packed address of 4 or 16 bytes.

    Without a direction, packets of a translated connection are translated as its first one was.
    Raises ValueError for a range of ports without beginning, or a range without direction.
    """
    if first_port is None and last_port is not None:
        raise ValueError("a range of nat() begins with `first_port`")
    if direction is None and (first or first_port is not None):
        raise ValueError("nat() translates to a range only with a direction: 'src' or 'dst'")
    present = _FAMILIES[len(first)]
    ports = b""
    if first_port is not None:
        present |= RANGE_PORT_MIN
        ports = first_port.to_bytes(2, "big")
    if last_port is not None:
        present |= RANGE_PORT_MAX
        ports += last_port.to_bytes(2, "big")
    return nicira(36, _NAT.pack(_DIRECTIONS[direction], present) + first + ports)


def ct_clear() -> bytes:
    """Clear the packet's connection state: ct_state and the other ct fields become zero."""
    return nicira(43, b"")

"""Zones of the connection tracker, by what they are for. A zone is 16 bits.

1 - 0x3fff         a port's own: what its policy lets pass; the zone is its OpenFlow port number
0x4000 - 0x7fff    a port's own: what is translated for it; 0x4000 more
0x8000 - 0xffff    of what several ports have in common: numbers of this host (`Number`, space "zone shared")

So a port's zones begin and end with the port, and its connections are found by zone.
"""

from plait.model.view.records import LAST_OFPORT

LAST_PORT = LAST_OFPORT
_TRANSLATED = 0x4000
FIRST_SHARED, LAST_SHARED = 0x8000, 0xFFFF
SPARE = range(0x2000, 0x4000)
"""Zones of the ports with the highest numbers. Few hosts have so many ports, so other programs on the same
tracker may use these."""


def nat_zone(ofport: int) -> int:
    """The zone of what is translated for the port at `ofport`. Raises ValueError for a number too large."""
    if not 1 <= ofport <= LAST_PORT:
        raise ValueError(f"port number {ofport} has no zone: 1 to {LAST_PORT}")
    return _TRANSLATED | ofport

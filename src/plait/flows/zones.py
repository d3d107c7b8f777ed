"""The allocation of conntrack zones. A zone has 16 bits.

1 - 0x3fff         one port's connections that its policy has allowed; the zone is its OpenFlow port number
0x4000 - 0x7fff    one port's NAT connections; the zone is its OpenFlow port number plus 0x4000
0x8000 - 0xffff    zones that several ports share; this host allocates them (`Number`, space "zone shared")

So a port's zones exist as long as the port does, and its connections can be listed by zone.
"""

from plait.model.view.records import LAST_OFPORT

LAST_PORT = LAST_OFPORT
_NAT_ZONE_BASE = 0x4000
FIRST_SHARED_ZONE = 0x8000
SPARE_ZONES = range(0x2000, 0x4000)
"""The conntrack zones that other programs on the host may use. They belong to the highest OpenFlow port
numbers, which few hosts reach."""


def nat_zone(ofport: int) -> int:
    """Return the conntrack zone of a local port's NAT connections.

    Raises ValueError if `ofport` is out of range.
    """
    if not 1 <= ofport <= LAST_PORT:
        raise ValueError(f"port number {ofport} has no zone: 1 to {LAST_PORT}")
    return _NAT_ZONE_BASE | ofport

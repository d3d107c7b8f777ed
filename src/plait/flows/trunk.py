"""Subports: more ports of an endpoint, behind the device of its own port, told apart by VLAN tags.

A subport is a pair of patch ports, both on our bridge. By the first it is a port like any other. The second
is its trunk end, with the first one's number plus 0x4000.

    the parent's device --tag--> trunk end == subport --no tag--> as from every endpoint
"""

from plait.flows.zones import LAST_PORT

_TRUNK_ENDS = 0x4000
TAGGED = 0x1000
"""The bit of `vlan_vid` that is set if there is a tag (OpenFlow 1.4, section 7.2.3.7)."""


def trunk_end(ofport: int) -> int:
    """Return the OpenFlow port number of a subport's trunk end. Raises ValueError for a number too large."""
    if not 1 <= ofport <= LAST_PORT:
        raise ValueError(f"port number {ofport} has no trunk end: 1 to {LAST_PORT}")
    return _TRUNK_ENDS | ofport

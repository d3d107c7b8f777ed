"""Segments of physical networks, by name: `office/100` is VLAN 100 of office, `office` its untagged frames.

Networks are on segments, and hosts have uplinks into them. For the transport `direct`, a host has a range
of addresses on one, which stand in for its endpoints:

    172.16.0.64/26     .65 is the host's own; the endpoint with number n has .64 + n
    172.16.0.65/32     the host's own alone: each connection has a number, which stands in for its ports

An endpoint has the same number in the ranges of both families.
"""

from ipaddress import ip_address

import msgspec

from plait.model import checks
from plait.model.checks import Invalid

MAX_VLAN = 4094
OWN_NUMBER, LAST_NUMBER = 1, 0xFFFF
"""Indexes in a direct range: that of the host itself, and the highest one."""
LEAST_ADDRESSES = 8


def segment_of(physical: str, vlan: int | None) -> str:
    """Return the name of a VLAN of a physical network, or of its untagged frames (None)."""
    return physical if vlan is None else f"{physical}/{vlan}"


def physical_of(segment: str) -> str:
    """Return the physical network that a segment is part of."""
    return segment.partition("/")[0]


def place_of(segment: str) -> tuple[str, int | None]:
    """Parse a segment's name into its physical network and its VLAN. Raises Invalid."""
    physical, slash, vlan = segment.partition("/")
    checks.name(physical, "physical network")
    if not slash:
        return physical, None
    if not (vlan.isascii() and vlan.isdecimal()):
        raise Invalid(f"segment {segment!r} can't be read", "write it like office/100, or office if untagged")
    check_vlan(int(vlan))
    return physical, int(vlan)


def check_vlan(vlan: int) -> None:
    """Raise Invalid if a VLAN is out of range."""
    checks.in_range(vlan, 1, MAX_VLAN, "VLAN", ", or leave it out")


class DirectRange(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """Addresses of a link that are one host's alone. `gateway`: the link's router; "" if it has none.

    `nat`: the address at which other hosts see a single one; "": they see it as it is.
    """

    prefix: str
    gateway: str = ""
    nat: str = ""

    def __post_init__(self) -> None:
        prefix = checks.prefix(self.prefix)
        checks.next_hop(str(prefix[-1]), prefix, "address")
        if 1 < prefix.num_addresses < LEAST_ADDRESSES:
            longest = prefix.max_prefixlen - 3
            raise Invalid(
                f"range {self.prefix} is too small for endpoints",
                f"choose a /{longest} or more, or one address",
            )
        if self.gateway and checks.next_hop(self.gateway, prefix, "gateway") in prefix:
            raise Invalid(f"gateway {self.gateway} lies in range {self.prefix}", "choose a range without it")
        if self.nat and not (self.is_single and self.gateway):
            raise Invalid(f"range {self.prefix} can't be behind a NAT", "choose one address, and a gateway")
        if self.nat:
            checks.next_hop(self.nat, prefix, "NAT")

    @property
    def version(self) -> int:
        """4 or 6."""
        return 6 if ":" in self.prefix else 4

    @property
    def is_single(self) -> bool:
        """Whether it has no addresses for endpoints."""
        return self._free_bits == 0

    @property
    def _free_bits(self) -> int:
        return (128 if self.version == 6 else 32) - int(self.prefix.partition("/")[2])

    @property
    def number_bits(self) -> int:
        """The number of bits in an endpoint's number.

        With a single address, it only identifies the endpoint.
        """
        most = LAST_NUMBER.bit_length()
        return min(self._free_bits, most) or most

    @property
    def last_number(self) -> int:
        """The highest number of an endpoint. The address after it may be the link's broadcast address."""
        return (1 << self.number_bits) - 2

    @property
    def own(self) -> str:
        """The host's own address."""
        return self.address(0 if self.is_single else OWN_NUMBER)

    @property
    def public(self) -> str:
        """The host's own address as other hosts see it."""
        return self.nat or self.own

    def address(self, number: int) -> str:
        """Return the address of the endpoint with a number."""
        return str(ip_address(self.prefix.partition("/")[0]) + number)

    def numbers_connections(self, other: "DirectRange") -> bool:
        """Whether connections with the host of another range need numbers."""
        return self.is_single or other.is_single

    def is_on_link_of(self, other: "DirectRange") -> bool:
        """Whether both are on one link: they have one gateway, and no NAT hides which."""
        return self.gateway == other.gateway and not self.nat and not other.nat


class DirectLink(msgspec.Struct, frozen=True, gc=False):
    """A host's ranges, one for each IP version.

    All are at `mac`, behind its uplink to the network `physical`.
    """

    physical: str
    mac: str
    ranges: tuple[DirectRange, ...]

    def __post_init__(self) -> None:
        checks.canonical_mac(self.mac)
        if len({each.version for each in self.ranges}) != len(self.ranges):
            named = " and ".join(each.prefix for each in self.ranges)
            raise Invalid(f"two of the ranges {named} have the same IP version", "leave one out")

    def range(self, version: int) -> DirectRange | None:
        """Return the range of a family (4, 6)."""
        return next((each for each in self.ranges if each.version == version), None)

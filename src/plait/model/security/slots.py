"""The traffic that a rule matches, in pieces that a switch can match: one IP version, one port prefix.

Rules of equal rank may match the same piece. They then share flows, so pieces have ids of their own.
"""

from collections.abc import Iterator

import msgspec

from plait.model.recent import memo
from plait.model.security.policy import Direction, Protocol, Rule

PORT_BITS = 16

Masked = tuple[int, int]
"""A value and the mask of the bits that count."""


class Slot(msgspec.Struct, frozen=True, gc=False):
    """One piece. `ports`: of the receiver, None: any; `icmp_type` and `icmp_code` likewise."""

    direction: Direction
    rank: int
    family: int
    protocol: Protocol
    ports: Masked | None = None
    icmp_type: int | None = None
    icmp_code: int | None = None

    @property
    def id(self) -> str:
        """An id that only equal pieces share."""
        ports = "" if self.ports is None else f"{self.ports[0]:#x}/{self.ports[1]:#x}"
        icmp = "" if self.icmp_type is None else f"{self.icmp_type}.{self.icmp_code}"
        return f"{self.direction}@{self.rank}/v{self.family}/{self.protocol}/{ports}{icmp}"


@memo(4096)
def slots_of(rule: Rule) -> tuple[Slot, ...]:
    """Return the pieces of traffic that a rule matches."""
    ports = [None] if rule.ports is None else port_prefixes(*rule.ports)
    return tuple(
        Slot(
            direction=rule.direction,
            rank=rule.rank,
            family=family,
            protocol=rule.exact_protocol,
            ports=piece,
            icmp_type=rule.icmp_type_of(family),
            icmp_code=rule.icmp_code,
        )
        for family in rule.families
        for piece in ports
    )


def other_side(rule: Rule) -> str | None:
    """Return the remote side of a rule: a prefix or the id of a set; None: any address of its families."""
    if rule.cidr is not None and rule.domain is None:
        return None if rule.cidr.endswith("/0") else rule.cidr
    return rule.address_set


def port_prefixes(first: int, last: int) -> tuple[Masked | None, ...]:
    """Return a closed range of ports as the fewest prefixes; None stands for all ports.

    Raises ValueError for an invalid range.
    """
    if not 0 <= first <= last < 1 << PORT_BITS:
        raise ValueError(f"ports {first}-{last} are not a range within 0-{(1 << PORT_BITS) - 1}")
    if (first, last) == (0, (1 << PORT_BITS) - 1):
        return (None,)
    return tuple(_prefixes(first, last))


def _prefixes(first: int, last: int) -> Iterator[Masked]:
    ones = (1 << PORT_BITS) - 1
    while first <= last:
        # The largest block that begins here, limited by its alignment and by the rest of the range.
        size = min(first & -first or 1 << PORT_BITS, 1 << (last - first + 1).bit_length() - 1)
        yield first, ones & ~(size - 1)
        first += size

"""Choosing free numbers: VNIs, addresses, ports of a switch, register keys.

A space is a closed range with some numbers reserved. The caller knows which numbers are taken, from a store's
claims, a file or a snapshot. This module stores nothing.
"""

from collections.abc import Container, Iterable, Mapping

import msgspec

from plait.model.entities import MAX_VNI

FIRST_VNI = 4096
"""Lower VNIs are left to other systems on the same underlay: many of them number VLANs into VNIs."""


class Space(msgspec.Struct, frozen=True, gc=False):
    """The numbers from `first` to `last` (both included) without `reserved`."""

    first: int
    last: int
    reserved: frozenset[int] = frozenset()

    @property
    def size(self) -> int:
        """The number of assignable numbers."""
        return max(
            0, self.last - self.first + 1 - sum(self.first <= number <= self.last for number in self.reserved)
        )

    def __contains__(self, number: int) -> bool:
        return self.first <= number <= self.last and number not in self.reserved

    def after(self, number: int | None, taken: Container[int] = ()) -> int | None:
        """Return the lowest free number above `number` (None: from the start); None if there is none."""
        candidate = self.first if number is None else max(self.first, number + 1)
        while candidate <= self.last and (candidate in self.reserved or candidate in taken):
            candidate += 1
        return candidate if candidate <= self.last else None

    def run_after(self, number: int | None, count: int) -> list[int]:
        """Up to `count` numbers above `number`, in order, taken or not."""
        run: list[int] = []
        candidate = self.after(number)
        while candidate is not None and len(run) < count:
            run.append(candidate)
            candidate = self.after(candidate)
        return run


def vnis(first: int = FIRST_VNI, last: int = MAX_VNI) -> Space:
    """Return the VNIs that Plait assigns automatically (24 bits, RFC 7348 section 5)."""
    return Space(max(1, first), min(last, MAX_VNI))


def assign(space: Space, current: Mapping[str, int], wanted: Iterable[str]) -> dict[str, int]:
    """Return a number for each wanted owner: those of `current` stay, the lowest free ones are given first.

    Owners are served in sorted order, so equal input gives equal output. If two owners share a number, the
    second gets another one. When all numbers are in use, the remaining owners get none.
    """
    owners = set(wanted)
    holders = {current[owner]: owner for owner in sorted(owners.intersection(current), reverse=True)}
    first, last, taken = space.first, space.last, holders.keys() - space.reserved
    assigned = {holders[number]: number for number in taken if first <= number <= last}
    position: int | None = None
    for owner in sorted(owners.difference(assigned)):
        position = space.after(position, taken)
        if position is None:
            break
        assigned[owner] = position
    return assigned

"""All logs on one topic, and how two hosts find out where theirs differ.

Every log has a mark of 64 bits. Owners fall into 64 parts, and the marks of a part are joined by exclusive
or: equal sums, equal logs. So hosts that agree need one number to know it, and hosts that don't name only the
owners of the parts that differ.
"""

from collections.abc import Iterable, Iterator
from zlib import crc32

import msgspec

from plait.model.recent import memo
from plait.reach.gossip.log import Log, nothing

PARTS = 64
ALL_PARTS = 2**PARTS - 1
MAX_OWNERS = 20_000


class Death(msgspec.Struct, frozen=True, gc=False):
    """A host is dead since `at` (monotonic seconds), unless it has written a version after `version`."""

    version: int
    at: float


class Topic:
    """The logs that this host has on `name`: the id of a network, or "" for the cluster.

    `dead`: the cluster's dead members. `faded`: members that have been dead for long.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.logs: dict[str, Log] = {}
        self.dead: dict[str, Death] = {}
        self.faded: set[str] = set()
        self.sum = 0
        self.sums = [0] * PARTS

    def get(self, owner: str) -> Log:
        return self.logs.get(owner) or nothing(owner)

    def put(self, log: Log) -> None:
        """Replace the owner's log."""
        self._weigh(log.owner)
        self.logs[log.owner] = log
        self._weigh(log.owner)

    def drop(self, owner: str) -> None:
        """Forget all about the owner."""
        self._weigh(owner)
        self.logs.pop(owner, None)
        self.dead.pop(owner, None)
        self.faded.discard(owner)

    def bury(self, owner: str, death: Death) -> None:
        """Mark the owner as dead, until it writes a newer version."""
        self._weigh(owner)
        self.dead[owner] = death
        self._weigh(owner)

    def fade(self, owner: str) -> None:
        """Stop sending the owner's log to other hosts, but keep it for the owner's return."""
        self._weigh(owner)
        self.faded.add(owner)

    def revive(self, owner: str) -> None:
        """Mark the owner as alive again."""
        self._weigh(owner)
        self.dead.pop(owner, None)
        self.faded.discard(owner)
        self._weigh(owner)

    def differing(self, sums: Iterable[int]) -> int:
        """Return the parts, a bit each, whose sums differ from another host's."""
        return sum(1 << part for part, each in enumerate(sums) if each != self.sums[part])

    def owners(self, parts: int) -> Iterator[Log]:
        """Yield the logs of these parts, except those that are not sent any more."""
        for owner, log in self.logs.items():
            if parts >> part_of(owner) & 1 and owner not in self.faded:
                yield log

    def _weigh(self, owner: str) -> None:
        """Put the owner's mark into the sums, or take it out again."""
        log = self.logs.get(owner)
        if log is not None and owner not in self.faded:
            # The mark differs for a dead owner, so that hosts also notice when they disagree on a death.
            weight = log.mark >> 1 if owner in self.dead else log.mark
            self.sum ^= weight
            self.sums[part_of(owner)] ^= weight


@memo(65536)
def part_of(owner: str) -> int:
    """Which part an owner belongs to, on every host the same."""
    return crc32(owner.encode()) % PARTS

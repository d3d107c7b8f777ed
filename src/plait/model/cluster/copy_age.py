"""The age of a standby copy's content, by which hosts find the copy to recover from. Pure.

The time of writing would mislead: a manager that boots from a snapshot writes its old content last.
"""

from collections.abc import Mapping
from contextlib import suppress

import msgspec

CARD = "copy"
"""The key of the record in a host's card of gossip."""


class CopyAge(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A copy has had the policy with the digest `policy` since `revision` of a store of `term`.

    `is_ahead`: the store that answers has lost a commit from before this copy. Such a store repeats
    revisions, so they compare only between copies that agree in this.
    """

    term: int = 0
    is_ahead: bool = False
    revision: int = 0
    policy: str = ""

    @property
    def rank(self) -> tuple[int, bool, int]:
        return self.term, self.is_ahead, self.revision

    def is_newer_than(self, other: "CopyAge") -> bool:
        return self.policy != other.policy and self.rank > other.rank


def newest_host(ages: Mapping[str, CopyAge]) -> str | None:
    """Return the host with the newest copy; of equal ones, the first by name."""
    return max(sorted(ages), key=lambda host: ages[host].rank, default=None)


def ages_in(cards: Mapping[str, bytes]) -> dict[str, CopyAge]:
    """Decode the hosts' records of `CARD`. A host without a copy has an empty one."""
    ages = {}
    for host, record in cards.items():
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            ages[host] = msgspec.json.decode(record, type=CopyAge)
    return ages

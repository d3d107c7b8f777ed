"""The terms of a cluster, and the decisions between two of them. Pure.

Rule 1: a host leaves its term by itself only for a higher one of its own CA, and only if its store has no
quorum and no manager runs that the recovery has counted as lost.
Rule 2: with a token, root may move a host to any term of its cluster; to a lower one only with `--force`.
"""

from collections.abc import Iterable, Mapping

import msgspec

from plait.cluster.pki import certificates
from plait.model.cluster.membership import ClusterSettings, Recovery
from plait.model.codec import decode
from plait.store import keys


class Term(msgspec.Struct, frozen=True):
    """The recovery that has begun a term, and the fingerprints of the cluster's present and former CAs."""

    recovery: Recovery
    lineage: frozenset[str]

    @classmethod
    def of(cls, recovery: Recovery, bundle: str) -> "Term":
        """Raises ValueError if the `bundle` of CA certificates is damaged."""
        return cls(recovery, frozenset((*certificates.fingerprints(bundle), *recovery.former_authorities)))

    def is_related_to(self, other: "Term") -> bool:
        """Two hosts that have recovered one cluster at the same time share only a former CA."""
        return not self.lineage.isdisjoint(other.lineage)

    def is_rival_of(self, other: "Term") -> bool:
        """Whether the two are different terms of one cluster."""
        return self.is_related_to(other) and not self.recovery.is_same_as(other.recovery)

    def needs_force_for(self, other: "Term") -> bool:
        """A token of a lower term is more often an old one than a decision."""
        return other.recovery.term < self.recovery.term

    def command_to_join(self, other: "Term") -> str:
        return f"plait cluster join {'--force ' * self.needs_force_for(other)}TOKEN"


def term_in(records: Mapping[str, bytes]) -> Term:
    """Return the term of a store; a store without a cluster is related to none."""
    settings = records.get(keys.SETTINGS)
    bundle = "".join(decode(ClusterSettings, settings).authorities) if settings else ""
    return Term.of(msgspec.json.decode(records.get(keys.RECOVERY, b"{}"), type=Recovery), bundle)


def may_follow(own: Recovery, other: Recovery, *, running: Iterable[str], has_quorum: bool) -> bool:
    """Apply rule 1. `running`: the managers of the host's own term that are known to run."""
    return other.term > own.term and not has_quorum and set(other.lost).isdisjoint(running)

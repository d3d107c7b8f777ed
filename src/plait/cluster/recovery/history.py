"""The history of a store: its policy, and the points at which recoveries have forked it from others. Pure.

    term 0   ---o--------x      h1 deletes a rule at x
    term 1       `---y          h2 has recovered at o, and adds a rule at y

The two stores differ in both rules. Only the policy at `o` shows that h1's side would lose x, and h2's y.
"""

from collections.abc import Iterable, Iterator, Mapping

import msgspec
from msgspec.structs import replace

from plait.cluster.recovery import terms
from plait.cluster.recovery.policy import HOST, Policy, differences, policy_of, without_defaults
from plait.cluster.recovery.standby import Copy, Origin
from plait.cluster.recovery.terms import Term
from plait.store import keys

MOST_FORKS = 4
"""A host that has missed more recoveries reports all differences as lost."""
_TITLES_PER_RECORD = 1000


class Fork(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A recovery at `recovered_at` has left `store`, as that was at `revision` and at `made_at`.

    `lost`: the addresses of the managers that it shut out.
    """

    term: int
    store: str
    revision: int
    made_at: float
    recovered_at: float
    lost: dict[str, tuple[str, ...]] = {}
    policy: Policy = {}


class History(msgspec.Struct, frozen=True):
    """A store's identity, term and policy, and its forks with the last one first."""

    store: str | None
    term: Term
    policy: Policy
    forks: tuple[Fork, ...]


class LostChange(msgspec.Struct, frozen=True):
    """An object that was created, changed or deleted (`action`), and its `digest` afterwards."""

    title: str
    action: str
    digest: str

    def __str__(self) -> str:
        return f"{self.title} was {self.action}"


def history_of(copy: Copy) -> History:
    policy = policy_of({**copy.records, **copy.membership})
    return History(copy.store, terms.term_in(copy.membership), policy, forks_in(copy.membership))


def forks_in(records: Mapping[str, bytes]) -> tuple[Fork, ...]:
    """Return the forks in these records, the last one first."""

    def below(prefix: str) -> Iterator[bytes]:
        return (value for key, value in records.items() if key.startswith(prefix))

    forks = [msgspec.json.decode(value, type=Fork) for value in below(keys.FORKS)]
    for fork in forks:
        for part in below(keys.fork_policy.prefix(fork.store)):
            fork.policy.update(msgspec.json.decode(part, type=Policy))
    return tuple(sorted(forks, key=lambda fork: -fork.term))


def forks_after(base: Copy, *, term: int, lost: dict[str, tuple[str, ...]], now: float) -> tuple[Fork, ...]:
    """Return the forks of a store that a recovery derives from `base`."""
    history = history_of(base)
    fork = Fork(
        term=term,
        store=base.store or "unknown",
        revision=base.origin.revision,
        made_at=base.origin.made_at,
        recovered_at=now,
        lost=lost,
        policy=without_defaults(history.policy),
    )
    # An old file gets the present membership, whose later forks are no ancestors of it.
    earlier = (old for old in history.forks if old.store != fork.store and old.made_at <= fork.made_at)
    return (fork, *earlier)[:MOST_FORKS]


def fork_records(forks: Iterable[Fork]) -> Iterator[tuple[str, bytes]]:
    for fork in forks:
        yield keys.fork(fork.store), msgspec.json.encode(replace(fork, policy={}))
        entries = list(fork.policy.items())
        for first in range(0, len(entries), _TITLES_PER_RECORD):
            part = dict(entries[first : first + _TITLES_PER_RECORD])
            yield keys.fork_policy(fork.store, first), msgspec.json.encode(part)


def lost_changes(ours: History, origin: Origin, theirs: History) -> list[LostChange]:
    """Return the changes of `ours`, which a copy of that `origin` has, and which `theirs` has never had."""
    if not ours.term.is_rival_of(theirs.term):
        return []
    shared = _last_shared_policy(ours, origin, theirs)
    shut_out = {HOST + host for fork in ours.forks for host in fork.lost}
    return [
        change
        for change in changes_between(theirs.policy, ours.policy)
        if change.digest != shared.get(change.title, "")
        # A new host only has to join, but a revoked one would be a member again.
        if not change.title.startswith(HOST) or not (change.digest or change.title in shut_out)
    ]


def changes_between(before: Policy, after: Policy) -> Iterator[LostChange]:
    for title in differences(before, after):
        action = "deleted" if title not in after else "changed" if title in before else "created"
        yield LostChange(title, action, after.get(title, ""))


def _last_shared_policy(ours: History, origin: Origin, theirs: History) -> Policy:
    """Return the policy where the two have parted; if unknown `theirs`, so that all differences count."""
    their_forks = {fork.store: fork for fork in theirs.forks}
    if fork := their_forks.get(ours.store or ""):
        # A restored disk repeats revisions, and clocks differ, so both have to agree.
        revision, at = origin.changed or (origin.revision, origin.made_at)
        return ours.policy if revision <= fork.revision and at <= fork.made_at else fork.policy
    for own in ours.forks:
        if own.store == theirs.store or own.store in their_forks:
            return min(own, their_forks.get(own.store, own), key=lambda fork: fork.revision).policy
    return theirs.policy

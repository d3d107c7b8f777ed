"""Groups by the names that ports are to be in, remembered from one port to the next like networks are."""

from collections.abc import Iterable

import msgspec

from plait.intent.commit.transactions import Failed
from plait.intent.lookup import names
from plait.model.checks import Invalid
from plait.model.security.policy import CLOSED, Group
from plait.store import keys
from plait.store.api import KeyAt, Store

MAX_REMEMBERED = 256


class KnownGroup(msgspec.Struct, frozen=True):
    """A group, and the compare that holds as long as the group is unchanged."""

    group: Group
    unchanged: KeyAt

    @property
    def id(self) -> str:
        return self.group.id


KnownGroups = dict[str, KnownGroup]
"""The groups by their requested names; a commit compares that they are unchanged."""


async def look_up(store: Store, project: str, refs: Iterable[str], known: KnownGroups) -> KnownGroups:
    """Return the groups of `refs`; read only those that are not in `known` yet. Raises NotFound."""
    wanted = list(dict.fromkeys(refs))
    new = [ref for ref in wanted if ref not in known]
    if new:
        found = await names.resolve_all(store, Group, project, new)
        for ref, (group, revision) in zip(new, found, strict=True):
            known[ref] = KnownGroup(group, KeyAt(keys.group(group.id), revision))
    return {ref: known[ref] for ref in wanted}


def refuse_mixed(port: str, groups: Iterable[Group]) -> None:
    """Raises Invalid if a port would be in a stateful group and in another one.

    Its own group and the one that closes it go with all.
    """
    named = [each for each in groups if not each.is_implicit and each.name != CLOSED]
    kinds = {each.stateful: each.name for each in named}
    if len(kinds) > 1:
        raise Invalid(
            f"port {port!r} would be in stateful group {kinds[True]!r} and stateless group {kinds[False]!r}",
            "choose groups of one kind",
        )


def forget(known: KnownGroups, failed: Failed) -> None:
    """Drop the groups whose compares failed, so that they are read again."""
    for ref, group in list(known.items()):
        if group.unchanged.key in failed:
            del known[ref]

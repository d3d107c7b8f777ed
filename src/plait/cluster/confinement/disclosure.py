"""The records of the hidden ranges that a manager reads for a confined host.

containers   its own, and those of the applications that are placed on it
metadata     that of its own ports
routes       all, because names must not collide; passwords' hashes only of the sites that it may serve
secrets      none
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, cast

from plait.cluster.confinement.commit import SITE_RULES
from plait.cluster.confinement.reading import Reading
from plait.cluster.confinement.rights import decoded, placed_grants
from plait.cluster.etcd.key_ranges import HIDDEN, METADATA, ROUTES, spans_hidden
from plait.intent.errors import NotGranted
from plait.model.cluster.membership import Admission
from plait.model.compose.applications import Application
from plait.model.engines.container_records import ContainerRecord
from plait.store import keys
from plait.store.api import FENCE_OPS, MAX_COMMIT_OPS, Item, Reader, Snapshot

_BCRYPT = re.compile(rb"(\$2[aby]\$\d\d\$)[./A-Za-z0-9]{53}")
_NO_HASH = rb"\1" + b"." * 53
"""It keeps the route readable, and restricted."""


async def disclosed(
    store: Reader, member: Admission, prefixes: Sequence[str], wanted: Sequence[str]
) -> list[Snapshot]:
    """Return a snapshot of each prefix, or else one of the `wanted` keys. Raises NotGranted, StoreError."""
    asked = (*prefixes, *wanted)
    # Only exports and comparisons read all metadata. Their files would replace passwords, and drop user data.
    is_whole = METADATA in prefixes or any(map(spans_hidden, prefixes))
    if is_whole or any(key.startswith(keys.SECRETS) for key in asked):
        raise NotGranted(
            f"the confined host {member.host} may not read secrets, and so not the whole store",
            "run this on a host that is not confined",
        )
    if len(asked) > MAX_COMMIT_OPS + FENCE_OPS or not all(key.startswith(keys.ROOT) for key in asked):
        raise NotGranted(f"the confined host {member.host} has sent an invalid request", "upgrade it")
    snapshots = await store.snapshots(prefixes) if prefixes else [await store.get(wanted)]
    share = await _Share.of(Reading(store), member)
    return [
        Snapshot(
            snapshot.revision,
            {
                key: Item(value, item.revision)
                for key, item in snapshot.items.items()
                if (value := share.shown(key, item.value)) is not None
            },
        )
        for snapshot in snapshots
    ]


@dataclass(frozen=True, slots=True)
class _Share:
    """A host's ports by id, and its sites and applications by project and name."""

    host: str
    ports: set[str]
    sites: set[tuple[str, str]]
    applications: set[tuple[str, str]]

    @classmethod
    async def of(cls, store: Reading, member: Admission) -> "_Share":
        host = member.host
        await store.load(prefixes=[keys.APPLICATIONS, keys.bound.prefix(host)])
        grants = [*(member.grants or ()), *await placed_grants(store, host)]
        applications = decoded(Application, (await store.peek_below(keys.APPLICATIONS)).values())
        return cls(
            host,
            set(await store.peek_below(keys.bound.prefix(host))),
            {(grant.project, site) for grant in grants for site in grant.sites},
            {
                (one.project, one.name)
                for one in applications
                if any(host in each.hosts for each in one.services)
            },
        )

    def shown(self, key: str, value: bytes) -> bytes | None:
        """Return the part of a record that the host may read; None for no part."""
        if not key.startswith(HIDDEN) or key.startswith(keys.container.prefix(self.host)):
            return value
        if key.startswith(ROUTES):
            return value if self._serves(value) else _BCRYPT.sub(_NO_HASH, value)
        if key.startswith(METADATA):
            return value if key.removeprefix(METADATA).partition("/")[0] in self.ports else None
        records = decoded(ContainerRecord, [value] if key.startswith(keys.CONTAINER_RECORDS) else [])
        return value if any((one.project, one.application) in self.applications for one in records) else None

    def _serves(self, route: bytes) -> bool:
        """The host writes a route back whole, also to take its container out after the grant has ended."""
        return any(
            (site.project, site.name) in self.sites or not self.ports.isdisjoint(site.containers)
            for rules in SITE_RULES
            for site in cast("Iterable[Any]", decoded(rules.type, [route]))
        )

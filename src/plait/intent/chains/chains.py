"""Chains: which packets pass which functions.

A chain's groups and functions name it in their own records, so that agents find it, and neither can be
deleted under it. One commit writes all of them.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, TypedDict, Unpack

from msgspec.structs import replace

from plait.intent.chains.functions import refuse_chained
from plait.intent.commit.transactions import Failed, Plan, born, carry_out, gone, remove_all, updated
from plait.intent.errors import Taken
from plait.intent.lookup import listing, names
from plait.intent.lookup.abilities import refuse_older_agents
from plait.intent.lookup.uses import function_changed
from plait.model.chains import CHAINS, Chain, Function, PortRange
from plait.model.codec import encode
from plait.model.policy import Group
from plait.store import keys
from plait.store.api import Compare, Delete, KeyAt, Put, Store, Write
from plait.store.kinds import records_of

POSITION_STEP = 10
"""A new chain leaves free positions before its own."""


class Course(TypedDict, total=False):
    """The groups and functions of a chain by name or id, and its ports."""

    sources: Sequence[str]
    targets: Sequence[str]
    functions: Sequence[str]
    ports: Sequence[PortRange]


@dataclass(frozen=True, slots=True)
class Chains:
    """The chains of one project."""

    store: Store
    project: str

    async def create(self, name: str, *, position: int | None = None, **course: Unpack[Course]) -> Chain:
        """A new chain, by default behind all others.

        Raises NotFound (group, function), Taken (name, position), InUse (function), IntentError, Invalid.
        """
        await refuse_older_agents(self.store, CHAINS, "steer packets through chains")

        async def make(failed: Failed) -> Plan[tuple[Chain, Sequence[str]]]:
            await names.refuse_taken(self.store, Chain, self.project, name, failed)
            chain = Chain(
                id=names.new_id(),
                name=name,
                project=self.project,
                position=await self._position(position),
                **{"sources": (), "targets": (), "functions": (), **await self._by_ids(course)},
            )
            return await self._plan(None, chain, *born(records_of(chain)))

        return (await carry_out(self.store, make, f"chain {name!r}"))[0]

    async def get(self, ref: str) -> Chain:
        """By name or id. Raises NotFound."""
        return (await names.resolve(self.store, Chain, self.project, ref))[0]

    async def list(self) -> list[Chain]:
        """All of the project, by name."""
        return await listing.things(self.store, Chain, keys.CHAINS, self.project)

    async def set(self, ref: str, *, name: str | None = None, **course: Unpack[Course]) -> Chain:
        """Change the given fields; a list replaces the whole old list. Raises as `create`."""

        async def make(failed: Failed) -> Plan[tuple[Chain, Sequence[str]]]:
            before, revision = await names.resolve(self.store, Chain, self.project, ref)
            after = replace(before, name=before.name if name is None else name, **await self._by_ids(course))
            await names.refuse_taken(self.store, Chain, self.project, after.name, failed)
            own = updated(before, after, revision)
            return await self._plan(before, after, *own)

        chain, healths = await carry_out(self.store, make, f"chain {ref!r}")
        await remove_all(self.store, healths)
        return chain

    async def delete(self, ref: str) -> Chain:
        """Remove a chain; its packets take their usual path again. Raises NotFound."""

        async def make(failed: Failed) -> Plan[tuple[Chain, Sequence[str]]]:
            chain, revision = await names.resolve(self.store, Chain, self.project, ref)
            at = KeyAt(keys.chain(chain.id), revision)
            return await self._plan(chain, None, [at], gone(records_of(chain)))

        chain, healths = await carry_out(self.store, make, f"chain {ref!r}")
        await remove_all(self.store, healths)
        return chain

    async def _by_ids(self, course: Course) -> dict[str, Any]:
        """Return the fields of a chain that are given."""
        fields: dict[str, Any] = {}
        for field, refs in (("sources", course.get("sources")), ("targets", course.get("targets"))):
            if refs is not None:
                groups = await names.resolve_all(self.store, Group, self.project, refs)
                fields[field] = tuple(dict.fromkeys(group.id for group, _ in groups))
        if "functions" in course:
            functions = await names.resolve_all(self.store, Function, self.project, course["functions"])
            fields["functions"] = tuple(function.id for function, _ in functions)
        if "ports" in course:
            fields["ports"] = tuple(dict.fromkeys(course["ports"]))
        return fields

    async def _position(self, wanted: int | None) -> int:
        prefix = keys.chain_positions(self.project)
        found = (await self.store.snapshot(prefix)).items
        taken = {int(key.removeprefix(prefix)): item.value.decode() for key, item in found.items()}
        if wanted in taken:
            holder = await self.get(taken[wanted])
            raise Taken(
                f"position {wanted} is taken by chain {holder.name!r}", "choose another or leave it out"
            )
        return max(taken, default=0) + POSITION_STEP if wanted is None else wanted

    async def _plan(
        self, before: Chain | None, after: Chain | None, compares: Sequence[Compare], writes: Sequence[Write]
    ) -> Plan[tuple[Chain, Sequence[str]]]:
        """Add the groups and functions that join or leave to the chain's own compares and writes.

        The result has the keys of the health of members that leave: they may be too many for this commit.
        """
        chain = after or before
        assert chain is not None
        compares, writes = [*compares], [*writes]
        groups, functions = (after.groups, {*after.functions}) if after else (frozenset(), set())
        moved = sorted(groups.symmetric_difference(before.groups if before else ()))
        for group, revision in await names.resolve_all(self.store, Group, self.project, moved):
            chains = {*group.chains, chain.id} if group.id in groups else {*group.chains} - {chain.id}
            compares.append(KeyAt(keys.group(group.id), revision))
            writes.append(Put(keys.group(group.id), encode(replace(group, chains=tuple(sorted(chains))))))
        moved = sorted(functions.symmetric_difference(before.functions if before else ()))
        for function, revision in await names.resolve_all(self.store, Function, self.project, moved):
            if joins := function.id in functions:
                await refuse_chained(
                    self.store, function, "create another function with another pair of ports"
                )
            more = function_changed(function, replace(function, chain=chain.id if joins else None), revision)
            compares += more[0]
            writes += more[1]
        of_health = keys.member_health_prefix(chain.id)
        later = [each.key for each in writes if isinstance(each, Delete) and each.key.startswith(of_health)]
        return Plan((chain, later), tuple(compares), tuple(each for each in writes if each.key not in later))

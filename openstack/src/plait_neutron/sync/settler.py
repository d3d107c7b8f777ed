"""Making Plait's objects equal to Neutron's.

`settle` compares both sides and writes what differs, until nothing does. It keeps no state and takes no lock;
several may run at once, also for the same object and in other processes.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from plait.intent import Intent, IntentError, NotFound
from plait.store.api import StoreError
from plait_neutron.sync.kind import Kind, Ref, Row
from plait_neutron.sync.neutron import Neutron
from plait_neutron.sync.problems import Note, Problems

READ_TOGETHER = 500
"""Objects that one request asks Neutron's database for."""

_WRITES_AT_ONCE = 16

Failures = dict[Ref, Exception]
T = TypeVar("T")


class Unsettled(IntentError):
    """Plait accepted a write, and differs as before."""


@dataclass(frozen=True, slots=True)
class Difference:
    """The state of an object in Plait, and the one that Neutron wants; None: nothing."""

    have: Any
    want: Any


@dataclass(frozen=True, slots=True)
class Comparison:
    """Some objects of one kind as both sides have them now. `rows` are Neutron's."""

    rows: Mapping[str, Row]
    differences: Mapping[str, Difference]
    impossible: Mapping[str, Exception]
    """Those that Plait can't have as Neutron wants them."""

    @property
    def equal(self) -> dict[str, Row]:
        """Return the rows of objects that need no write."""
        return {
            id: row
            for id, row in self.rows.items()
            if id not in self.differences and id not in self.impossible
        }


@dataclass(frozen=True, slots=True)
class Settler:
    """Both sides, and the kinds: each after those that it needs.

    `changed` receives the objects that depend on settled ones. `problems` receives what is left out.
    """

    plait: Intent
    neutron: Neutron
    kinds: Sequence[Kind[Any]]
    changed: Callable[[Iterable[Ref]], None] | None = None
    problems: Problems | None = None

    async def settle(self, refs: Iterable[Ref]) -> Failures:
        """Make these objects equal. Return those that are not, with the reason: try them again.

        Raises StoreError, and the errors of Neutron's database: then try all again.
        """
        wanted: dict[str, set[str]] = {}
        for ref in refs:
            wanted.setdefault(ref.kind, set()).add(ref.id)
        of_kinds = [(kind, wanted[kind.name]) for kind in self.kinds if kind.name in wanted]
        if len(of_kinds) > 1:
            for kind, ids in reversed(of_kinds):  # a network can go only after its ports
                await self._remove_gone(kind, ids)
        failures: Failures = {}
        for kind, ids in of_kinds:
            failures |= await self._settle(kind, ids)
        return failures

    async def compare(self, kind: Kind[Any], ids: Collection[str]) -> Comparison:
        """Read both sides. Raises as `settle`."""
        rows: dict[str, Row] = {}
        for some in portions(sorted(ids), READ_TOGETHER):
            rows |= {row["id"]: row for row in await self.neutron.call(kind.read, some)}
        have = await kind.found(self.plait, ids)
        differences, impossible = {}, {}
        for id in ids:
            try:
                want = kind.wanted(rows[id]) if id in rows else None
            except Exception as error:  # also a fault in `wanted`: it holds back this object alone
                impossible[id] = error
                continue
            if have.get(id) != want:
                differences[id] = Difference(have.get(id), want)
        return Comparison(rows, differences, impossible)

    async def _settle(self, kind: Kind[Any], ids: Collection[str]) -> Failures:
        failures: Failures = {}
        written: Mapping[str, Difference] = {}
        while ids:
            now = await self.compare(kind, ids)
            failures |= {Ref(kind.name, id): error for id, error in now.impossible.items()}
            await kind.settled(self.plait, self.neutron, now.equal)
            await self._report(kind, ids, now)
            for id, difference in now.differences.items():
                if written.get(id) == difference:
                    failures[Ref(kind.name, id)] = _unsettled(kind, id, difference)
            written = {id: each for id, each in now.differences.items() if Ref(kind.name, id) not in failures}
            failures |= await self._write(kind, written, now.rows)
            ids = [id for id in written if Ref(kind.name, id) not in failures]
        return failures

    async def _report(self, kind: Kind[Any], ids: Collection[str], now: Comparison) -> None:
        """Update the notes of the objects that are equal, and have those settled that depend on them."""
        equal = now.equal
        if self.problems is not None:
            agreed = (id for id in ids if id not in now.differences and id not in now.impossible)
            await self.problems.write(
                {Ref(kind.name, id): note_of(kind, equal[id]) if id in equal else None for id in agreed}
            )
        if self.changed is None:
            return
        for other in (each for each in self.kinds if kind.name in each.depends_on):
            for some in portions(list(equal.items()), READ_TOGETHER):
                depending = await self.neutron.call(other.depending, kind.name, dict(some))
                self.changed(Ref(other.name, id) for id in depending)

    async def _remove_gone(self, kind: Kind[Any], ids: Collection[str]) -> None:
        now = await self.compare(kind, ids)
        gone = {id: each for id, each in now.differences.items() if each.want is None}
        await self._write(kind, gone, now.rows)

    async def _write(
        self, kind: Kind[Any], differences: Mapping[str, Difference], rows: Mapping[str, Row]
    ) -> Failures:
        """Write all differences, some of them at once; return those that Plait refused."""
        failures: Failures = {}
        turns = asyncio.Semaphore(_WRITES_AT_ONCE)

        async def attempt(ids: Sequence[str], write: Callable[[Sequence[str]], Awaitable[None]]) -> None:
            async with turns:
                refused = await self._attempt(
                    kind, [rows[id] for id in ids if id in rows], lambda: write(ids)
                )
            if refused is None:
                return
            if len(ids) == 1:
                failures[Ref(kind.name, ids[0])] = refused
                return
            async with asyncio.TaskGroup() as group:  # the fault may be one object's alone
                for id in ids:
                    group.create_task(attempt([id], write))

        async def create(ids: Sequence[str]) -> None:
            await kind.create(self.plait, {id: differences[id].want for id in ids})

        async def change(ids: Sequence[str]) -> None:
            for id in ids:
                await kind.change(self.plait, id, differences[id].have, differences[id].want)

        async def remove(ids: Sequence[str]) -> None:
            for id in ids:
                await kind.remove(self.plait, id)

        new = [id for id, each in differences.items() if each.have is None]
        async with asyncio.TaskGroup() as group:
            for some in portions(new, kind.batch):
                group.create_task(attempt(some, create))
            for id, difference in differences.items():
                if difference.have is not None:
                    group.create_task(attempt([id], remove if difference.want is None else change))
        return failures

    async def _attempt(
        self, kind: Kind[Any], rows: Sequence[Row], write: Callable[[], Awaitable[None]]
    ) -> Exception | None:
        """Write; if something is missing, settle what the objects need and write again.

        Return why it failed, whatever that is: one object's fault must not hold back the others.
        """
        try:
            await write()
        except NotFound as error:
            needs = {need for row in rows for need in kind.needs(row)}
            if not needs:
                return error
            await self.settle(needs)
        except StoreError:
            raise
        except Exception as error:
            return error
        else:
            return None
        try:
            await write()
        except StoreError:
            raise
        except Exception as error:
            return error
        return None


def note_of(kind: Kind[Any], row: Row) -> Note | None:
    """Return the first part that is left out of an object, with the number of others."""
    parts = sorted(kind.left_out(row))
    if not parts:
        return None
    return Note(parts[0] if len(parts) == 1 else f"one of {len(parts)} parts: {parts[0]}", is_warning=True)


def _unsettled(kind: Kind[Any], id: str, difference: Difference) -> Unsettled:
    return Unsettled(
        f"{kind.name} {id} is {difference.have} in Plait and stays so",
        f"it should be {difference.want}: please report this",
    )


def portions(all: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    """Cut into pieces of at most `size`."""
    return (all[start : start + size] for start in range(0, len(all), size))

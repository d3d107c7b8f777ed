"""Subports: more ports of an endpoint, behind the device of its own port, each with a VLAN tag.

Rule 1: a subport is where its parent is. The first `MOVED_AT_ONCE` move in the parent's own commit, and the
others in commits that compare the parent's record, so that they follow its last move. They are down before.
Rule 2: a commit that creates a subport compares the parent's record, and claims the VLAN tag. A commit that
moves or removes a parent compares its subports.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from plait.intent.commit.transactions import Failed, Plan, carry_out, updated
from plait.intent.errors import InUse, Taken, some
from plait.intent.lookup import names
from plait.intent.lookup.uses import Uses, uses_of
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.store import keys
from plait.store.api import Compare, Delete, KeyAt, Revision, Store, Write
from plait.store.reads import portions, read_all, read_object, with_revisions

MOVED_AT_ONCE = 24
"""Subports in one commit: each takes four writes, and their parent may change much beside its host."""


@dataclass(frozen=True, slots=True)
class Parent:
    """A port that is to have subports; `compares` hold while it is as it was read."""

    port: Port
    subports: Mapping[int, str]
    compares: tuple[Compare, ...]

    async def adopt(self, store: Store, port: Port, vlan: int | None) -> Port:
        """Return the port as a subport with that tag. Raises Taken, Invalid."""
        if vlan is None:
            raise Invalid(f"a subport of {self.port.name!r} needs a VLAN tag", "name one with --vlan")
        if port.id == self.port.id:
            raise Invalid(f"port {port.name!r} can't be its own parent", "choose another port")
        holder = self.subports.get(vlan, port.id)
        if holder != port.id:
            called = await names.describe_port(store, holder.encode())
            raise Taken(f"VLAN tag {vlan} of port {self.port.name!r} is taken by {called}", "choose another")
        return msgspec.structs.replace(
            port,
            parent=self.port.id,
            vlan=vlan,
            host=self.port.host,
            device=None,
        )


async def find_parent(store: Store, project: str, ref: str) -> Parent:
    """By name or id. Raises NotFound, Invalid if it is a subport itself."""
    parent, revision = await names.resolve(store, Port, project, ref)
    if parent.parent is not None:
        above = await names.describe_port(store, parent.parent.encode())
        raise Invalid(f"port {parent.name!r} is a subport itself", f"choose its parent, {above}")
    if parent.is_bare_metal:
        raise Invalid(f"port {parent.name!r} has no device", "create a bare-metal port in each of its VLANs")
    uses = await uses_of(store, parent.id)
    at = KeyAt(keys.port(parent.network, parent.id), revision)
    return Parent(parent, uses.subports, (at,))


def refuse_own_place(settings: Mapping[str, Any], called: str, *, host: str | None = None) -> None:
    """Raises Invalid if settings give a subport, which is on `host`, a host or a device of its own."""
    for what, present in (("host", host), ("device", None)):
        if settings.get(what, present) != present:
            raise Invalid(
                f"{called} is a subport, and has its parent's {what}",
                "move the parent, or detach it with --no-parent",
            )


async def carry_along(store: Store, before: Port, after: Port) -> tuple[list[Compare], list[Write]]:
    """Move the first subports of a port that moves to another host; `follow` moves the rest.

    Raises Invalid if the port has subports and becomes one itself.
    """
    uses = await uses_of(store, before.id)
    if uses.subports and after.parent is not None:
        raise Invalid(f"port {before.name!r} has subports, so it can't be one", "choose another port")
    compares, writes = _moves(await _read(store, list(uses.subports.values())[:MOVED_AT_ONCE]), after)
    return [uses.unchanged, *compares], writes


async def follow(store: Store, parent: Port) -> None:
    """Move all subports to the host that their parent has now. It also completes an interrupted move."""

    async def make(ids: Sequence[str], failed: Failed) -> Plan[None]:
        now, unchanged = await read_object(store, Port, keys.port(parent.network, parent.id))
        if now is None:
            return Plan(None)
        compares, writes = _moves(await _read(store, ids), now)
        return Plan(None, (unchanged, *compares), writes) if writes else Plan(None)

    subports = (await uses_of(store, parent.id)).subports
    for ids in portions(list(subports.values()), MOVED_AT_ONCE):
        await carry_out(store, partial(make, ids), f"subports of port {parent.name!r}")


def _moves(subports: Iterable[tuple[Port, Revision]], parent: Port) -> tuple[list[Compare], list[Write]]:
    compares: list[Compare] = []
    writes: list[Write] = []
    for subport, revision in subports:
        if subport.parent != parent.id or subport.host == parent.host:
            continue
        moved = msgspec.structs.replace(
            subport, host=parent.host, sequence=subport.sequence + 1, lacks_host_uplink=False
        )
        more, changes = updated(subport, moved, revision)
        compares += more
        writes += changes
        if subport.host is not None:
            writes.append(Delete(keys.status(subport.host, subport.id)))
    return compares, writes


async def refuse_parent(store: Store, port: Port, uses: Uses) -> None:
    """Raises InUse if a port that is to be deleted has subports."""
    if uses.subports:
        called = [subport.name for subport, _ in await _read(store, uses.subports.values())]
        raise InUse(
            f"port {port.name!r} has {some('subport', called)}",
            "delete them first, or 'plait port set NAME --no-parent' makes one a port of its own",
        )


async def _read(store: Store, ids: Iterable[str]) -> list[tuple[Port, Revision]]:
    wanted = [key for id in ids if (key := names.record_key(Port, id)) is not None]
    return with_revisions(Port, await read_all(store, wanted))

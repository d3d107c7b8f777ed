"""Subports: more ports of an endpoint, behind the device of its own port, each with a VLAN tag.

Rule 1: a subport is where its parent is. Both move in one commit.
Rule 2: a commit that creates a subport, or moves or removes a parent, compares the parent's record and its
subports.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from plait.intent.commit.transactions import updated
from plait.intent.errors import InUse, Taken, some
from plait.intent.lookup import names
from plait.intent.lookup.uses import Uses, uses_of
from plait.intent.ports.port_spec import MAX_SUBPORTS
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.store import keys
from plait.store.api import Compare, Delete, KeyAt, Revision, Store, Write
from plait.store.reads import read_all, with_revisions


@dataclass(frozen=True, slots=True)
class Parent:
    """A port that is to have subports; `compares` hold while it and its subports are as they were read."""

    port: Port
    subports: Mapping[int, str]
    compares: tuple[Compare, ...]

    def refuse_more(self, count: int) -> None:
        """Raise Invalid if the parent can't take that many more subports."""
        if len(self.subports) + count > MAX_SUBPORTS:
            raise Invalid(
                f"port {self.port.name!r} would have {len(self.subports) + count} subports, and "
                f"{MAX_SUBPORTS} is the most: use another parent"
            )

    async def adopt(self, store: Store, port: Port, vlan: int | None) -> Port:
        """Return the port as a subport with that tag. Raises Taken, Invalid."""
        if vlan is None:
            raise Invalid(f"a subport of {self.port.name!r} needs a VLAN tag: name one with --vlan")
        if port.id == self.port.id:
            raise Invalid(f"port {port.name!r} can't be its own parent: choose another port")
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
        raise Invalid(f"port {parent.name!r} is a subport itself: choose its parent, {above}")
    uses = await uses_of(store, parent.id)
    at = KeyAt(keys.port(parent.network, parent.id), revision)
    return Parent(parent, uses.subports, (at, uses.unchanged))


def refuse_own_place(settings: Mapping[str, Any], called: str, *, host: str | None = None) -> None:
    """Raises Invalid if settings give a subport, which is on `host`, a host or a device of its own."""
    for what, present in (("host", host), ("device", None)):
        if settings.get(what, present) != present:
            raise Invalid(
                f"{called} is a subport, and has its parent's {what}: move the parent, or detach it with "
                "--no-parent"
            )


async def carry_along(store: Store, before: Port, after: Port) -> tuple[list[Compare], list[Write]]:
    """Move the subports of a port that moves to another host, or becomes one itself. Raises Invalid."""
    uses = await uses_of(store, before.id)
    compares: list[Compare] = [uses.unchanged]
    writes: list[Write] = []
    if uses.subports and after.parent is not None:
        raise Invalid(f"port {before.name!r} has subports, so it can't be one: choose another port")
    for subport, revision in await _read(store, uses):
        moved = msgspec.structs.replace(subport, host=after.host, sequence=subport.sequence + 1)
        more, changes = updated(subport, moved, revision)
        compares += more
        writes += changes
        if subport.host is not None:
            writes.append(Delete(keys.status(subport.host, subport.id)))
    return compares, writes


async def refuse_parent(store: Store, port: Port, uses: Uses) -> None:
    """Raises InUse if a port that is to be deleted has subports."""
    if uses.subports:
        called = [subport.name for subport, _ in await _read(store, uses)]
        raise InUse(
            f"port {port.name!r} has {some('subport', called)}",
            "delete them first, or 'plait port set NAME --no-parent' makes one a port of its own",
        )


async def _read(store: Store, uses: Uses) -> list[tuple[Port, Revision]]:
    wanted = [key for id in uses.subports.values() if (key := names.record_key(Port, id)) is not None]
    return with_revisions(Port, await read_all(store, wanted))

"""Kinds of optional service plugins, whose tables have no revision numbers."""

from collections.abc import Collection, Hashable
from typing import ClassVar

import sqlalchemy
from neutron_lib.context import Context
from neutron_lib.db import api as db_api

from plait_neutron import sync
from plait_neutron.kinds.port import PortKind
from plait_neutron.sync.kind import Kind, Spec


class PlainKind(Kind[Spec]):
    """A kind that names ports. There are few of these objects, so each audit reads all of them."""

    depends_on: ClassVar[tuple[str, ...]] = ("port",)

    def versions(self, context: Context) -> dict[str, Hashable]:
        with db_api.CONTEXT_READER.using(context):
            return {id: object() for (id,) in context.session.query(self.model.id)}


def with_ports(context: Context, ids: Collection[str]) -> dict[str, sync.Row]:
    """Return the ports that exist, by id, each with its host in Plait (`plugged_at`) or None."""
    kind = PortKind()
    return {
        row["id"]: {**row, "plugged_at": kind.wanted(row) and row.get("parent", row)["binding:host_id"]}
        for row in (kind.read(context, ids) if ids else ())
    }


def changed_after_commit(context: Context, kind: str, *ids: str) -> None:
    """Queue objects once the current transaction has been committed."""
    sqlalchemy.event.listen(context.session, "after_commit", lambda _: sync.changed(kind, *ids), once=True)

"""Kinds that translate inbound traffic to a fixed address (DNAT), and so depend on the ports that have it."""

from collections.abc import Collection, Hashable, Iterable, Mapping
from typing import ClassVar, NamedTuple

from neutron.db.models_v2 import Port
from neutron_lib.context import Context
from neutron_lib.db import api as db_api

from plait_neutron.kinds import claims
from plait_neutron.kinds.port import PortKind
from plait_neutron.sync.kind import Kind, Row, Spec


class _Target(NamedTuple):
    """The port that an object names, with its network and the address."""

    port: str
    network: str
    address: str


class LeadsIn(Kind[Spec]):
    """`to` is the name of the column with the port, `at` that of the column with its address.

    The address of an unbound port is a virtual IP. It belongs to the ports that have it as an allowed address
    pair, and Plait forwards to the port that announces it.
    """

    to: ClassVar[str]
    at: ClassVar[str]
    depends_on: ClassVar[tuple[str, ...]] = ("port",)

    def versions(self, context: Context) -> dict[str, Hashable]:
        """Return versions with those of the ports that may have the address."""
        own, holders = super().versions(context), self._holders(context, None)
        ports = PortKind().versions(context) if holders else {}
        return {id: (each, *(ports.get(port) for port in holders.get(id, ()))) for id, each in own.items()}

    def with_holders(self, context: Context, rows: Collection[Row]) -> list[Row]:
        """Return rows, each with the ports that may have its address (`leads_to`)."""
        holders = self._holders(context, [row["id"] for row in rows])
        every = {id for each in holders.values() for id in each}
        ports = {port["id"]: port for port in PortKind().read(context, every)} if every else {}
        return [
            {**row, "leads_to": [ports[id] for id in holders.get(row["id"], ()) if id in ports]}
            for row in rows
        ]

    def holder(self, row: Row) -> str | None:
        """Return the id of the first port that has the object's fixed address in Plait."""
        for each in row["leads_to"]:
            port = PortKind().wanted(each)
            if port is not None and row[self.at] in (*port.ips, *port.shared_ips):
                return port.id
        return None

    def depending(self, context: Context, kind: str, rows: Mapping[str, Row]) -> Iterable[str]:
        """Return the objects that forward to these ports, or to one of their addresses."""
        values = {value for row in rows.values() for value in claims.values_of(row)}
        networks = {row["network_id"] for row in rows.values()}
        to, at = getattr(self.model, self.to), getattr(self.model, self.at)
        with db_api.CONTEXT_READER.using(context):
            found = context.session.query(self.model.id).join(Port, Port.id == to)
            return [id for (id,) in found.filter(at.in_(values), Port.network_id.in_(networks))]

    def _holders(self, context: Context, ids: Collection[str] | None) -> dict[str, list[str]]:
        """Return the port that each object names, followed by those with its address as a pair."""
        to, at = getattr(self.model, self.to), getattr(self.model, self.at)
        with db_api.CONTEXT_READER.using(context):
            found = context.session.query(self.model.id, to, Port.network_id, at).join(Port, Port.id == to)
            found = found if ids is None else found.filter(self.model.id.in_(ids))
            targets = {id: _Target(*target) for id, *target in found}
        sharing: dict[tuple[str, str | None], list[str]] = {}
        networks = {each.network for each in targets.values()}
        for pair in claims.pairs(context, Port.network_id.in_(networks)) if networks else ():
            sharing.setdefault((pair.network, pair.address), []).append(pair.port)
        return {
            id: [each.port, *sharing.get((each.network, each.address), ())] for id, each in targets.items()
        }

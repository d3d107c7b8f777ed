"""Port forwardings: DNAT from TCP or UDP ports of a floating IP to a fixed address.

Each number is a published port of Plait. It has the forwarding's id as its name, and of a range `ID.NUMBER`.
"""

from collections.abc import Collection, Hashable, Iterable, Mapping
from typing import Any, NamedTuple

from neutron.db.models import l3
from neutron.db.models import port_forwarding as models
from neutron_lib.context import Context
from neutron_lib.db import api as db_api

from plait.intent import Intent
from plait.intent.external.publishing import PortNumber
from plait.intent.lookup import names
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Port
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.security.policy import Protocol
from plait.store import keys
from plait.store.api import MAX_COMMIT_OPS
from plait.store.reads import read_all
from plait_neutron.kinds.entities import neutron_ids
from plait_neutron.l3.leading_in import LeadsIn
from plait_neutron.l3.router import RouterKind
from plait_neutron.sync.kind import Ref, Row
from plait_neutron.sync.settler import portions

_PROTOCOLS = {"tcp": Protocol.TCP, "udp": Protocol.UDP}


class PortForwardingSpec(NamedTuple):
    """A port forwarding. `numbers` has each external port number with its internal one."""

    floating: str
    protocol: Protocol
    numbers: tuple[tuple[int, int], ...]
    port: str
    inside: str


class PortForwardingKind(LeadsIn[PortForwardingSpec]):
    """Port forwardings to bound ports."""

    name = "port_forwarding"
    model = models.PortForwarding
    to = "internal_neutron_port_id"
    at = "internal_ip_address"
    depends_on = ("port", "router")

    def versions(self, context: Context) -> dict[str, Hashable]:
        """Return versions with whether the router has gateway hosts."""
        routers = self._routers(context)
        served = _with_gateway_hosts(context, routers.values())
        return {id: (each, routers.get(id) in served) for id, each in super().versions(context).items()}

    def depending(self, context: Context, kind: str, rows: Mapping[str, Row]) -> Iterable[str]:
        if kind == RouterKind.name:
            return self._routers(context, l3.FloatingIP.router_id.in_(list(rows)))
        return super().depending(context, kind, rows)

    def _routers(self, context: Context, *conditions: Any) -> dict[str, str]:
        """Return the router of each port forwarding that meets conditions of SQL."""
        with db_api.CONTEXT_READER.using(context):
            found = context.session.query(self.model.id, l3.FloatingIP.router_id)
            found = found.join(l3.FloatingIP, l3.FloatingIP.id == self.model.floatingip_id)
            return dict(found.filter(l3.FloatingIP.router_id.is_not(None), *conditions).all())

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        """Return the columns of each, with `leads_to`, its `router`, and whether that `has_gateway_hosts`."""
        with db_api.CONTEXT_READER.using(context):
            found = context.session.query(self.model).filter(self.model.id.in_(ids)).all()
            rows = [
                {column.name: getattr(each, column.name) for column in each.__table__.c} for each in found
            ]
        routers = self._routers(context, self.model.id.in_(ids))
        served = _with_gateway_hosts(context, routers.values())
        for row in rows:
            row["router"] = routers.get(row["id"])
            row["has_gateway_hosts"] = row["router"] in served
        return self.with_holders(context, rows)

    def wanted(self, row: Row) -> PortForwardingSpec | None:
        if (port := self.holder(row)) is None or not row["has_gateway_hosts"]:
            return None
        outside = range(row["external_port_start"], row["external_port_end"] + 1)
        first, last = row["internal_port_start"], row["internal_port_end"]
        return PortForwardingSpec(
            floating=row["floatingip_id"],
            protocol=_PROTOCOLS[row["protocol"]],
            # A range maps to a range of the same length, or to a single port number.
            numbers=tuple((number, min(first + step, last)) for step, number in enumerate(outside)),
            port=port,
            inside=row[self.at],
        )

    def left_out(self, row: Row) -> Iterable[str]:
        if not row["has_gateway_hosts"]:
            yield (
                f"it is left out, because router {row['router']} has no gateway host: enable the agent of a "
                "host with an uplink"
            )

    def needs(self, row: Row) -> Iterable[Ref]:
        yield Ref("floatingip", row["floatingip_id"])
        yield from (Ref("port", port["id"]) for port in row["leads_to"])
        yield Ref("router", row["router"])

    async def found(self, plait: Intent, ids: Collection[str] | None) -> dict[str, PortForwardingSpec]:
        published = await plait.published.list() if ids is None else await _published(plait, ids)
        floating = await neutron_ids(plait, FloatingAddress, (each.floating for each in published))
        ports = await neutron_ids(plait, Port, (each.port for each in published))
        of_forwardings: dict[str, list[Publication]] = {}
        for each in published:
            of_forwardings.setdefault(each.name.partition(".")[0], []).append(each)
        return {
            id: PortForwardingSpec(
                floating=floating.get(each[0].floating, ""),
                protocol=each[0].protocol,
                numbers=tuple(sorted((one.number, one.target_port) for one in each)),
                port=ports.get(each[0].port, ""),
                inside=", ".join(each[0].inside),
            )
            for id, each in of_forwardings.items()
        }

    async def create(self, plait: Intent, specs: Mapping[str, PortForwardingSpec]) -> None:
        for id, spec in specs.items():
            is_range = len(spec.numbers) > 1
            wanted = [
                PortNumber(number, target, spec.protocol, name=f"{id}.{number}" if is_range else id)
                for number, target in spec.numbers
            ]
            await plait.published.publish_all(
                wanted, address=spec.floating, port=spec.port, inside=[spec.inside]
            )

    async def change(
        self, plait: Intent, id: str, before: PortForwardingSpec, after: PortForwardingSpec
    ) -> None:
        """Remove the port forwarding. `settle` creates it again."""
        await self.remove(plait, id)

    async def remove(self, plait: Intent, id: str) -> None:
        await plait.published.unpublish_all([each.id for each in await _published(plait, [id])])


def _with_gateway_hosts(context: Context, routers: Iterable[str]) -> set[str]:
    """Return those of the routers that have gateway hosts, which answer for a forwarded floating IP."""
    kind, ids = RouterKind(), set(routers)
    gateways = {row["id"]: kind.wanted(row).gateway for row in kind.read(context, ids)} if ids else {}
    return {id for id, each in gateways.items() if each is not None and each.hosts}


async def _published(plait: Intent, ids: Collection[str]) -> list[Publication]:
    """Return the published ports of port forwardings, whose names begin with these ids."""
    prefixes = [names.name_key(Publication, plait.project, id) for id in ids]
    claims = [
        item.value.decode()
        for some in portions(prefixes, MAX_COMMIT_OPS)
        for found in await plait.store.snapshots(some)
        for item in found.items.values()
    ]
    records = await read_all(plait.store, [keys.publication(id) for id in claims])
    return [decode(Publication, item.value) for item in records.values()]


def check(request: Row) -> None:
    """Raises Invalid for a port forwarding that Plait can't do. `request` has what the client sent."""
    protocol = request.get("protocol")
    if protocol is not None and str(protocol).lower() not in _PROTOCOLS:
        raise Invalid(f"protocol {protocol} can't be forwarded by port: choose tcp or udp")

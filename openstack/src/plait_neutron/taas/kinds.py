"""Tap services and tap mirrors. Each is one mirror of Plait for every direction, named `ID.DIRECTION`."""

import json
from abc import abstractmethod
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, ClassVar, NamedTuple

from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_taas.db.taas_db import TapFlow, TapService
from neutron_taas.db.tap_mirror_db import TapMirror

from plait.features.mirrors.model import Mirror, MirrorDirection
from plait.intent import Intent
from plait.model.checks import Invalid
from plait.model.entities import MAX_VNI, Port
from plait.model.underlay.collectors import collector
from plait_neutron.kinds.entities import named, neutron_ids
from plait_neutron.sync.kind import Ref, Row
from plait_neutron.sync.neutron import Neutron
from plait_neutron.sync.parts import Parts
from plait_neutron.sync.plain import PlainKind, with_ports

_DIRECTIONS = {"IN": MirrorDirection.INGRESS, "OUT": MirrorDirection.EGRESS, "BOTH": MirrorDirection.BOTH}


class Copies(NamedTuple):
    """One mirror, to the port `target` or to a `collector`. `key` is GRE's, which is the mirror's VNI."""

    direction: MirrorDirection
    sources: tuple[str, ...]
    target: str | None = None
    collector: str | None = None
    key: int | None = None
    enabled: bool = True

    @property
    def ports(self) -> tuple[str, ...]:
        return self.sources if self.target is None else (*self.sources, self.target)


class TapSpec(NamedTuple):
    """The mirrors of one object, sorted by direction."""

    mirrors: tuple[Copies, ...]


class TapKind(PlainKind[TapSpec]):
    """Plait has a mirror while its target and one of its sources are bound. Rows have their `ports`."""

    has_collector: ClassVar[bool]

    @abstractmethod
    def asked(self, row: Row) -> Iterator[Copies]:
        """Yield the mirrors that Plait has once all ports are bound. Raises Invalid."""

    def wanted(self, row: Row) -> TapSpec | None:
        bound = {None, *(id for id, port in row["ports"].items() if port["plugged_at"])}
        mirrors = [
            each._replace(sources=sources)
            for each in self.asked(row)
            if each.target in bound and (sources := tuple(filter(bound.__contains__, each.sources)))
        ]
        return _spec(mirrors) if mirrors else None

    def needs(self, row: Row) -> Iterable[Ref]:
        return (Ref("port", id) for id in row["ports"])

    async def found(self, plait: Intent, ids: Collection[str] | None) -> dict[str, TapSpec]:
        names = [f"{id}.{direction}" for id in ids or () for direction in MirrorDirection]
        mirrors = await plait.mirrors.list() if ids is None else await named(plait, Mirror, names)
        ports = await neutron_ids(plait, Port, (end.port or None for each in mirrors for end in each.tapped))
        found: dict[str, list[Copies]] = {}
        for each in mirrors:
            id, _, direction = each.name.partition(".")
            if direction in tuple(MirrorDirection) and (each.collector is not None) == self.has_collector:
                copies = Copies(
                    each.direction,
                    tuple(sorted(ports.get(end.port, end.id) for end in each.sources)),
                    None if each.target is None else ports.get(each.target.port),
                    each.collector,
                    each.vni if (each.collector or "").startswith("gre:") else None,
                    each.enabled,
                )
                found.setdefault(id, []).append(copies)
        return {id: _spec(each) for id, each in found.items()}

    async def create(self, plait: Intent, specs: Mapping[str, TapSpec]) -> None:
        for id, spec in specs.items():
            await self.change(plait, id, TapSpec(()), spec)

    async def change(self, plait: Intent, id: str, before: TapSpec, after: TapSpec) -> None:
        parts = Parts()
        wanted = {f"{id}.{each.direction}": each for each in after.mirrors}
        kept = set()
        for mirror in await named(plait, Mirror, [f"{id}.{each}" for each in MirrorDirection]):
            if mirror.name in wanted and wanted[mirror.name].key in (None, mirror.vni):
                kept.add(mirror.name)
                continue
            with parts.one():
                await plait.mirrors.delete(mirror.id)
        for name, each in wanted.items():
            settings: dict[str, Any] = {
                "ports": each.sources,
                "networks": (),
                "direction": each.direction,
                "enabled": True,
            }
            with parts.one():
                if name in kept:
                    await plait.mirrors.set(name, to=each.target, collector=each.collector, **settings)
                else:
                    await plait.mirrors.create(
                        name, to=each.target, collector=each.collector, vni=each.key, **settings
                    )
        parts.raise_refusal()

    async def remove(self, plait: Intent, id: str) -> None:
        await self.change(plait, id, TapSpec(()), TapSpec(()))


class TapServiceKind(TapKind):
    """A target port, with the tap flows that name its sources."""

    name = "tap_service"
    model = TapService
    has_collector = False

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        """Return tap services, each with its `flows`."""
        with db_api.CONTEXT_READER.using(context):
            query = context.session.query
            services = query(TapService.id, TapService.port_id, TapService.status)
            rows = {
                each.id: {**each._asdict(), "flows": []} for each in services.filter(self.model.id.in_(ids))
            }
            columns = TapFlow.source_port, TapFlow.direction, TapFlow.vlan_filter, TapFlow.status
            flows = query(TapFlow.id, TapFlow.tap_service_id, *columns)
            for flow in flows.filter(TapFlow.tap_service_id.in_(list(rows))):
                rows[flow.tap_service_id]["flows"].append(flow._asdict())
        for row in rows.values():
            row["ports"] = with_ports(
                context, {row["port_id"], *(each["source_port"] for each in row["flows"])}
            )
        return rows.values()

    def depending(self, context: Context, kind: str, rows: Mapping[str, Row]) -> Iterable[str]:
        with db_api.CONTEXT_READER.using(context):
            targets = context.session.query(TapService.id).filter(TapService.port_id.in_(list(rows)))
            sources = context.session.query(TapFlow.tap_service_id).filter(
                TapFlow.source_port.in_(list(rows))
            )
            return {id for (id,) in (*targets, *sources)}

    def asked(self, row: Row) -> Iterator[Copies]:
        """A source is in one mirror, however many tap flows name it."""
        directions: dict[str, MirrorDirection] = {}
        for flow in row["flows"]:
            if refusal_of(flow, row["port_id"]) is None:
                source, asked = flow["source_port"], _DIRECTIONS[flow["direction"]]
                directions[source] = asked if directions.get(source, asked) is asked else MirrorDirection.BOTH
        for direction in set(directions.values()):
            sources = sorted(source for source, each in directions.items() if each is direction)
            yield Copies(direction, tuple(sources), row["port_id"])

    def left_out(self, row: Row) -> Iterable[str]:
        for flow in row["flows"]:
            if reason := refusal_of(flow, row["port_id"]):
                yield f"tap flow {flow['id']} is left out: {reason}"

    async def settled(self, plait: Intent, neutron: Neutron, rows: Mapping[str, Row]) -> None:
        """Write the status to Neutron: ACTIVE while the ports are bound."""
        for row in rows.values():
            for model, id, status in _stale_statuses(row):
                await neutron.call(_update_status, model, id, status)

    async def unreported(self, plait: Intent, neutron: Neutron) -> Iterable[str]:
        rows = await neutron.call(self.read, list(await neutron.call(self.versions)))
        return [row["id"] for row in rows if any(_stale_statuses(row))]


class TapMirrorKind(TapKind):
    """A source port and a collector, with a GRE key or an ERSPAN session for each direction."""

    name = "tap_mirror"
    model = TapMirror
    has_collector = True

    def read(self, context: Context, ids: Collection[str]) -> Iterable[Row]:
        columns = TapMirror.port_id, TapMirror.directions, TapMirror.remote_ip, TapMirror.mirror_type
        with db_api.CONTEXT_READER.using(context):
            found = context.session.query(TapMirror.id, *columns).filter(TapMirror.id.in_(ids)).all()
        ports = with_ports(context, {each.port_id for each in found})
        return [
            {**each._asdict(), "ports": {id: ports[id] for id in (each.port_id,) if id in ports}}
            for each in found
        ]

    def depending(self, context: Context, kind: str, rows: Mapping[str, Row]) -> Iterable[str]:
        with db_api.CONTEXT_READER.using(context):
            return [
                id for (id,) in context.session.query(TapMirror.id).filter(TapMirror.port_id.in_(list(rows)))
            ]

    def asked(self, row: Row) -> Iterator[Copies]:
        given = json.loads(row["directions"]).items()
        numbers = {_DIRECTIONS[name]: int(number) for name, number in given if number is not None}
        if len(numbers) > 1 and len(set(numbers.values())) == 1:
            numbers = {MirrorDirection.BOTH: min(numbers.values())}
        if len(set(numbers.values())) < len(numbers):
            raise Invalid("two of three directions have one tunnel id: leave out one of them")
        address = f"[{row['remote_ip']}]" if ":" in row["remote_ip"] else row["remote_ip"]
        for direction, number in numbers.items():
            if row["mirror_type"] != "gre":
                yield Copies(
                    direction, (row["port_id"],), None, collector(f"erspan://{address}/{number}").url
                )
            elif 1 <= number <= MAX_VNI:
                yield Copies(direction, (row["port_id"],), None, collector(f"gre://{address}").url, number)
            else:
                raise Invalid(f"GRE key {number} is out of range: choose 1 to {MAX_VNI}")


def refusal_of(flow: Row, target: str) -> str | None:
    """Return why Plait can't carry out a tap flow to the port `target`; None if it can."""
    if flow.get("vlan_filter"):
        return "Plait does not filter copies by VLAN: tap the subport of that VLAN instead"
    if flow["source_port"] == target:
        return "its source is the port of its tap service: choose another source"
    return None


def _spec(mirrors: Iterable[Copies]) -> TapSpec:
    return TapSpec(tuple(sorted(mirrors, key=lambda each: each.direction)))


def _stale_statuses(row: Row) -> Iterator[tuple[type, str, str]]:
    """Yield the table, the id and the right status of a tap service and its flows, where that differs."""
    bound = {id for id, port in row["ports"].items() if port["plugged_at"]}
    states = [(TapService, row, row["port_id"] in bound)]
    for flow in row["flows"]:
        is_copied = {flow["source_port"], row["port_id"]} <= bound and not refusal_of(flow, row["port_id"])
        states.append((TapFlow, flow, is_copied))
    for model, each, is_active in states:
        if each["status"] != (status := constants.ACTIVE if is_active else constants.DOWN):
            yield model, each["id"], status


def _update_status(context: Context, model: type, id: str, status: str) -> None:
    with db_api.CONTEXT_WRITER.using(context):
        context.session.query(model).filter_by(id=id).update({"status": status})

"""The hosts' recent drops that today's rules would repeat, for `plait status` and `plait suggest --drops`.

They are no problems of the verdict, because a group that drops a packet is in force. But a drop may break
a nightly job, so it is sent once, unless a deny rule or an expectation intends it. A refused DNS
name is not sent, because the notification would carry the container's text out.
"""

import shlex
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import NamedTuple

from plait.diagnose.extension import ObjectOverview
from plait.diagnose.stand_ins import stand_in
from plait.features.suggest.records import REPORT, Drop, DropEnd, HostDrops, Refusal, latest
from plait.intent import domain_groups
from plait.intent.lookup.containers import PortLookup
from plait.intent.policy.expected_drops import read_expected
from plait.intent.policy.workloads import groups_by_workload
from plait.model.compose.applications import Application
from plait.model.entities import DEFAULT_PROJECT, Port
from plait.model.health.faults import Fault, FaultKind
from plait.model.security.expected_drops import SeenEnd
from plait.model.security.policy import Group, Protocol
from plait.model.security.verdict import name_refused_by
from plait.store import keys, screened
from plait.store.api import Store
from plait.store.reads import readable

CONNECTION_DROPPED = FaultKind(
    "group-drops-connection",
    "dropped at {time} UTC: {sender} -> {receiver} {traffic}",
    "if it should pass, 'plait suggest --drops{options}' writes the rules",
    is_warning=True,
    is_notice=True,
)
NAME_REFUSED = FaultKind(
    "group-refuses-name",
    "dropped at {time} UTC: {sender} -> DNS query for {name}",
    "if it should resolve, run 'plait group set {group} {lookups}{options}'; 'plait rule add {group} "
    "--egress --domain {name} --port 443{options}' also opens its addresses",
    is_warning=True,
    is_notice=True,
    subject="{name}",
)


class LastingDrop(NamedTuple):
    """A drop with the present ports of its services, or with stand-ins."""

    drop: Drop
    sender: Port
    receiver: Port
    is_intended: bool = False


class _ReportedPorts:
    """The present ports of the containers in reports, or stand-ins."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._projects: dict[str, tuple[PortLookup, Mapping[str | None, Collection[str]]]] = {}

    async def of(self, end: DropEnd, project: str) -> Port:
        if project not in self._projects:
            self._projects[project] = (
                PortLookup(self._store, project),
                await groups_by_workload(self._store, project),
            )
        lookup, naming = self._projects[project]
        running = await lookup.of_containers(end.workload)
        absent = stand_in(end.workload, end.network, (*end.labelled, *naming.get(end.workload, ())), project)
        return next((port for port in running if port.network == end.network), absent)


async def _reports(store: Store) -> list[HostDrops]:
    items = await screened.below(store, keys.HOST_REPORTS)
    of_drops = {
        key: item
        for key, item in items.items()
        if key == REPORT.key(key.removeprefix(keys.HOST_REPORTS).partition("/")[0])
    }
    return list(readable(HostDrops, of_drops))


async def lasting_drops(store: Store, project: str | None = None) -> list[LastingDrop]:
    """Return the drops of one project, or of all, the latest first. Raises StoreError."""
    return await _lasting(store, await _reports(store), project)


async def _lasting(store: Store, reports: Iterable[HostDrops], project: str | None) -> list[LastingDrop]:
    reported = (drop for report in reports for drop in report.drops)
    drops = latest((drop for drop in reported if project in (None, drop.project)), time.time())
    if not drops:
        return []
    # Without drops, `plait status` needs no view and no simulation.
    from plait.diagnose.connection import ConnectionCheck, first_packet
    from plait.intent.lookup.reading import ViewReader

    port_of = _ReportedPorts(store).of
    candidates = [
        LastingDrop(
            drop, await port_of(drop.source, drop.project), await port_of(drop.destination, drop.project)
        )
        for drop in drops
    ]
    reading = ViewReader(store)
    await reading.groups({id for one in candidates for id in (*one.sender.groups, *one.receiver.groups)})
    check = ConnectionCheck(reading.stored, {})

    expected = {name: await read_expected(store, name) for name in {drop.project for drop in drops}}

    def seen(end: DropEnd, port: Port) -> SeenEnd:
        groups = (reading.stored.groups.get(id) for id in port.groups)
        return SeenEnd(end.workload, end.address, port, {group.name for group in groups if group})

    lasting = []
    for drop, sender, receiver, _ in candidates:
        protocol = Protocol(drop.protocol)
        attempt = first_packet(drop.source.address, drop.destination.address, protocol, drop.number)
        if check.denial(sender, receiver, attempt):
            ends = seen(drop.source, sender), seen(drop.destination, receiver)
            is_expected = any(never.covers(*ends, protocol, drop.number) for never in expected[drop.project])
            is_intended = is_expected or check.has_deny_rule(sender, receiver, attempt)
            lasting.append(LastingDrop(drop, sender, receiver, is_intended))
    return lasting


async def overviews(store: Store) -> tuple[ObjectOverview, ...]:
    """Return a notice for each drop, and for each refused name."""
    reports = await _reports(store)
    of_drops = (
        ObjectOverview(
            Application.kind,
            lasting.drop.source.workload.partition("/")[0],
            lasting.drop.project,
            "dropped",
            (replace(_notice(lasting.drop), is_news=not lasting.is_intended),),
        )
        for lasting in await _to_deployed(store, await _lasting(store, reports, None))
    )
    return (*of_drops, *await _refused_names(store, reports))


async def _to_deployed(store: Store, drops: Sequence[LastingDrop]) -> list[LastingDrop]:
    """Return the drops, except those to a Compose project that has neither a placement nor a port."""
    if not drops:
        return []
    placed = readable(Application, (await store.snapshot(keys.APPLICATIONS)).items)
    deployed = {(application.project, application.name) for application in placed if application.services}

    def is_deployed(lasting: LastingDrop) -> bool:
        application, _, service = lasting.drop.destination.workload.partition("/")
        return not service or (lasting.drop.project, application) in deployed

    if not all(map(is_deployed, drops)):
        ports = readable(Port, (await store.snapshot(keys.PORTS)).items)
        deployed |= {(port.project, (port.workload or "").partition("/")[0]) for port in ports}
    return list(filter(is_deployed, drops))


async def _refused_names(store: Store, reports: Iterable[HostDrops]) -> list[ObjectOverview]:
    """Return a notice for each name that a group still refuses."""
    refusals = latest((refusal for report in reports for refusal in report.refusals), time.time())
    if not refusals:
        return []
    from plait.intent.lookup.reading import ViewReader

    ports, reading = _ReportedPorts(store), ViewReader(store)
    senders = [await ports.of(refusal.source, refusal.project) for refusal in refusals]
    await reading.groups({id for sender in senders for id in sender.groups})
    groups, rules = reading.stored.groups.values(), reading.stored.rules.values()
    notices: dict[tuple[str, str], ObjectOverview] = {}
    for refusal, sender in zip(refusals, senders, strict=True):
        if group := name_refused_by(sender, refusal.name, groups=groups, rules=rules):
            overview = ObjectOverview(
                Group.kind, group.name, group.project, "dropped", (_name_notice(refusal, group),)
            )
            notices.setdefault((group.id, refusal.name), overview)
    return list(notices.values())


def _name_notice(refusal: Refusal, group: Group) -> Fault:
    fault = NAME_REFUSED(
        time=_clock(refusal.last),
        sender=refusal.source.workload,
        name=refusal.name,
        group=group.name,
        # The option replaces the whole list.
        lookups=shlex.join(f"--lookup={name}" for name in (*group.lookups, refusal.name)),
        options=_options(group.project),
    )
    if group.name.startswith(domain_groups.PREFIX):
        return fault.with_remedy("if it should resolve, add it to the container's label plait.domains")
    return fault


def _clock(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%H:%M}"


def _options(project: str) -> str:
    return "" if project == DEFAULT_PROJECT else f" -p {project}"


def _notice(drop: Drop) -> Fault:
    sender, receiver = (end.workload.partition("/")[2] for end in (drop.source, drop.destination))
    fault = CONNECTION_DROPPED(
        time=_clock(drop.last),
        sender=drop.source.workload,
        receiver=drop.destination.workload,
        traffic=f"{drop.protocol} {drop.number or ''}".strip(),
        options=_options(drop.project),
    )
    number = f"{drop.number}/" if drop.number else ""
    return replace(fault, subject=f"{sender},{receiver}:{number}{drop.protocol}")

"""The hosts' recent drops that today's rules would repeat, for `plait status` and `plait suggest --drops`.

They are no problems of the verdict, because a group that drops a packet is in force. But a drop may break
a nightly job, so it is sent once, unless a deny rule or an expectation intends it.
"""

import time
from dataclasses import replace
from datetime import UTC, datetime
from typing import NamedTuple

from plait.diagnose.connection import ConnectionCheck, first_packet
from plait.diagnose.extension import ObjectOverview
from plait.diagnose.stand_ins import stand_in
from plait.features.suggest.records import REPORT, Drop, DropEnd, HostDrops, latest
from plait.intent.lookup.containers import PortLookup
from plait.intent.lookup.reading import ViewReader
from plait.intent.policy.expected_drops import read_expected
from plait.intent.policy.workloads import groups_by_workload
from plait.model.applications import Application
from plait.model.entities import DEFAULT_PROJECT, Port
from plait.model.expected_drops import SeenEnd
from plait.model.faults import Fault, FaultKind
from plait.model.policy import Protocol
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


class LastingDrop(NamedTuple):
    """A drop with the present ports of its services, or with stand-ins."""

    drop: Drop
    sender: Port
    receiver: Port
    is_intended: bool = False


async def lasting_drops(store: Store, project: str | None = None) -> list[LastingDrop]:
    """Return the drops of one project, or of all, the latest first. Raises StoreError."""
    items = await screened.below(store, keys.HOST_REPORTS)
    of_drops = {
        key: item
        for key, item in items.items()
        if key == REPORT.key(key.removeprefix(keys.HOST_REPORTS).partition("/")[0])
    }
    reported = (drop for report in readable(HostDrops, of_drops) for drop in report.drops)
    drops = latest((drop for drop in reported if project in (None, drop.project)), time.time())
    if not drops:
        return []
    lookups = {drop.project: PortLookup(store, drop.project) for drop in drops}
    naming = {name: await groups_by_workload(store, name) for name in lookups}

    async def port_of(end: DropEnd, project: str) -> Port:
        running = await lookups[project].of_containers(end.workload)
        groups = (*end.labelled, *naming[project].get(end.workload, ()))
        absent = stand_in(end.workload, end.network, groups, project)
        return next((port for port in running if port.network == end.network), absent)

    candidates = [
        LastingDrop(
            drop, await port_of(drop.source, drop.project), await port_of(drop.destination, drop.project)
        )
        for drop in drops
    ]
    reading = ViewReader(store)
    await reading.groups({id for one in candidates for id in (*one.sender.groups, *one.receiver.groups)})
    check = ConnectionCheck(reading.stored, {})

    expected = {name: await read_expected(store, name) for name in lookups}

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
    """Return a notice for each drop."""
    return tuple(
        ObjectOverview(
            Application.kind,
            lasting.drop.source.workload.partition("/")[0],
            lasting.drop.project,
            "dropped",
            (replace(_notice(lasting.drop), is_news=not lasting.is_intended),),
        )
        for lasting in await lasting_drops(store)
    )


def _notice(drop: Drop) -> Fault:
    sender, receiver = (end.workload.partition("/")[2] for end in (drop.source, drop.destination))
    fault = CONNECTION_DROPPED(
        time=f"{datetime.fromtimestamp(drop.last, UTC):%H:%M}",
        sender=drop.source.workload,
        receiver=drop.destination.workload,
        traffic=f"{drop.protocol} {drop.number or ''}".strip(),
        options="" if drop.project == DEFAULT_PROJECT else f" -p {drop.project}",
    )
    number = f"{drop.number}/" if drop.number else ""
    return replace(fault, subject=f"{sender},{receiver}:{number}{drop.protocol}")

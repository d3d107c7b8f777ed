"""The hosts' recent drops that today's rules would repeat, for `plait status` and `plait suggest --drops`.

They are no problems of the verdict, because a group that drops a packet is in force.
"""

import time
from datetime import UTC, datetime
from typing import NamedTuple

from plait.diagnose.connection import ConnectionCheck, first_packet
from plait.diagnose.extension import ObjectOverview
from plait.diagnose.stand_ins import stand_in
from plait.features.suggest.records import REPORT, Drop, DropEnd, HostDrops, latest
from plait.intent.lookup.containers import PortLookup
from plait.intent.lookup.reading import ViewReader
from plait.intent.policy.workloads import groups_by_workload
from plait.model.entities import DEFAULT_PROJECT, Port
from plait.model.policy import Protocol
from plait.store import keys, screened
from plait.store.api import Store
from plait.store.reads import readable


class LastingDrop(NamedTuple):
    """A drop with the present ports of its services, or with stand-ins."""

    drop: Drop
    sender: Port
    receiver: Port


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
    await reading.groups({id for _, *ports in candidates for port in ports for id in port.groups})
    check = ConnectionCheck(reading.stored, {})

    def is_denied(drop: Drop, sender: Port, receiver: Port) -> bool:
        attempt = first_packet(
            drop.source.address, drop.destination.address, Protocol(drop.protocol), drop.number
        )
        return bool(check.denial(sender, receiver, attempt))

    return [candidate for candidate in candidates if is_denied(*candidate)]


async def overviews(store: Store) -> tuple[ObjectOverview, ...]:
    """Return a notice for each drop."""
    return tuple(
        ObjectOverview("drop", drop.source.workload, drop.project, "dropped", (), (_notice(drop),))
        for drop, _, _ in await lasting_drops(store)
    )


def _notice(drop: Drop) -> str:
    traffic = f"{drop.protocol} {drop.number or ''}".strip()
    project = "" if drop.project == DEFAULT_PROJECT else f" -p {drop.project}"
    return (
        f"dropped at {datetime.fromtimestamp(drop.last, UTC):%H:%M} UTC: {drop.source.workload} -> "
        f"{drop.destination.workload} {traffic}: if it should pass, "
        f"'plait suggest --drops{project}' writes the rules"
    )

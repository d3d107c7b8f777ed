"""The sources that only an agent follows, besides those that every view has (`store/view_loader.py`).

    ports of this host   bound/<host>/           Port
    external networks    external/               which networks are outside, and where

Rule 1: a port that moves to security groups that were not read yet waits, and keeps its present rules.
Rule 2: a port leaves this host when its own record is removed or names another host, not when only the copy
below this host is missing.
Rule 3: an unreadable record is logged once, and the previous one stays.

Plait writes a port and its copy below its host in one commit. So if only the copy is removed, another tool
did it. The port's own record decides: the port stays plugged in, and its copy is written again.
"""

from collections.abc import Callable, Collection, Iterable

import structlog

from plait.agent.faults import Faults
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Entity, Network, Port
from plait.model.health import fault_kinds
from plait.model.networks.segments import physical_of
from plait.model.view.needs import Needs
from plait.model.view.records import Attachment, Change, Uplinks
from plait.store import keys
from plait.store.api import ABSENT, MAX_COMMIT_OPS, Compare, Conflict, KeyAt, Put, Store, Write
from plait.store.hooks import FEATURE_SOURCES
from plait.store.reads import portions
from plait.store.view_loader import GroupSource, Items, RecordDecoder, Source, ViewLoader, flow_sources

log = structlog.get_logger("plait.intent")


_TOGETHER = MAX_COMMIT_OPS // 2


class ReportingDecoder(RecordDecoder):
    """Reports the unreadable records in the store to `faults`, and logs each reason once."""

    def __init__(self, faults: Faults) -> None:
        self._faults = faults
        self._refused: dict[str, str] = {}

    def refuse(self, kind: type[Entity], id: str, reason: str) -> None:
        name = f"{kind.kind} {id}"
        if self._refused.get(name) != reason:
            self._refused[name] = reason
            log.error("record refused, keeping the former one", record=name, reason=reason)
            self._faults.set(f"record {name}", fault_kinds.REFUSED_RECORD(name=name, reason=reason))

    def forget(self, kind: type[Entity], id: str) -> None:
        name = f"{kind.kind} {id}"
        if self._refused.pop(name, None) is not None:
            self._faults.clear(f"record {name}")


class PortsSource(Source):
    """The ports of this host."""

    rank = 2
    kind = "ports of host"
    prefix_of = keys.bound.prefix
    is_of_host = True

    @staticmethod
    def wanted(loader: ViewLoader, needed: Needs) -> Iterable[str]:
        return (loader.view.host,)

    async def checked(self, store: Store, items: Items, *, is_full: bool) -> Items:
        """Return `items` for `take`, completed by records that are missing by mistake. Raises StoreError."""
        if is_full:
            gone = {port.id for port in self._view.all(Port)} - items.keys()
        else:
            gone = {id for id, value in items.items() if value is None}
        missing = [port for id in gone if (port := self._view.get(Port, id)) is not None]
        return {**items, **await restore_port_copies(store, self.id, missing)} if missing else items

    def release(self, is_complete: Callable[[str], bool]) -> list[Change]:
        last = {change.id: change for change in self._kept}
        self._kept = [change for change in last.values() if self._has_to_wait(change.value, is_complete)]
        waiting = {change.id for change in self._kept}
        return [change for change in last.values() if change.id not in waiting]

    def _has_to_wait(self, port: object, is_complete: Callable[[str], bool]) -> bool:
        # A new port need not wait: it is plugged in now, and comes up once its groups are read.
        if not isinstance(port, Port) or self._view.get(Attachment, port.id) is None:
            return False
        before = self._view.get(Port, port.id)
        new = set(port.groups) - set(before.groups) if before is not None else set()
        return any(not is_complete(GroupSource.named(group)) for group in new)


def _external_prefix(_: str) -> str:
    return keys.EXTERNAL


class ExternalSource(Source):
    """An index of the external networks, by their physical network."""

    kind = "external networks"
    prefix_of = _external_prefix

    @staticmethod
    def wanted(loader: ViewLoader, needed: Needs) -> Iterable[str]:
        return () if loader.view.get(Uplinks, "") is None else ("",)

    def networks(self, besides: Iterable[str]) -> list[str]:
        """Return the ids of networks with an uplink here, or on the physical networks `besides`.

        Until the source is read, they are those of the view.
        """
        uplinks = self._view.get(Uplinks, "")
        segments = () if uplinks is None else uplinks.ofports
        physicals = {physical_of(name) for name, _ in segments}.union(besides)
        known = {
            (physical_of(on), network.id) for network in self._view.all(Network) for on in network.segments
        }
        networks = {entry.partition("/")[::2] for entry in self.index()} if self.is_read else known
        return sorted({network for physical, network in networks if physical in physicals})


AGENT_SOURCES = (
    *flow_sources(),
    PortsSource,
    ExternalSource,
    *(source for source in FEATURE_SOURCES if not source.has_flows),
)


async def restore_port_copies(store: Store, host: str, missing: Collection[Port]) -> dict[str, bytes]:
    """Write the copies of ports that are still on `host` again, and return their records by port id.

    Raises StoreError. Reads once for `_TOGETHER` ports, and writes only where something is wrong.
    """
    records: dict[str, bytes] = {}
    for ports in portions(list(missing), _TOGETHER):
        records |= await _restore_port_copies(store, host, ports)
    if records:
        log.warning("ports were removed from this host by another tool, put back", ports=len(records))
    return records


async def _restore_port_copies(store: Store, host: str, ports: Iterable[Port]) -> dict[str, bytes]:
    named = {port.id: (keys.port(port.network, port.id), keys.bound(host, port.id)) for port in ports}
    while True:
        existing = (await store.get([key for both in named.values() for key in both])).items
        there: dict[str, bytes] = {}
        compares: list[Compare] = []
        writes: list[Write] = []
        for id, (key, copy) in named.items():
            if copy in existing:
                there[id] = existing[copy].value
            elif key in existing and _is_on(host, existing[key].value):
                there[id] = existing[key].value
                compares += KeyAt(key, existing[key].revision), KeyAt(copy, ABSENT)
                writes.append(Put(copy, there[id]))
        if not writes or not isinstance(await store.commit(compares, writes), Conflict):
            return there


def _is_on(host: str, record: bytes) -> bool:
    """Whether a port is on `host`; also if its record can't be read."""
    try:
        return decode(Port, record).host == host
    except Invalid:
        return True

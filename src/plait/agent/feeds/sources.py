"""The sources that only an agent follows, besides those that every view has (`store/view_loader.py`).

    ports of this host   bound/<host>/           Port
    external networks    external/               which networks are outside, and where

Rule 1: a port that moves to security groups that were not read yet waits, and keeps its present rules.
Rule 2: a port leaves this host when its own record is removed or names another host, not when only the copy
below this host is missing.
Rule 3: an unreadable record is logged once, and the previous one stays.
"""

from collections.abc import Callable, Iterable

import structlog

from plait import features
from plait.agent.faults import Faults
from plait.agent.feeds.bindings import put_back
from plait.model.entities import Entity, Network, Port
from plait.model.segments import physical_of
from plait.model.view.needs import Needs
from plait.model.view.records import Attachment, Change, Uplinks
from plait.store import keys
from plait.store.api import Store
from plait.store.view_loader import GroupSource, Items, RecordDecoder, Source, ViewLoader, flow_sources

log = structlog.get_logger("plait.intent")

_REMEDY = "upgrade this host, or repair the record ('plait audit')"


class ReportingDecoder(RecordDecoder):
    """`refused`: the unreadable records in the store, with the reason; `faults` gets them."""

    def __init__(self, faults: Faults) -> None:
        self._faults = faults
        self.refused: dict[str, str] = {}

    def refuse(self, kind: type[Entity], id: str, reason: str) -> None:
        name = f"{kind.kind} {id}"
        if self.refused.get(name) != reason:
            self.refused[name] = reason
            log.error("record refused, keeping the former one", record=name, reason=reason)
            self._faults.set(f"record {name}", f"the record of {name} is refused ({reason}): {_REMEDY}")

    def forget(self, kind: type[Entity], id: str) -> None:
        name = f"{kind.kind} {id}"
        if self.refused.pop(name, None) is not None:
            self._faults.clear(f"record {name}")


class PortsSource(Source):
    """The ports of this host."""

    rank = 2
    kind = "ports of host"
    prefix_of = keys.bound_prefix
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
        return {**items, **await put_back(store, self.id, missing)} if missing else items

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
        known = {(physical_of(on), each.id) for each in self._view.all(Network) for on in each.segments}
        networks = {each.partition("/")[::2] for each in self.index()} if self.is_read else known
        return sorted({network for physical, network in networks if physical in physicals})


AGENT_SOURCES = (
    *flow_sources(),
    PortsSource,
    ExternalSource,
    *(each for each in features.SOURCES if not each.has_flows),
)

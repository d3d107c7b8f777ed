"""The state cache: the records on disk, and the view that continues from them.

It has intent and reach, the identity of their store, this host's numbers, and the records learned from its
endpoints. It lacks the state of the switch, which is always read again.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Protocol

import msgspec
import structlog

from plait.agent.engine import Engine
from plait.agent.feeds.known_store import KnownStore
from plait.agent.options.config import Config
from plait.agent.part import Part
from plait.migrations import exemptions
from plait.model import codec
from plait.model.checks import Invalid
from plait.model.entities import Entity, Network, Port
from plait.model.view.kinds import view_kinds
from plait.model.view.records import Change, RemotePrefix, SparedPorts, ViewRecord
from plait.model.view.view import ZONE, View
from plait.reach.opening import Plane
from plait.runtime.retry import LAST_RETRY_S, Retry
from plait.store import keys
from plait.store.api import KeyAt, Store
from plait.store.identity import FollowedStore

log = structlog.get_logger("plait.lastview")

_KINDS = {kind.cached_as: type for type, kind in view_kinds().items() if kind.cached_as}
_KNOWN_STORE = "known-store/"


def to_disk(changes: Iterable[Change]) -> Iterator[tuple[str, bytes | None]]:
    """The records of those changes that are kept."""
    for change in changes:
        if prefix := view_kinds()[change.type].cached_as:
            yield f"{prefix}/{change.id}", None if change.value is None else _encode(change.value)


def from_disk(records: Mapping[str, bytes]) -> Iterator[Change]:
    """Yield the changes that restore a view. Unreadable records are logged and left out."""
    for key, value in records.items():
        if key == _KNOWN_STORE:
            continue
        prefix, _, id = key.partition("/")
        try:
            if prefix not in _KINDS:
                raise Invalid(f"unknown record {prefix!r}")
            yield Change(_KINDS[prefix], id, _decode(_KINDS[prefix], value))
        except (Invalid, msgspec.DecodeError) as error:
            log.warning("record in the state cache is unreadable, skipping it", record=key, reason=str(error))


def is_own(key: str) -> bool:
    """Whether only this host has the record, so that it can't be read from the store again."""
    type = _KINDS.get(key.partition("/")[0])
    return key == _KNOWN_STORE or (type is not None and view_kinds()[type].is_own)


def known_to_disk(known: FollowedStore | None) -> Iterator[tuple[str, bytes | None]]:
    """The record of the store that the view comes from."""
    if known is not None:
        yield _KNOWN_STORE, msgspec.json.encode({**msgspec.structs.asdict(known), exemptions.MARK: True})


def known_from_disk(records: Mapping[str, bytes]) -> FollowedStore | None:
    """The store that the view came from; None if the records don't name it."""
    value = records.get(_KNOWN_STORE)
    try:
        return None if value is None else msgspec.json.decode(value, type=FollowedStore)
    except msgspec.DecodeError as error:
        log.warning("store's identity in the state cache is unreadable, ignoring it", reason=str(error))
        return None


def records_of(view: View) -> list[str]:
    """Keys of the records that the view came from: those of its networks, and of this host's ports."""
    networks = [keys.network(network.id) for network in view.all(Network)]
    return networks + [keys.port(port.network, port.id) for port in view.all(Port)]


def _encode(record: ViewRecord) -> bytes:
    return codec.encode(record) if isinstance(record, Entity) else msgspec.json.encode(record)


def _decode(kind: type[ViewRecord], data: bytes) -> ViewRecord:
    if issubclass(kind, Entity):
        return codec.decode(kind, data)
    return msgspec.json.decode(data, type=kind)


class StateCache(Protocol):
    """The state cache, in which a view's records outlive the process."""

    @property
    def problem(self) -> str | None:
        """Why records can't be saved; None if they can."""
        ...

    def load(self) -> Mapping[str, bytes]: ...

    def save(self, changes: Iterable[tuple[str, bytes | None]]) -> None: ...


class RecalledView(Part):
    """An `engine` whose changes are saved, and its `store`, which refuses to be another one.

    `boot` names the host's present boot; `claim`: see `KnownStore`. `on_closed` gets the reason
    for an unknown store.
    """

    def __init__(
        self,
        config: Config,
        store: Store,
        last_view: StateCache,
        *,
        boot: str,
        claim: KeyAt | None,
        on_closed: Callable[[str], None],
    ) -> None:
        self._config = config
        self._last_view = last_view
        self._is_recalled = False
        self._is_whole = False
        self._is_unsaved = asyncio.Event()
        self.engine = Engine(config.host, self._save_changes)
        self.store = KnownStore(
            store,
            config.host,
            boot=boot,
            claim=claim,
            needed_keys=self._needed_keys,
            on_written=lambda: self._save_changes(()),
            on_closed=on_closed,
        )

    def recall(self) -> bool:
        """Restore the view from the state cache. Return True if that can substitute for the store."""
        records = self._last_view.load()
        self.store.known = known_from_disk(records)
        changes = list(from_disk(records))
        if Plane.EVPN not in self._config.reach:
            # No plane would ever withdraw it.
            changes = [change for change in changes if change.type is not RemotePrefix]
        self.engine.change(changes)
        self._is_recalled = True
        if self.store.known is not None and exemptions.is_first_start(records[_KNOWN_STORE]):
            self.engine.change([Change(SparedPorts, "", None)])
        self._is_whole = any(isinstance(change.value, Entity) for change in changes)
        if changes:
            log.info("state cache loaded", records=len(changes), ports=self.engine.view.count(Port))
        return self._is_whole

    async def run(self) -> None:
        """Retry the saves that a full disk has refused, even without further changes, until cancelled."""
        retry = Retry(first_s=LAST_RETRY_S)
        while await self._is_unsaved.wait():
            self._is_unsaved.clear()
            await retry.pause()
            self._save_changes(())

    def _needed_keys(self) -> list[str]:
        """Return the keys of the view's records; without recalled intent, those of plugged ports."""
        view = self.engine.view
        if self._is_whole or self.engine.gate.is_open:
            return records_of(view)
        return [*records_of(view), *(keys.bound(view.host, number.owner) for number in view.numbers(ZONE))]

    def _save_changes(self, changes: Iterable[Change]) -> None:
        if self._is_recalled:
            self._last_view.save([*to_disk(changes), *known_to_disk(self.store.known)])
            self.engine.faults.set_state("disk", self._last_view.problem or "ok")
            if self._last_view.problem:
                self._is_unsaved.set()

"""Keeps the announcements of confined hosts beside the view, which gets only the parts that are granted.

A grant may arrive after its announcement, and a port's rightful host after a confined one. So all of them are
judged again after each such change (`model/view/screening.py`).
"""

import asyncio
from collections.abc import Iterable

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.model.entities import Endpoint
from plait.model.health import fault_kinds
from plait.model.view.records import Change, Key
from plait.model.view.screening import confined_hosts, deciding_kinds, screen
from plait.reach.records import APART, apart, port_of

_NAMED, _LONGEST_TEXT = 3, 100


class ScreenedEndpoints:
    """The endpoints of the reach planes, by the ids that the planes use (`Records.set_apart`).

    `hosts_changed` is set when `hosts`, the confined ones, are others.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._announced: dict[str, Endpoint] = {}
        self._admitted: set[str] = set()
        self._is_changing = False
        self.hosts: frozenset[str] = frozenset()
        self.hosts_changed = asyncio.Event()
        engine.on_dirty(self._on_dirty, *deciding_kinds())
        self._on_dirty(set())

    def of(self, network: str) -> dict[str, Endpoint]:
        """Return a network's endpoints as they were announced."""
        members = self._engine.view.members("endpoints", network).items()
        return {
            **{id: one for id, one in members if isinstance(one, Endpoint) and one.host not in self.hosts},
            **{id: one for id, one in self._announced.items() if one.network == network},
        }

    def networks(self) -> set[str]:
        """Return the ids of the networks with endpoints."""
        return {*self._engine.view.sets("endpoints"), *(one.network for one in self._announced.values())}

    def change(self, changes: Iterable[Change]) -> None:
        """Apply changes of endpoints."""
        trusted = []
        for change in changes:
            endpoint = change.value
            if isinstance(endpoint, Endpoint) and endpoint.host in self.hosts:
                self._keep(replace(endpoint, port=port_of(change.id)))
            elif change.id.startswith(APART):
                self._announced.pop(change.id, None)
            else:
                trusted.append(change)
        self._apply(trusted)
        if self.hosts:
            self._judge()

    def _keep(self, endpoint: Endpoint) -> None:
        self._announced[apart(endpoint.network, endpoint.port, endpoint.host)] = endpoint

    def _on_dirty(self, dirty: set[Key]) -> None:
        view, before = self._engine.view, self.hosts
        if self._is_changing or not (before or confined_hosts(view)):
            return
        self.hosts = confined_hosts(view)
        if self.hosts != before:
            self._announced = {id: one for id, one in self._announced.items() if one.host in self.hosts}
            for endpoint in view.all(Endpoint):
                if endpoint.host in self.hosts and endpoint.host not in before:
                    self._keep(endpoint)
                    self._admitted.add(endpoint.port)
            self.hosts_changed.set()
        self._judge()

    def _judge(self) -> None:
        view = self._engine.view
        endpoints, excesses = screen(view, self._announced.values())
        former = (view.get(Endpoint, port) for port in self._admitted - endpoints.keys())
        changes = [Change(Endpoint, one.port, None) for one in former if one and one.host in self.hosts]
        changes += [
            Change(Endpoint, id, one) for id, one in endpoints.items() if view.get(Endpoint, id) != one
        ]
        self._admitted = set(endpoints)
        self._apply(changes)
        faults = (
            fault_kinds.UNGRANTED_ANNOUNCEMENT(host=host, excess=_listed(texts))
            for host, texts in sorted(excesses.items())
        )
        self._engine.faults.set("announcements of confined hosts", *faults)

    def _apply(self, changes: list[Change]) -> None:
        self._is_changing = True
        try:
            self._engine.change(changes)
        finally:
            self._is_changing = False


def _listed(texts: Iterable[str]) -> str:
    distinct = sorted({text[:_LONGEST_TEXT] for text in texts})
    return ", ".join(distinct[:_NAMED]) + (" and more" if len(distinct) > _NAMED else "")

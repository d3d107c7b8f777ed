"""This host's record, by which other hosts reach it (`LiveHost`): each part is written as soon as it is true.

    the underlay, the UDP ports of tunnels, living hosts --> the switch has the flows --> `publish`

A new UDP port is announced when the switch has flows for packets that arrive there, so that other hosts
change over without a loss. `sends_also_to` has a port before the first packet is sent there, and until after
the last one.
"""

import asyncio
import time
from collections.abc import Callable, Mapping

import structlog
from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.part import Part, Turn
from plait.intent.cluster.silent_hosts import note_silence
from plait.model.cluster.grants import Confinement
from plait.model.entities import LiveHost, Transport
from plait.model.underlay.tunnels import other_ports
from plait.model.view.records import Key
from plait.store.api import Store, StoreError

log = structlog.get_logger("plait.deaths")


class HostRecord(Part):
    """Builds and publishes the host's record. Nothing is published before `appear` and `arrive`."""

    turn = Turn.REPORTS

    def __init__(self, engine: Engine, publish: Callable[[LiveHost], None]) -> None:
        self._engine = engine
        self._publish = publish
        self._here: LiveHost | None = None
        self._gone: tuple[str, ...] = ()
        self._arrival: Mapping[Transport, int] = {}
        self._published: LiveHost | None = None
        self._is_final = False
        engine.on_dirty(self._on_dirty, "host", "tunnels")

    def appear(self, here: LiveHost) -> None:
        """Begin the record; `here` has all fields but those that the other methods set."""
        self._here = here
        self._update()

    def lose(self, gone: tuple[str, ...]) -> None:
        """Set the endpoints that left while BGP could not withdraw them (`LiveHost.gone`)."""
        self._gone = gone
        self._update()

    def arrive(self, ports: Mapping[Transport, int]) -> None:
        """From now on tunnels arrive at these UDP ports."""
        self._arrival = ports
        self._update()

    def confirmed(self) -> None:
        """Announce the parts that waited for flows, because the switch has confirmed some."""
        if not self._is_final:
            self._update()

    def _on_dirty(self, dirty: set[Key]) -> None:
        self._update()

    def _update(self) -> None:
        if self._here is None or not self._arrival:
            return
        view = self._engine.view
        others = view.host_variants.examples(without=view.host)
        vxlan_port = self._arrival.get(Transport.VXLAN, Transport.VXLAN.standard_port)
        geneve_port = self._arrival.get(Transport.GENEVE, Transport.GENEVE.standard_port)
        sends_also_to = other_ports(self._arrival, others)
        known = self._published or view.get(LiveHost, view.host)
        self._is_final = self._engine.is_in_force(Key("tunnels", ""))
        if known is not None and not self._is_final:
            vxlan_port, geneve_port = known.vxlan_port, known.geneve_port
            sends_also_to = tuple(sorted({*known.sends_also_to, *sends_also_to}))
        record = replace(
            self._here,
            gone=self._gone,
            vxlan_port=vxlan_port,
            geneve_port=geneve_port,
            sends_also_to=sends_also_to,
        )
        if record != self._published:
            self._published = record
            self._publish(record)


class HostFailures(Part):
    """Writes the times at which agents of other hosts died, for operators: the store has no clock.

    Rule 1: the next host with an agent, by name, writes the time, and whether the switch still answers.
    Rule 2: the same host removes it if the death was only a suspicion, as gossip may have.
    """

    def __init__(self, engine: Engine, store: Store) -> None:
        self._engine = engine
        self._store = store
        self._events: asyncio.Queue[tuple[str, float | None, bool]] = asyncio.Queue()
        self._noted: set[str] = set()
        engine.on_dirty(self._on_dirty, "host")

    async def run(self) -> None:
        """Run for ever."""
        while True:
            host, since, is_unattended = await self._events.get()
            if since is None and host in self._noted:
                self._noted.remove(host)
            elif since is not None and self._is_next(host):
                self._noted.add(host)
            else:
                continue
            try:
                await note_silence(self._store, host, since, is_unattended=is_unattended)
            except StoreError as error:
                log.info("failure of a host can't be recorded in the store", host=host, reason=str(error))

    def _on_dirty(self, dirty: set[Key]) -> None:
        view = self._engine.view
        for key in dirty:
            if key.kind == "host" and key.id != view.host:
                live = view.get(LiveHost, key.id)
                is_unattended = live is not None and live.is_unattended
                self._events.put_nowait(
                    (key.id, time.time() if live is None or is_unattended else None, is_unattended)
                )

    def _is_next(self, host: str) -> bool:
        """Whether this host follows `host`; those outside of the cluster have no agent, and no version."""
        view = self._engine.view
        if _has_agent(view.get(LiveHost, host)) or not _has_agent(view.get(LiveHost, view.host)):
            return False
        if view.host in (confined := view.ids(Confinement)):
            return False
        own_rank = view.host < host, view.host
        # Most hosts find an earlier one after a few steps.
        return not any(
            (other.name < host, other.name) < own_rank
            for other in view.all(LiveHost)
            if _has_agent(other) and other.name not in confined
        )


def _has_agent(host: LiveHost | None) -> bool:
    return host is not None and bool(host.version) and not host.is_unattended

"""The samples of this host. A part that can't be read leaves its samples out; the others are served."""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import suppress
from time import monotonic
from typing import Any

from plait import __version__
from plait.agent.api.calls import Handler
from plait.agent.driver import Driver
from plait.agent.part import Part
from plait.agent.switch.conntrack import conntrack_room
from plait.features.metrics import catalogue
from plait.features.metrics.exposition import Sample, histogram_samples, text
from plait.features.metrics.switch import SwitchCounters
from plait.features.port_limits.frames import Guards
from plait.model.entities import LiveHost, Network, Port, PortState
from plait.model.view.records import PeerPorts, PeerStates
from plait.net.openflow_link import SwitchRefused, SwitchUnavailable
from plait.net.vswitch.types import USERSPACE

SWITCH_TIMEOUT_S = 5.0
"""Half of the time that Prometheus waits by default."""

_PENDING, _DISABLED = "pending", "disabled"
_NOT_UP = (PortState.DOWN, PortState.ERROR, _PENDING)
_OF_STATUS = {
    "flows": catalogue.FLOWS,
    "pending": catalogue.FLOWS_PENDING,
    "refused": catalogue.FLOWS_REFUSED,
    "sent": catalogue.FLOW_MODS,
    "repaired": catalogue.FLOWS_REPAIRED,
}


class HostMetrics(Part):
    """Collects the samples from a driver's parts."""

    def __init__(self, driver: Driver) -> None:
        self._engine = driver.engine
        self._handlers = driver.parts.handlers
        self._statuses = driver.reporting.statuses
        self._presence = driver.presence
        self._durations = driver.store.durations
        self._switch = driver.switch
        self._gossip = driver.planes.inspect.get("gossip")
        self._rundir = driver.rundir
        self._guards = driver.parts.find(Guards)
        self._counters = SwitchCounters(driver.engine)
        self._alone = asyncio.Lock()

    def handlers(self) -> Mapping[str, Handler]:
        return {"metrics": self._answer}

    async def _answer(self, request: dict[str, Any]) -> str:
        """Answer a call of the agent's socket with the samples as text."""
        return text(await self.samples())

    async def samples(self) -> list[Sample]:
        """Collect all samples."""
        status: Any = await self._handlers["status"]({})
        samples = [
            catalogue.AGENT(1, self._engine.view.host, __version__),
            *(catalogue.COMPONENT_OK(state == "ok", name) for name, state in status["components"].items()),
            *self._ports(),
            catalogue.PORTS_RESTRAINED(len(status["restrained"])),
            *(metric(status[field]) for field, metric in _OF_STATUS.items()),
            *(
                catalogue.QUERIES(status[f"questions_{each}"], each)
                for each in ("answered", "forwarded", "dropped")
            ),
            *(catalogue.HOSTS_UNHEARD(len(hosts), by) for by, hosts in (await self._unheard()).items()),
        ]
        floods = {} if self._guards is None else self._guards.limits.dropped_of_all()
        samples += (catalogue.DROPPED(count, reason) for reason, count in floods.items())
        for request, histogram in self._durations.items():
            samples += histogram_samples(histogram, catalogue.STORE_REQUESTS, request)
        with suppress(TimeoutError, SwitchUnavailable, SwitchRefused):
            # One scraper at a time: readings that arrive out of order would look like restarted counters.
            async with asyncio.timeout(SWITCH_TIMEOUT_S), self._alone:
                if (connection := self._switch.connection) is not None:
                    samples += await self._counters.samples(connection)
                samples += await self._conntrack()
        return samples

    def _ports(self) -> Iterator[Sample]:
        now = monotonic()
        ages_s: dict[str, list[float]] = {state: [] for state in (PortState.UP, _DISABLED, *_NOT_UP)}
        for port in self._engine.view.all(Port):
            since = self._statuses.not_up_since.get(port.id) or self._engine.received_at.get(port.id, now)
            ages_s[self._state_of(port)].append(now - since)
        yield from (catalogue.PORTS(len(ages), state) for state, ages in ages_s.items())
        yield from (catalogue.PORT_NOT_UP(max(ages_s[state], default=0), state) for state in _NOT_UP)

    def _state_of(self, port: Port) -> str:
        network, status = self._engine.view.get(Network, port.network), self._statuses.last(port.id)
        if not port.enabled or (network is not None and not network.enabled):
            return _DISABLED
        return _PENDING if status is None or status.sequence != port.sequence else status.state

    async def _unheard(self) -> dict[str, set[str]]:
        view = self._engine.view
        members = [] if self._gossip is None else (await self._gossip())["members"]
        watched = {host for host, _, _ in (view.get(PeerPorts, "") or PeerPorts()).ofports}
        silent = {
            "gossip": {each["name"] for each in members if each["state"] == "dead"},
            "mesh": {each.host for each in self._presence.contacts if not each.answers},
            "bfd": watched.difference((view.get(PeerStates, "") or PeerStates()).up),
        }
        alive = {each.name for each in view.all(LiveHost)}
        return {by: hosts & alive for by, hosts in silent.items()}

    async def _conntrack(self) -> list[Sample]:
        here = self._engine.view.get(LiveHost, self._engine.view.host)
        if here is None or self._rundir is None:
            return []
        room = await conntrack_room(self._rundir, is_userspace=here.datapath == USERSPACE)
        return [] if room is None else [catalogue.CONNTRACK(room[0]), catalogue.CONNTRACK_LIMIT(room[1])]

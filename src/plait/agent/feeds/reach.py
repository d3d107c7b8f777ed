"""Feeds the endpoints on other hosts, in this host's networks, into the view."""

import asyncio
import math
from collections.abc import Callable, Set
from contextlib import aclosing, suppress
from time import monotonic

import structlog

from plait.agent.engine import Engine
from plait.agent.feeds.confined import ScreenedEndpoints
from plait.agent.feeds.intent import reach_of
from plait.agent.feeds.withheld import WithheldEndpoints
from plait.agent.part import Part
from plait.model.entities import Endpoint, LiveHost, Port
from plait.model.networks.lookups import OnDemandNetwork
from plait.model.view.records import Change, Key
from plait.reach.api import (
    Announced,
    Away,
    Covered,
    InSync,
    Interest,
    Left,
    Reach,
    ReachEvent,
    ReachUnavailable,
    Withdrawn,
)
from plait.runtime.retry import Retry
from plait.runtime.tasks import until_one_ends

log = structlog.get_logger("plait.reach")

PORTION = 200
"""Events taken in before other tasks get a turn: about 20 ms of compiling."""

CALM_PER_S = 200
FREE_EVENTS = 40
"""Events are a burst once they are this many ahead of that rate. It ends 0.2 s after its last event."""
DELAY_S = 0.05
"""How long the events of a burst are collected at most."""
ECHO_DELAY_S = 0.5
"""How long this host's own announcements are collected at most, if they repeat what their ports have."""


class ReachFeed(Part):
    """Passes a plane's events to the engine. Endpoints stay while the plane is unavailable.

    Endpoints of networks with on-demand lookup are left to that feature. `on_handover` is called when the
    view has a whole network from the plane, and when the plane has left one.
    """

    is_vital = True

    def __init__(
        self, plane: Reach, engine: Engine, interest: Interest, *, has_last_view: bool = False
    ) -> None:
        self._plane = plane
        self._has_last_view = has_last_view
        self._engine = engine
        self._interest = interest
        self._screened = ScreenedEndpoints(engine)
        self._endpoints = WithheldEndpoints(self._screened)
        self.withhold = self._endpoints.withhold
        self._announced: dict[str, set[str]] = {}
        self._in_sync: set[str] = set()
        self._excused: set[str] = set()
        """Networks that will be in sync late: their endpoints enter the view at once."""
        self._batch: list[Change] = []
        self._complete: list[str] = []
        self._bursts = Bursts()
        self._live = asyncio.Event()
        self._has_echoes = asyncio.Event()
        self._taken_in = asyncio.Event()
        self.on_handover: Callable[[], None] = lambda: None
        engine.on_dirty(self._on_dirty, "asking")

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow_plane(), name="reach events")
            tasks.create_task(self._apply_live_events(), name="reach taken in")
            tasks.create_task(self._apply_echoes(), name="own announcements taken in")

    async def complete(self, network: str) -> None:
        """Return once the view has all of a network's endpoints that the planes can announce now."""
        while not self._is_live(network) or reach_of(network) in self._complete:
            if self._is_on_demand(network) and not self.follows(network):
                return
            self._taken_in.clear()
            await self._taken_in.wait()

    def follows(self, network: str) -> bool:
        """Whether the plane has begun to announce a network, and has not left it since."""
        return network in self._in_sync or network in self._announced

    def is_in_sync(self, network: str) -> bool:
        """Whether the view has all endpoints of a network."""
        return network in self._in_sync and reach_of(network) not in self._complete

    def _is_on_demand(self, network: str) -> bool:
        return self._engine.view.get(OnDemandNetwork, network) is not None

    def _on_dirty(self, dirty: set[Key]) -> None:
        if self._engine.view.count(OnDemandNetwork):
            self._taken_in.set()

    async def _follow_plane(self) -> None:
        async for retry in Retry():
            self._announced.clear()
            self._in_sync.clear()
            self._batch.clear()
            self._complete.clear()
            self._excused.clear()
            self._remove_unfollowed()
            self._screened.hosts_changed.clear()
            self._interest.confined = self._screened.hosts
            try:
                await until_one_ends(self._collect_events(retry), self._confined_hosts_changed())
            except ReachUnavailable as error:
                if retry.is_new(reason := str(error)):
                    log.warning("reach plane lost, keeping its endpoints", reason=reason)
                self._go_on_without()

    async def _confined_hosts_changed(self) -> None:
        await self._screened.hosts_changed.wait()
        self._apply_collected()

    async def _collect_events(self, retry: Retry) -> None:
        async with aclosing(self._plane.events(self._interest)) as events:
            async for event in events:
                retry.succeeded()
                await self._collect_event(event)

    async def _collect_event(self, event: ReachEvent) -> None:
        """Take in one event. Events of networks in sync are collected until the plane has no more at hand: so
        the records of one commit become one change. Events of other networks enter by portions, with turns
        for other tasks between them.

        The plane's events decide which networks count, in their order: `Interest` may have changed, and
        changed back, since.
        """
        match event:
            case Announced():
                endpoint = event.endpoint
                self._batch.append(Change(Endpoint, endpoint.port, endpoint))
                if endpoint.network not in self._in_sync:
                    self._announced.setdefault(endpoint.network, set()).add(endpoint.port)
                if self._is_echo(endpoint):
                    self._has_echoes.set()
                else:
                    self._note_event(endpoint.network)
            case Withdrawn(network, port):
                self._batch.append(Change(Endpoint, port, None))
                if network not in self._in_sync:
                    self._announced.get(network, set()).discard(port)
                self._note_event(network)
            case InSync(network):
                self._batch += self._unannounced(network)
                self._in_sync.add(network)
                self._complete.append(reach_of(network))
                self._live.set()
            case Left(network):
                self._apply_collected()
                self._remove(network)
                self._in_sync.discard(network)
                self._announced.pop(network, None)
                self._excused.discard(network)
                self._engine.gate.drop(reach_of(network))
                self.on_handover()
            case Covered(network, hosts) if network not in self._in_sync:
                self._remove_withdrawn(network, hosts)
            case Away():
                self._go_on_without()
        if len(self._batch) >= PORTION:
            self._apply_collected()
            await asyncio.sleep(0)

    def _is_echo(self, endpoint: Endpoint) -> bool:
        """Whether an announcement is this host's own, and nothing waits for it.

        Parts wait for one with a claimed or learned address, and for one that replaces another host's.
        """
        view = self._engine.view
        if endpoint.host != view.host or endpoint.network not in self._in_sync or self._screened.hosts:
            return False
        port, known = view.get(Port, endpoint.port), view.get(Endpoint, endpoint.port) or endpoint
        return port is not None and known.host == view.host and known.ips == endpoint.ips == port.ips

    async def _apply_echoes(self) -> None:
        """Apply the echoes that no other event has taken along. No flow follows from them."""
        while await self._has_echoes.wait():
            await asyncio.sleep(ECHO_DELAY_S)
            if self._has_echoes.is_set():
                self._apply_collected()

    def _note_event(self, network: str) -> None:
        if self._is_live(network):
            self._bursts.note_event(monotonic())
            self._live.set()

    def _is_live(self, network: str) -> bool:
        return network in self._in_sync or network in self._excused

    def _remove_withdrawn(self, network: str, hosts: frozenset[str]) -> None:
        """Remove the cached endpoints that `hosts` have withdrawn. Other planes can add only other hosts'."""
        view, announced = self._engine.view, self._announced.get(network, ())
        self._batch += [
            Change(Endpoint, port, None)
            for port, endpoint in self._endpoints.of(network).items()
            if port not in announced and endpoint.host in hosts
        ]
        others = {host.name for host in view.all(LiveHost)} - {view.host}
        if self._engine.gate.is_open and others <= hosts:
            self._stop_awaiting({network})
        self._live.set()

    def _go_on_without(self) -> None:
        """Stop waiting for an unavailable plane, unless that would open the gate with an empty view."""
        if self._has_last_view or self._engine.gate.is_open:
            self._stop_awaiting(self._interest.networks - self._in_sync)

    def _stop_awaiting(self, networks: Set[str]) -> None:
        self._excused |= networks
        self._complete += map(reach_of, networks)
        self._live.set()

    async def _apply_live_events(self) -> None:
        """Apply the collected events whenever the plane has none pending, or less often during a burst."""
        while True:
            await self._live.wait()
            if self._bursts.is_on(monotonic()):
                self._taken_in.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(DELAY_S):
                        await self._taken_in.wait()
                    continue  # A portion became full meanwhile.
            self._apply_collected()

    def _remove_unfollowed(self) -> None:
        """Remove endpoints that no plane will withdraw: those in networks that this host left while no plane
        was followed, or that the last run of this agent had no time to remove."""
        self._remove(*self._endpoints.networks() - self._interest.networks)

    def _remove(self, *networks: str) -> None:
        """Remove the endpoints of networks, except those that on-demand lookup takes over."""
        self._endpoints.change(
            Change(Endpoint, port, None)
            for network in networks
            for port, endpoint in self._endpoints.of(network).items()
            if not self._is_on_demand(network) or endpoint.host in self._screened.hosts
        )

    def _apply_collected(self) -> None:
        """Apply the collected changes, then report the complete networks to the gate."""
        self._live.clear()
        self._has_echoes.clear()
        portion, self._batch = self._batch, []
        complete, self._complete = self._complete, []
        self._endpoints.change(portion)
        if complete:
            self.on_handover()
        self._engine.gate.mark_complete(*complete)
        self._taken_in.set()

    def _unannounced(self, network: str) -> list[Change]:
        """Return withdrawals of the endpoints in the view that this plane has not announced."""
        announced = self._announced.pop(network, set())
        if network in self._in_sync:
            return []
        return [Change(Endpoint, port, None) for port in self._endpoints.of(network) if port not in announced]


class Bursts:
    """Detects a burst of events by a leaky bucket, so that it enters the view in few changes.

    Each change costs a bundle, a write to disk and a call of every watcher. etcd sends a message for each
    network that a commit touches, so a burst may arrive one endpoint at a time.

    A burst begins when other hosts' announcements are 40 ahead of 200 a second. Fewer announcements
    enter at once. Limit: an agent with too little CPU to read 200 announcements a second
    notices no burst.
    """

    def __init__(self) -> None:
        self._empty_at = -math.inf

    def note_event(self, now: float) -> None:
        self._empty_at = min(max(self._empty_at, now) + 1 / CALM_PER_S, now + 2 * FREE_EVENTS / CALM_PER_S)

    def is_on(self, now: float) -> bool:
        return self._empty_at - now > FREE_EVENTS / CALM_PER_S

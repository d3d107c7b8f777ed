"""The parts that answer `plait metrics` and Prometheus.

Rule 1: a connection carries one request, within a bounded time, and only a few connections are open at once.
Rule 2: a port that can't be opened is a problem of this component alone: the agent keeps running, and
retries.

The samples of this host and its switch. A part that can't be read leaves only its own samples out.
"""

import asyncio
import hmac
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any

from plait import __version__
from plait.agent.api.calls import Handler
from plait.agent.api.inspection import OF_PORT, denies, dropped_at
from plait.agent.driver import Driver
from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.switch.conntrack import conntrack_usage
from plait.agent.switch.flows import actual
from plait.apps.catalogue import DEFAULTS, RULES
from plait.compile import cookies_of
from plait.features.metrics import catalogue
from plait.features.metrics.exposition import CONTENT_TYPE, Sample, histogram_samples, text
from plait.features.port_limits.frames import FrameGuards
from plait.features.port_limits.throttling import CROWDED, FLOODING, dropped_by_throttling
from plait.flows import punt
from plait.model.entities import LiveHost, Network, Port, PortState
from plait.model.messages import Message
from plait.model.view.records import Attachment, PeerPorts, PeerStates, Throttle
from plait.model.view.view import METER
from plait.net.http.http_server import HttpLimits, HttpRequest, HttpResponse, HttpServer
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.net.ovs.vswitch.types import USERSPACE
from plait.runtime.retry import Retry
from plait.store.api import StoreError
from plait.wire.openflow.multipart import MeterStats

LIMITS = HttpLimits(body_bytes=None, connections=16, request_s=5.0, connection_s=60.0)
_HEADERS = {401: (("WWW-Authenticate", "Bearer"),), 405: (("Allow", "GET, HEAD"),)}

Collect = Callable[[], Awaitable[Iterable[Sample]]]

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

_RANGES = {"health_check": punt.CHECK_METERS, "log": punt.LOG_METERS}
"""The labels of meters that are created and removed at run time."""
_OF_POLICY = {"denied_by_default": DEFAULTS, "denied_by_rule": RULES}
_REASONS = (*OF_PORT, *_OF_POLICY, "too_fast", CROWDED, FLOODING)

Readings = Mapping[tuple[str, Hashable], int]
"""Counters of flows or meters, each by its label and its identity."""


def metrics_parts(driver: Driver, guards: FrameGuards | None) -> Iterator[Part]:
    """Yield the host's samples, and their HTTP server if the options name an address."""
    host, config = HostMetrics(driver, guards), driver.config
    yield host
    if config.metrics_address is not None:
        from plait.features.metrics.cluster import cluster_samples

        pages: dict[str, Collect] = {
            "/metrics": host.samples,
            "/metrics/cluster": partial(cluster_samples, driver.store),
        }
        on_state = partial(driver.engine.faults.set_state, "metrics")
        yield MetricsServer(config.metrics_address, pages, token=config.metrics_token, on_state=on_state)


class MetricsServer(Part):
    """Serves `pages`, by path, at an IP address and port. `on_state` gets "ok" or the problem."""

    only_observes = True

    def __init__(
        self,
        address: tuple[str, int],
        pages: Mapping[str, Collect],
        *,
        token: str | None,
        on_state: Callable[[str], None],
    ) -> None:
        self._address = address
        self._pages = pages
        self._token = token
        self._on_state = on_state

    async def run(self) -> None:
        """Run for ever."""
        host, port = self._address
        http = HttpServer(self._respond, LIMITS)
        async for _ in Retry():
            try:
                server = await asyncio.start_server(http.serve, host, port)
                break
            except OSError as error:
                reason = os.strerror(error.errno) if error.errno else str(error)
                self._on_state(
                    Message(
                        f"port {port} of {host} can't be opened ({reason})", "change option metrics_listen"
                    )
                )
        self._on_state("ok")
        try:
            await asyncio.Event().wait()
        finally:
            server.close()  # Not `async with server`: since Python 3.12.1 that waits for clients that stay.

    async def _respond(self, request: HttpRequest) -> HttpResponse:
        status, body = await self._answer(request)
        return HttpResponse(status, body.encode(), CONTENT_TYPE, _HEADERS.get(status, ()))

    async def _answer(self, request: HttpRequest) -> tuple[int, str]:
        if not self._admits(request.headers.get(b"authorization", b"")):
            return 401, "send the agent's metrics_token, as 'Authorization: Bearer TOKEN'\n"
        if request.method not in (b"GET", b"HEAD"):
            return 405, "metrics can only be read\n"
        collect = self._pages.get(request.path.rstrip("/"))
        if collect is None:
            return 404, f"request {' or '.join(self._pages)}\n"
        try:
            return 200, text(await collect())
        except StoreError:
            return 503, "the store does not answer: see 'plait status'\n"

    def _admits(self, authorization: bytes) -> bool:
        scheme, _, sent = authorization.partition(b" ")
        return self._token is None or (
            scheme.lower() == b"bearer" and hmac.compare_digest(sent.strip(), self._token.encode())
        )


class HostMetrics(Part):
    """Collects the samples from a driver's parts."""

    def __init__(self, driver: Driver, guards: FrameGuards | None) -> None:
        self._engine = driver.engine
        self._handlers = driver.parts.handlers
        self._statuses = driver.reporting.statuses
        self._presence = driver.presence
        self._durations = driver.store.durations
        self._switch = driver.switch
        self._gossip = driver.planes.inspect.get("gossip")
        self._rundir = driver.rundir
        self._guards = guards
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
        room = await conntrack_usage(self._rundir, is_userspace=here.datapath == USERSPACE)
        return [] if room is None else [catalogue.CONNTRACK(room[0]), catalogue.CONNTRACK_LIMIT(room[1])]


def _label(meter_id: int) -> str | None:
    return punt.METER_LABELS.get(meter_id) or next(
        (label for label, ids in _RANGES.items() if meter_id in ids), None
    )


class Totals:
    """Sums of counters that are created and removed with their flows.

    A plain sum would fall when a port leaves, and Prometheus would take the whole rest for new. For the same
    reason the sums begin at 0 with the first readings: the switch's counters outlive an agent.
    """

    def __init__(self) -> None:
        self._last: Readings | None = None
        self._sums: Counter[str] = Counter()

    def after(self, readings: Readings) -> Counter[str]:
        """Return the sums by label, with the growth up to these readings."""
        last, self._last = readings if self._last is None else self._last, readings
        for key, count in readings.items():
            before = last.get(key, 0)
            self._sums[key[0]] += count - before if count >= before else count
        return self._sums


class SwitchCounters:
    """The counters of one switch, as sums that only grow."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._dropped, self._punted, self._punts_dropped = Totals(), Totals(), Totals()

    async def samples(self, connection: OpenFlowConnection) -> list[Sample]:
        """Read the switch's counters. Raises the errors of `connection`."""
        meters = await connection.dump_meter_stats()
        dropped = self._dropped.after(await _dropped_on_host(self._engine, connection, meters))
        of_punts = {(label, each.meter_id): each for each in meters if (label := _label(each.meter_id))}
        punted = self._punted.after({key: each.n_packets for key, each in of_punts.items()})
        lost = self._punts_dropped.after({key: each.n_dropped_packets for key, each in of_punts.items()})
        labels = dict.fromkeys((*punted, *_RANGES))
        return [
            *(catalogue.DROPPED(dropped[reason], reason) for reason in _REASONS),
            *(catalogue.PUNTED(punted[reason], reason) for reason in labels),
            *(catalogue.PUNTS_DROPPED(lost[reason], reason) for reason in labels),
        ]


async def _dropped_on_host(
    engine: Engine, connection: OpenFlowConnection, meters: Sequence[MeterStats]
) -> dict[tuple[str, Hashable], int]:
    """Return all counters of drops, each by its reason and its port, flow or meter."""
    counters: dict[tuple[str, Hashable], int] = {}
    for attachment in list(engine.view.all(Attachment)):
        counts = await dropped_at(connection, attachment.ofport)
        if (restraint := engine.view.get(Throttle, attachment.port)) is not None:
            counts |= await dropped_by_throttling(connection, restraint, attachment.ofport, meters)
        for reason, count in counts.items():
            counters[reason, attachment.port] = count
    for reason, app in _OF_POLICY.items():
        mark, mask = cookies_of(app.number)
        for flow in filter(denies, await connection.dump_flows(cookie=mark, cookie_mask=mask)):
            counters[reason, actual(flow).key] = flow.n_packets
    limits = {each.number for each in engine.view.numbers(METER)}
    return counters | {
        ("too_fast", each.meter_id): each.n_dropped_packets for each in meters if each.meter_id in limits
    }

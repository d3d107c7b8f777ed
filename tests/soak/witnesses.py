"""Filtered endpoints, one on each host, whose constant traffic measures each outage.

Each pings the next one, streams to the one after that, and asks the third through a service.
"""

import select
import socket
import threading
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from math import inf

from plait.intent import Intent
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.answering import TCP_PORT, Answering, connect
from plait.lab.endpoint import Endpoint
from plait.lab.host import BRIDGE, UNDERLAY_BRIDGE, UNDERLAY_LINK
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.lab.pinger import Pinger
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort
from plait.net.devices import links

NETWORK = "steady"
PING_EVERY_S, REQUEST_EVERY_S = 0.01, 0.1
PATIENCE_S = 90.0
LATE_S = 0.5
"""A later reply counts as none: a switch that was paused answers all in the end."""
AT_A_CHANGE_S = 0.15
"""How near to a link's change a lost ping is blamed on the userspace datapath; see its design page."""


@dataclass(slots=True)
class Heard:
    """The losses of some paths. `silent_ms`: the longest row of lost pings, but for those `at_changes`."""

    silent_ms: int = 0
    at_changes: int = 0
    farthest_ms: int = 0
    """The longest time between one of the pings `at_changes` and its change."""
    late: int = 0
    """Lost pings whose replies came after all. On paths without a fault, the machine was too busy."""
    stall_ms: int = 0
    failed: int = 0
    broken: list[str] = field(default_factory=list)
    evidence: list[str] = field(default_factory=list)
    """Where and when each silence began, and what the switches did then."""

    def __str__(self) -> str:
        pings = f"silent for {self.silent_ms} ms, {self.at_changes} lost as links changed"
        pings += f" (within {self.farthest_ms} ms)" if self.at_changes else ""
        pings += f", {self.late} answered late" if self.late else ""
        return ", ".join((pings, f"stalled for {self.stall_ms} ms", f"{self.failed} failed", *self.broken))


class Witnesses:
    def __init__(self, lab: Lab, serving: ExitStack) -> None:
        self._lab = lab
        lab.network(NETWORK, "10.9.0.0/24", "fd00:9::/64")
        lab.frontend.run(lambda intent: intent.groups.create(NETWORK))
        self._ends = [
            lab.endpoint(f"on-{host}", network=NETWORK, host=host, groups=(NETWORK,)) for host in lab.hosts
        ]
        self._own_links = {UNDERLAY_LINK, UNDERLAY_BRIDGE, BRIDGE, *(end.at_switch for end in self._ends)}
        self._services = {end.name: self._serve(end, serving) for end in self._ends}

    def _serve(self, end: Endpoint, serving: ExitStack) -> str:
        async def create(intent: Intent) -> str:
            ports = (ServicePort(protocol=Protocol.TCP, number=80, target=TCP_PORT),)
            made = await intent.services.create(
                ServiceSpec(name=f"of-{end.name}", network=NETWORK, ports=ports)
            )
            await intent.backends.add(made.id, end.name)
            return made.ips[0]

        serving.enter_context(Answering(end))
        return self._lab.frontend.run(create)

    def _ways(self, step: int) -> list[tuple[Endpoint, Endpoint]]:
        return list(zip(self._ends, self._ends[step:] + self._ends[:step], strict=True))

    def wait_all_talk(self) -> None:
        for one, two in (*self._ways(1), *self._ways(2)):
            for address in (two.v4, two.v6):
                what = f"{one.name} reaches {address}"
                wait_until(partial(one.reaches, address), what, timeout_s=PATIENCE_S)

    @contextmanager
    def listening(self, hit: Collection[str]) -> Iterator[tuple[Heard, Heard]]:
        """Send during the block; the two results are for the paths of the hosts `hit`, and for all others."""
        near, far = Heard(), Heard()

        def of(*ends: Endpoint) -> Heard:
            return near if any(end.host.name in hit for end in ends) else far

        is_over = threading.Event()
        changes: dict[str, list[float]] = {host: [] for host in self._lab.hosts}
        streams = {
            (one, two): TcpStream(one.namespace, two.namespace, two.v6, chunk_bytes=2000, interval_s=0.02)
            for one, two in self._ways(2)
        }
        pingers = {
            (one, two): Pinger(one.namespace, [two.v4, two.v6], interval_s=PING_EVERY_S)
            for one, two in self._ways(1)
        }
        # Last, because a notice gets the time at which it is read.
        watched = {} if uses_kernel_datapath() else self._lab.hosts
        notices = {netns.inside(host.namespace, links.subscribe): name for name, host in watched.items()}
        work = [lambda: self._note_changes(notices, changes, is_over)] if notices else []
        work += [lambda way=way: self._ask(*way, of(*way), is_over) for way in self._ways(3)]
        threads = [threading.Thread(target=each, daemon=True) for each in work]
        for each in (*threads, *streams.values(), *pingers.values()):
            each.start()
        yield near, far
        reports = {way: pinger.stop(wait_s=1) for way, pinger in pingers.items()}
        is_over.set()
        for thread in threads:
            thread.join()
        for way, pinger in pingers.items():
            heard, changes_s = of(*way), [at for end in way for at in changes[end.host.name]]
            if silences := _add_pings(heard, pinger, changes_s):
                heard.evidence += (f"{way[0].name} to {way[1].name}: {silence}" for silence in silences)
                heard.evidence += (reports[way].summary, *reports[way].evidence)
        for way, stream in streams.items():
            carried, heard = stream.stop(timeout_s=PATIENCE_S), of(*way)
            heard.stall_ms = max(heard.stall_ms, round(1000 * carried.worst_stall_s))
            if not carried.whole:
                heard.broken.append(f"{way[0].name} to {way[1].name}: {carried.error}")

    def _ask(self, client: Endpoint, server: Endpoint, heard: Heard, is_over: threading.Event) -> None:
        while not is_over.wait(REQUEST_EVERY_S):
            try:
                connect(client, self._services[server.name])
            except OSError:
                heard.failed += 1

    def _note_changes(
        self, notices: dict[socket.socket, str], changes: dict[str, list[float]], is_over: threading.Event
    ) -> None:
        """Note when links come and go. Changes of those that the witnesses use are faults, and no excuse.

        An overflow of the notices ends this thread, which fails the soak.
        """
        while not is_over.is_set():
            for ready in select.select(list(notices), [], [], 0.1)[0]:
                if links.changed_names(ready) - self._own_links:
                    changes[notices[ready]].append(time.monotonic())
        for subscription in notices:
            subscription.close()


def _add_pings(heard: Heard, pinger: Pinger, changes_s: list[float]) -> list[str]:
    """Return the silences in words. A row is blamed on changed links only if all of it is near one change."""
    silences = []
    rows = pinger.silences(patience_s=LATE_S)
    heard.late += sum(map(len, rows)) - sum(map(len, pinger.silences(patience_s=inf)))
    for row in rows:
        apart_s = min((max(abs(at - change) for at in row) for change in changes_s), default=inf)
        if apart_s < AT_A_CHANGE_S:
            heard.at_changes += len(row)
            heard.farthest_ms = max(heard.farthest_ms, round(1000 * apart_s))
        else:
            heard.silent_ms = max(heard.silent_ms, round(1000 * (row[-1] - row[0] + PING_EVERY_S)))
            silences.append(_in_words(row, changes_s))
    return silences


def _in_words(row: list[float], changes_s: list[float]) -> str:
    """The time is that of the agents' logs."""
    began = datetime.fromtimestamp(time.time() - time.monotonic() + row[0], UTC)
    after_s = min((row[0] - change for change in changes_s), key=abs, default=None)
    change = "no link changed" if after_s is None else f"{after_s:+.3f} s from the nearest change of a link"
    return f"{len(row)} lost at {began.time().isoformat('milliseconds')} UTC, {change}"

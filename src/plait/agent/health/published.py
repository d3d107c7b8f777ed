"""Published TCP ports at which no server listens in the container, for the verdict of health.

The agent reads the container's listening sockets. It does not connect, because servers log such connections,
and some block their source.

Rule 1: a container has `START_S` to start a server. A server that has listened before gets no such time.
Rule 2: a port is reported after `ROUNDS` readings without a listener, because a server may restart.
Rule 3: UDP ports are not checked, and a range of TCP ports counts as one, because servers such as FTP open
these on demand.
"""

import asyncio
from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.model.entities import Port, Problem
from plait.model.health import causes, fault_kinds
from plait.model.routing.external import Publication
from plait.model.security.policy import Protocol
from plait.model.view.records import Attachment
from plait.net.containers.listeners import SocketEnd, listeners_in
from plait.protocols.unanswered_probes import UnansweredProbes
from plait.runtime.tasks import next_tick

START_S = 60.0
ROUND_S = 2.0
ROUNDS = 2
RANGE_PORTS = 3
"""So many consecutive published ports of one container are a range."""


class _Container(NamedTuple):
    """One start of a container: the next one has another namespace, or another number on the switch."""

    port: str
    namespace: str
    ofport: int


class PublishedListeners(Part):
    """Checks the published ports of this host's containers, and reports to `engine.faults`."""

    only_observes = True

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._started_at: dict[tuple[str, int], float] = {}
        self._has_listened: set[tuple[_Container, str]] = set()
        self._closed = UnansweredProbes[tuple[_Container, str]](ROUNDS)

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        while True:
            await self.check(asyncio.get_running_loop().time())
            await next_tick(ROUND_S)

    async def check(self, now: float) -> None:
        """Read the listeners once. `now` is in monotonic seconds."""
        attachments = [(plugged.port, plugged.ofport) for plugged in self._engine.view.all(Attachment)]
        if attachments != list(self._started_at):
            self._started_at = {plugged: self._started_at.get(plugged, now) for plugged in attachments}
        ports = dict(self._containers())
        published = self._publications_of(ports)
        by_container = await asyncio.to_thread(_read_listeners, published) if published else {}
        problems, has_listened = {}, set()
        for container, listeners in by_container.items():
            started_at = self._started_at[container.port, container.ofport]
            for publication, is_served in _match_listeners(published[container], listeners):
                key = container, publication.id
                if is_served or key in self._has_listened:
                    has_listened.add(key)
                if not is_served and (key in has_listened or now - started_at >= START_S):
                    problems[key] = _problem(publication, ports[container], listeners)
        self._has_listened = has_listened
        self._closed.sent(problems)
        self._engine.faults.replace("published ports", (problems[key] for key in sorted(self._closed.silent)))

    def _containers(self) -> Iterator[tuple[_Container, Port]]:
        """Yield the containers that have published ports."""
        view = self._engine.view
        for id in {publication.port for publication in view.all(Publication)}:
            port = view.get(Port, id or "")
            if port and port.namespace and port.enabled and (attachment := view.get(Attachment, port.id)):
                yield _Container(port.id, port.namespace, attachment.ofport), port

    def _publications_of(self, containers: Collection[_Container]) -> dict[_Container, list[Publication]]:
        by_port = {container.port: container for container in containers}
        by_container: dict[_Container, list[Publication]] = {}
        for publication in self._engine.view.all(Publication) if by_port else ():
            if (
                publication.port in by_port
                and publication.protocol is Protocol.TCP
                and publication.inside
                and not publication.is_shared
            ):
                by_container.setdefault(by_port[publication.port], []).append(publication)
        return by_container


def _read_listeners(
    published: Mapping[_Container, list[Publication]],
) -> dict[_Container, frozenset[SocketEnd]]:
    by_container = {
        container: listeners_in(container.namespace, first.inside[0])
        for container, (first, *_) in published.items()
    }
    return {container: listeners for container, listeners in by_container.items() if listeners is not None}


def _match_listeners(
    published: Collection[Publication], listeners: Collection[SocketEnd]
) -> Iterator[tuple[Publication, bool]]:
    """Yield each published port, and whether a server listens for it at one of its addresses.

    A port of a range counts as served if the container serves any of its published ports.
    """
    targets = {publication.target_port for publication in published}
    inside = {address for publication in published for address in publication.inside}
    everywhere = {"::", "0.0.0.0"} if any(":" not in address for address in inside) else {"::"}
    served = targets & {
        listener.port
        for listener in listeners
        if listener.address in inside or listener.address in everywhere
    }
    ranges = (range(first, first + RANGE_PORTS) for first in (targets if served else ()))
    served = served.union(*(numbers for numbers in ranges if targets.issuperset(numbers)))
    return ((publication, publication.target_port in served) for publication in published)


def _problem(publication: Publication, port: Port, listeners: Collection[SocketEnd]) -> Problem:
    number, endpoint = publication.target_port, (*port.aliases, port.name)[0]
    if bound := sorted(listener.address for listener in listeners if listener.port == number):
        fault = fault_kinds.PUBLISHED_LOCAL(endpoint=endpoint, port=number, address=bound[0])
    else:
        fault = fault_kinds.PUBLISHED_CLOSED(endpoint=endpoint, port=number)
    fault = fault.caused_by(causes.at_port(port))
    return fault.of("published", publication.shown_name, publication.project, seen_by=port.host or "")

"""Several planes as one: announcements go to each of them, and their events are merged (`merge.py`).

BGP gives a MAC to the endpoint that announced it last (RFC 7432, 15). It announces a foreign endpoint, in a
rack or another cluster, only while that owns the MAC. Other planes don't know foreign endpoints: they still
give the MAC to the port that had it before. So a foreign endpoint replaces ports with its MAC, which return
when it is withdrawn.

The rank decides between planes, because a fixed order of planes would let a lagging plane decide.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import aclosing
from functools import partial

import structlog

from plait.model.entities import Endpoint
from plait.reach.api import (
    Announced,
    Interest,
    Left,
    Place,
    Reach,
    ReachEvent,
    ReachUnavailable,
    Withdrawn,
    is_foreign,
    unlike,
)
from plait.reach.merge import MergedEndpoints
from plait.runtime.retry import Retry

log = structlog.get_logger("plait.reach")

_QUEUE_LENGTH = 64

_Change = Callable[[MergedEndpoints], Iterable[ReachEvent]]
"""A plane's event or a change of interest, as a call that the listener applies to its `MergedEndpoints`."""


class JoinedReach:
    """`planes` by name; a network is in sync as soon as those of `awaited` are.

    After a loss, a plane's events are requested again; the other planes go on meanwhile.
    """

    def __init__(
        self,
        planes: Mapping[str, Reach],
        *,
        awaited: Collection[str],
        retry: Callable[[], Retry] = Retry,
    ) -> None:
        self._planes = dict(planes)
        self._awaited = awaited
        self._retry = retry

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            for name, plane in self._planes.items():
                tasks.create_task(plane.run(), name=f"reach plane {name}")

    async def announce(self, *endpoints: Endpoint) -> None:
        """Announce on all planes. ReachUnavailable: at least one plane failed, the others announced."""
        await self._all(plane.announce(*endpoints) for plane in self._planes.values())

    async def withdraw(self, *endpoints: Endpoint) -> None:
        """As `announce`."""
        await self._all(plane.withdraw(*endpoints) for plane in self._planes.values())

    async def own_records(self) -> dict[Place, Endpoint]:
        """Join the planes' records. If a plane can't be reached, all endpoints have to be announced again."""
        answers = await asyncio.gather(
            *(plane.own_records() for plane in self._planes.values()), return_exceptions=True
        )
        found = [answer for answer in answers if not isinstance(answer, BaseException)]
        if not found:
            _raise_first(answers)
        joined: dict[Place, Endpoint] = {}
        for records in found:
            for place, endpoint in records.items():
                is_same = len(found) == len(answers) and all(other.get(place) == endpoint for other in found)
                joined[place] = endpoint if is_same else unlike(place, endpoint.host)
        return joined

    async def events(self, interest: Interest) -> AsyncGenerator[ReachEvent, None]:
        """See `Reach.events`; it never ends by itself."""
        merged, contested = MergedEndpoints(self._awaited), Contested()
        queue: asyncio.Queue[_Change] = asyncio.Queue(_QUEUE_LENGTH)
        tasks = [asyncio.create_task(_pass_on_interest(interest, queue))]
        for name, plane in self._planes.items():
            tasks.append(asyncio.create_task(self._pass_on(name, plane, interest, queue)))
        try:
            while True:
                for merged_event in (await queue.get())(merged):
                    for event in contested.take(merged_event):
                        yield event
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _pass_on(
        self, name: str, plane: Reach, interest: Interest, queue: asyncio.Queue[_Change]
    ) -> None:
        async for retry in self._retry():
            try:
                async with aclosing(plane.events(interest)) as events:
                    async for event in events:
                        retry.succeeded()
                        await queue.put(partial(MergedEndpoints.take, plane=name, event=event))
            except ReachUnavailable as error:
                if retry.is_new(reason := str(error)):
                    log.warning("reach plane lost, keeping its endpoints", plane=name, reason=reason)
            except Exception as error:
                await queue.put(partial(_fail, error=error))
                return
            await queue.put(partial(MergedEndpoints.lost, plane=name))

    async def _all(self, calls: Iterable[Awaitable[None]]) -> None:
        _raise_first(await asyncio.gather(*calls, return_exceptions=True))


async def _pass_on_interest(interest: Interest, queue: asyncio.Queue[_Change]) -> None:
    async with aclosing(interest.changes()) as changes:
        async for networks in changes:
            await queue.put(partial(MergedEndpoints.want, networks=networks))


def _fail(merged: MergedEndpoints, error: Exception) -> Iterable[ReachEvent]:
    raise error


def _raise_first(outcomes: Iterable[object]) -> None:
    """Raise the first error, if any; errors other than `ReachUnavailable` come first."""
    errors = [outcome for outcome in outcomes if isinstance(outcome, BaseException)]
    errors.sort(key=lambda error: isinstance(error, ReachUnavailable))
    if errors:
        raise errors[0]


class Contested:
    """Passes on events of ports, except ports whose MAC a foreign endpoint has."""

    def __init__(self) -> None:
        self._ports: dict[str, dict[str, Endpoint]] = {}
        self._by_mac: dict[tuple[str, str], dict[str, Endpoint]] = {}

    def take(self, event: ReachEvent) -> Iterator[ReachEvent]:
        """Yield the events that follow from `event`."""
        match event:
            case Announced(endpoint):
                yield from self._change(endpoint.network, endpoint.port, endpoint)
            case Withdrawn(network, port):
                yield from self._change(network, port, None)
            case Left(network):
                for endpoint in self._ports.pop(network, {}).values():
                    self._by_mac.pop((network, endpoint.mac), None)
                yield event
            case _:
                yield event

    def _change(self, network: str, port: str, after: Endpoint | None) -> Iterator[ReachEvent]:
        """Announce the new owner of a MAC before withdrawing the old ones."""
        ports = self._ports.setdefault(network, {})
        before = ports.pop(port, None)
        macs = {(network, each.mac) for each in (before, after) if each}
        had = self._holders(macs)
        if before is not None:
            del self._by_mac[network, before.mac][port]
        if after is not None:
            ports[port] = self._by_mac.setdefault((network, after.mac), {})[port] = after
        has = self._holders(macs)
        for each in macs:
            if not self._by_mac[each]:
                del self._by_mac[each]
        yield from (Announced(each) for each in has.values() if had.get(each.port) != each)
        yield from (Withdrawn(network, each) for each in had.keys() - has.keys())

    def _holders(self, macs: Iterable[tuple[str, str]]) -> dict[str, Endpoint]:
        """Return the foreign endpoint with each MAC, or else all ports with it."""
        holders: dict[str, Endpoint] = {}
        for mac in macs:
            ports = self._by_mac.get(mac, {})
            foreign = {port: each for port, each in ports.items() if is_foreign(each)}
            holders |= foreign or ports
        return holders

"""Gossip beside the store: a host announces by gossip at once, and its stored records follow.

Rule 1: no call waits for the store, because a powered-off server answers nothing until a timeout.
Rule 2: the store catches up by state. It gets the last version of each endpoint, and loses all others.
Rule 3: the records of an earlier agent stay until the caller has announced or withdrawn their ports. Only
then does this host declare its gossip whole, so that other hosts ignore its stored records (`merge.py`).
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping
from contextlib import suppress

import structlog

from plait.model.entities import Endpoint
from plait.reach.api import Interest, Place, Reach, ReachEvent, ReachUnavailable, require_own, unlike
from plait.runtime.retry import Retry

log = structlog.get_logger("plait.reach")


class StoreBehind:
    """The planes of `joined`, of which `stored` is written in the background, and the `others` at once.

    `own_ports` returns the ports of `host`, and is complete when `own_records` is called. `is_unstored`: the
    store lacks a port (an id). Its endpoint can wait, because it is announced again once the port is there.
    """

    def __init__(
        self,
        host: str,
        joined: Reach,
        *,
        stored: Reach,
        others: Reach,
        own_ports: Callable[[], Iterable[Place]],
        declare_whole: Callable[[], None],
        is_unstored: Callable[[str], bool] = lambda port: False,
    ) -> None:
        self._host = host
        self._is_unstored = is_unstored
        self._joined = joined
        self._stored = stored
        self._others = others
        self._own_ports = own_ports
        self._declare_whole = declare_whole
        self._desired: dict[Place, Endpoint] = {}
        self._undecided: set[Place] | None = None
        """The ports of rule 3; None before the first call of `own_records`."""
        self._unwritten: set[Place] = set()
        self._must_compare = False
        self._wake = asyncio.Event()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._joined.run(), name="reach planes")
            tasks.create_task(self._catch_up(), name="endpoints stored")

    def events(self, interest: Interest) -> AsyncGenerator[ReachEvent, None]:
        return self._joined.events(interest)

    async def announce(self, *endpoints: Endpoint) -> None:
        own = self._by_place(endpoints)
        self._desired |= own
        await self._pass_on(own, self._others.announce)

    async def withdraw(self, *endpoints: Endpoint) -> None:
        own = self._by_place(endpoints)
        for place in own:
            self._desired.pop(place, None)
        await self._pass_on(own, self._others.withdraw)

    async def own_records(self) -> dict[Place, Endpoint]:
        """See `Reach.own_records`. The stored records are compared and corrected in the background."""
        found: dict[Place, Endpoint] = {}
        with suppress(ReachUnavailable):
            found = await self._others.own_records()
        if self._undecided is None:
            self._undecided = set(self._own_ports())
        self._must_compare = True
        self._wake.set()
        self._note_decided(())
        doubted = {place: unlike(place, self._host) for place in (*self._undecided, *found, *self._desired)}
        settled = self._desired.keys() - self._undecided
        return doubted | {
            place: found[place] for place in settled if found.get(place) == self._desired[place]
        }

    def _by_place(self, endpoints: Iterable[Endpoint]) -> dict[Place, Endpoint]:
        return {(each.network, each.port): each for each in require_own(self._host, endpoints)}

    async def _pass_on(self, own: Mapping[Place, Endpoint], write: Callable[..., Awaitable[None]]) -> None:
        self._unwritten.update(own)
        if not all(self._is_unstored(port) for _, port in own):
            self._wake.set()
        await write(*own.values())
        self._note_decided(own)

    def _note_decided(self, places: Iterable[Place]) -> None:
        if self._undecided is not None:
            self._undecided.difference_update(places)
            if not self._undecided:
                self._declare_whole()

    async def _catch_up(self) -> None:
        while await self._wake.wait():
            async for retry in Retry():
                self._wake.clear()
                try:
                    await self._write()
                    break
                except ReachUnavailable as error:
                    log.log(retry.level, "endpoints can't be stored, trying again", reason=str(error))
                    self._must_compare = True

    async def _write(self) -> None:
        """Withdraw first, because a full store still takes removals."""
        places, self._unwritten = self._unwritten, set()
        if self._must_compare:
            self._must_compare = False
            stored = await self._stored.own_records()
            places |= self._desired.keys() | (stored.keys() - (self._undecided or ()))
            places = {place for place in places if stored.get(place) != self._desired.get(place)}
        if gone := [unlike(place, self._host) for place in places if place not in self._desired]:
            await self._stored.withdraw(*gone)
        if changed := [self._desired[place] for place in places if place in self._desired]:
            await self._stored.announce(*changed)

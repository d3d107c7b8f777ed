"""Items that arrive while the reader is busy are delivered together."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from plait.reach.evpn.gobgp import gathered


class Broken(Exception):
    pass


async def test_all_received_events_come_at_once_and_then_the_end() -> None:
    taken: list[int] = []

    async def stream() -> AsyncIterator[int]:
        for number in range(7):
            taken.append(number)
            yield number
        raise Broken

    received = gathered(stream(), 5)
    assert await anext(received) == [0, 1, 2, 3, 4]
    assert taken == [0, 1, 2, 3, 4], "no more than that waits"
    assert await anext(received) == [5, 6]
    with pytest.raises(Broken):
        await anext(received)


async def test_stream_ends_when_its_reader_stops() -> None:
    ended = asyncio.Event()

    async def stream() -> AsyncIterator[int]:
        try:
            yield 1
            await asyncio.Event().wait()
        finally:
            ended.set()

    received = gathered(stream(), 5)
    assert await anext(received) == [1]
    await received.aclose()
    await ended.wait()

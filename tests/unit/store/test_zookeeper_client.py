"""The framing of ZooKeeper's answers."""

import asyncio
import random
import struct

import pytest
from kazoo.exceptions import NoNodeError
from kazoo.protocol.serialization import Sync

from plait.store.api import StoreUnavailable
from plait.store.zookeeper.client import Client


def framed(xid, error=0, body=b""):
    return struct.pack("!Iiqi", 16 + len(body), xid, 0, error) + body


@pytest.mark.parametrize("size", [1, 7, 1000])
async def test_answers_and_events_arrive_however_they_are_cut(size):
    woken = asyncio.Event()
    client = Client(woken.set)
    first, second = client.ask(Sync("/a")), client.ask(Sync("/b"))
    data = framed(0) + framed(1, body=b"\0\0\0\2/a") + framed(-1, body=b"\0\0\0\1") + framed(2, error=-101)
    for start in range(0, len(data), size):
        client.data_received(data[start : start + size])
    assert (await first(), woken.is_set()) == ("/a", True)
    with pytest.raises(NoNodeError):
        await second()


async def test_bytes_of_another_program_end_the_connection():
    for seed in range(200):
        client = Client(lambda: None)
        result = client.ask(Sync("/a"))
        client.data_received(framed(0) + random.Random(seed).randbytes(seed) + b"HTTP/1.1 400 Bad Request")
        with pytest.raises(StoreUnavailable, match="not in ZooKeeper's protocol"):
            await asyncio.wait_for(result(), 60)

"""The work that another host's arrival or loss costs an agent does not grow with the cluster."""

import asyncio
import sys

from tests.unit.agent.scene import running

from plait.agent.engine import Engine
from plait.agent.report.hosts import HostFailures, HostRecord
from plait.model.entities import LiveHost, Transport
from plait.model.view.records import Change
from plait.store.memory import MemoryStore


def host(number: int, **fields: int) -> LiveHost:
    return LiveHost(name=f"h{number:04}", vtep=f"10.0.{number >> 8}.{number & 255}", version="1", **fields)


async def calls_for_a_loss_and_return(hosts: int) -> int:
    engine, calls = Engine(host(5).name), []
    record = HostRecord(engine, lambda published: None)
    record.arrive({Transport.VXLAN: 4789})
    record.appear(host(5))
    engine.change(Change(LiveHost, each.name, each) for each in map(host, range(hosts)))
    async with running(HostFailures(engine, MemoryStore()).run()):
        lost = host(1)
        sys.setprofile(lambda frame, event, _: calls.append(event))
        try:
            for value in (None, lost):
                engine.change([Change(LiveHost, lost.name, value)])
                await asyncio.sleep(0)
        finally:
            sys.setprofile(None)
    return len(calls)


async def test_a_lost_host_costs_the_same_among_twice_as_many() -> None:
    await calls_for_a_loss_and_return(10)  # Fills caches.
    assert await calls_for_a_loss_and_return(200) == await calls_for_a_loss_and_return(100)


def test_the_ports_of_another_host_count_although_this_host_had_the_same() -> None:
    engine, published = Engine(host(0).name), []
    record = HostRecord(engine, published.append)
    record.appear(host(0))
    engine.change(Change(LiveHost, each.name, each) for each in (host(0), host(1), host(2, vxlan_port=9)))
    record.arrive({Transport.VXLAN: 9})
    assert published[-1].sends_also_to == (4789,)

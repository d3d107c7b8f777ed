"""Backends change while the connections of another one are being flushed."""

import asyncio

import pytest
from tests.unit.agent.scene import running

from plait.agent.engine import Engine
from plait.agent.switch.stale_connections import RemovedBackends
from plait.model.entities import FixedAddress
from plait.model.security.policy import Protocol
from plait.model.services import Backend, Service, ServicePort
from plait.model.view.records import Change
from plait.net.ovs.openflow_link import SwitchUnavailable

FIRST, SECOND = "10.0.0.1", "10.0.0.2"


class Host:
    """A service, and a tracker whose flushes last until the test ends them."""

    def __init__(self, protocol: Protocol) -> None:
        self.engine = Engine("h1")
        self.part = RemovedBackends(self.engine, self)
        self._flushes = asyncio.Queue()
        ports = (ServicePort(protocol=protocol, number=53, target=53),)
        addresses = (FixedAddress(subnet="sub", address="10.0.0.9"),)
        service = Service(
            id="s", name="s", network="n", addresses=addresses, mac="02:00:00:00:00:09", ports=ports
        )
        self.engine.change([Change(Service, "s", service)])
        self.engine.open_gate()

    def set_backend(self, address: str, *, is_there: bool) -> None:
        backend = Backend(service="s", ips=(address,), slots=(int(address[-1]),))
        self.engine.change([Change(Backend, backend.id, backend if is_there else None)])

    async def delete(self, gone):
        answer = asyncio.Future()
        self._flushes.put_nowait((gone, answer))
        return await answer

    async def next_flush(self) -> set[str]:
        self._gone, self.answer = await asyncio.wait_for(self._flushes.get(), 30)
        return self.flushed_backends()

    def flushed_backends(self) -> set[str]:
        return {flush.reply.src for flush in self._gone()}


@pytest.fixture(params=[Protocol.UDP, Protocol.TCP])
async def host(request, monkeypatch):
    """A host that has begun to flush the connections to the first backend."""
    monkeypatch.setattr(Engine, "is_in_step", True)
    monkeypatch.setattr(Engine, "switch_idle", lambda self: asyncio.sleep(0))
    host = Host(request.param)
    host.set_backend(FIRST, is_there=True)
    async with running(host.part.run()):
        for _ in range(10):
            await asyncio.sleep(0)
        host.set_backend(FIRST, is_there=False)
        assert await host.next_flush() == {FIRST}
        yield host


@pytest.mark.parametrize("address", [FIRST, SECOND])
async def test_a_backend_that_comes_and_goes_gets_another_flush(host: Host, address: str) -> None:
    host.set_backend(address, is_there=True)
    host.set_backend(address, is_there=False)
    host.answer.set_result(())
    assert await host.next_flush() == {address}


async def test_a_backend_that_returns_keeps_its_connections(host: Host) -> None:
    host.set_backend(FIRST, is_there=True)
    assert host.flushed_backends() == set()


async def test_a_flush_is_repeated_if_the_switch_was_lost(host: Host) -> None:
    host.answer.set_exception(SwitchUnavailable("br-int", "lost"))
    assert await host.next_flush() == {FIRST}

"""The agent's part, with real devices and connections; see router.py. Only the switch's socket is missing."""

import asyncio
import errno
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from tests.lab.fast_path.histories.busy import assume_busy
from tests.net.kernel_fast_path.router import VNI, ZONE, Pair, Router, rule, sh

from plait.agent.part import SwitchOnly
from plait.features.fastpath.kernel import agent
from plait.features.fastpath.kernel.agent import KernelFastPath
from plait.model.entities import Network, Port
from plait.model.view.records import Attachment, Change
from plait.model.view.view import View
from plait.net.netfilter.conntrack_entries import Tracker


class Host:
    """`revalidated` is set while the datapath's cache follows the flows. `tapped` ports need the switch."""

    def __init__(self, folder: Path) -> None:
        view = View("h1")
        view.apply([Change(Network, "n", Network(id="n", name="n", vni=VNI))])
        for ofport, id in enumerate(("client", "server"), ZONE):
            port = Port(id=id, name=id, network="n", mac=f"02:00:00:00:00:0{ofport}", host="h1")
            view.apply([Change(Port, id, port), Change(Attachment, id, Attachment(id, ofport))])
        self.revalidated, self.tapped = asyncio.Event(), set()
        self.revalidated.set()
        self.marker = folder / "marker"
        self.driver = SimpleNamespace(
            engine=SimpleNamespace(
                view=view, is_in_step=True, gate=SimpleNamespace(opened=self.revalidated.wait)
            ),
            config=SimpleNamespace(has_kernel_fast_path=True, offload=False, ovs_rundir=folder),
            switch=SimpleNamespace(connection=object(), sent=0),
            parts=SimpleNamespace(switch_only=[SwitchOnly(lambda view, port: port.id in self.tapped, ())]),
            appear_again=lambda: None,
        )
        self.part = KernelFastPath(self.driver, self.marker)
        self.part.use_ports({"client": "client", "server": "server"})

    def change_flows(self) -> None:
        self.driver.switch.sent += 1
        self.part.confirmed()


def refuse(*arguments, **options) -> None:
    raise OSError(errno.EBUSY, "Device or resource busy")


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while True:
            await asyncio.sleep(0.02)
            if condition():
                return


async def stays_slow(pair: Pair) -> bool:
    for _ in range(10):
        await asyncio.sleep(0.02)
        if pair.is_fast():
            return False
    return True


@pytest.fixture
async def host(bare_router: Router, tmp_path: Path, monkeypatch) -> AsyncIterator[Host]:
    host = Host(tmp_path)
    monkeypatch.setattr(agent, "TICK_S", 0.005)
    monkeypatch.setattr(agent, "revalidated", lambda rundir: host.revalidated.wait())
    host.part.start()
    host.task, programs = asyncio.create_task(host.part.run()), host.part.programs
    yield host
    host.task.cancel()
    await asyncio.wait([host.task])
    programs.close()


@pytest.fixture
async def pair(bare_router: Router, host: Host) -> Pair:
    pair = bare_router.open()
    await until(lambda: host.part.ports)
    pair.chat(1)
    assume_busy(host.part.programs._object.map("meters"))
    await until(pair.is_fast)
    return pair


@pytest.mark.parametrize("event", [Host.change_flows, lambda host: host.part.connections_deleted()])
async def test_no_packet_passes_by_earlier_flows_or_connections(host: Host, pair: Pair, event) -> None:
    rule("drop")
    event(host)
    assert not pair.delivers(pair.client)


async def test_nothing_is_learned_until_the_datapath_follows_the_view(host: Host, pair: Pair) -> None:
    host.revalidated.clear()
    host.change_flows()
    assert await stays_slow(pair)
    host.driver.engine.is_in_step = False
    host.revalidated.set()
    assert await stays_slow(pair)
    host.driver.engine.is_in_step = True
    await until(pair.is_fast)


async def test_a_port_that_needs_the_switch_learns_nothing(host: Host, pair: Pair) -> None:
    host.tapped.add("server")
    host.change_flows()
    assert await stays_slow(pair)


async def test_a_device_with_a_foreign_qdisc_is_left_alone(host: Host, pair: Pair, monkeypatch) -> None:
    sh("tc qdisc del dev server clsact; tc qdisc add dev server ingress")
    await until(lambda: host.part.state != "on")
    assert host.part.state == "on, but not at device server: another program has given it the qdisc ingress"
    assert await stays_slow(pair)
    monkeypatch.setattr(host.part.programs, "attach", attach := Mock(wraps=host.part.programs.attach))
    assert await stays_slow(pair)
    attach.assert_not_called()
    sh("tc qdisc del dev server ingress")
    await until(lambda: host.part.state == "on" and pair.is_fast())


@pytest.mark.parametrize("removal", ["qdisc del dev server clsact", "filter del dev server ingress"])
async def test_programs_that_another_program_removes_return(host: Host, pair: Pair, removal: str) -> None:
    sh(f"tc {removal}")
    assert not pair.is_fast()
    await until(pair.is_fast)


@pytest.mark.parametrize("is_killed", [False, True])
async def test_nothing_stays_after_the_fast_path_is_turned_off(host: Host, pair: Pair, is_killed) -> None:
    host.task.cancel()
    host.driver.config.has_kernel_fast_path = False
    if is_killed:
        KernelFastPath(host.driver, host.marker).start()
    else:
        await host.part.leave(for_good=False)
    assert pair.tracked[0] <= 432_000
    assert not pair.is_fast()
    assert not host.marker.exists()


async def test_a_kernel_that_can_t_replace_entries_gets_no_programs(
    bare_router, tmp_path, monkeypatch
) -> None:
    monkeypatch.setattr(Tracker, "replace", refuse)
    (part := Host(tmp_path).part).start()
    assert (part.state, part.programs) == ("off: Device or resource busy", None)


async def test_connections_are_handed_back_after_the_devices_have_lost_the_programs(
    host: Host, pair: Pair
) -> None:
    host.task.cancel()
    sh("tc qdisc del dev server clsact; tc qdisc del dev client clsact")
    await host.part.leave(for_good=False)
    assert pair.tracked[0] <= 432_000


async def test_an_entry_that_can_t_be_replaced_is_reported(host: Host, pair: Pair, monkeypatch) -> None:
    monkeypatch.setattr(Tracker, "replace", refuse)
    host.part.programs.connections.hand_back_all()
    await until(lambda: host.part.state.endswith("its entry in the tracker: Device or resource busy"))


async def test_connections_that_an_agent_has_left_pinned_are_reported(
    bare_router, tmp_path, monkeypatch
) -> None:
    monkeypatch.setattr(agent, "remove_all", refuse)
    (host := Host(tmp_path)).marker.touch()
    host.part.start()
    assert host.part.state == "off: its connections can't be handed back (Device or resource busy)"

"""A host whose border fails: its services move to another host, and its BGP stays inside the tunnel."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from tests.trace.scenes.routed_scene import A2, ME, records
from tests.trace.test_border import ALL, HERE, INSIDE, OPEN, PORT, SHOP, put, view_with
from tests.unit.agent.scene import running, until

from plait.agent.driver import Driver
from plait.agent.options.config import Config
from plait.agent.state_cache_journal import DiskView
from plait.agent.switch.access import LocalSwitch
from plait.agent.switch.underlay import Vtep
from plait.features.border import port, speaker
from plait.features.border.agent import HostBorder
from plait.features.border.model import BgpNeighbour, Border
from plait.features.border.view import own_addresses
from plait.model.entities import LiveHost
from plait.model.services import Backend
from plait.model.view.records import Change
from plait.store.memory import MemoryStore

NEIGHBOUR = BgpNeighbour(address="192.0.2.50", asn=65000, local_asn=65000)


@pytest.mark.parametrize(
    ("first", "yielding", "announces"),
    [
        (ME, (), True),
        (ME, (ME,), False),
        (ME, (ME, "h2"), True),
        ("h2", (), False),
        ("h2", ("h2",), True),
        ("h2", (ME, "h2"), False),
    ],
)
def test_the_first_host_with_a_session_announces_a_service(first, yielding, announces) -> None:
    other = Backend(service="shop", port=A2.name, network="web", ips=(A2.ip,), slots=(int(first == ME) * 2,))
    hosts = [change.value for change in OPEN[1:]]
    view = view_with(
        *ALL,
        *put(replace(INSIDE[-1].value, slots=(1,)), other),
        *(Change(LiveHost, at.name, replace(at, yields_services=at.name in yielding)) for at in hosts),
    )
    assert (SHOP.mac in {own.mac for own in own_addresses(view, "web")}) == announces


@pytest.fixture
def driver(tmp_path: Path) -> Iterator[Driver]:
    config = Config(host=ME, state_dir=tmp_path, ovs_rundir=tmp_path, socket=tmp_path / "agent.sock")
    access = LocalSwitch(f"unix:{tmp_path}/db.sock", f"unix:{tmp_path}/bridge.sock")
    with closing(DiskView(tmp_path / "view")) as disk:
        yield Driver(config, MemoryStore(), vtep=Vtep(HERE), access=access, last_view=disk, boot="")


@pytest.mark.parametrize("has_backend", [True, False])
async def test_only_a_host_with_a_backend_publishes_that_it_has_no_session(driver, monkeypatch, has_backend):
    up: set[str] = set()
    checks: list[None] = []

    async def established() -> set[str]:
        checks.append(None)
        return up

    async def run(self: speaker.Speaker) -> None:
        await self._check_sessions(SimpleNamespace(established=established, is_complete=False))

    async def yields() -> bool:
        count = len(checks)
        await until(lambda: len(checks) > count)
        return border.describe(OPEN[1].value).yields_services

    monkeypatch.setattr(speaker, "_CHECK_EVERY_S", 0.001)
    monkeypatch.setattr(speaker.Speaker, "run", run)
    monkeypatch.setattr(speaker.Speaker, "_configure_daemon", lambda self: asyncio.sleep(0))
    driver.engine.change([*records(), *(INSIDE if has_backend else ())])
    border = HostBorder(driver)
    border._neighbours = [NEIGHBOUR]
    async with running(border._speak()):
        assert await yields() == has_backend
        up.add(NEIGHBOUR.address)
        assert not await yields()


async def test_the_tunnel_is_guarded_although_the_port_can_t_be_made(driver, monkeypatch) -> None:
    guarded = []

    async def guard(self, address: str, device: str) -> None:
        guarded.append((address, device))

    async def swarm_has_port(self, border: Border) -> None:
        self._swarm_port = 4789

    monkeypatch.setattr(port.netlink, "device_with_address", lambda address: "sites")
    monkeypatch.setattr(port.tunnel_device, "is_tunnel", lambda device: True)
    monkeypatch.setattr(port.TunnelDevice, "guard", guard)
    monkeypatch.setattr(port.BorderPort, "_ask_docker", swarm_has_port)
    vswitch = SimpleNamespace(has_border=False, make_border=lambda address: asyncio.sleep(0))
    part = port.BorderPort(driver.engine, driver.vtep, driver.config)
    (fault,) = await part._keep(vswitch, Border("10.99.0.1", PORT), is_userspace=False)
    assert (fault.kind.code, guarded) == ("border-port", [("10.99.0.1", "sites")])


async def test_an_agent_without_a_border_removes_the_link_that_its_predecessor_has_left(driver, monkeypatch):
    removals = []

    async def remove(self) -> None:
        removals.append(self)

    monkeypatch.setattr(port.TunnelDevice, "remove", remove)
    monkeypatch.setattr(driver.engine.gate, "opened", lambda: asyncio.sleep(0))
    driver.engine.change([Change(Border, "", None)])
    vswitch = SimpleNamespace(make_border=lambda address: asyncio.sleep(0))
    part = port.BorderPort(driver.engine, driver.vtep, driver.config)
    async with running(part.keep_devices(vswitch, is_userspace=True)):
        await until(lambda: removals)

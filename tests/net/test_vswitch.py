"""The vswitch against a real Open vSwitch on the userspace datapath."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
from tests.support.tiers import sized

from plait.agent.options.config import Config
from plait.doctor.switch_database import DatabaseReader
from plait.model.entities import Transport
from plait.model.underlay.tunnels import Tunnel
from plait.net.devices import links
from plait.net.ip.netlink import has_kernel_datapath
from plait.net.ovs.appctl import AppctlError, appctl, control_socket
from plait.net.ovs.ovsdb import OvsdbConnection
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.stale_taps import plan_stale_taps
from plait.net.ovs.vswitch.types import (
    KERNEL,
    Attachment,
    InterfaceProblem,
    PlugRequest,
    SwitchChange,
    SwitchConfig,
    SwitchMisconfigured,
    SwitchNotResponding,
    TunnelPort,
    UnderlayUnusable,
)
from plait.net.transport.stream import Unreachable
from plait.runtime.tasks import closed_after
from plait.wire.ovsdb.operations import OvsdbError

from .conftest import DATAPATH, wait_for

pytestmark = pytest.mark.lab

STANDARD = [Tunnel(transport, transport.standard_port) for transport in Transport]
TUNNELS = [TunnelPort(tunnel, "192.0.2.1") for tunnel in STANDARD]
CONFIG = SwitchConfig("br-int", datapath_type=DATAPATH)


@pytest.fixture
async def vswitch(switch: Any) -> AsyncIterator[Vswitch]:
    vswitch = await Vswitch.over(await OvsdbConnection.connect(switch.target))
    await vswitch.ensure_bridge(CONFIG)
    await vswitch.make_tunnels(TUNNELS)
    yield vswitch
    await vswitch.close()


async def until(changes: AsyncIterator[SwitchChange], condition: Callable[[], bool]) -> None:
    """Follow the changes until the condition holds; what hangs fails."""
    async with asyncio.timeout(20):
        while not condition():
            await anext(changes)


async def change_with(
    changes: AsyncIterator[SwitchChange], condition: Callable[[SwitchChange], object]
) -> SwitchChange:
    """The next change that meets the condition."""
    async with asyncio.timeout(20):
        while not condition(change := await anext(changes)):
            pass
    return change


def mtus(vswitch: Vswitch, *names: str) -> list[int | None]:
    found = [vswitch._index.interfaces.get(name) for name in names]
    return [None if interface is None else interface.mtu_bytes for interface in found]


async def follow(changes: AsyncIterator[SwitchChange]) -> None:
    async for _ in changes:
        pass


def column(switch: Any, table: str, name: str, column: str) -> Any:
    """A column as Python, by the eyes of ovs-vsctl."""
    found = switch.vsctl("-f", "json", f"--columns={column}", "find", table, f"name={name}")
    return json.loads(found)["data"][0][0]


def commits(switch: Any) -> int:
    """Transactions that the database has taken."""
    return sum(line.startswith("OVSDB JSON") for line in (switch.rundir / "conf.db").read_text().splitlines())


async def test_an_empty_database_becomes_a_bridge_with_tunnels(switch: Any) -> None:
    vswitch = await Vswitch.over(await OvsdbConnection.connect(switch.target))

    info = await vswitch.ensure_bridge(CONFIG)
    await vswitch.make_tunnels(TUNNELS)

    assert (info.name, info.datapath_type, len(info.datapath_id)) == ("br-int", DATAPATH, 16)
    assert vswitch.bridge() == info
    assert vswitch.tunnel_ofports() == dict(zip(STANDARD, (65001, 65002, 65003), strict=True))
    assert column(switch, "bridge", "br-int", "fail_mode") == "secure"
    assert column(switch, "interface", "plait-vxlan", "options") == [
        "map", [["key", "flow"], ["local_ip", "192.0.2.1"], ["remote_ip", "flow"]],
    ]  # fmt: skip
    await vswitch.close()


def add_as_libvirt(switch: Any, tap: str, mac: str) -> None:
    ids = f'external_ids:attached-mac="{mac}"', "external_ids:iface-id=vm"
    row = "--may-exist", "add-port", "br-int", tap, "other_config:transient=true"
    switch.vsctl(*row, "--", "set", "interface", tap, *ids)


async def test_a_stale_row_is_gone_when_the_bridge_is_ensured_unless_libvirt_has_used_it_again(
    switch: Any, vswitch: Vswitch
) -> None:
    for tap in ("vnet0", "vnet1"):
        add_as_libvirt(switch, tap, "52:54:00:00:00:01")
    wait_for(lambda: column(switch, "interface", "vnet1", "ofport") == -1, "the switch misses the taps")
    async with closed_after(await Vswitch.over(await OvsdbConnection.connect(switch.target))) as late:
        outdated = plan_stale_taps(late._index, "br-int")
        switch.ip("tuntap", "add", "vnet1", "mode", "tap")
        switch.ip("link", "set", "vnet1", "address", "fe:54:00:00:00:01", "up")
        wait_for(lambda: column(switch, "interface", "vnet1", "ofport") != -1, "the switch has the tap")
        with pytest.raises(OvsdbError, match="timed out"):
            await late._database.transact(*outdated)
        await late.ensure_bridge(CONFIG)
        assert [name for name in switch.vsctl("list-ports", "br-int").split() if "vnet" in name] == ["vnet1"]
        assert late.device_of("vm") == "vnet1"


async def test_a_row_that_libvirt_has_used_again_stays_while_the_switch_lags(
    switch: Any, vswitch: Vswitch
) -> None:
    """The machine has its former tap name, so the row is unchanged, and still has its former error."""
    add_as_libvirt(switch, "vnet0", "52:54:00:00:00:01")
    wait_for(lambda: column(switch, "interface", "vnet0", "ofport") == -1, "the switch misses the tap")
    async with closed_after(await Vswitch.over(await OvsdbConnection.connect(switch.target))) as late:
        outdated = plan_stale_taps(late._index, "br-int")
        switch.kill_vswitchd()
        switch.ip("tuntap", "add", "vnet0", "mode", "tap")
        switch.ip("link", "set", "vnet0", "address", "fe:54:00:00:00:01", "up")
        next_cfg = int(switch.vsctl("get", "Open_vSwitch", ".", "next_cfg")) + 1
        switch.vsctl("set", "Open_vSwitch", ".", f"next_cfg={next_cfg}")  # As libvirt's ovs-vsctl does.
        with pytest.raises(OvsdbError, match="timed out"):
            await late._database.transact(*outdated)
        assert plan_stale_taps(late._index, "br-int") == []
        switch.start_vswitchd()
        wait_for(lambda: column(switch, "interface", "vnet0", "ofport") != -1, "the switch has the tap")
        await late.ensure_bridge(CONFIG)
        assert "vnet0" in switch.vsctl("list-ports", "br-int").split()


async def test_the_datapath_that_works_here_is_chosen(switch: Any) -> None:
    vswitch = await Vswitch.over(await OvsdbConnection.connect(switch.target))

    info = await vswitch.ensure_bridge(SwitchConfig("br-int"))

    assert info.datapath_type == DATAPATH
    await vswitch.close()


@pytest.mark.skipif(has_kernel_datapath(), reason="this kernel has the datapath whose absence is tested")
async def test_a_kernel_datapath_that_does_not_come_up_is_left_for_the_userspace_one(
    switch: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("plait.net.ip.netlink.has_kernel_datapath", lambda: True)
    vswitch = await Vswitch.over(await OvsdbConnection.connect(switch.target))
    with pytest.raises(SwitchMisconfigured, match=r"datapath system: .*modprobe openvswitch"):
        await vswitch.ensure_bridge(SwitchConfig("br-int", datapath_type="system"))

    info = await vswitch.ensure_bridge(SwitchConfig("br-int"))

    assert info.datapath_type == "netdev"
    await vswitch.close()


async def test_tunnels_follow_the_underlay_address_and_what_is_wanted(switch: Any, vswitch: Vswitch) -> None:
    standard, other = Tunnel(Transport.VXLAN, 4789), Tunnel(Transport.VXLAN, 7948)

    await vswitch.make_tunnels([TunnelPort(standard, "192.0.2.7"), TunnelPort(other, "192.0.2.7")])

    assert vswitch.tunnel_ofports() == {standard: 65001, other: 65011}
    assert ["local_ip", "192.0.2.7"] in column(switch, "interface", "plait-vxlan", "options")[1]
    assert "vxlan_sys_7948" in switch.appctl("dpctl/show")


async def test_a_tunnel_that_the_switch_can_not_have_is_a_problem(switch: Any, vswitch: Vswitch) -> None:
    other = Tunnel(Transport.VXLAN, 7948)
    switch.vsctl("add-br", "br-tun", "--", "set", "bridge", "br-tun", f"datapath_type={DATAPATH}")
    options = (
        "options:remote_ip=flow",
        "options:key=flow",
        "options:local_ip=192.0.2.1",
        "options:dst_port=7948",
    )
    switch.vsctl("add-port", "br-tun", "rival", "--", "set", "interface", "rival", "type=vxlan", *options)
    wait_for(lambda: "vxlan_sys_7948" in switch.appctl("dpctl/show"), "the rival stands")

    await vswitch.make_tunnels([*TUNNELS, TunnelPort(other, "192.0.2.1")])
    assert "File exists" in vswitch.tunnel_problems()[other]
    assert vswitch.rival_tunnels("192.0.2.1") == {other: "br-tun"}
    assert other not in vswitch.tunnel_ofports()

    await vswitch.make_tunnels(TUNNELS)
    assert vswitch.tunnel_problems() == {}
    switch.vsctl("del-port", "br-tun", "rival")
    # ovs-vswitchd frees a removed tunnel in its next pass. Until then it refuses an equal one.
    wait_for(lambda: "vxlan_sys_7948" not in switch.appctl("dpctl/show"), "the rival's end")
    await vswitch.make_tunnels([*TUNNELS, TunnelPort(other, "192.0.2.1")])
    assert (vswitch.tunnel_problems(), vswitch.tunnel_ofports()[other]) == ({}, 65011)


async def test_ensuring_existing_rows_writes_nothing(switch: Any, vswitch: Vswitch) -> None:
    switch.add_veths("va")
    await vswitch.plug([PlugRequest("a", "va", 1400)])
    await until(vswitch.changes(), lambda: "a" in vswitch.attachments())
    before = commits(switch)

    again = await Vswitch.over(await OvsdbConnection.connect(switch.target))
    info = await again.ensure_bridge(CONFIG)
    await again.make_tunnels(TUNNELS)
    await again.plug([PlugRequest("a", "va", 1400)])
    await again.unplug(["unknown"])

    assert info == vswitch.bridge()
    assert again.attachments() == {"a": Attachment("a", "va", 1)}
    # Nobody has written since, but for ovs-vswitchd, which may have added what it knows of the link.
    assert commits(switch) <= before + 1
    await again.close()


async def test_forty_devices_are_one_transaction_and_freed_numbers_are_used_again(
    switch: Any, vswitch: Vswitch
) -> None:
    names = [f"v{number}" for number in range(40)]
    switch.add_veths(*names)
    changes = vswitch.changes()

    assert await vswitch.plug([PlugRequest(f"p-{name}", name, 1400) for name in names]) == ()
    await until(changes, lambda: len(vswitch.attachments()) == 40)
    assert sorted(attachment.ofport for attachment in vswitch.attachments().values()) == list(range(1, 41))
    wait_for(lambda: all(column(switch, "interface", name, "mtu") == 1400 for name in names), "the MTUs")

    await vswitch.unplug(["p-v3", "p-v7"])
    await until(changes, lambda: len(vswitch.attachments()) == 38)
    await vswitch.plug([PlugRequest("new-3", "v7"), PlugRequest("new-7", "v3")])
    await until(changes, lambda: len(vswitch.attachments()) == 40)

    assert vswitch.attachments()["new-3"] == Attachment("new-3", "v7", 4)
    assert vswitch.attachments()["new-7"] == Attachment("new-7", "v3", 8)
    assert vswitch.owned_port_ids() == vswitch.attachments().keys()


async def test_foreign_ports_are_reported_and_left_alone(switch: Any, vswitch: Vswitch) -> None:
    switch.add_veths("vx", "vy", "vz")
    changes = vswitch.changes()
    switch.vsctl("add-port", "br-int", "vx", "--", "set", "interface", "vx", "external_ids:iface-id=x")
    await until(changes, lambda: "x" in vswitch.attachments())
    switch.vsctl("add-port", "br-int", "vy")
    switch.vsctl("add-br", "br-other", "--", "set", "bridge", "br-other", f"datapath_type={DATAPATH}")
    switch.vsctl("add-port", "br-other", "vz", "--", "set", "interface", "vz", "external_ids:iface-id=z")

    requests = [PlugRequest("y", "vy"), PlugRequest("z", "vz"), PlugRequest("x", "vx", 1300)]
    failures = await vswitch.plug(requests)
    await vswitch.unplug(["x", "y", "z"])

    assert {failure.port_id for failure in failures} == {"y", "z"}
    assert "ovs-vsctl del-port br-other vz" in failures[1].reason
    assert set(switch.vsctl("list-ports", "br-int").split()) >= {"vx", "vy"}
    assert column(switch, "interface", "vx", "mtu_request") == ["set", []]
    assert set(vswitch.attachments()) == {"x"}

    switch.vsctl("del-port", "br-int", "vx")
    await until(changes, lambda: not vswitch.attachments())


async def test_a_name_that_somebody_takes_in_between_fails_that_port_alone(
    switch: Any, vswitch: Vswitch, monkeypatch: pytest.MonkeyPatch
) -> None:
    switch.add_veths("va", "vb")
    transact, rivals = vswitch._database.transact, ["va"]

    async def take_the_name_first(*operations: Any) -> Any:
        while rivals:
            switch.vsctl("add-port", "br-int", rivals.pop())
        return await transact(*operations)

    monkeypatch.setattr(vswitch._database, "transact", take_the_name_first)
    failures = await vswitch.plug([PlugRequest("a", "va"), PlugRequest("b", "vb")])

    assert [failure.port_id for failure in failures] == ["a"]
    await until(vswitch.changes(), lambda: set(vswitch.attachments()) == {"b"})


async def test_a_device_that_is_missing_is_a_problem_until_it_comes(switch: Any, vswitch: Vswitch) -> None:
    changes = vswitch.changes()
    await anext(changes)

    assert await vswitch.plug([PlugRequest("a", "va")]) == ()
    change = await change_with(changes, lambda change: change.problems)
    (problem,) = change.problems
    assert isinstance(problem, InterfaceProblem)
    assert (problem.port_id, problem.device) == ("a", "va")
    assert "No such device" in problem.reason
    assert vswitch.attachments() == {}

    switch.add_veths("va")
    await until(changes, lambda: "a" in vswitch.attachments())
    assert vswitch.problems() == ()

    switch.ip("link", "del", "va")
    await until(changes, lambda: bool(vswitch.problems()))
    assert vswitch.attachments() == {}
    # If the kernel's datapath has removed the port first, Open vSwitch only misses the device.
    reason = vswitch.problems()[0].reason
    assert "was deleted" in reason or (DATAPATH == KERNEL and "No such device" in reason)


@pytest.mark.skipif(DATAPATH == KERNEL, reason="the kernel's datapath replaces the port by itself")
async def test_a_known_index_is_recorded_with_its_port(switch: Any, vswitch: Vswitch) -> None:
    await vswitch.plug([PlugRequest("a", "va", 1400, ifindex=77)])
    assert switch.vsctl("get", "port", "va", "external_ids:plait-ifindex").strip() == '"77"'


async def test_repeated_checks_read_the_database_only_after_a_change(switch: Any, vswitch: Vswitch) -> None:
    config = Config(host="h1", ovsdb=switch.target)
    async with closed_after(DatabaseReader()) as reader:
        first = await reader.read(config)
        assert await reader.read(config) is first
        await vswitch.make_tunnels(())
        assert first.tunnels
        assert not (await reader.read(config)).tunnels


async def test_a_device_exchanged_for_one_of_the_same_name_carries_packets(
    switch: Any, vswitch: Vswitch
) -> None:
    switch.ofctl("add-flow", "br-int", "actions=NORMAL")
    switch.ip("address", "add", "192.0.2.1/24", "dev", "br-int")
    switch.ip("link", "set", "br-int", "up")
    following = asyncio.create_task(follow(vswitch.changes()))
    await vswitch.plug([PlugRequest("a", "va", 1400)])

    for _ in range(3):
        with switch.endpoint("va", "192.0.2.2/24") as endpoint:
            await asyncio.to_thread(endpoint.ping, "192.0.2.1")

    await vswitch.close()
    await following
    with switch.endpoint("va", "192.0.2.2/24") as endpoint:  # exchanged while nobody looked
        again = await Vswitch.over(await OvsdbConnection.connect(switch.target))
        await again.ensure_bridge(CONFIG)
        following = asyncio.create_task(follow(again.changes()))
        await asyncio.to_thread(endpoint.ping, "192.0.2.1")
        await again.close()
        await following


@pytest.mark.skipif(DATAPATH == KERNEL, reason="the kernel's datapath replaces the port by itself")
async def test_an_exchanged_device_is_opened_only_when_it_is_up(switch: Any, vswitch: Vswitch) -> None:
    """The switch would take a device down again that is set up while the switch opens it."""

    def opened(device: str) -> str:
        return switch.vsctl("--if-exists", "get", "port", device, "external_ids:plait-ifindex").strip()

    async def wait_opened(device: str, *, other_than: str = "") -> str:
        await asyncio.to_thread(wait_for, lambda: opened(device) not in ("", '"0"', other_than), device)
        return opened(device)

    switch.add_veths("va", "vb")
    following = asyncio.create_task(follow(vswitch.changes()))
    await vswitch.plug([PlugRequest("a", "va", 1400), PlugRequest("b", "vb", 1400)])
    first = {device: await wait_opened(device) for device in ("va", "vb")}
    row = switch.vsctl("get", "interface", "va", "_uuid")

    for device in ("va", "vb"):
        switch.ip("link", "del", device)
        switch.add_veths(device)
    switch.ip("link", "set", "vb", "up")
    await wait_opened("vb", other_than=first["vb"])
    assert switch.vsctl("--if-exists", "get", "interface", "va", "_uuid") == row

    switch.ip("link", "set", "va", "up")
    await wait_opened("va", other_than=first["va"])
    await vswitch.close()
    await following


@pytest.mark.usefixtures("vswitch")
async def test_a_new_link_stays_up_when_the_switch_has_its_port_already(switch: Any) -> None:
    """As after a reboot. The race hits about 3 links in 100, so only `--slow` finds it reliably."""
    for _ in range(sized(150, quick=10)):
        switch.vsctl("add-port", "br-int", "va")
        wait_for(lambda: "No such" in switch.vsctl("get", "interface", "va", "error"), "the error")
        with switch.inside():
            links.make_veth("va", "vap", alias="test", offload=True)
        wait_for(lambda: switch.vsctl("get", "interface", "va", "error").strip() == "[]", "the opening")
        with switch.inside():
            assert links.state("va").is_up
        switch.vsctl("del-port", "br-int", "va")
        wait_for(lambda: " va " not in switch.appctl("dpif/show"), "the closing")
        switch.ip("link", "del", "va")


async def test_plugging_a_port_in_again_changes_its_mtu(switch: Any, vswitch: Vswitch) -> None:
    switch.add_veths("va")
    changes = vswitch.changes()
    await vswitch.plug([PlugRequest("a", "va", 1400)])
    await until(changes, lambda: "a" in vswitch.attachments())

    await vswitch.plug([PlugRequest("a", "va", 1300)])
    wait_for(lambda: column(switch, "interface", "va", "mtu") == 1300, "the MTU")

    assert "mtu 1300" in switch.ip("link", "show", "va")


async def test_a_deleted_bridge_is_reported_and_made_again(switch: Any, vswitch: Vswitch) -> None:
    changes = vswitch.changes()
    await anext(changes)

    switch.vsctl("del-br", "br-int")

    await change_with(changes, lambda change: change.is_bridge_lost)
    assert vswitch.bridge() is None
    with pytest.raises(SwitchMisconfigured, match="ensure_bridge comes first"):
        await vswitch.plug([PlugRequest("a", "va")])
    info = await vswitch.ensure_bridge(CONFIG)
    await vswitch.make_tunnels(TUNNELS)
    assert len(vswitch.tunnel_ofports()) == 3
    assert (await change_with(changes, lambda change: change.bridge)).bridge == info


async def test_a_restarted_database_ends_the_changes_and_a_new_connection_sees_the_same(switch: Any) -> None:
    switch.add_veths("va")
    vswitch = await Vswitch.over(await OvsdbConnection.connect(switch.target))
    await vswitch.ensure_bridge(CONFIG)
    await vswitch.plug([PlugRequest("a", "va")])
    changes = vswitch.changes()
    await until(changes, lambda: "a" in vswitch.attachments())

    switch.kill()
    with contextlib.suppress(StopAsyncIteration):
        while True:
            await anext(changes)
    assert vswitch.lost_reason is not None
    await vswitch.close()
    with pytest.raises(Unreachable):
        await Vswitch.over(await OvsdbConnection.connect(switch.target))

    switch.start()
    again = await Vswitch.over(await OvsdbConnection.connect(switch.target))
    await again.ensure_bridge(CONFIG)
    changes = again.changes()
    await until(changes, lambda: "a" in again.attachments() and again.bridge() is not None)
    assert await again.ensure_bridge(CONFIG) == again.bridge()
    assert again.attachments() == vswitch.attachments()
    await again.close()


async def test_a_daemon_that_does_not_run_is_reported(switch: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("plait.net.ovs.vswitch.connection.SETTLE_TIMEOUT_S", 0.1)
    switch.kill_vswitchd()
    vswitch = await Vswitch.over(await OvsdbConnection.connect(switch.target))

    with pytest.raises(SwitchNotResponding, match="is it running"):
        await vswitch.ensure_bridge(CONFIG)

    monkeypatch.undo()
    switch.start_vswitchd()
    assert (await vswitch.ensure_bridge(CONFIG)).datapath_type == DATAPATH
    await vswitch.close()


async def test_numbers_survive_a_restart_of_the_daemon(switch: Any, vswitch: Vswitch) -> None:
    switch.add_veths("va", "vb", "vc")
    changes = vswitch.changes()
    await vswitch.plug([PlugRequest(name, name) for name in ("va", "vb", "vc")])
    await until(changes, lambda: len(vswitch.attachments()) == 3)
    await vswitch.unplug(["va"])
    await until(changes, lambda: len(vswitch.attachments()) == 2)
    before = vswitch.attachments(), vswitch.tunnel_ofports()

    switch.kill_vswitchd()
    switch.start_vswitchd()
    switch.add_veths("vd")
    await vswitch.plug([PlugRequest("vd", "vd")])
    await until(changes, lambda: "vd" in vswitch.attachments())

    attachments = vswitch.attachments()
    assert attachments.pop("vd").ofport == 1
    assert (attachments, vswitch.tunnel_ofports()) == before


async def test_the_underlay_is_a_bridge_of_the_userspace_datapath(switch: Any, vswitch: Vswitch) -> None:
    await vswitch.ensure_bridge(SwitchConfig("br-int", datapath_type="netdev"))
    switch.add_veths("nic", "plain")
    switch.ip("link", "set", "nic", "mtu", "1480")
    switch.vsctl("add-br", "br-ex", "--", "set", "bridge", "br-ex", "datapath_type=netdev")
    switch.vsctl("add-port", "br-ex", "nic", "--", "set", "interface", "br-ex", "mtu_request=9000")
    switch.ip("address", "add", "192.0.2.9/24", "dev", "plain")
    # Not our bridge, so there is no event: read the database until it has the bridge.
    async with asyncio.timeout(20):
        while mtus(vswitch, "br-ex", "nic") != [9000, 1480]:
            await vswitch._database.call("list_dbs")
    for address in ("192.0.2.1/24", "2001:db8::1/64"):
        switch.ip("address", "add", address, "dev", "br-ex")

    with switch.inside():
        v4, v6 = vswitch.underlay("192.0.2.1"), vswitch.underlay("2001:db8::1")
        assert (v4.device, v4.mtu_bytes, v4.version) == ("br-ex", 1480, 4)
        assert (v6.device, v6.version) == ("br-ex", 6)
        for address, words in [
            ("192.0.2.9", "it is on device 'plain'.*--may-exist add-br br-ex.*hwaddr=.*/plain/address"),
            ("192.0.2.77", "no device of this host has it"),
            ("elsewhere", "not an IP address"),
        ]:
            with pytest.raises(UnderlayUnusable, match=words):
                vswitch.underlay(address)


async def test_the_daemon_answers_by_its_control_socket(switch: Any, vswitch: Vswitch) -> None:
    traced = await appctl(switch.rundir, "ofproto/trace", "br-int", "in_port=1")

    assert "Datapath actions: drop" in traced
    assert await appctl(control_socket(switch.rundir), "tnl/neigh/show")
    with pytest.raises(AppctlError, match=r"nonsense: .*not a valid command"):
        await appctl(switch.rundir, "nonsense")
    with pytest.raises(Unreachable, match="is ovs-nothing running"):
        control_socket(switch.rundir, "ovs-nothing")

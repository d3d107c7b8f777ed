"""Uplinks at a real Open vSwitch: made, followed, made again, and taken away."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from plait.net.ovs.ovsdb import OvsdbConnection
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import KERNEL, USERSPACE, SwitchChange, SwitchConfig, UplinkPort

from .conftest import DATAPATH

pytestmark = pytest.mark.lab

OFFICE, PLANT = UplinkPort("office", "br-office"), UplinkPort("plant", "br-plant")


def config(*uplinks: UplinkPort) -> SwitchConfig:
    return SwitchConfig("br-int", datapath_type=DATAPATH, uplinks=uplinks)


def add_bridge(switch: Any, name: str, datapath_type: str = DATAPATH) -> None:
    switch.vsctl("add-br", name, "--", "set", "bridge", name, f"datapath_type={datapath_type}")


def patches(switch: Any) -> dict[str, list[str]]:
    """By bridge, the names of its patch ports."""
    all_patches = set(switch.vsctl("--bare", "--columns=name", "find", "interface", "type=patch").split())
    bridges = switch.vsctl("list-br").split()
    found = {
        bridge: sorted(all_patches & set(switch.vsctl("list-ports", bridge).split())) for bridge in bridges
    }
    return {bridge: names for bridge, names in found.items() if names}


@asynccontextmanager
async def connected(switch: Any, *uplinks: UplinkPort) -> AsyncIterator[tuple[Vswitch, Any]]:
    vswitch = await Vswitch.over(await OvsdbConnection.connect(switch.target))
    try:
        await vswitch.ensure_bridge(config(*uplinks))
        yield vswitch, vswitch.changes()
    finally:
        await vswitch.close()


async def until(changes: AsyncIterator[SwitchChange], condition: Callable[[], object]) -> None:
    """Follow the changes until the condition holds; what hangs fails."""

    async def follow() -> None:
        async for _ in changes:
            if condition():
                return

    async with asyncio.timeout(20):
        if not condition():
            await follow()


async def test_uplinks_have_fixed_numbers_and_exist_before_the_first_report(switch: Any) -> None:
    add_bridge(switch, "br-office")
    add_bridge(switch, "br-plant")

    async with connected(switch, OFFICE, PLANT) as (vswitch, changes):
        assert vswitch.uplink_ofports() == {"office": 64001, "plant": 64002}
        assert vswitch.uplink_problems() == {}
        first = await anext(changes)
        assert first.uplink_ofports == {"office": 64001, "plant": 64002}
        assert {bridge: len(names) for bridge, names in patches(switch).items()} == {
            "br-int": 2, "br-office": 1, "br-plant": 1,
        }  # fmt: skip
        assert all(len(name) <= 15 for names in patches(switch).values() for name in names)
        before = patches(switch)

    async with connected(switch, OFFICE, PLANT):
        assert patches(switch) == before


async def test_an_end_that_somebody_deletes_or_bends_is_put_right(switch: Any) -> None:
    add_bridge(switch, "br-office")
    async with connected(switch, OFFICE) as (vswitch, changes):
        before = patches(switch)
        (near,), (far,) = before["br-int"], before["br-office"]

        def shown(name: str, columns: str) -> list[str]:
            found = switch.vsctl("--bare", f"--columns={columns}", "find", "interface", f"name={name}")
            return str(found).split()

        def stands() -> tuple[list[str], list[str]]:
            """On their bridge they have any number."""
            return shown(near, "ofport,ofport_request,options"), shown(far, "options")

        async with asyncio.timeout(20):
            reader = asyncio.create_task(_read(changes))
            whole = ["64001", "64001", f"peer={far}"], [f"peer={near}"]
            assert stands() == whole
            for command in (
                ("del-port", "br-int", near),
                ("del-port", "br-office", far),
                ("set", "interface", near, "options:peer=nobody"),
                ("set", "interface", far, "options:peer=nobody"),
                ("set", "interface", near, "ofport_request=5"),
            ):
                switch.vsctl(*command)
                while patches(switch) != before or stands() != whole:
                    await vswitch._database.call("list_dbs")
            while vswitch.uplink_ofports() != {"office": 64001}:
                await vswitch._database.call("list_dbs")
            reader.cancel()


async def _read(changes: AsyncIterator[SwitchChange]) -> None:
    async for _ in changes:
        pass


async def test_an_uplink_comes_with_its_bridge_and_goes_with_it(switch: Any) -> None:
    async with connected(switch, OFFICE) as (vswitch, changes):
        assert vswitch.uplink_ofports() == {}
        assert "ovs-vsctl add-br br-office" in vswitch.uplink_problems()["office"]
        first = await anext(changes)
        assert first.uplink_problems == vswitch.uplink_problems()

        add_bridge(switch, "br-office")
        await until(changes, lambda: vswitch.uplink_ofports() == {"office": 64001})
        assert vswitch.uplink_problems() == {}

        switch.vsctl("del-br", "br-office")
        await until(changes, lambda: vswitch.uplink_ofports() == {})
        assert patches(switch) == {}
        assert "does not exist" in vswitch.uplink_problems()["office"]


async def test_a_bridge_on_another_datapath_is_named_with_the_way_out(switch: Any) -> None:
    other = USERSPACE if DATAPATH == KERNEL else KERNEL
    add_bridge(switch, "br-office", other)

    async with connected(switch, OFFICE) as (vswitch, changes):
        reason = vswitch.uplink_problems()["office"]
        assert f"on the {other} datapath and 'br-int' on {DATAPATH}" in reason
        assert f"ovs-vsctl set bridge br-office datapath_type={DATAPATH}" in reason

        switch.vsctl("set", "bridge", "br-office", f"datapath_type={DATAPATH}")
        await until(changes, lambda: vswitch.uplink_ofports() == {"office": 64001})


async def test_patch_ports_follow_the_mapping_of_their_network(switch: Any) -> None:
    add_bridge(switch, "br-office")
    add_bridge(switch, "br-plant")
    switch.vsctl(
        "add-port", "br-office", "theirs", "--", "set", "interface", "theirs", "type=patch", "options:peer=x"
    )
    async with connected(switch, OFFICE, PLANT):
        pass

    async with connected(switch, UplinkPort("office", "br-plant")) as (vswitch, _):
        assert vswitch.uplink_ofports() == {"office": 64001}
        found = patches(switch)
        assert found.pop("br-office") == ["theirs"]
        assert {bridge: len(names) for bridge, names in found.items()} == {"br-int": 1, "br-plant": 1}

    async with connected(switch) as (vswitch, _):
        assert patches(switch) == {"br-office": ["theirs"]}


async def test_a_name_that_somebody_else_has_is_no_uplink_until_it_is_free(switch: Any) -> None:
    add_bridge(switch, "br-office")
    async with connected(switch, OFFICE):
        (far,) = patches(switch)["br-office"]
    async with connected(switch):
        pass
    switch.vsctl("add-port", "br-office", far, "--", "set", "interface", far, "type=patch", "options:peer=x")

    async with connected(switch, OFFICE) as (vswitch, changes):
        assert f"ovs-vsctl del-port br-office {far}" in vswitch.uplink_problems()["office"]

        switch.vsctl("del-port", "br-office", far)
        await until(changes, lambda: vswitch.uplink_ofports() == {"office": 64001})


async def test_uplinks_are_the_same_after_the_bridge_was_deleted(switch: Any) -> None:
    add_bridge(switch, "br-office")
    async with connected(switch, OFFICE) as (vswitch, changes):
        before = patches(switch)
        switch.vsctl("del-br", "br-int")
        async with asyncio.timeout(20):
            while not (await anext(changes)).is_bridge_lost:
                pass
        await vswitch.ensure_bridge(config(OFFICE))
        assert vswitch.uplink_ofports() == {"office": 64001}
        assert patches(switch) == before

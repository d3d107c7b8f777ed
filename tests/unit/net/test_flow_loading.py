"""Saved flows go only into an empty bridge, all at once, and only to the devices that they were made for."""

from pathlib import Path

import pytest

from plait.net.ovs.vswitch import flow_loading
from plait.net.ovs.vswitch.saved_flows import (
    FORMAT,
    Entries,
    FlowsUnusable,
    Header,
    Journal,
    SavedFlow,
    try_lock,
)
from plait.wire.openflow.batch import ModError
from plait.wire.openflow.mods import FlowMod

SHARED, OF_WEB, OF_DB = 1, 2, 3
"""The cookies of the saved flows."""


class Switch:
    """A bridge behind its OpenFlow connection and its control socket. `bundles`: the accepted cookies."""

    def __init__(self) -> None:
        self.bundles: list[list[int]] = []
        self.numbers = {"veth-web": 1, "veth-db": 2}
        self.refusals: list[int | None] = []

    async def connect(self, target: str) -> "Switch":
        return self

    async def appctl(self, rundir: str, command: str) -> str:
        ports = "".join(f"    {device} {number}/7: (system)\n" for device, number in self.numbers.items())
        return f"system@ovs-system: hit:0 missed:0\n  br-int:\n{ports}"

    async def dump_flows(self, table: int) -> list[list[int]]:
        return self.bundles

    async def commit(self, mods: list[FlowMod]) -> list[ModError]:
        if self.refusals:
            return [ModError(self.refusals.pop(), "OFPFMFC_TABLE_FULL")]
        self.bundles.append([mod.cookie for mod in mods])
        return []

    async def send(self, meters: list[object]) -> None:
        assert not meters

    async def close(self) -> None:
        pass


@pytest.fixture
def switch(monkeypatch) -> Switch:
    monkeypatch.setattr(flow_loading, "OpenFlowConnection", switch := Switch())
    monkeypatch.setattr(flow_loading, "appctl", switch.appctl)
    return switch


@pytest.fixture
def file(tmp_path: Path) -> Path:
    ports = {SHARED: "", OF_WEB: "web", OF_DB: "db"}
    entries = Entries(
        flows={bytes([0, 0, cookie]): SavedFlow(b"", cookie, port) for cookie, port in ports.items()},
        places={"web": ("veth-web", 1), "db": ("veth-db", 2)},
    )
    journal = Journal(file := tmp_path / "br-int.flows", Header(FORMAT, "unix:/nowhere", "/nowhere"), entries)
    journal.append(Entries(flows={b"removed": None}, groups={1: None}, meters={1: None}))
    journal.close()
    return file


async def test_only_an_empty_bridge_is_loaded_and_in_one_bundle(switch, file):
    await flow_loading.load(file)
    await flow_loading.load(file)
    assert switch.bundles == [[SHARED, OF_WEB, OF_DB]]


async def test_nothing_is_loaded_while_the_agent_fills_the_bridge(switch, file):
    with try_lock(file):
        await flow_loading.load(file)
    assert switch.bundles == []


@pytest.mark.parametrize("others", [{}, {"veth-other": 2}, {"veth-other": 2, "veth-db": 3}])
async def test_a_ports_flows_are_left_out_unless_its_device_has_its_number(switch, file, others):
    switch.numbers = {"veth-web": 1, **others}
    await flow_loading.load(file)
    assert switch.bundles == [[SHARED, OF_WEB]]


async def test_a_refused_flow_is_left_out_and_counted(switch, file):
    switch.refusals = [1]
    assert await flow_loading.load(file) == "2 flows and groups loaded, 1 refused"
    assert switch.bundles == [[SHARED, OF_DB]]


async def test_a_refused_bundle_is_not_sent_again(switch, file):
    switch.refusals = [None]
    with pytest.raises(FlowsUnusable, match="OFPFMFC_TABLE_FULL"):
        await flow_loading.load(file)

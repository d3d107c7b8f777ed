"""The kernel forgets connections after its cached flows are renewed, and only if they are still gone."""

import pytest

from plait.agent.engine import Engine
from plait.agent.switch import conntrack as module
from plait.agent.switch.access import LocalSwitch
from plait.agent.switch.conntrack import Conntrack
from plait.model.entities import LiveHost
from plait.model.view.records import Change
from plait.net.netfilter import conntrack
from plait.net.ovs.vswitch.types import KERNEL
from plait.wire.openflow.mods import FlushConnections

ONE, OTHER = FlushConnections(1), FlushConnections(2)
UPCALLS = """system@ovs-system:
  flows         : (current {}) (avg 12) (max 57021) (limit 57000)
  dump duration : 1ms
  ufid enabled : true
"""


class Kernel:
    """A tracker with one connection of each zone, and a switch. `steps` is what was done to them."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.connections = {b"one": ONE, b"other": OTHER}
        self.cached_flows = 0
        self.steps: list[str] = []
        monkeypatch.setattr(conntrack, "find", self.find)
        monkeypatch.setattr(conntrack, "delete", self.delete)
        monkeypatch.setattr(module, "appctl", self.appctl)
        monkeypatch.setattr(module, "revalidated", self.revalidated)
        engine = Engine("h1")
        engine.change([Change(LiveHost, "h1", LiveHost(name="h1", vtep="192.0.2.1", datapath=KERNEL))])
        self.tracker = Conntrack(engine, LocalSwitch("unix:none", "unix:none"), "rundir")

    def find(self, wanted):
        self.steps.append("find")
        return {name: {each} for name, each in self.connections.items() if each in wanted}

    def delete(self, names):
        return len([self.connections.pop(name) for name in names])

    async def appctl(self, rundir, command):
        return UPCALLS.format(self.cached_flows)

    async def revalidated(self, rundir):
        self.steps.append("revalidated")


async def test_a_connection_stays_that_is_wanted_again_while_the_table_is_read(monkeypatch) -> None:
    kernel = Kernel(monkeypatch)
    await kernel.tracker.delete(lambda: {ONE} if kernel.steps else {ONE, OTHER})
    assert kernel.connections == {b"other": OTHER}


@pytest.mark.parametrize(("cached_flows", "first"), [(40, "find"), (57_000, "revalidated")])
async def test_only_a_large_cache_is_waited_for(monkeypatch, cached_flows, first) -> None:
    kernel = Kernel(monkeypatch)
    kernel.cached_flows = cached_flows
    await kernel.tracker.delete(lambda: {ONE, OTHER})
    assert (kernel.steps[0], kernel.connections) == (first, {})

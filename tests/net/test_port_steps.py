"""The steps of a new port in an empty cluster. A figure here may fall, and must not rise unnoticed."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

import pytest
from tests.support.reconfigurations import reconfigurations

from plait.agent.driver import Driver
from plait.agent.host_uplink.machine import UplinkMachine
from plait.frontends.attachments import Attachments, other_end
from plait.intent import Intent, PortSpec, egress
from plait.model.entities import Endpoint
from plait.net.devices import links
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.ovsdb import OvsdbConnection
from plait.store.api import Store
from plait.store.memory import MemoryStore

from .whole_agent import add_underlay, running_agent, until

pytestmark = [pytest.mark.lab, pytest.mark.slow]

MTU_BYTES = 1400


@contextmanager
def counted(driver: Driver, store: Store) -> Iterator[Counter[str]]:
    """Count the steps of the agent, and the store's requests of agent and frontend together."""
    counts = Counter[str]()

    def count(target: Any, method: str, name: str) -> None:
        def counting(*arguments: Any, **more: Any) -> Any:
            counts[name] += 1
            return original(*arguments, **more)

        original = getattr(target, method)
        patches.enter_context(patch.object(target, method, counting))

    with ExitStack() as patches:
        count(store, "commit", "store commits")
        for method in ("get", "snapshots", "first"):
            count(store, method, "store reads")
        count(OvsdbConnection, "transact", "OVSDB transactions")
        count(OpenFlowConnection, "commit", "bundles")
        count(OpenFlowConnection, "send", "zone flushes")
        count(asyncio.get_running_loop(), "run_in_executor", "jobs for threads")
        before = driver.engine.changes
        yield counts
        counts["changes of the view"] = driver.engine.changes - before


@pytest.mark.parametrize(("fast_path", "threads", "reconfigured"), [("off", 2, 1), ("auto", 3, 2)])
def test_a_new_port_takes_few_steps(switch: Any, fast_path: str, threads: int, reconfigured: int):
    async def add(intent: Intent, driver: Driver, device: str) -> None:
        port = await intent.ports.create(PortSpec(name=device, network="web", host="h1", device=device))
        await until(
            lambda: driver.engine.view.get(Endpoint, port.id) and driver.reporting.statuses.stored(port.id)
        )
        assert driver.reporting.statuses.counts()["down"] == 0

    async def steps() -> None:
        intent = Intent(store := MemoryStore())
        await intent.networks.create("web", subnets=["10.0.0.0/24"], mtu_bytes=MTU_BYTES)
        for device in ("v1", "v2"):
            links.make_veth(device, f"{device}p", alias="test", mtu_bytes=MTU_BYTES)
        async with running_agent(switch, store, fast_path=fast_path) as driver:
            await add(intent, driver, "v1")
            before = await asyncio.to_thread(reconfigurations, switch)
            with counted(driver, store) as counts:
                await add(intent, driver, "v2")
            counts["reconfigurations"] = await asyncio.to_thread(reconfigurations, switch) - before
        limits = {
            "store reads": 2,  # To choose an address, and to fence the status.
            "store commits": 3,  # The port, its announcement and its status.
            "changes of the view": 3,  # The port, its attachment and its announcement.
            "OVSDB transactions": 1,
            "reconfigurations": reconfigured,
            "zone flushes": 1,
            "bundles": 1,
            "jobs for threads": threads,
        }
        assert {name: count for name, count in counts.items() if count > limits[name]} == {}

    add_underlay(switch)
    with switch.inside():
        asyncio.run(steps())


@pytest.mark.parametrize("fast_path", ["off", "auto"])
def test_a_container_s_link_does_not_wake_the_host_uplink(switch: Any, fast_path: str):
    woken = []
    read = UplinkMachine._read_notices

    def note(machine: UplinkMachine, part: str, changes: Any) -> None:
        woken.append(part)
        read(machine, part, changes)

    async def start(intent: Intent, driver: Driver, key: str) -> None:
        device = driver.parts.get(Attachments).device_of(key)
        links.make_veth(device, other_end(device), alias=key)
        port = await intent.ports.create(PortSpec(name=key, network="web", host="h1", device=device))
        await intent.ports.wait_up(port, timeout_s=30)
        await asyncio.to_thread(reconfigurations, switch)  # All notices have arrived then.

    async def steps() -> None:
        intent = Intent(store := MemoryStore())
        network = await intent.networks.create("web", subnets=["10.0.0.0/24"], is_host_routed=True)
        uplink = await egress.enable_host_uplink(store)
        await egress.connect(intent, network, router=None, external=uplink.id)
        async with running_agent(switch, store, fast_path=fast_path) as driver:
            await start(intent, driver, "first")
            await until(lambda: driver.engine.faults.state("host uplink") == "ok")
            await start(intent, driver, "second")
            woken.clear()
            await start(intent, driver, "third")
            assert woken == []
            switch.add_veths("vpn0")
            await until(lambda: "link" in woken)

    add_underlay(switch)
    with switch.inside(), patch.object(UplinkMachine, "_read_notices", note):
        asyncio.run(steps())

"""A real switch keeps out the controller that has lost its claim, even one that does not know it."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any

import pytest

from plait.controller.listener import HostConnections
from plait.controller.remote_switch import RemoteSwitch, SwitchMemory
from plait.model.cluster.pool import AgentlessHost
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.openflow_link import SwitchUnavailable
from plait.net.ovs.ovsdb import OvsdbConnection
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import SwitchConfig
from plait.net.transport.stream import Unreachable
from plait.wire.ovsdb.operations import OvsdbError, update

from .conftest import DATAPATH

pytestmark = pytest.mark.lab

HOST = AgentlessHost(name="h1", certificate="", underlay_address="192.0.2.1")
WRITE = update("Open_vSwitch", [], {"system_type": "changed"})

Connect = Callable[..., Awaitable[RemoteSwitch]]


@pytest.fixture
async def connect(switch: Any) -> AsyncIterator[Connect]:
    """Makes a controller's access with a generation; `is_claimed` is the store's answer to it."""
    vswitch = await Vswitch.over(await OvsdbConnection.connect(switch.target))
    await vswitch.ensure_bridge(SwitchConfig(HOST.bridge, DATAPATH))
    await vswitch.close()
    async with AsyncExitStack() as stack:

        async def make(generation: int, *, is_claimed: bool) -> RemoteSwitch:
            database = await OvsdbConnection.connect(switch.target)
            stack.push_async_callback(database.close)
            bridge = await OpenFlowConnection.connect(f"unix:{switch.rundir}/{HOST.bridge}.mgmt")
            stack.push_async_callback(bridge.close)
            await bridge.stand_by()

            async def ask_store() -> bool:
                return is_claimed

            line = HostConnections(HOST.name, "", database, bridge)
            return RemoteSwitch(HOST, line, generation=generation, is_claimed=ask_store)

        yield make


async def test_a_former_controller_changes_neither_flows_nor_the_database(connect: Connect) -> None:
    former, successor = await connect(5, is_claimed=False), await connect(6, is_claimed=True)
    bridge, database = await former.bridge(), await former.database()
    await database.transact(WRITE)
    await successor.bridge()
    with pytest.raises(SwitchUnavailable, match="another controller has taken"):
        await bridge.barrier()
    with pytest.raises(OvsdbError, match="not owner"):
        await database.transact(WRITE)
    with pytest.raises(Unreachable, match="another controller drives it"):
        await former.database()
    await (await successor.database()).transact(WRITE)


async def test_an_earlier_generation_wins_only_with_a_claim_that_the_store_confirms(connect: Connect) -> None:
    first = await connect(900, is_claimed=True)
    leading = await first.bridge()
    # The lock is free, so that the role alone refuses.
    await (await first.database()).call("unlock", "plait")
    with pytest.raises(SwitchUnavailable, match="host h1: another controller drives it"):
        await (await connect(7, is_claimed=False)).bridge()
    await leading.barrier()
    assert await (await (await connect(7, is_claimed=True)).bridge()).generation() == 901


async def test_a_database_that_is_given_back_serves_its_next_user(connect: Connect) -> None:
    access = await connect(1, is_claimed=True)
    for _ in range(2):
        await (await Vswitch.over(await access.database())).close()


async def test_a_host_can_t_put_intent_into_its_own_view(connect: Connect, switch: Any) -> None:
    pairs = ("plait/port/p=a", "plait/number/zone/p=b", "number/zone/q=c")
    switch.vsctl("set", "open_vswitch", ".", *(f"external_ids:{pair}" for pair in pairs))
    memory = SwitchMemory(await connect(1, is_claimed=True))
    await memory.read()
    assert memory.load() == {"number/zone/p": b"b"}


async def test_a_key_is_written_without_spaces_and_read_in_both_forms(connect: Connect, switch: Any) -> None:
    key = "number/shared/port to its host"
    switch.vsctl("set", "open_vswitch", ".", f'external_ids:"plait/{key}"=old')
    memory = SwitchMemory(await connect(1, is_claimed=True))
    await memory.read()
    assert memory.load()[key] == b"old"
    memory.save([(key, b"new")])
    await memory._write({key})
    await memory.read()
    assert memory.load()[key] == b"new"
    assert " to " not in switch.vsctl("get", "open_vswitch", ".", "external_ids")

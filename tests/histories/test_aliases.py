"""A host stores all aliases of a container, or has a notice with those that it lacks."""

import asyncio

from tests.histories.test_containers import in_cluster

from plait.frontends.engines.containers import Container, ContainerEndpoint, Member
from plait.intent import PortSpec
from plait.model.cluster.grants import Confinement
from plait.model.entities import SAFE_DEFAULTS, LiveHost
from plait.model.view.records import Change

NAMES = tuple(f"site{number}" for number in range(200))


@in_cluster()
async def test_a_confined_host_stores_further_aliases_once_all_hosts_are_upgraded(intent, h1, h2):
    async def with_manager(*abilities):
        h1.engine.change([Change(LiveHost, "m", LiveHost(name="m", vtep="192.0.2.9", abilities=abilities))])
        await asyncio.sleep(30)

    async def state():
        await asyncio.sleep(30)
        notices = [notice.code for notice in h1.engine.faults.health().notices]
        return (await intent.ports.get(port.id)).aliases, notices

    h1.engine.change([Change(Confinement, "h1", Confinement(host="h1"))])
    await with_manager()
    port = await h1.own.create("default", PortSpec(network="web", host="h1", device="p0000-000000001"))
    endpoint = ContainerEndpoint(port=port.id, project="default", network=port.network, names=NAMES)
    await h1.reconciler.put(Container(id="c", members=(Member(name="site0"),), endpoints=(endpoint,)))
    assert await state() == (NAMES[:16], ["container-limit"])
    await with_manager(SAFE_DEFAULTS)
    assert await state() == (NAMES, [])

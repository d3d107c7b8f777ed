"""A view that a command makes from the store has the records that the host's agent has."""

import pytest
from tests.pinned.world import World
from tests.unit.agent.scene import running
from tests.unit.agent.stored_intent import Host

from plait.features.border.model import BgpNeighbour
from plait.features.devices.model import Device
from plait.features.metadata.model import Metadata
from plait.intent.lookup.reading import read_of_host
from plait.model.cluster.grants import Confinement
from plait.model.codec import encode
from plait.model.entities import Entity, LiveHost
from plait.model.routing.routers import Router
from plait.model.view.records import Change, Uplinks
from plait.model.view.view import View
from plait.store import keys
from plait.store.api import Put, Store
from plait.store.kinds import all_kinds

FOR_FLOWS = [
    kind.type for kind in all_kinds() if kind.view_id and kind.type not in (Metadata, Device, BgpNeighbour)
]


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> World:
    return World(tmp_path_factory.mktemp("world"))


def records(view: View) -> dict[type, dict[str, Entity]]:
    return {kind: {id: view.get(kind, id) for id in view.ids(kind)} for kind in FOR_FLOWS}


async def both_views(store: Store, name: str) -> tuple[View, View]:
    read = (await read_of_host(store, name)).view(name)
    agent = Host(store, name=name)
    agent.engine.change([Change(Uplinks, "", read.get(Uplinks, ""))])
    async with running(agent.feed.run()):
        await agent.settled()
    return read, agent.view


@pytest.mark.ci
def test_a_command_loads_every_kind_of_record_as_the_agent_does(world: World) -> None:
    world.in_store(lambda store: store.commit((), [Put(keys.confined("h9"), encode(Confinement(host="h9")))]))
    read, followed = world.in_store(lambda store: both_views(store, "h1"))

    assert records(read) == records(followed)
    assert [kind for kind, found in records(read).items() if not found] == []


def test_a_gateway_host_without_ports_has_the_routers_that_it_serves(world: World) -> None:
    live = LiveHost(name="h4", vtep="192.0.2.4", uplinks=("out",))
    world.in_store(lambda store: store.commit((), [Put(keys.host("h4"), encode(live))]))
    for line in ("router create far", "router set-gateway far outside --via-host h4"):
        assert (printed := world.run(line)).startswith("exit code 0"), printed

    read, followed = world.in_store(lambda store: both_views(store, "h4"))

    assert [each.name for each in read.all(Router)] == ["far"]
    assert records(read) == records(followed)

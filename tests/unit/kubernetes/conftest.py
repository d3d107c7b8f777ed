import pytest
from tests.unit.kubernetes.world import World

from plait.intent import audit


@pytest.fixture
async def world():
    world = await World().create()
    yield world
    world.store.before_commit = None
    assert await audit(world.store) == []

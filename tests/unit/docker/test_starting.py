"""The plugin finds restarting containers by Docker's locks."""

import asyncio
from types import SimpleNamespace

from plait.docker.containers.inventory import Inventory
from plait.docker.driver.starting import StartingContainers


class Docker:
    """Answers the inspection of a container unless it is locked."""

    def __init__(self, *names):
        self.unlocked, self.inspections = {name: asyncio.Event() for name in names}, 0

    async def containers(self):
        return [SimpleNamespace(id=name, name=name, may_join=lambda *_: True) for name in self.unlocked]

    async def container(self, id):
        self.inspections += 1
        await self.unlocked[id].wait()


async def test_containers_that_wait_for_their_turn_are_found_once():
    docker = Docker("a", "b", "c", "stopped")
    docker.unlocked["stopped"].set()
    starting = StartingContainers(docker, Inventory(), lambda id, name: ())
    for waiting in ("abc", "bc", "c"):
        assert await starting.among({*waiting, "stopped"}, "web", {}) == set(waiting)
        docker.unlocked[waiting[0]].set()
    assert docker.inspections == 4
    docker.unlocked["stopped"].clear()
    assert await starting.among(set(docker.unlocked), "web", {}) == {"stopped"}

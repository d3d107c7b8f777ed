"""Labels of a swarm's services: from the managers' Docker, which answers at a socket here, to all hosts."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any

from tests.unit.frontends.sites import site_of

from plait.agent.options.config import Config
from plait.docker.containers.service_labels import SERVICE_ID
from plait.docker.driver.networks import OF_SWARM
from plait.docker.driver.plugin import DockerPlugin
from plait.frontends.attachments import Attachments
from plait.net.http_server import HttpResponse
from plait.net.unix_http import serving
from plait.store import keys
from plait.store.follow import follow
from plait.store.memory import MemoryStore

GIVE = json.dumps({"PoolID": f"{OF_SWARM}10.0.0.0/24", "Address": ""}).encode()


def plugin(store: MemoryStore, engine: Path) -> DockerPlugin:
    site = site_of(Config(host="h1", docker_engine=engine), store)
    return DockerPlugin(site, Attachments(site))


@asynccontextmanager
async def docker(path: Path, services: dict[str, dict[str, str]] | None) -> AsyncIterator[Path]:
    """A Docker that manages a swarm with these services (id -> labels); None: it manages none."""

    async def answer(target: str, _: bytes) -> HttpResponse:
        if services is None:
            return HttpResponse(503, b'{"message": "This node is not a swarm manager."}')
        listed: Any = [{"ID": id, "Spec": {"Name": id, "Labels": given}} for id, given in services.items()]
        return HttpResponse(200, json.dumps({"ID": "s1"} if target == "/swarm" else listed).encode())

    async with serving(path, answer):
        yield path


async def give(plugin: DockerPlugin) -> str:
    return str(json.loads((await plugin.answer_swarm("/IpamDriver.RequestAddress", GIVE)).body)["Address"])


async def test_labels_are_in_the_store_before_a_task_has_its_address(tmp_path: Path) -> None:
    store = MemoryStore()
    services = {"web": {"plait.groups": "shops", "tier": "1"}, "db": {"tier": "2"}}
    task = {SERVICE_ID: "web"}
    async with docker(tmp_path / "manager", services) as engine:
        manager = plugin(store, engine)
        assert await give(manager) == "10.0.0.2/24"
        async with docker(tmp_path / "worker", None) as other:
            worker = plugin(store, other)
            await worker.service_labels.write()
        assert await worker.service_labels.of(task) == {"plait.groups": "shops"}
        assert await worker.service_labels.of({SERVICE_ID: "db"}) == {}
        assert await worker.service_labels.of({}) == {}
        services["web"] = {"Plait-Group": "shops"}
        await give(manager)
        assert await worker.service_labels.of(task) == {"Plait-Group": "shops"}, "it closes the task"
        del services["web"]
        await manager.service_labels.write()
    assert not (await store.snapshot(keys.SERVICE_LABELS)).items


async def test_tasks_wait_for_labels_that_docker_did_not_give_in_time(tmp_path: Path) -> None:
    store, task = MemoryStore(), {SERVICE_ID: "web"}
    manager = plugin(store, tmp_path / "manager")
    assert await give(manager) == "10.0.0.2/24", "a swarm asks for an address once, and gives up for minutes"
    assert await manager.service_labels.of(task) is None
    assert await manager.service_labels.of({}) == {}, "no swarm's"
    reading = asyncio.create_task(manager._reconciler.queue.run())
    async with (
        asyncio.timeout(20),
        docker(tmp_path / "manager", {"web": {"plait.groups": "shops"}}),
        aclosing(follow(store, keys.SERVICE_LABELS)) as changes,
    ):
        async for _ in changes:
            if await manager.service_labels.of(task) is not None:
                break
    reading.cancel()
    assert await manager.service_labels.of(task) == {"plait.groups": "shops"}
    assert await manager.service_labels.of({SERVICE_ID: "db"}) == {}


async def test_a_swarm_that_repeats_an_address_does_not_wait_for_docker(tmp_path: Path) -> None:
    manager = plugin(MemoryStore(), tmp_path / "nobody")
    repeated = json.loads(GIVE) | {"Address": "10.0.0.9"}
    answer = await manager.answer_swarm("/IpamDriver.RequestAddress", json.dumps(repeated).encode())
    assert json.loads(answer.body)["Address"] == "10.0.0.9/24"
    assert await manager.service_labels.of({SERVICE_ID: "web"}) == {}, "its labels were written before"

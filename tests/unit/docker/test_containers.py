"""The agent follows Docker's containers, also when Docker fails to answer a request."""

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path

import pytest
from tests.unit.agent.scene import on_each_state
from tests.unit.docker.test_health import inspected
from tests.unit.frontends.sites import site_of

from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.docker.driver.plugin import DockerPlugin
from plait.frontends.attachments import Attachments
from plait.model.services import Readiness
from plait.net.http.unix_http import HttpError
from plait.store.memory import MemoryStore

ID = "c" * 64
STOPPED = {
    "Id": ID,
    "Name": "/web",
    "State": {"Running": False},
    "Config": {},
    "NetworkSettings": {"Networks": {}},
}


class Dockerd:
    """Sends one event. Each inspection waits for its answer from `answers`; `states` are the agent's."""

    def __init__(self) -> None:
        self.answers = asyncio.Queue[bytes | Exception]()
        self.states = asyncio.Queue[str]()
        self.has_ended = asyncio.Event()

    async def ask(self, method: str, target: str) -> AsyncGenerator[bytes, None]:
        if self.has_ended.is_set():
            raise ConnectionRefusedError("no Docker")
        if target == "/swarm":
            raise HttpError(503, "This node is not a swarm manager.")
        yield b""
        if target.startswith("/events"):
            yield json.dumps({"Type": "container", "Action": "die", "Actor": {"ID": ID}}).encode() + b"\n"
            await self.has_ended.wait()
        elif target != f"/containers/{ID}/json":
            yield b"[]"
        elif isinstance(answer := await self.answers.get(), Exception):
            raise answer
        else:
            yield answer

    async def next_state(self) -> str:
        return await asyncio.wait_for(self.states.get(), 10)


@pytest.fixture
async def dockerd(tmp_path: Path) -> AsyncIterator[Dockerd]:
    dockerd, engine = Dockerd(), Engine("h1")
    engine.gate.open()
    on_each_state(engine, dockerd.states.put_nowait)
    config = Config(host="h1", state_dir=tmp_path)
    site = site_of(config, MemoryStore(), engine, ask_docker=dockerd.ask)
    attachments = Attachments(site)
    plugin = DockerPlugin(site, attachments)
    following = asyncio.gather(site.own.run(), attachments.containers.run(), plugin.follow())
    yield dockerd
    following.cancel()
    with pytest.raises(asyncio.CancelledError):
        await following


@pytest.mark.parametrize("failure", [HttpError(500, "layer is missing"), ConnectionResetError("reset"), b"{"])
async def test_a_failed_inspection_is_reported_and_repeated_until_it_succeeds(
    dockerd: Dockerd, failure: bytes | Exception
) -> None:
    dockerd.answers.put_nowait(failure)
    state = await dockerd.next_state()
    assert f"container {ID[:12]} can't be inspected" in state
    assert "layer" not in state, "Docker's text may have a password"
    dockerd.answers.put_nowait(json.dumps(STOPPED).encode())
    assert await dockerd.next_state() == "ok"


async def test_a_failed_inspection_is_no_problem_of_its_container_once_docker_has_ended(
    dockerd: Dockerd,
) -> None:
    dockerd.answers.put_nowait(ConnectionResetError("reset"))
    assert "(reset)" in await dockerd.next_state()
    dockerd.has_ended.set()
    assert await dockerd.next_state() == "ok"


async def test_a_container_is_inspected_again_until_its_first_check_after_a_pause(dockerd: Dockerd) -> None:
    state = {"Running": True, "Status": "running", "Health": {"Status": "unhealthy", "FailingStreak": 0}}
    dockerd.answers.put_nowait(json.dumps(STOPPED | {"State": state}).encode())
    dockerd.answers.put_nowait(ConnectionResetError("asked again"))
    while "asked again" not in await dockerd.next_state():
        pass


@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_a_container_is_held_until_it_is_judged_or_its_predecessors_are_gone(
    tmp_path: Path, is_interrupted: bool
) -> None:
    async def gone(_: str) -> None:
        return None

    site = site_of(
        Config(host="h1", state_dir=tmp_path), MemoryStore(), Engine("h1"), ask_docker=Dockerd().ask
    )
    plugin, due = DockerPlugin(site, Attachments(site)), []
    follower, hold = plugin._follower, plugin.handlers()["hold"]
    follower._inspect_later, follower._engine.container = due.append, gone
    await hold({"ids": ["c"], "beside": ["a", "b"]})
    await hold({"ids": ["d"], "beside": ["a"]})
    await follower._inspect("a")
    assert follower._readiness(inspected()) is Readiness.STOPPING
    due.clear()
    await (follower._inspect("b") if is_interrupted else hold({"ids": ["c"], "beside": []}))
    assert (follower._readiness(inspected()), due, follower._held) == (Readiness.READY, ["c"], {})

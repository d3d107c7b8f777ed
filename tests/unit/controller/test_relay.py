"""Docker's relay and its channel: errors keep their kind, bad bytes end it, and it does only its own work."""

import asyncio
import json
import random
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest
from tests.histories.test_stores import rush

from plait.controller.docker import saved_containers
from plait.controller.docker.channel import Channel
from plait.controller.docker.relay import PATIENCE_S, HostSide, Relay
from plait.docker.driver.protocol import MARK, PROMISE
from plait.net.devices.links import LinkUnusable
from plait.net.docker.containers import Container
from plait.net.docker.engine import DockerEngine
from plait.net.http.http_server import HttpResponse
from plait.net.http.unix_http import HttpError, serving

IMAGE = "/images/sha256%3A" + "a" * 64
LOST = b"""{"Id": "lost", "Name": "/web", "State": {"Status": "exited", "Running": false}, "Config": {},
    "HostConfig": {"NetworkMode": "red"}, "NetworkSettings": {"Networks": {}}}"""
"""A container that Docker 29 has taken out of its network after a refusal."""


@asynccontextmanager
async def host(folder: Path) -> AsyncIterator[tuple[Channel, list[str]]]:
    """Yield a controller's channel to a relay, and the targets that reach the relay's Docker."""
    asked: list[str] = []

    async def engine(target: str, _: bytes) -> HttpResponse:
        asked.append(target)
        if target.endswith("/lost/json"):
            return HttpResponse(200, LOST)
        return HttpResponse(404, b"gone") if "gone" in target else HttpResponse(200, b"[]")

    here, there = [Channel(*await asyncio.open_connection(sock=each)) for each in socket.socketpair()]
    there.handlers = HostSide(folder / "docker.sock").handlers()
    async with serving(folder / "docker.sock", engine), asyncio.TaskGroup() as tasks:
        tasks.create_task(here.run())
        tasks.create_task(there.run())
        yield here, asked
        here.close()


async def test_docker_s_answers_and_errors_arrive_at_the_controller(tmp_path: Path) -> None:
    async with host(tmp_path) as (channel, _):
        request = await channel.call("begin_request", "GET", "/containers/json?all=true", returns=int)
        assert [await channel.call("read_answer", request, returns=bytes) for _ in range(2)] == [b"[]", b""]
        with pytest.raises(HttpError, match="gone") as raised:
            await channel.call("begin_request", "GET", "/containers/gone/json", returns=int)
        assert raised.value.status == 404
        await channel.call("begin_request", "GET", f"{IMAGE}/json", returns=int)
        await channel.call("begin_request", "GET", "/images/a.org%2Fapp%3A1/json?manifests=1", returns=int)


async def test_the_relay_passes_on_no_other_requests_and_changes_no_other_devices(tmp_path: Path) -> None:
    async with host(tmp_path) as (channel, asked):
        for method, target in (
            ("POST", "/containers/create"),
            ("GET", "/containers/a/export"),
            ("GET", f"{IMAGE}/get"),
            ("GET", "/images/../volumes/json?manifests=1"),
        ):
            with pytest.raises(HttpError, match="does not pass on"):
                await channel.call("begin_request", method, target, returns=int)
        for call in (
            ("remove", "no-such0"),
            ("set_mtu", "no-such0", 1300),
            ("peer_name", "no-such0"),
            ("set_alias", "no-such0", "a"),
        ):
            with pytest.raises(LinkUnusable, match="does not belong to Plait"):
                await channel.call(*call)
        for call in (("remove",), ("remove", 1), ("close",)):
            with pytest.raises(OSError, match=r"."):
                await channel.call(*call)
        assert asked == []


async def test_the_relay_lets_a_controller_of_the_last_release_give_egress(tmp_path: Path) -> None:
    async with host(tmp_path) as (channel, _):
        assert await channel.call("rules_for_gateway", ["10.0.0.0/24"], [], returns=list[str]) == []


async def test_calls_fail_once_the_connection_has_ended() -> None:
    near, far = socket.socketpair()
    channel = Channel(*await asyncio.open_connection(sock=near))
    running, calling = asyncio.create_task(channel.run()), asyncio.create_task(channel.call("exists", "a"))
    far.close()
    await running
    for call in (calling, channel.call("exists", "a")):
        with pytest.raises(ConnectionError):
            await call


@pytest.mark.parametrize("seed", range(50))
async def test_damaged_frames_raise_nothing(seed: int) -> None:
    chance, (near, far) = random.Random(seed), socket.socketpair()
    body = msgspec.msgpack.encode(
        chance.choice([[0, 1, "docker", ["/", b"{}"]], [1, 0, None, "HttpError", 4]])
    )
    frame = bytearray(len(body).to_bytes(4) + body)
    frame[chance.randrange(len(frame))] = chance.randrange(256)
    with far:
        far.sendall(frame * 2)
    channel = Channel(*await asyncio.open_connection(sock=near))
    await channel.run()
    assert channel.ended.is_set()


async def test_without_a_controller_docker_finds_the_plugin_and_is_refused(tmp_path: Path) -> None:
    relay = Relay(f"unix:{tmp_path}/db.sock", tmp_path / "docker.sock", tmp_path, patience_s=0)
    assert "Implements" in json.loads((await relay.answer("/Plugin.Activate", b"")).body)
    assert "no controller" in json.loads((await relay.answer("/NetworkDriver.Join", b"{}")).body)["Err"]
    assert "no controller" in json.loads((await relay.answer("/IpamDriver.RequestPool", b"{}")).body)["Error"]


def test_docker_waits_once_in_each_outage_of_the_controllers(tmp_path: Path) -> None:
    async def waits_of_starts(relay: Relay) -> list[float]:
        clock, waits = asyncio.get_running_loop().time, []
        for _ in range(3):
            began = clock()
            error = json.loads((await relay.answer("/IpamDriver.RequestAddress", b"{}")).body)["Error"]
            assert (error.startswith(MARK), error.endswith(PROMISE)) == (True, True)
            waits.append(round(clock() - began))
        return waits

    async def in_virtual_time() -> None:
        relay = Relay(f"unix:{tmp_path}/db.sock", tmp_path / "docker.sock", tmp_path)
        assert await waits_of_starts(relay) == [PATIENCE_S, 0, 0]
        here, there = [Channel(*await asyncio.open_connection(sock=end)) for end in socket.socketpair()]
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(here.run())
            tasks.create_task(relay._serve(there, "a controller"))
            await here.call("ask_here")
            here.close()
        assert await waits_of_starts(relay) == [PATIENCE_S, 0, 0]

    rush(in_virtual_time())


def test_docker_learns_an_endpoint_s_state_while_the_controller_hangs(tmp_path: Path) -> None:
    async def in_virtual_time() -> None:
        relay = Relay(f"unix:{tmp_path}/db.sock", tmp_path / "docker.sock", tmp_path)
        here, there = [Channel(*await asyncio.open_connection(sock=end)) for end in socket.socketpair()]
        here.handlers = {"docker": hang}
        async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as tasks:
            tasks.create_task(here.run())
            tasks.create_task(relay._serve(there, "a controller"))
            await here.call("ask_here")
            reply = await relay.answer("/NetworkDriver.EndpointOperInfo", b"{}")
            assert json.loads(reply.body) == {"Value": {}}
            await has_arrived.wait()
            here.close()

    async def hang(path: str, body: bytes) -> None:
        has_arrived.set()
        await asyncio.Event().wait()

    has_arrived = asyncio.Event()
    rush(in_virtual_time())


async def test_the_relay_connects_a_container_only_to_the_network_that_it_has_lost(tmp_path: Path) -> None:
    async with host(tmp_path) as (channel, asked):

        async def relayed(method: str, target: str):
            request = await channel.call("begin_request", method, target, returns=int)
            yield await channel.call("read_answer", request, returns=bytes)

        await DockerEngine(relayed).reconnect(
            msgspec.json.decode(LOST.replace(b"red", b"host"), type=Container)
        )
        assert asked[-1].endswith("/networks/red/connect")


async def test_fixed_addresses_are_read_from_dockers_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fixed = {"IPv4Address": "10.0.0.9", "IPv6Address": "fd00::9"}
    networks = {"red": {"IPAMConfig": None, "IPAddress": "10.1.0.2"}, "blue": {"IPAMConfig": fixed}}
    for id, text in {"cut": "{", "whole": json.dumps({"NetworkSettings": {"Networks": networks}})}.items():
        (folder := tmp_path / "containers" / id).mkdir(parents=True)
        (folder / "config.v2.json").write_text(text)
    monkeypatch.setattr(saved_containers, "_data_root", lambda: tmp_path)
    async with host(tmp_path) as (channel, _):
        assert await channel.call("fixed_addresses", returns=frozenset[str]) == {*fixed.values()}

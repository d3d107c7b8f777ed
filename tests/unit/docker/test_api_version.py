"""Every request to Docker names a version that Docker offers, and if possible one that Plait has tested."""

import asyncio
import inspect
import json
import random
import re
import socket
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec
import pytest
from tests.unit.controller.test_relay import LOST

import plait
from plait.controller.docker.relay import HostSide
from plait.model.engines.docker import NetworkDefinition
from plait.net.docker import api_version
from plait.net.docker.containers import Container
from plait.net.docker.engine import DockerEngine
from plait.net.docker.selection import users_engine
from plait.net.http.http_server import HttpResponse
from plait.net.http.unix_http import HttpError, serving
from plait.net.processes import programs

SOCKET = Path("docker.sock")


class Dockerd:
    """Checks the version as moby's middleware does, and answers with an empty list."""

    def __init__(self):
        self.oldest, self.newest = "1.44", "1.55"
        self.refusals = {}
        self.targets = []

    async def answer(self, target, body):
        self.targets.append(target)
        if target in self.refusals:
            return HttpResponse(self.refusals[target], b"refused")
        if target == "/version":
            offer = {"ApiVersion": self.newest, "MinAPIVersion": self.oldest}
            return HttpResponse(200, json.dumps(offer).encode())
        if (named := re.match(r"/v([0-9.]+)/", target)) and not self.oldest <= named[1] <= self.newest:
            return HttpResponse(400, b"client version is too old. Minimum supported API version is 1.44")
        return HttpResponse(200, b"[]")


@pytest.fixture
async def dockerd(tmp_path, monkeypatch):
    @contextmanager
    def dial_stdio(*command):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(SOCKET))
            yield connection.dup()

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(programs, "connected", dial_stdio)
    api_version._warn_once.cache_clear()
    dockerd = Dockerd()
    async with serving(SOCKET, dockerd.answer):
        yield dockerd


@pytest.mark.parametrize("connect", [lambda: DockerEngine.at(SOCKET), users_engine], ids=["agent", "user"])
async def test_every_request_names_a_version(dockerd, connect):
    engine = connect()
    values = {NetworkDefinition: NetworkDefinition(name="a", driver="bridge"), bytes: b"{}"}
    values[Container] = msgspec.json.decode(LOST, type=Container)
    for name, method in inspect.getmembers(engine, inspect.ismethod):
        if name.startswith("_") or name == "at":
            continue
        dockerd.targets.clear()
        needed = [
            each for each in inspect.signature(method).parameters.values() if each.default is each.empty
        ]
        call = method(**{each.name: values.get(each.annotation, "a") for each in needed})
        with suppress(msgspec.DecodeError):
            [portion async for portion in call] if inspect.isasyncgen(call) else await call
        named = "/v1.54/" if name in ("connect", "reconnect") else "/v1.51/"
        assert {target[:7] for target in dockerd.targets if target != "/version"} == {named}, name


async def test_the_relay_adds_the_version_for_a_controller(dockerd):
    host = HostSide(SOCKET)
    await host.begin_request("GET", "/networks")
    await host.close()
    assert dockerd.targets == ["/version", "/v1.51/networks"]


def test_no_other_module_sends_requests_to_docker():
    sending = re.compile(r"from plait\.net\.http\.unix_http import .*\blisten\b|unix_http\.listen\(")
    senders = {
        file.stem for file in Path(plait.__file__).parent.rglob("*.py") if sending.search(file.read_text())
    }
    assert senders == {"activation", "selection", "caddy"}, "use DockerEngine"


@pytest.mark.parametrize(
    ("oldest", "newest", "named", "remedies"),
    [
        ("1.12", "1.41", "/v1.41", []),
        ("1.24", "1.45", "/v1.45", []),
        ("1.51", "1.60", "/v1.51", []),
        ("", "1.55", "/v1.51", []),
        ("1.52", "1.60", "/v1.52", ["upgrade Plait"]),
        ("1.12", "1.40", "/v1.40", ["upgrade Docker"]),
        ("", "", "", ["permit GET /version at Docker's socket"]),
    ],
)
async def test_the_version_is_chosen_once_and_an_untested_one_gets_one_warning(
    dockerd, caplog, capsys, oldest, newest, named, remedies
):
    dockerd.oldest, dockerd.newest = oldest, newest
    for engine in (DockerEngine.at(SOCKET), users_engine()):
        assert await asyncio.gather(engine.networks(), engine.networks()) == [[], []]
    assert dockerd.targets == ["/version", f"{named}/networks", f"{named}/networks"] * 2
    assert [message.rpartition(": ")[2] for message in caplog.messages] == remedies
    assert capsys.readouterr().out == ""


async def test_a_request_is_repeated_only_if_a_new_docker_refuses_its_version(dockerd):
    dockerd.oldest, dockerd.newest = "1.12", "1.41"
    dockerd.refusals["/v1.41/networks"] = 400
    engine = DockerEngine.at(SOCKET)
    with pytest.raises(HttpError, match="refused"):
        await engine.networks()
    dockerd.oldest, dockerd.newest = "1.44", "1.55"
    await engine.nodes()
    assert dockerd.targets == ["/version", "/v1.41/networks", "/v1.41/nodes", "/version", "/v1.51/nodes"]


async def test_the_version_is_chosen_again_after_docker_has_ended(dockerd):
    dockerd.newest = "1.45"
    engine = DockerEngine.at(SOCKET)
    assert [event async for event in engine.events()] == [None]
    dockerd.newest = "1.47"
    await engine.nodes()
    SOCKET.rename("gone")
    with pytest.raises(FileNotFoundError):
        await engine.nodes()
    Path("gone").rename(SOCKET)
    dockerd.newest = "1.49"
    await engine.nodes()
    assert dockerd.targets[2:] == ["/version", "/v1.47/nodes", "/version", "/v1.49/nodes"]


async def test_only_a_lasting_refusal_of_the_version_leaves_it_out(dockerd):
    engine = DockerEngine.at(SOCKET)
    dockerd.refusals["/version"] = 500
    with pytest.raises(HttpError):
        await engine.nodes()
    dockerd.refusals["/version"] = 403
    await engine.nodes()
    assert dockerd.targets == ["/version", "/version", "/nodes"]


def test_a_damaged_answer_gives_two_numbers_or_no_version():
    chance = random.Random(1)
    for _ in range(2000):
        answer = bytearray(b'{"ApiVersion":"1.100","MinAPIVersion":"1.9"}')
        assert api_version.choose_version(bytes(answer)) == (1, 51)
        answer[chance.randrange(len(answer))] = chance.randrange(256)
        assert re.fullmatch(r"None|\d+\.\d+", str(api_version.choose_version(bytes(answer))))

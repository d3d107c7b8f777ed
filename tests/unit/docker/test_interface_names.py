"""An interface gets the name that its endpoint asks for, or the status reports the name that it has."""

import json
from unittest.mock import AsyncMock, patch

import pytest
from tests.histories import dockerd
from tests.unit.docker.server import on_server

from plait.model.engines.docker import INTERFACE_NAME


@pytest.mark.parametrize(("name", "prefix"), [("eth7", "eth"), ("wan0", "wan"), ("", "eth")])
@on_server
async def test_docker_gets_the_name_and_a_prefix_for_its_older_versions(server, name, prefix):
    replies, answer = {}, server.agent.answer

    async def recording(path, body):
        replies[path] = await answer(path, body)
        return replies[path]

    server.docker.plugin = recording
    await server.add_network("web", "10.1.0.0/24")
    with patch.object(dockerd, "_options", return_value={INTERFACE_NAME: name} if name else {}):
        await server.run("app", "web")
    given = json.loads(replies["/NetworkDriver.Join"])["InterfaceName"]
    assert (given["DstName"], given["DstPrefix"]) == (name, prefix)


@pytest.mark.parametrize(
    ("wanted", "actual", "status"),
    [
        ("eth7", "eth7", "ok"),
        ("eth7", None, "ok"),
        ("eth7", "eth0", "has the interface name 'eth0' in place of 'eth7': use Docker 29.8"),
        ("wan0", "wan1", "has the interface name 'wan1' in place of 'wan0'"),
        ("eth7", NotImplementedError(), "may lack the interface name 'eth7'"),
        ("wan0", NotImplementedError(), "ok"),
        ("eth7", [ConnectionError("the relay has gone"), "eth7"], "ok"),
    ],
)
@on_server
async def test_the_status_reports_only_an_interface_that_lacks_its_name(server, wanted, actual, status):
    server.agent.links.peer_name = AsyncMock(
        side_effect=actual if isinstance(actual, Exception | list) else None, return_value=actual
    )
    await server.add_network("web", "10.1.0.0/24")
    await server.run("app", "web", DriverOpts={INTERFACE_NAME: wanted})
    assert server.status() == "ok" if status == "ok" else status in server.status()

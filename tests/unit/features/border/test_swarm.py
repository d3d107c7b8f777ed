"""The data port of the host's swarm, by Docker's answers."""

import json

import pytest

from plait.features.border import swarm
from plait.net.docker.engine import DockerEngine


@pytest.mark.parametrize(
    ("node", "known", "port"),
    [
        ({"LocalNodeState": "inactive"}, 4789, 0),
        ({"LocalNodeState": "active", "Cluster": {"DataPathPort": 7777}}, 4789, 7777),
        ({"LocalNodeState": "active"}, 0, 4789),
        ({"LocalNodeState": "locked"}, 7777, 7777),
        (None, 4789, 4789),
        (None, 0, 0),
    ],
)
async def test_the_last_known_port_holds_until_docker_says_otherwise(
    monkeypatch, tmp_path, node, known, port
):
    async def listen(method, target):
        if node is None:
            raise ConnectionRefusedError
        yield json.dumps({"Swarm": node}).encode()

    monkeypatch.setattr(swarm.dockerd, "of_host", lambda: None)
    monkeypatch.setattr(swarm, "_STATE", state := tmp_path / "docker-state.json")
    assert await swarm.data_port(DockerEngine(listen), known) == port
    state.touch()
    assert await swarm.data_port(DockerEngine(listen), known) == (port if node else 4789)

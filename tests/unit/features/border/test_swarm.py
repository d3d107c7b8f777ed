"""The data port of the host's swarm, by Docker's answers."""

import json

import pytest

from plait.features.border import swarm
from plait.features.border.port import swarm_obstacle
from plait.net.docker.engine import DockerEngine


@pytest.mark.parametrize(
    ("node", "known", "port"),
    [
        ({"LocalNodeState": "inactive"}, 4789, 0),
        ({"LocalNodeState": "active", "Cluster": {"DataPathPort": 7777}}, 4789, 7777),
        ({"LocalNodeState": "active"}, 0, None),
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
    monkeypatch.setattr(swarm.shutil, "which", lambda program: "/usr/bin/dockerd")
    monkeypatch.setattr(swarm, "_STATE", state := tmp_path / "docker-state.json")
    assert await swarm.data_port(DockerEngine(listen), known) == port
    state.touch()
    assert await swarm.data_port(DockerEngine(listen), known) == (port if node else known or None)


@pytest.mark.parametrize(("known", "has_state", "port"), [(4789, False, 4789), (0, True, None)])
async def test_the_port_holds_when_a_stopping_docker_reports_no_swarm_in_its_last_answer(
    monkeypatch, tmp_path, known, has_state, port
):
    monkeypatch.setattr(swarm, "_STATE", tmp_path if has_state else tmp_path / "missing")
    monkeypatch.setattr(swarm.shutil, "which", lambda name: name)
    answers = [b'{"Swarm": {"LocalNodeState": "inactive"}}']

    async def listen(method, target):
        if not answers:
            raise FileNotFoundError
        yield answers.pop()

    assert await swarm.data_port(DockerEngine(listen), known) == port


@pytest.mark.parametrize(
    ("port", "takes", "keeps"),
    [(0, True, True), (7777, True, True), (4789, False, False), (None, False, True)],
)
def test_only_a_port_that_docker_has_shown_removes_a_working_border(port, takes, keeps):
    assert [not swarm_obstacle(port, has_port=has_port) for has_port in (False, True)] == [takes, keeps]

"""Previews, edits and prunes after an adoption. $PLAIT_TEST_COMPOSE names another Compose."""

import os
import random
import signal
from pathlib import Path
from unittest.mock import patch

import pytest
from tests.earlier import unpack
from tests.lab.adoption.server import Server
from tests.releases.replay import LAST_RELEASE

from plait.lab import engine
from plait.lab.errors import CommandError
from plait.lab.waiting import wait_until
from plait.store import keys

APP = {"app": {"restart": "always"}}
CLOSED = {"default": {"internal": True}}


@pytest.fixture(autouse=True)
def chosen_compose(monkeypatch, tmp_path):
    monkeypatch.setattr(engine, "COMPOSE", Path(os.environ.get("PLAIT_TEST_COMPOSE", engine.COMPOSE)))
    (tmp_path / "cli-plugins").mkdir()
    (tmp_path / "cli-plugins/docker-compose").symlink_to(engine.COMPOSE)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))


def prune(server: Server) -> None:
    server.docker("network", "prune", "--force")


def leaves(server: Server) -> bool:
    return bool(server.traffic()["blog-app-1 leaves"])


def close_and_remove(h1: Server, folder: Path) -> None:
    file = h1.project(folder, APP, CLOSED)
    h1.expect("an edit of the adopted network 'blog_default'")
    assert leaves(h1)
    h1.adopt("--update", "blog_default")
    assert (leaves(h1), h1.drivers()["blog_default"]) == (False, "plait")
    h1.engine.compose(file, "down")
    prune(h1)
    assert "blog_default" not in h1.networks() | h1.in_plait()


def test_a_network_changes_with_its_files_and_ends_with_a_prune(h1: Server, tmp_path):
    h1.project(tmp_path / "blog", APP)
    h1.adopt("--all")
    close_and_remove(h1, tmp_path / "blog")
    assert not h1.networks()


@pytest.mark.slow
def test_networks_that_the_last_release_has_adopted_change_end_and_are_undone(h1: Server, tmp_path):
    def restart_agent():
        h1.engine.host.kill_agent(signal.SIGTERM)
        h1.start_agent()
        h1.lab.wait_ready("h1")

    h1.project(tmp_path / "wiki", APP)
    bridges = h1.bridges()
    h1.project(tmp_path / "blog", APP)
    with patch.dict(os.environ, PYTHONPATH=str(unpack(LAST_RELEASE.name, tmp_path))):
        restart_agent()
        h1.adopt("--all")
        h1.engine.host.ask("adopted")
    # The agent notices only edits after its first reading, which shows by the end of this fault.
    hidden = (tmp_path / "blog").rename(tmp_path / "hidden")
    restart_agent()
    h1.expect("would go unnoticed")
    hidden.rename(tmp_path / "blog")
    wait_until(lambda: "would go unnoticed" not in h1.status(), "the agent has read the files", timeout_s=60)
    close_and_remove(h1, tmp_path / "blog")
    h1.adopt("--undo", "--all")
    assert h1.bridges() == bridges


@pytest.mark.slow
def test_fifty_previews_run_in_a_pool_of_four_subnets_and_leave_nothing(h1: Server, tmp_path):
    def stored():
        return {*h1.lab.frontend.run(lambda intent: intent.store.snapshot(keys.ROOT)).items}

    h1.configure({"bip": "10.98.0.1/24", "default-address-pools": [{"base": "10.99.0.0/22", "size": 24}]})
    before = stored()
    for number in range(50):
        file = h1.project(tmp_path / f"preview{number}", APP)
        h1.adopt("--all")
        assert h1.drivers() == {f"preview{number}_default": "plait"}
        h1.engine.compose(file, "down")
        prune(h1)
        assert not h1.networks()
    h1.expect("all is well")
    wait_until(lambda: not any(key.startswith(keys.CONTAINER_RECORDS) for key in stored()), "none is listed")
    assert stored() - before == set()


@pytest.mark.slow
def test_a_network_with_rules_gives_way_to_no_bridge_until_it_is_deleted(h1: Server, tmp_path):
    h1.plait("group", "create", "closed", "--egress=deny")
    file = h1.project(tmp_path / "blog", {"app": {"labels": ["plait.groups=closed"]}})
    h1.adopt("--all")
    for _ in range(2):
        h1.engine.compose(file, "down")
        prune(h1)
        assert h1.networks().keys() == {"blog_default", "plait-reserved"}
        h1.engine.compose(file, "up", "--detach")
        assert not leaves(h1)
    assert "runs in network" in h1.adopt("--delete", "blog_default", status=1)
    h1.engine.compose(file, "down")
    h1.docker("network", "rm", "blog_default")
    with pytest.raises(CommandError, match="already exists"):
        h1.network("blog_default")
    h1.expect("restored it for security group 'closed'")
    h1.adopt("--delete", "blog_default")
    assert (h1.networks(), h1.in_plait()) == ({}, {})
    h1.plait("group", "delete", "closed")


@pytest.mark.slow
def test_the_agent_finds_the_files_in_the_container_of_a_deployment_tool(h1: Server):
    h1.network(
        "blog_default",
        "--label=com.docker.compose.project=blog",
        "--label=com.docker.compose.network=default",
    )
    origin = "project=blog", "service=app", "oneoff=False", "project.config_files=/stack.yml"
    h1.run("app", "blog_default", *(f"--label=com.docker.compose.{label}" for label in origin))
    h1.adopt("--all")
    h1.expect("would go unnoticed ('/stack.yml': No such file or directory)")
    h1.run("tool", "none", f"--volume={h1.engine.socket}:/var/run/docker.sock")
    text = "services: {app: {image: lab}}"
    h1.docker("exec", "tool", "sh", "-c", f"echo '{text}' >/stack.yml")
    assert "changes from" not in h1.adopt("--update", "blog_default")
    h1.docker("exec", "tool", "sh", "-c", "echo 'networks: {default: {internal: true}}' >>/stack.yml")
    h1.expect("an edit of the adopted network 'blog_default'")
    assert "internal changes from false to true" in h1.adopt("--update", "blog_default")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_a_history_ends_as_on_the_other_hosts_bridge_or_with_a_fault(h1: Server, h2: Server, tmp_path, seed):
    def deploy(*, internal=False, subnet="10.71.0.0/24"):
        networks = {"default": {"internal": internal, "ipam": {"config": [{"subnet": subnet}]}}}
        h2.project(tmp_path / "blog", APP, networks)
        return h1.project(tmp_path / "blog", APP, networks)

    def seen(server):
        return server.subnets("blog_default"), leaves(server)

    chance, file = random.Random(seed), deploy()
    for _ in range(4):
        h1.adopt("--all")
        for server in (h1, h2):
            server.engine.compose(file, "down")
        for event in chance.sample(("prune", "agent", "docker", "none", "none"), 2):
            if event == "prune":
                prune(h1)
                assert h1.networks() == h2.networks()
            elif event == "agent":
                h1.engine.host.kill_agent()
                h1.start_agent()
                h1.lab.wait_ready("h1")
            elif event == "docker":
                h1.configure({})
        deploy(internal=chance.random() < 0.5, subnet=f"10.71.{chance.randrange(2)}.0/24")
        if seen(h1) != seen(h2):
            h1.expect("--update blog_default")
            h1.adopt("--update", "blog_default")
        assert seen(h1) == seen(h2)
        h1.expect("all is well")

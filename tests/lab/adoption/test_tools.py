"""The calls of deployment tools leave a project on Plait. $PLAIT_TEST_COMPOSE names another Compose."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from tests.lab.adoption.server import Server
from tests.lab.host_uplink.test_programs import _TESTCONTAINERS, TESTCONTAINERS

from plait.lab.engine import COMPOSE
from plait.lab.errors import CommandError
from plait.lab.image import PAGE

pytestmark = pytest.mark.slow

_ANSIBLE = Path(sys.prefix, "ansible")
_GUIDE = Path(__file__).parents[3] / "docs/how-to/adopt.md"
_UP = ("up", "-d")
_CALLS = {
    "Dockge": ("blog", (*_UP, "--remove-orphans")),
    "Ansible": ("/", ("--ansi=never", "--project-directory={}/blog", *_UP, "--no-color")),
    "systemd": ("blog", ("down",), _UP),
    "cron": ("/", ("--project-directory={}/blog", "ps"), ("--project-directory={}/blog", "restart")),
    "docker-rollout": ("blog", (*_UP, "--scale=app=2", "--no-recreate", "app"), _UP),
    "Komodo": ("blog", ("-p", "blog", "-f", "compose.yaml", "--env-file=.env", *_UP)),
    "Portainer": ("/", ("-p", "blog", "down", "-v"), ("-p", "blog", "-f", "{}/fresh/compose.yaml", *_UP)),
    "Dokploy": ("fresh", ("-p", "blog", "-f", "./compose.yaml", *_UP, "--build", "--remove-orphans")),
    "Coolify": ("/", ("-p", "blog", "--project-directory={}/fresh", *_UP, "--force-recreate")),
}
"""The folder of each tool, and its calls of Compose."""


def test_no_way_to_call_compose_returns_to_a_bridge(h1: Server, tmp_path):
    def compose(folder, call):
        command = os.environ.get("PLAIT_TEST_COMPOSE", COMPOSE), *(word.format(tmp_path) for word in call)
        subprocess.run(command, cwd=tmp_path / folder, env=os.environ | h1.engine.env, check=True, timeout=90)

    def assert_is_on_plait(tool):
        assert {name: shown["Id"] for name, shown in h1.networks().items()} == networks, tool
        app = next(name for name in h1.containers() if "app" in name)
        assert h1.docker("exec", app, "wget", "-qO-", "db"), tool

    h1.engine.compose(h1.project(tmp_path / "blog", {"app": {}, "db": {}}), "down")
    compose("blog", _UP)
    settings = h1.settings()
    h1.adopt("--project-name=blog")
    networks = {name: shown["Id"] for name, shown in h1.networks().items()}
    assert (h1.drivers(), os.listdir(tmp_path / "blog")) == ({"blog_default": "plait"}, ["compose.yaml"])
    compose("blog", _UP)
    assert h1.settings() == settings

    (tmp_path / "blog/.env").write_text("VERSION=2\n")
    shutil.copytree(tmp_path / "blog", tmp_path / "fresh")
    for tool, (folder, *calls) in _CALLS.items():
        for call in calls:
            compose(folder, call)
        assert_is_on_plait(tool)

    old = h1.containers()["blog-db-1"]
    h1.docker("rm", "--force", "blog-db-1")
    endpoints = {"EndpointsConfig": old["NetworkSettings"]["Networks"]}
    copy = old["Config"] | {"HostConfig": old["HostConfig"], "NetworkingConfig": endpoints}
    h1.docker("start", h1.engine.ask("POST", "/containers/create?name=blog-db-1", copy)["Id"])
    assert_is_on_plait("Watchtower")
    with pytest.raises(CommandError, match="already exists"):
        h1.network("blog_default")
    assert_is_on_plait("Kamal")


def test_with_dockers_gateway_compose_shows_the_ports(h1: Server, tmp_path):
    file = h1.project(
        tmp_path / "blog", {"app": {"ports": ["8080:80"]}, "db": {"ports": ["127.0.0.1:5432:80"]}}
    )
    h1.network("local", "--opt=com.docker.network.bridge.host_binding_ipv4=127.0.0.1")
    settings, bridges, traffic = h1.settings(), h1.bridges(), h1.bridges_traffic()
    assert "'local' can't be adopted" in h1.adopt("--all", "--docker-gateway", status=1)
    rule = "DOCKER-USER", "-s", *h1.subnets("blog_default"), "-j", "DROP"
    h1.engine.host.run("iptables", "-I", *rule)
    try:
        assert "would miss network" in h1.adopt("blog_default", "--docker-gateway", status=1)
    finally:
        h1.engine.host.run("iptables", "-D", *rule)
    assert "security groups will not see" in h1.adopt("--project-name=blog", "--docker-gateway")
    assert (h1.drivers()["blog_default"], h1.settings()) == ("plait", settings)
    assert h1.engine.compose(file, "port", "db", "80").strip() == "127.0.0.1:5432"
    h1.assert_traffic(traffic)
    h1.adopt("--undo", "--all")
    assert (h1.settings(), h1.bridges()) == (settings, bridges)


@pytest.mark.skipif(TESTCONTAINERS is None, reason="Testcontainers is not unpacked: see `make uplink`")
def test_with_dockers_gateway_testcontainers_finds_its_port(h1: Server):
    h1.network("web")
    h1.adopt("web", "--docker-gateway")
    own = "TESTCONTAINERS_RYUK_DISABLED=true", "TESTCONTAINERS_CONNECTION_MODE=docker_host"
    variables = f"PYTHONPATH={TESTCONTAINERS}", *own, *map("=".join, h1.engine.env.items())
    assert h1.engine.host.run("env", *variables, sys.executable, "-c", _TESTCONTAINERS) == PAGE.decode()


@pytest.mark.skipif(not _ANSIBLE.exists(), reason="Ansible is not unpacked: see `make uplink`")
def test_the_guides_task_for_ansible_changes_nothing_and_the_status_names_the_usual_ones_damage(
    h1: Server, tmp_path
):
    def changes(tasks):
        (tmp_path / "site.yaml").write_text(
            yaml.safe_dump([{"hosts": "localhost", "gather_facts": False, "tasks": tasks}])
        )
        own = {"PYTHONPATH": str(_ANSIBLE), "LC_ALL": "C.UTF-8"}
        own |= dict.fromkeys(("ANSIBLE_HOME", "ANSIBLE_REMOTE_TMP"), str(tmp_path))
        command = sys.executable, "-m", "ansible", "playbook", tmp_path / "site.yaml"
        ran = subprocess.run(
            command,
            env=os.environ | h1.engine.env | own,
            input="",
            capture_output=True,
            text=True,
            timeout=180,
        )
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return int(re.search(r"changed=(\d+)", ran.stdout)[1])

    usual = [{"community.docker.docker_network": {"name": "proxy"}}]
    of_guide = yaml.safe_load(re.search(r"```yaml\n(.*?)```", _GUIDE.read_text(), re.S)[1])
    assert changes(usual) == 1
    services = {name: {"networks": ["proxy"]} for name in ("app", "db")}
    file = h1.project(tmp_path / "blog", services, {"proxy": {"external": True}})
    h1.adopt("proxy")
    settings = h1.settings()
    assert (changes(of_guide), h1.settings(), h1.drivers()) == (0, settings, {"proxy": "plait"})

    assert changes(usual) == 1
    h1.expect("'blog-db-1' has lost its aliases in network 'proxy' ('db')")
    h1.engine.compose(file, "down")
    h1.docker("network", "rm", "proxy")
    assert (changes(of_guide), h1.drivers()) == (1, {"proxy": "plait"})
    h1.engine.compose(file, "up", "--detach")
    h1.docker("exec", "blog-app-1", "wget", "-qO-", "db")
    h1.expect("all is well")

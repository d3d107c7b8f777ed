"""The agent imports a feature's code at its first use, and never that of another version."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import grimp
import pytest
from tests.support.unused import UNUSED, unused_among

from plait.agent.first_use import OnFirstCall
from plait.agent.part import Part
from plait.runtime import own_modules

DEFAULT_AGENT = """
import asyncio, sys
from plait.agent.agent import Agent, DiskView, Vtep
from plait.cli.daemons.agent import _extensions, load
from plait.store.memory import MemoryStore

async def create():
    config = load({"host": "h1", "docker": "true", "state_dir": sys.argv[1]}, environment={})
    disk = DiskView(config.state_dir / "view")
    Agent(config, MemoryStore(), disk, Vtep("192.0.2.1"), _extensions(config, lambda: config))

asyncio.run(create())
print(*sys.modules)
"""

DAEMON = """
import sys
from plait import VERSION
from plait.runtime import own_modules
sys.meta_path.insert(0, own_modules.UpgradeGuard(own_modules.run_again))
import plait.first
print("started", VERSION, flush=True)
if VERSION == 1:
    input()
import plait.second
print("used", VERSION, plait.second.VERSION)
"""


@pytest.mark.ci
def test_a_default_agent_imports_no_unused_feature(tmp_path: Path) -> None:
    modules = subprocess.check_output([sys.executable, "-c", DEFAULT_AGENT, tmp_path], text=True).split()
    assert "plait.docker.driver.plugin" in modules
    assert unused_among(modules) == []


def test_only_the_proxy_to_nova_imports_the_http_library_before_a_request() -> None:
    """This covers the commands, and the watcher of alerts, which runs on a cluster's first hosts."""
    graph = grimp.build_graph("plait", include_external_packages=True, cache_dir=None)
    assert graph.find_modules_that_directly_import("httpx2") == {"plait.net.http.http_client"}
    users = graph.find_modules_that_directly_import("plait.net.http.http_client")
    assert users == {"plait.features.alerts.webhook", "plait.features.metadata.nova"}
    program = "import sys, plait.features.alerts.watcher, plait.features.alerts.commands; print(*sys.modules)"
    assert "httpx2" not in subprocess.check_output([sys.executable, "-c", program], text=True).split()


def test_each_name_in_the_list_of_unused_modules_exists() -> None:
    root = Path(own_modules.__file__).parents[1]
    modules = "\n".join(".".join(file.relative_to(root).parts) for file in root.rglob("*.py"))
    for pattern in UNUSED:
        matched = {match[0] for match in re.finditer(rf"(?m)^({pattern})\b", modules)}
        names = re.findall(r"\w{2,}", re.sub(r"\(\?!.*?\)", "", pattern))
        assert set(names) <= set(".".join(matched).split(".")), pattern


def install(root: Path, version: int) -> None:
    """Replace each file by a new one, as dpkg does."""
    (package := root / "plait").mkdir(exist_ok=True)
    shutil.copytree(Path(own_modules.__file__).parent, package / "runtime", dirs_exist_ok=True)
    for name in ("__init__", "first", "second"):
        (package / "new").write_text(f"VERSION = {version}\n")
        (package / "new").replace(package / f"{name}.py")


def test_a_daemon_restarts_instead_of_importing_a_module_of_the_next_version(tmp_path: Path) -> None:
    install(tmp_path, 1)
    with subprocess.Popen(
        [sys.executable, "-S", "-B", "-c", DAEMON],
        env={**os.environ, "PYTHONPATH": str(tmp_path)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as daemon:
        assert daemon.stdout.readline() == "started 1\n"
        install(tmp_path, 2)
        assert daemon.communicate("\n", timeout=60)[0] == "started 2\nused 2 2\n"


async def test_a_part_is_created_once_and_at_its_first_call() -> None:
    created = []

    class Echo(Part):
        def handlers(self):
            return {"echo": self.answer}

        async def answer(self, request: dict) -> dict:
            return request

    answer = OnFirstCall("echo", lambda: created.append(Echo()) or created[-1]).handlers()["echo"]
    assert created == []
    assert [await answer({"n": n}) for n in (1, 2)] == [{"n": 1}, {"n": 2}]
    assert len(created) == 1

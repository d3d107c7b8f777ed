"""Two hosts with Docker. h2 sends its logs, and h1, which has the API, does not."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from tests.lab.conftest import lab_name
from tests.lab.docker.conftest import create_network
from tests.lab.forward.laptop import PATIENCE_S, PLAIT, Site, site_of

from plait.intent.cluster.containers import read_containers
from plait.lab.engine import Engine, start_engines
from plait.lab.errors import LabError, require
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.runtime import own_modules


@pytest.fixture(scope="package")
def lab() -> Iterator[Lab]:
    try:
        require("dockerd", "docker")
    except LabError as error:
        pytest.skip(str(error))
    with Lab.up(lab_name(), hosts=2, cluster=True) as lab:
        lab.host("h2").start_agent(docker=True, remote_logs=True)
        lab.start_agents(docker=True)
        yield lab


@pytest.fixture(scope="package")
def underlay() -> None:
    """Not judged in this lab."""


@pytest.fixture(scope="package")
def engines(lab: Lab) -> dict[str, Engine]:
    """By host. Each has the network `web` of Plait's."""
    engines = start_engines(lab.hosts.values())
    for engine in engines.values():
        create_network("web", engine)
    return engines


class Operator:
    """Runs `plait logs` on a laptop with a member's token, or `on` a host."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.name, self._token = site.token()

    def logs(self, *words: str, on: str = "") -> subprocess.CompletedProcess:
        return subprocess.run(**self._call(words, on), capture_output=True, timeout=PATIENCE_S)

    @contextmanager
    def running(self, *words: str, on: str = "", **files) -> Iterator[subprocess.Popen]:
        with subprocess.Popen(**self._call(words, on), **{"stdout": subprocess.PIPE, **files}) as process:
            try:
                yield process
            finally:
                process.kill()

    def await_listed(self, *names: str) -> None:
        def listed() -> set[str]:
            found = self.site.lab.frontend.run(lambda intent: read_containers(intent.store))
            return {f"{record.name}@{record.host}" for record in found.records}

        wait_until(lambda: listed() >= set(names), f"the store has {names}", timeout_s=PATIENCE_S)

    def _call(self, words: tuple[str, ...], on: str) -> dict:
        lab = self.site.lab
        env = {name: value for name, value in own_modules.environment().items() if "PLAIT" not in name}
        env |= lab.host(on).env if on else self.site.laptop(self._token)
        namespace = lab.host(on).namespace if on else lab.settings.fabric
        command = ["env", "--default-signal=INT", "ip", "netns", "exec", namespace, *PLAIT, "logs", *words]
        return {"args": command, "env": env}


@pytest.fixture(scope="package")
def site(lab: Lab, engines: dict[str, Engine], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with site_of(lab, tmp_path_factory.mktemp("api")) as site:
        yield site


@pytest.fixture
def operator(site: Site) -> Operator:
    return Operator(site)

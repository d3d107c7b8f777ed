"""The settings of a host's proxy on its disk, when a set-up or a removal fails."""

import asyncio
from types import SimpleNamespace

import pytest

from plait.agent.api.calls import NotNow
from plait.agent.faults import Faults
from plait.agent.options.config import Config
from plait.cli.cluster.removal import FEATURE_REMOVAL
from plait.features.https import host, unit
from plait.features.https.agent import ProxyCalls
from plait.features.https.settings import ProxySettings, settings_file, unfinished_file


class FakeProxy:
    """Has ports from `prepare` until `remove`. Both fail while it `is_failing`."""

    def __init__(self) -> None:
        self.has_ports = self.is_failing = False
        self.settings: ProxySettings | None = None

    async def prepare(self, settings: ProxySettings) -> None:
        self.has_ports = True
        self._fail()

    def use(self, settings: ProxySettings) -> None:
        self.settings = settings

    async def remove(self) -> None:
        self.settings = None
        self._fail()
        self.has_ports = False

    def _fail(self) -> None:
        if self.is_failing:
            raise OSError("the device is busy")


class Agent:
    """One run of an agent; the proxy's ports and the disk outlast it."""

    def __init__(self, config: Config, proxy: FakeProxy) -> None:
        self.problems: list[str] = []
        self.has_reported = asyncio.Event()
        gate = SimpleNamespace(opened=lambda: asyncio.sleep(0))
        engine = SimpleNamespace(faults=Faults("h1"), gate=gate)
        engine.faults.on_change = self._report
        self.calls = ProxyCalls(SimpleNamespace(config=config, engine=engine, appear_again=lambda: None))
        self.calls._proxy = proxy

    async def ask(self, what: str, **request: str) -> None:
        await self.calls.handlers()[what](request)

    async def next_report(self) -> list[str]:
        await asyncio.wait_for(self.has_reported.wait(), 10)
        self.has_reported.clear()
        return self.problems

    def _report(self, problems) -> None:
        self.problems = [each.text for each in problems]
        self.has_reported.set()


@pytest.fixture
def config(tmp_path) -> Config:
    return Config(host="proxy-calls", state_dir=tmp_path)


@pytest.mark.parametrize("failing", ["removal", "first set-up"])
async def test_leftovers_are_reported_and_the_next_agent_removes_them(config: Config, failing: str) -> None:
    first = Agent(config, proxy := FakeProxy())
    if failing == "removal":
        await first.ask("proxy setup", run_dir="/run/a")
    proxy.is_failing = True
    with pytest.raises(NotNow, match="the device is busy"):
        await (first.ask("proxy remove") if failing == "removal" else first.ask("proxy setup", run_dir="/a"))
    problem = "the proxy is not removed whole (the device is busy): run 'plait proxy remove' again"
    assert first.problems == [problem]

    running = asyncio.create_task((second := Agent(config, proxy)).calls.run())
    try:
        assert await second.next_report() == [problem]
        proxy.is_failing = False
        assert await second.next_report() == []
    finally:
        running.cancel()
    assert not proxy.has_ports
    assert list(config.state_dir.iterdir()) == []


@pytest.mark.parametrize("failing", ["disk", "ports"])
async def test_a_second_set_up_that_fails_leaves_the_first_in_force(config: Config, failing: str) -> None:
    agent = Agent(config, proxy := FakeProxy())
    await agent.ask("proxy setup", run_dir="/run/a")
    written = settings_file(config).read_bytes()
    if failing == "disk":
        unfinished_file(config).mkdir()
    proxy.is_failing = failing == "ports"
    with pytest.raises(NotNow):
        await agent.ask("proxy setup", run_dir="/run/b")
    assert (proxy.has_ports, proxy.settings) == (True, ProxySettings(run_dir="/run/a"))
    assert settings_file(config).read_bytes() == written


@pytest.mark.parametrize("file", [settings_file, unfinished_file])
def test_a_host_that_leaves_loses_its_proxy_by_the_hook(config: Config, file, monkeypatch) -> None:
    stopped = []
    monkeypatch.setattr(unit, "remove", lambda: stopped.append(unit.UNIT))
    assert host.remove in FEATURE_REMOVAL
    file(config).touch()
    for _ in range(2):
        host.remove(config)
    assert (stopped, file(config).exists()) == ([unit.UNIT], False)

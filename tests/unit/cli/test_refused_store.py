"""`plait status` on an empty or missing store gives the reason of the agent that refuses it."""

import asyncio
from contextlib import closing
from pathlib import Path

import pytest

from plait.agent.api.calls import listening
from plait.agent.driver import Driver
from plait.agent.options.config import Config
from plait.agent.state_cache_journal import DiskView
from plait.agent.switch.access import LocalSwitch
from plait.agent.switch.underlay import Vtep
from plait.store.identity import StoreDifference
from plait.store.memory import MemoryStore


@pytest.fixture
def beside_agent(plait, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Run a command beside an agent that has the option `store`, and refuses that store or not."""
    monkeypatch.setenv("PLAIT_SOCKET", socket := str(tmp_path / "agent.sock"))

    async def run(arguments: tuple[str, ...], store: str, refuses: bool):
        config = Config(host="h1", store=store, state_dir=tmp_path, ovs_rundir=tmp_path)
        access = LocalSwitch(f"unix:{tmp_path}/db.sock", f"unix:{tmp_path}/bridge.sock")
        with closing(DiskView(tmp_path / "view")) as disk:
            driver = Driver(
                config, MemoryStore(), vtep=Vtep("192.0.2.1"), access=access, last_view=disk, boot=""
            )
            if refuses:
                driver.store.keep_closed(StoreDifference("there is no store"))
            async with listening(socket, driver.parts.handlers):
                return await asyncio.to_thread(plait, *arguments)

    return lambda *arguments, store=plait.url, refuses=True: asyncio.run(run(arguments, store, refuses))


def test_an_empty_store_has_the_agent_s_reason_and_remedy(beside_agent) -> None:
    answer = beside_agent("status")
    assert answer.code == 3
    assert "keeps its flows, because this is not the store that host 'h1' knows" in answer.out
    assert "start an agent" not in answer.out
    (problem,) = beside_agent("status", "-o", "json").json["problems"]
    assert problem["code"] == "no-host"
    assert problem["remedy"].startswith("correct option store, restore the store")


def test_a_removed_file_has_them_too(plait, beside_agent) -> None:
    plait.file.unlink()
    answer = beside_agent("status")
    assert answer.code == 1
    assert "restore the store" in answer.err


@pytest.mark.parametrize("agent", [{"refuses": False}, {"store": "sqlite:///elsewhere.db"}])
def test_an_agent_that_does_not_refuse_this_store_is_not_quoted(beside_agent, agent) -> None:
    assert "no host is known: start an agent" in beside_agent("status", **agent).out

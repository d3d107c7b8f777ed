"""The start of a store's outage follows the clock when that is set."""

import time
from contextlib import closing
from pathlib import Path

import pytest

from plait.agent.api.without_store import CALL, WithoutStore
from plait.agent.driver import Driver
from plait.agent.options.config import Config
from plait.agent.state_cache_journal import DiskView
from plait.agent.switch.access import LocalSwitch
from plait.agent.switch.underlay import Vtep
from plait.model.entities import LiveHost
from plait.model.view.records import Change
from plait.store.memory import MemoryStore


async def test_an_outage_since_a_boot_in_1970_has_not_lasted_for_decades(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config, now = Config(host="h1", state_dir=tmp_path, ovs_rundir=tmp_path), time.time()
    access = LocalSwitch(f"unix:{tmp_path}/db.sock", f"unix:{tmp_path}/bridge.sock")
    with closing(DiskView(tmp_path / "view")) as disk:
        with monkeypatch.context() as patch:
            patch.setattr(time, "time", lambda: 5.0)
            driver = Driver(
                config, MemoryStore(), vtep=Vtep("192.0.2.1"), access=access, last_view=disk, boot=""
            )
            driver.engine.change([Change(LiveHost, "h1", LiveHost(name="h1", vtep="192.0.2.1"))])
            driver.engine.faults.set_state("store", "it can't be reached")
        answer = await driver.parts.get(WithoutStore).handlers()[CALL]({"store": config.store})
    assert now - 1 <= answer.since <= time.time()

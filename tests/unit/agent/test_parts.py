"""A driver reaches all its parts by one interface, in a fixed order."""

import asyncio
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

import pytest
from tests.unit.agent.scene import running

from plait.agent.agent import Agent
from plait.agent.api.calls import Handler
from plait.agent.driver import Driver
from plait.agent.options.config import Config, load
from plait.agent.part import Part, Parts
from plait.agent.punts.dispatch import PuntService
from plait.agent.state_cache_journal import DiskView
from plait.agent.switch.access import LocalSwitch
from plait.agent.switch.underlay import Vtep
from plait.features.wiring import EXTENSIONS
from plait.flows.punt import Punt
from plait.model.view.records import Key
from plait.store.memory import MemoryStore


class Added(Part):
    def __init__(self) -> None:
        self.has_started = asyncio.Event()
        self.may_write = asyncio.Event()

    async def run(self) -> None:
        self.has_started.set()

    def handlers(self) -> Mapping[str, Handler]:
        return {"added": self.answer}

    async def answer(self, request: dict) -> str:
        return "here"

    def allow_writes(self, is_allowed: bool) -> None:
        if is_allowed:
            self.may_write.set()


async def test_confirmations_reach_the_datapath_before_reports_and_barriers_last(tmp_path: Path) -> None:
    direct = {"bridge_mappings": "underlay:br-ex", "direct_ranges": "192.0.2.64/26"}
    folders = {"state_dir": str(tmp_path), "ovs_rundir": str(tmp_path)}
    config = load({"host": "h1", "underlay_address": "192.0.2.1", **direct, **folders}, environment={})
    with closing(DiskView(tmp_path / "view")) as disk:
        kinds = [
            type(part)
            for part in Agent(config, MemoryStore(), disk, Vtep("192.0.2.1"), EXTENSIONS).driver.parts
        ]
    assert [each.__name__ for each in kinds if each.confirmed is not Part.confirmed] == [
        "WaitingPackets",
        *("CachedFlows", "SwitchSockets", "KernelPackets", "HostUplink", "FastPath"),
        *("Reporting", "HostRecord"),
        *("Mappings", "RemovedBackends", "Forwarding", "NumberedConnections", "DomainRules"),
        "BarrierReport",
    ]


async def test_the_part_of_an_extension_runs_answers_and_is_notified(tmp_path: Path) -> None:
    added = Added()
    with closing(DiskView(tmp_path / "view")) as disk:
        driver = Driver(
            Config(host="h1", state_dir=tmp_path),
            MemoryStore(),
            vtep=Vtep("192.0.2.1"),
            access=LocalSwitch(f"unix:{tmp_path}/db.sock", f"unix:{tmp_path}/bridge.sock"),
            last_view=disk,
            boot="",
            extensions=[lambda driver: [added]],
        )
        async with asyncio.timeout(30), running(driver.run()):
            await added.has_started.wait()
            await added.may_write.wait()
    assert await driver.parts.handlers["added"]({}) == "here"


def test_a_method_of_a_role_that_the_part_lacks_is_refused() -> None:
    class Forgetful(Part):
        def switch_lost(self) -> None: ...

    with pytest.raises(TypeError, match="derive from ConnectionPart"):
        Parts(Forgetful())


def test_all_services_for_a_reason_get_the_packet_and_the_first_answer_counts() -> None:
    received: list[bytes | None] = []

    class Answering(Part):
        def __init__(self, answer: bytes | None) -> None:
            self._answer = answer

        def punts(self) -> Mapping[Punt, PuntService]:
            return {Punt.NEIGHBOUR: lambda punted: received.append(self._answer) or self._answer}

    parts = Parts(Answering(None), Answering(b"first"), Answering(b"second"))
    assert parts.punts.answer(Punt.NEIGHBOUR, None) == b"first"
    assert received == [None, b"first", b"second"]


class Failing(Part):
    def fail(self, *arguments: object) -> None:
        raise KeyError("mistake")


@pytest.mark.parametrize("caller", ["view", "replica", "driver"])
@pytest.mark.ci
async def test_the_exception_of_a_callback_is_a_fault_unless_its_part_is_vital(
    tmp_path: Path, caller: str
) -> None:
    failing, later = Failing(), Added()
    with closing(DiskView(tmp_path / "view")) as disk:
        driver = Driver(
            Config(host="h1", state_dir=tmp_path),
            MemoryStore(),
            vtep=Vtep("192.0.2.1"),
            access=LocalSwitch(f"unix:{tmp_path}/db.sock", f"unix:{tmp_path}/bridge.sock"),
            last_view=disk,
            boot="",
            extensions=[lambda driver: [failing, later]],
        )
        match caller:
            case "view":
                driver.engine.on_dirty(failing.fail)
            case "replica":
                driver.own.records.watchers.append(failing.fail)
            case "driver":
                failing.allow_writes = failing.fail

        def call_back() -> None:
            driver.engine.notify_watchers({Key("network", "n")})
            driver.own.records.note("test", "vital", failing.is_vital)
            driver._on_host_name_claim(True)

        async with asyncio.timeout(30), running(driver.run()):
            await later.may_write.wait()
            call_back()
            assert "part Failing has failed (KeyError: 'mistake')" in " ".join(
                p.text for p in driver.engine.faults.reported
            )
            failing.is_vital = True
            with pytest.raises(KeyError, match="mistake"):
                call_back()
            failing.is_vital = False

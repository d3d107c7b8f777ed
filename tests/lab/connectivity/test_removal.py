"""A test removes itself, whatever happens to its command, to agents and to the store."""

import json
import signal
from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name
from tests.lab.connectivity.conftest import (
    command,
    conducted,
    held_by,
    lead_outside,
    links,
    paused,
    records,
    wait_removed,
    wait_stage,
    without_resolver,
)

from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.health.connectivity import Stage
from plait.net.processes.process_id import ProcessId

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=2, store="etcd", outside=True) as lab:
        lab.start_agents()
        lead_outside(lab)
        yield lab


@pytest.fixture(autouse=True)
def _nothing_is_left(lab: Lab) -> Iterator[None]:
    yield
    wait_removed(lab)
    lab.wait_ready(*lab.hosts)
    assert conducted(lab)["passed"]
    wait_until(lambda: not lab.differences(), "agents and switches agree")


def test_ctrl_c_removes_the_test_before_the_command_ends(lab: Lab) -> None:
    with held_by(lab.host("h2")), command(lab) as process:
        wait_stage(lab, Stage.PLUG)
        process.terminate()
        assert (process.communicate()[1].strip(), process.returncode) == ("plait: interrupted", 130)
        assert [key for key in records(lab) if "/observed/" not in key] == []


def test_agents_remove_the_test_of_a_killed_command(lab: Lab) -> None:
    with without_resolver(lab.host("h2")), command(lab) as process:
        wait_stage(lab, Stage.PROBE)
        process.kill()
    assert records(lab)


def test_a_command_that_wakes_up_after_its_lease_adds_nothing(lab: Lab) -> None:
    with without_resolver(lab.host("h2")), command(lab) as process:
        wait_stage(lab, Stage.PROBE)
        with paused(ProcessId.of(process.pid)):
            wait_removed(lab)
        assert "the hosts have ended the test" in process.communicate()[1]


def test_a_restarted_agent_is_named_and_not_blamed_on_the_network(lab: Lab) -> None:
    with without_resolver(lab.host("h2")), command(lab) as process:
        wait_stage(lab, Stage.PROBE)
        lab.host("h2").kill_agent()
        wait_until(lambda: links(lab) == ["h1"], "the kernel has removed the endpoints")
        lab.host("h2").start_agent()
        (finding,) = json.loads(process.communicate()[0])["findings"]
    assert finding["problem"].startswith("h2 did not finish: its agent has")


def test_the_next_agents_remove_the_test_when_all_were_killed(lab: Lab) -> None:
    with without_resolver(lab.host("h2")), command(lab) as process:
        wait_stage(lab, Stage.PROBE)
        process.kill()
        for host in lab.hosts.values():
            host.kill_agent()
    wait_until(lambda: not links(lab), "the kernel has removed the endpoints")
    wait_until(lambda: not any("/test/" in key for key in records(lab)), "the request ends", timeout_s=30)
    assert records(lab)
    lab.start_agents()


def test_endpoints_are_removed_while_the_store_is_away_and_records_after_it(lab: Lab) -> None:
    with without_resolver(lab.host("h2")), command(lab) as process:
        wait_stage(lab, Stage.PROBE)
        lab.storage.stop(signal.SIGKILL)
        try:
            wait_until(lambda: not links(lab), "the endpoints are removed", timeout_s=60)
            error = process.communicate()[1]
        finally:
            lab.storage.start()
    assert (process.returncode, error.count("\n")) == (1, 1)

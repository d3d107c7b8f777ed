"""This version beside agents and controllers of other versions."""

import subprocess
import sys

import pytest
from tests.earlier import unpack
from tests.releases.replay import LAST_RELEASE

from plait.agent.driver import ABILITIES
from plait.model.cluster.pool import AgentlessHost, Controller
from plait.model.codec import encode
from plait.model.entities import Health, LiveHost
from plait.store import keys
from plait.store.api import Delete, Put


def agent(name: str, version: str) -> tuple[Put, Put]:
    live = LiveHost(name=name, vtep=f"192.0.2.{name[1]}", version=version)
    return Put(keys.host(name), encode(live)), Put(keys.health(name), encode(Health(host=name)))


def reported(plait) -> list[str]:
    problems = plait("status", "-o", "json").json["problems"]
    return [problem["text"] for problem in problems if problem["code"] == "version-unsupported"]


def test_one_problem_names_all_agents_before_0_5_with_their_versions(plait) -> None:
    plait.put(*agent("h1", "0.6.0"), *agent("h2", "0.4.0"), *agent("h3", "0.1.0"))
    (text,) = reported(plait)
    assert "host h2 (0.4.0), host h3 (0.1.0): upgrade each to 0.5.0 first" in text
    assert f"cluster: {text}" in plait("status").out


@pytest.mark.parametrize("version", ["0.5.0", "0.6.0", "0.10.0", "0.40.0", "1.0.0", ""])
def test_a_later_or_unknown_version_is_no_problem(plait, version: str) -> None:
    plait.put(*agent("h1", version))
    assert reported(plait) == []


def test_the_record_of_a_stopped_agent_is_no_problem(plait) -> None:
    plait.put(*agent("h1", "0.4.0"))
    plait.put(Delete(keys.health("h1")))
    assert reported(plait) == []


def test_an_older_controller_is_named_instead_of_its_hosts(plait) -> None:
    host = AgentlessHost(name="h1", certificate="ab" * 32, underlay_address="192.0.2.1")
    controller = Controller(name="c1", address="192.0.2.9", authority="ab" * 32, version="0.4.0")
    plait.put(Put(keys.agentless("h1"), encode(host)), Put(keys.controller("c1"), encode(controller)))
    plait.put(*agent("h1", "0.4.0"))
    (text,) = reported(plait)
    assert "beside controller c1 (0.4.0):" in text


_OF_ALL_AGENTS = """
from plait.agent.driver import _ABILITIES
from plait.agent.report.containers import ContainerRecords
from plait.features.chains.agent import ChainSteering
from plait.features.devices.model import SEVERAL_NETWORKS
from plait.features.domains.agent import DomainRules
from plait.features.https.agent import RouteSupport
from plait.features.mirrors.agent import MirrorSupport
from plait.features.observe.agent import Observations
from plait.frontends.connectivity.participant import ConnectivityTester
parts = ContainerRecords, ChainSteering, DomainRules, RouteSupport, MirrorSupport, Observations
parts += (ConnectivityTester,)
print(*_ABILITIES, SEVERAL_NETWORKS, *(name for part in parts for name in part.abilities), sep="\\n")
"""


@pytest.mark.ci
def test_a_host_announces_each_ability_that_the_last_release_expects_of_all_agents(tmp_path) -> None:
    variables = {"PYTHONPATH": str(unpack(LAST_RELEASE.name, tmp_path))}
    expected = subprocess.check_output([sys.executable, "-c", _OF_ALL_AGENTS], env=variables, text=True)
    assert set(expected.splitlines()) - set(ABILITIES) == set()

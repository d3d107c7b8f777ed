"""A host counts the BGP faults that it leaves out, but only once all hosts are upgraded."""

import asyncio
from unittest.mock import Mock

import pytest

from plait.agent.faults import Faults
from plait.features.border.model import BgpNeighbour
from plait.features.border.speaker import Speaker
from plait.model.entities import SAFE_DEFAULTS, LiveHost
from plait.model.view.records import Change
from plait.model.view.view import View


@pytest.mark.parametrize(("abilities", "more"), [((), []), ((SAFE_DEFAULTS,), ["more-faults"])])
def test_further_faults_are_a_problem_only_after_the_upgrade(tmp_path, abilities, more) -> None:
    view, faults = View("h1"), Faults("h1")
    view.apply([Change(LiveHost, "h2", LiveHost(name="h2", vtep="192.0.2.2", abilities=abilities))])
    neighbours = [BgpNeighbour(address=f"192.0.2.{10 + n}", asn=65001, local_asn=65000) for n in range(7)]
    driver = Mock(config=Mock(socket=tmp_path / "agent.sock"), engine=Mock(view=view, faults=faults))
    speaker = Speaker(
        driver, "192.0.2.1", lambda: neighbours, asyncio.Event(), asyncio.Event(), on_sessions=Mock()
    )
    speaker._session = Mock()
    speaker.report_sessions()
    assert [problem.code for problem in faults.reported][5:] == more

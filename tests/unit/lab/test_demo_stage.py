"""Output of the demo: one line for a claim that holds, everything for one that fails."""

from pathlib import Path

import pytest

from plait.lab.demo.demo_stage import Stage
from plait.lab.lab import Lab
from plait.lab.settings import Settings


@pytest.mark.ci
def test_a_failed_claim_shows_its_checks_and_all_that_commands_printed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    stage = Stage(Lab(Settings(name="never-up", store_url=f"sqlite://{tmp_path}/plait.db"), tmp_path))
    stage.scene("A scene")
    stage.prepare("network", "create", "web")
    stage.claims("both answer", [("a answers", True), ("b answers", True)])
    stage.claims("both answer", [("a answers", True), ("b answers: 3 sent, 3 lost", False)])
    stage.plait("network", "show", "db")
    assert (stage.checked, stage.failed) == (5, 2)
    output = capsys.readouterr().out
    assert output.startswith(
        """\
A scene
  ok    both answer
  FAIL  both answer
          ok    a answers
          FAIL  b answers: 3 sent, 3 lost
        The commands of this scene printed:
          $ plait network create web
          web
  $ plait network show db
  FAIL  `plait network show db` ended with status 1, not 0
"""
    )
    assert "there is no network 'db'" in output

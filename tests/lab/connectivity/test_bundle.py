"""A bundle of a real host answers after its cluster has gone."""

import json
import signal
import zipfile
from pathlib import Path

import pytest
from tests.lab.doctor.conftest import healthy

from plait.cli.diagnose import bundle
from plait.cli.main import run

pytestmark = pytest.mark.slow


def test_a_bundle_has_the_flows_of_its_host_and_the_findings_of_its_doctor(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def plait(*args: str):
        capsys.readouterr()
        assert run([*args, "-o", "json"]) in (0, 3)
        return json.loads(capsys.readouterr().out)

    file = tmp_path / "case.zip"
    with healthy() as lab:
        host = lab.host("h1")
        # A lab's host has no journal of its own.
        programs = {name: each for name, each in bundle.PROGRAMS.items() if name != "host/log.txt"}
        on_host = {name: ("ip", "netns", "exec", host.namespace, *each) for name, each in programs.items()}
        monkeypatch.setattr(bundle, "PROGRAMS", on_host)
        monkeypatch.setenv("PLAIT_CONFIG", str(host.agent_options))
        lab.host("h2").kill_agent(signal.SIGTERM)
        assert plait("bundle", str(file))["missing"] == {}
        live = plait("flows", "--port", "on-h1")

    (tmp_path / "plait.toml").touch()
    monkeypatch.setenv("PLAIT_CONFIG", str(tmp_path / "plait.toml"))
    elsewhere = ("--store", f"bundle:{file}")
    recorded = plait("flows", "--port", "on-h1", *elsewhere)
    assert [each["match"] for each in recorded] == [each["match"] for each in live]
    assert any(each["packets"] for each in recorded)
    assert [each["problems"] != [] for each in plait("status", *elsewhere)["hosts"]] == [False, True]
    assert "h2" in json.dumps(plait("trace", "on-h1", "on-h2", *elsewhere))
    with zipfile.ZipFile(file) as opened:
        assert any(
            "h2" in each["problem"] for each in json.loads(opened.read("host/doctor.json"))["findings"]
        )

"""The doctor on a machine where nothing runs."""

import json
from pathlib import Path

import pytest

from plait.cli.main import run
from plait.doctor.examination import CHECKS


@pytest.fixture
def doctor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The command, with options that lead into an empty folder."""
    for name in ("STORE", "SOCKET", "SERVER"):
        monkeypatch.delenv(f"PLAIT_{name}", raising=False)
    places = ("state_dir", "socket", "ovs_rundir")
    options = {name: tmp_path / name for name in places} | {"store": f"sqlite://{tmp_path}/store"}
    options["underlay_address"] = "192.0.2.1"
    file = tmp_path / "plait.toml"
    file.write_text("".join(f'{name} = "{value}"\n' for name, value in options.items()))
    return ["doctor", "--config", str(file), "--fix"]


def test_dead_parts_are_named_and_nothing_is_made(doctor, tmp_path: Path, capsys) -> None:
    assert run([*doctor, "-o", "json", "switch", "store", "agent", "tunnels"]) == 3
    report = json.loads(capsys.readouterr().out)
    assert [each["check"] for each in report["findings"]] == ["switch", "switch", "store", "agent"]
    assert report["checks"][-1]["state"] == "skipped"
    assert [each.name for each in tmp_path.iterdir()] == ["plait.toml"]


def test_a_skipped_check_does_not_count_as_passed(doctor, capsys) -> None:
    assert run([*doctor, "-q", "certificates", "mtu"]) == 3
    assert capsys.readouterr().out == "mtu\n"
    assert run([*doctor, "certificates"]) == 0


@pytest.mark.parametrize(("words", "named"), [(["tunels"], "tunnels"), (["--host", "h9"], "host 'h9'")])
def test_unknown_names_are_refused_in_one_line(doctor, capsys, words: list[str], named: str) -> None:
    assert run([*doctor, *words]) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert named in line


def test_the_page_lists_all_checks() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/doctor.md").read_text()
    assert [name for name in CHECKS if f"`{name}`" not in page] == []

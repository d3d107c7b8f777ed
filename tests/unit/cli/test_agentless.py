"""Commands on a server that `join.sh` has joined to a pool of controllers."""

from pathlib import Path

import pytest

from plait.cli.main import run
from plait.controller.scripts import CERTIFICATE, ON_HOST
from plait.runtime import agentless


@pytest.fixture(autouse=True)
def certificate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    file = tmp_path / ON_HOST.relative_to("/etc") / CERTIFICATE
    file.parent.mkdir(parents=True)
    file.touch()
    monkeypatch.setenv("OVS_SYSCONFDIR", str(tmp_path))
    monkeypatch.setattr(agentless, "DEFAULT_STORE", str(tmp_path / "plait.db"))
    monkeypatch.setattr(agentless, "DEFAULT_SOCKET", str(tmp_path / "agent.sock"))
    monkeypatch.setattr(agentless, "OF_CONTROLLER", [str(tmp_path / "ca.key")])
    monkeypatch.setenv("PLAIT_STORE", f"sqlite://{agentless.DEFAULT_STORE}")
    monkeypatch.setattr("plait.cli.session.DEFAULT_STORE", f"sqlite://{agentless.DEFAULT_STORE}")
    monkeypatch.setenv("PLAIT_SOCKET", agentless.DEFAULT_SOCKET)
    monkeypatch.chdir(tmp_path)
    return file


@pytest.mark.parametrize(
    ("command", "remedy"),
    [
        ("status", "on a manager"),
        ("status --wait 600", "on a manager"),
        ("network list", "on a manager"),
        ("why web db", "on a manager"),
        ("observe", "on a manager"),
        ("docker move", "driver in its file"),
        ("docker adopt --all", "controllers.md"),
        ("flows", "controllers.md"),
        ("gossip members", "controllers.md"),
    ],
)
def test_a_command_says_that_the_server_has_no_agent(command: str, remedy: str, capsys) -> None:
    assert run(command.split()) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert "this server has no agent" in line
    assert remedy in line
    assert not Path(agentless.DEFAULT_STORE).exists()


def test_a_change_warns_that_no_controller_reads_it_and_so_do_later_commands(capsys) -> None:
    for command, code in {"group create closed": 0, "group list": 0, "status --wait 600": 3}.items():
        assert run(command.split()) == code
        assert capsys.readouterr().err.count("its controllers don't read the store") == 1
    assert run(["docker", "move"]) == 1
    assert agentless.NO_MOVE in capsys.readouterr().err


def test_a_change_does_not_advise_to_create_the_stores_folder(tmp_path: Path, monkeypatch, capsys) -> None:
    monkeypatch.setattr(agentless, "DEFAULT_STORE", str(tmp_path / "missing/plait.db"))
    assert run(["group", "create", "closed", f"--store=sqlite://{agentless.DEFAULT_STORE}"]) == 1
    assert agentless.NO_STORE in capsys.readouterr().err


def test_the_doctor_runs_its_checks_and_names_the_manager(capsys) -> None:
    assert run(["doctor"]) == 3
    said = capsys.readouterr().out
    assert f"skipped: store ({agentless.NO_STORE})" in said
    assert f"skipped: agent ({agentless.NO_AGENT})" in said


def test_a_store_that_is_named_or_a_controllers_gets_no_warning(tmp_path: Path, capsys) -> None:
    assert run(["group", "create", "named", f"--store=sqlite://{tmp_path}/other.db"]) == 0
    Path(agentless.OF_CONTROLLER[0]).touch()
    assert run(["group", "create", "own"]) == 0
    assert "no agent" not in capsys.readouterr().err

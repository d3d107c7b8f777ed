"""A demo uses the installed Compose, says at once if there is none, and shows progress."""

from io import StringIO

import pytest

from plait.lab.demo import demo_compose
from plait.lab.demo.progress import DottedOutput
from plait.lab.errors import LabError


def test_an_installed_compose_comes_before_the_unpacked_one(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(demo_compose, "COMPOSE", tmp_path / "unpacked")
    monkeypatch.setattr(demo_compose, "require_docker", lambda: None)
    with pytest.raises(LabError, match="this host has no Compose: install Compose"):
        demo_compose.main()
    assert capsys.readouterr().out == ""
    for name in ("unpacked", "docker-compose", "docker"):
        (program := tmp_path / name).write_text("#!/bin/sh\necho 5.5.1")
        program.chmod(0o755)
        assert demo_compose.compose_to_plug_in() == (None if name == "docker" else program)


def test_only_a_long_wait_gets_dots():
    output = DottedOutput(printed := StringIO())
    for text, ticks in (("Hosts: ", 4), ("up\n", 2), ("move\n", 5), ("ok\n", 3)):
        output.write(text)
        for _ in range(ticks):
            output.tick()
    output.end_line()
    assert printed.getvalue() == "Hosts: .. up\nmove\n  waiting ...\nok\n  waiting .\n"

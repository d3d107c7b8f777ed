"""A copy's way from one folder into another, with real programs on both ends of a stream."""

import os
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.unit.ansible.collection import data_folders, streams

READY = f"echo a greeting; echo {streams.READY};"


def pipe(sending: str, receiving: str, become: object = None) -> None:
    with (
        streams.started(["sh", "-c", receiving], become) as receiver,
        streams.started(["sh", "-c", sending], become) as sender,
    ):
        streams.pump(sender, receiver)


@pytest.mark.parametrize("login", ["", 'printf Password: >&2; read -r said; [ "$said" = word ] || exit;'])
def test_a_stream_has_neither_a_greeting_nor_a_password(tmp_path: Path, login: str) -> None:
    (tmp_path / "old").write_bytes(os.urandom(1 << 20))
    become = SimpleNamespace(
        prompt="Password:",
        get_option={"become_pass": "word"}.get,
        check_password_prompt=lambda said: said.startswith(b"Password:"),
    )
    pipe(f"{login} {READY} cat {tmp_path}/old", f"{login} {READY} cat >{tmp_path}/new", become)
    assert (tmp_path / "new").read_bytes() == (tmp_path / "old").read_bytes()


@pytest.mark.parametrize(
    ("sending", "receiving"),
    [
        (f"{READY} echo half; echo the reason >&2; exit 2", f"{READY} cat >/dev/null"),
        (f"{READY} exec yes", f"{READY} echo the reason >&2; exit 2"),
        (f"{READY} echo all", f"{READY} cat >/dev/null; echo the reason >&2; exit 2"),
        ("echo the reason >&2", f"{READY} exec cat"),
    ],
)
def test_a_stream_fails_with_the_reason_of_either_end(sending: str, receiving: str) -> None:
    with pytest.raises(OSError, match="the reason"):
        pipe(sending, receiving)


def test_a_silent_sender_ends_a_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(streams, "_SILENCE_S", 0)
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as both,
        pytest.raises(OSError, match="no data"),
    ):
        streams.pump(both, both)


def test_a_folder_stays_and_gets_the_copy_with_its_mode_and_date(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    copy, inode = data_folders.incoming(tmp_path, "folder") / "_data", tmp_path.stat().st_ino
    (copy / "lost+found").mkdir(parents=True)
    (copy / "rows").write_text("one")
    copy.chmod(0o750)
    os.utime(copy, (5, 5))
    before = data_folders.facts(copy)
    assert data_folders.entries(tmp_path) == []
    data_folders.install(tmp_path, "folder")
    assert data_folders.facts(tmp_path)["owners"] == before["owners"]
    assert (tmp_path.stat().st_ino, tmp_path.stat().st_mtime) == (inode, 5)
    assert data_folders.entries(tmp_path) == [tmp_path / "rows"]


def test_a_file_replaces_the_empty_folder_that_docker_has_created(tmp_path: Path) -> None:
    path = tmp_path / "key"
    path.mkdir()
    data_folders.incoming(path, "file").mkdir()
    (data_folders.incoming(path, "file") / "key").write_text("one")
    data_folders.install(path, "file")
    assert (list(tmp_path.iterdir()), path.read_text()) == ([path], "one")


def test_holes_and_hard_links_need_no_space(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(os.urandom(1 << 20))
    os.truncate(tmp_path / "file", 1 << 30)
    os.link(tmp_path / "file", tmp_path / "link")
    assert data_folders.facts(tmp_path)["used_bytes"] >> 20 == 1

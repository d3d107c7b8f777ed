"""Where labs are kept: names are given once, and what killed labs left goes first."""

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from plait.lab import directory
from plait.lab.errors import LabError
from plait.lab.journal import Journal


@pytest.fixture(autouse=True)
def root(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder that is named after its test leaves too little room for sockets."""
    folder = tmp_path_factory.mktemp("labs")
    monkeypatch.setenv("PLAIT_LAB_DIR", str(folder))
    return folder


def test_a_lab_without_a_name_gets_the_first_that_is_free(root: Path) -> None:
    assert [directory.claim(None).name for _ in range(3)] == ["lab", "lab2", "lab3"]
    directory.remove(root / "lab2")
    assert directory.claim(None).name == "lab2"
    assert directory.labs() == ["lab", "lab2", "lab3"]


def test_a_name_is_given_once_also_to_many_at_the_same_time() -> None:
    with ThreadPoolExecutor(16) as pool:
        names = [path.name for path in pool.map(lambda _: directory.claim(None), range(16))]
    assert len(set(names)) == 16
    with pytest.raises(LabError, match="lab 'lab2' exists already"):
        directory.claim("lab2")


def test_a_claim_removes_labs_whose_owner_is_dead_and_no_others(root: Path) -> None:
    for name in ("stands", "in-use", "left"):
        directory.claim(name)
    Journal(root / "stands").keep()
    (root / "left" / "journal").write_text('{"owner":1,"start":1}\n')
    directory.claim("new")
    assert directory.labs() == ["in-use", "new", "stands"]


def test_a_directory_whose_sockets_could_not_be_opened_is_refused(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PLAIT_LAB_DIR", str(root / ("long" * 25)))
    with pytest.raises(LabError, match="choose a shorter name or PLAIT_LAB_DIR"):
        directory.claim("lab")
    assert directory.labs() == []


@pytest.mark.parametrize("flaw", ["", "writable", "link", "foreign"])
def test_labs_without_root_are_kept_only_in_a_private_folder(
    root: Path, monkeypatch: pytest.MonkeyPatch, flaw: str
) -> None:
    monkeypatch.delenv("PLAIT_LAB_DIR")
    monkeypatch.setattr(directory, "_OF_USERS", root)
    user = os.geteuid() + (flaw == "foreign")
    monkeypatch.setattr(os, "geteuid", lambda: user)
    monkeypatch.setattr(directory, "missing_privileges", lambda: "no rights")
    own = root / f"plait-lab-{user}"
    if flaw == "link":
        own.symlink_to(root)
    elif flaw == "writable":
        own.mkdir()
        own.chmod(0o777)
    if flaw:
        with pytest.raises(LabError, match="is not this user's private folder"):
            directory.labs()
    else:
        assert (directory.root(), own.stat().st_mode & 0o777) == (own, 0o700)


@pytest.mark.parametrize("is_rootless", [False, True])
def test_removing_a_lab_of_a_user_namespace_deletes_no_namespace_of_the_machine(
    monkeypatch: pytest.MonkeyPatch, root: Path, is_rootless: bool
) -> None:
    (root / "ip").write_text(f"#!/bin/sh\ncat >{root}/batch\n")
    (root / "ip").chmod(0o755)
    monkeypatch.setenv("PATH", f"{root}:{os.environ['PATH']}")
    with monkeypatch.context() as inside:
        if is_rootless:
            inside.setenv("PLAIT_LAB_USER_NAMESPACE", "run it as root")
        lab = directory.claim("lab")
    Journal(lab).namespace(str(root / "ip"))  # As an absolute path, this name exists.
    directory.remove(lab)
    assert (root / "batch").exists() != is_rootless

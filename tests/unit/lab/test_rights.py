"""A visitor who can't run the full demo is told the true obstacle and remedy."""

import os
from pathlib import Path

import pytest

from plait.lab import rights, user_namespace
from plait.lab.demo import __main__ as demo
from plait.lab.errors import TOOLS


def install(folder: Path, name: str, body: str = "") -> None:
    (folder / name).write_text(f"#!/bin/sh\n{body}\n")
    (folder / name).chmod(0o755)


@pytest.mark.parametrize(
    ("bounding", "remedy"),
    [
        ("000001ffffffffff", "run it as root"),
        ("00000000a80425fb", "start this container with --privileged, and run it as root"),
    ],
    ids=["privileged", "default of Docker"],
)
def test_a_user_is_told_to_restart_the_container_only_if_root_lacks_the_rights_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, bounding: str, remedy: str
) -> None:
    (tmp_path / "status").write_text(f"CapEff:\t0000000000000000\nCapBnd:\t{bounding}\n")
    monkeypatch.setattr(rights, "_STATUS", tmp_path / "status")
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert rights.remedy() == remedy


@pytest.mark.parametrize(
    ("error", "obstacle"),
    [
        ("unshare failed", "user namespaces are forbidden"),
        ("write failed /proc/self/uid_map", "AppArmor restricts user namespaces"),
    ],
)
def test_apparmor_is_not_blamed_for_a_refusal_by_seccomp(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: str, obstacle: str
) -> None:
    install(tmp_path, "unshare", f"echo 'unshare: {error}: Operation not permitted' >&2; exit 1")
    (tmp_path / "restricted").write_text("1\n")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(user_namespace, "_APPARMOR", tmp_path / "restricted")
    monkeypatch.setattr(user_namespace, "TUN", Path(os.devnull))
    assert user_namespace.obstacle() == obstacle


@pytest.mark.parametrize(
    ("missing", "simulate", "hint"),
    [
        ("dig", False, "The full demo can't run, because dig not found: apt-get install bind9-dnsutils."),
        ("nft", False, "The full demo can't run, because nft not found: apt-get install nftables."),
        ("dig", True, "Without --simulate, they are real where this machine allows it."),
    ],
)
def test_the_first_line_promises_a_lab_only_if_the_demo_has_its_programs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, missing: str, simulate: bool, hint: str
) -> None:
    for name in {*TOOLS, "dig", "nft"} - {missing}:
        install(tmp_path, name)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("PLAIT_LAB_DATAPATH", "userspace")
    monkeypatch.setattr(rights, "missing_privileges", lambda: "")
    monkeypatch.setattr(user_namespace, "TUN", Path(os.devnull))
    monkeypatch.setattr(demo, "_play_in_lab", lambda *_: pytest.fail("the demo began a lab"))
    monkeypatch.setattr(demo, "_simulate", (hints := []).append)
    demo.main(simulate=simulate)
    assert hints == [hint]

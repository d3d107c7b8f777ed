"""Unfinished commands and lost addresses, as a host's files show them."""

from pathlib import Path

import pytest

from plait.cluster.files import write
from plait.cluster.machine import local_faults


def problems(folder: Path) -> str:
    return "; ".join(each.problem for each in local_faults.faults(folder))


def fail(folder: Path, command: str, *, writes: str | None = None) -> None:
    with pytest.raises(OSError, match="failed"), local_faults.running(folder, command):  # noqa: PT012
        if writes:
            write(folder / writes, b"new")
        raise OSError("failed")


def test_a_command_that_fails_is_reported_only_if_it_has_changed_a_file(tmp_path: Path) -> None:
    fail(tmp_path, "join")
    assert list(tmp_path.iterdir()) == []
    fail(tmp_path, "join", writes="pki/ca.crt")
    fail(tmp_path, "init")
    assert problems(tmp_path) == "'plait cluster join' has not finished on this host"
    with local_faults.running(tmp_path, "join"):
        pass
    assert problems(tmp_path) == ""


def test_a_running_command_is_no_fault_and_excludes_a_second_one(tmp_path: Path) -> None:
    with local_faults.running(tmp_path, "init"):
        assert problems(tmp_path) == ""
        with pytest.raises(local_faults.Busy), local_faults.running(tmp_path, "join"):
            pass


@pytest.mark.parametrize(
    ("etcd_at", "managers", "says"),
    [
        ("127.0.0.1", "192.0.2.9:2379,127.0.0.1:2379", ""),
        ("127.0.0.1", None, "'plait cluster init' has not finished"),
        (None, "192.0.2.9:2379", "'plait cluster promote' has not finished"),
        ("127.0.0.1", "127.0.0.11:2379", "its etcd is not a member"),
        (
            "[2001:db8::77]",
            "[2001:db8::77]:2379",
            "listens at 2001:db8::77, which is no longer an address of this host",
        ),
    ],
)
def test_a_managers_files_show_its_faults(tmp_path: Path, etcd_at: str, managers: str, says: str) -> None:
    write(tmp_path / "pki/ca.key", b"")
    if etcd_at:
        write(tmp_path / "etcd.env", f"ETCD_ADVERTISE_CLIENT_URLS=https://{etcd_at}:2379\n".encode())
    if managers:
        write(tmp_path / "cluster.toml", f'store = "etcds://{managers}?ca=ca.crt"\n'.encode())
    assert says in problems(tmp_path)
    assert bool(says) == bool(problems(tmp_path))


def test_a_member_that_has_lost_its_named_address_is_told_the_command(tmp_path: Path) -> None:
    write(tmp_path / "cluster.toml", b'host = "h2"\nunderlay_address = "2001:db8::77"\n')
    (fault,) = local_faults.faults(tmp_path)
    assert "2001:db8::77" in fault.problem
    assert "'plait cluster set-address'" in fault.remedy

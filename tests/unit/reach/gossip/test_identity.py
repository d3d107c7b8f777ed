"""A host signs by the same key as long as its disk lives."""

from pathlib import Path

import pytest
from structlog.testing import capture_logs

from plait.reach.gossip.identity import identity


def test_a_host_has_one_key_that_nobody_else_may_read(tmp_path: Path) -> None:
    path = tmp_path / "state" / "identity"
    made = identity(path)
    assert identity(path).public == made.public != identity(None).public
    assert path.stat().st_mode & 0o777 == 0o600
    assert made.has_signed(made.public, b"words", identity(path).sign(b"words"))


@pytest.mark.parametrize("public", [b"", bytes(31), bytes(32), b"\xff" * 32])
def test_nothing_is_signed_by_a_key_that_is_none(public: bytes) -> None:
    signer = identity(None)
    assert not signer.has_signed(public, b"words", signer.sign(b"words"))


def test_a_damaged_key_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "identity"
    path.write_bytes(b"half a key")
    made = identity(path)
    assert identity(path).public == made.public


def test_a_host_without_a_disk_to_write_to_signs_nevertheless(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with capture_logs() as logs:
        signer = identity(tmp_path / "file" / "identity")
    assert signer.has_signed(signer.public, b"words", signer.sign(b"words"))
    assert "can't be saved" in logs[0]["event"]

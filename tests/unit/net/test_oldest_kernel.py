"""The reason why an old kernel has no fast path."""

import errno
import os
from types import SimpleNamespace

import pytest

from plait.features.fastpath.bpf import programs


@pytest.mark.parametrize(
    ("release", "reason"),
    [
        ("5.10.0-28-amd64", "it needs Linux 5.12 or newer, and this host has 5.10.0-28-amd64"),
        ("6.1.0", "Invalid argument"),
    ],
)
def test_a_kernel_that_refuses_the_programs_is_named_if_it_is_too_old(monkeypatch, release, reason) -> None:
    def refuse(path: object) -> None:
        raise OSError(errno.EINVAL, "Invalid argument")

    monkeypatch.setattr(programs, "BpfObject", refuse)
    monkeypatch.setattr(os, "uname", lambda: SimpleNamespace(release=release))
    with pytest.raises(OSError, match=reason):
        programs.Programs()

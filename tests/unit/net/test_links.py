"""The search for namespaces among processes that come and go."""

import errno
import os

import pytest

from plait.net.devices import links


def test_a_process_that_ends_during_the_search_hides_no_other_namespace(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refusing(call):
        def refuse(path, *arguments, **options):
            if str(path).startswith("/proc/1/"):  # Linux: proc_pid_permission
                raise OSError(errno.ESRCH, os.strerror(errno.ESRCH))
            return call(path, *arguments, **options)

        return refuse

    with monkeypatch.context() as patches:
        for name in ("open", "stat", "lstat"):
            patches.setattr(os, name, refusing(getattr(os, name)))
        found = {path.stat().st_ino for _, path in links.namespace_paths() if path.exists()}
    assert os.stat("/proc/self/ns/net").st_ino in found

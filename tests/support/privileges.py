"""Skip tests that need namespaces or mounts, which an ordinary user and root in a container can't create."""

import pytest

from plait.lab.errors import missing_privileges

privileged = pytest.mark.skipif(bool(missing_privileges()), reason=missing_privileges())


def skip_unless_privileged() -> None:
    if reason := missing_privileges():
        pytest.skip(reason)

"""The host on which the commands of a recovery run."""

import pytest
from tests.unit.cluster.recovery.scene import Machine


@pytest.fixture
def machine(tmp_path, monkeypatch) -> Machine:
    return Machine(tmp_path, monkeypatch)

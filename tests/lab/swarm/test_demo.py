"""The demo of a swarm."""

import pytest
from tests.lab.conftest import lab_name

from plait.cli.main import run

pytestmark = pytest.mark.slow


def test_all_claims_of_the_demo_hold() -> None:
    assert run(["lab", "demo", "swarm", "--name", lab_name()]) == 0

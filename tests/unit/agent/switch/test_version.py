"""Which versions of Open vSwitch the agent takes."""

import pytest

from plait.agent.switch.access import version_problem


@pytest.mark.parametrize("software", ["3.1.0", "3.10.2", "4.0.0", "3.1.0-2+deb12u1", "", "somebody's own"])
def test_a_version_with_all_that_is_needed_is_taken(software: str) -> None:
    assert version_problem(software) == ""


@pytest.mark.parametrize("software", ["2.17.9", "3.0.4", "2.5"])
def test_an_older_one_is_named_with_the_way_out(software: str) -> None:
    assert version_problem(software).startswith(f"Open vSwitch {software} is too old")
    assert "install 3.1 or newer" in version_problem(software)

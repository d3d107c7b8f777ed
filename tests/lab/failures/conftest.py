"""Failures are tested on hosts that are configured as by `plait cluster init`."""

from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name, refused_by_datapaths

from plait.lab.lab import Lab


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Three hosts with agents."""
    with Lab.up(lab_name(), hosts=3, cluster=True) as lab:
        lab.start_agents()
        yield lab
        assert refused_by_datapaths(lab) == []


@pytest.fixture(scope="module")
def underlay() -> None:
    """Not judged, because it is encrypted."""

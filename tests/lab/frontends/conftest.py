"""A lab of its own: what engines plug in is in no lab's journal, and a capture would call it unknown."""

from collections.abc import Iterator

import pytest
from tests.lab.conftest import three_hosts

from plait.lab.lab import Lab


@pytest.fixture(scope="package")
def lab() -> Iterator[Lab]:
    with three_hosts() as lab:
        yield lab


@pytest.fixture(scope="package")
def underlay() -> None:
    """Not judged."""

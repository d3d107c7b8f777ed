"""A lab with uplinks for all tests below; networks and endpoints are made as in the other lab."""

from collections.abc import Iterator

import pytest
from tests.lab.conftest import lab_name
from tests.lab.outside.ways import Inside, external

from plait.lab.lab import Lab
from plait.model.entities import Network


@pytest.fixture(scope="package")
def lab() -> Iterator[Lab]:
    """Two hosts with agents and uplinks, shared by all tests that leave them as they found them."""
    with Lab.up(lab_name(), hosts=2, outside=True) as lab:
        # Tests keep an agent away until much traffic has passed, which busy machines take long for.
        lab.start_agents(lease_ttl_s=60)
        yield lab


@pytest.fixture(scope="module")
def internet(lab: Lab) -> Iterator[Network]:
    """The external network that the lab's gateway is on."""
    made = external(lab)
    yield made
    lab.frontend.run(lambda intent: intent.networks.delete(made.id, cascade=True))


@pytest.fixture(scope="module")
def inside(lab: Lab, internet: Network) -> Iterator[Inside]:
    """A network with a way there; IPv6 leaves as it is."""
    made = Inside(lab, internet)
    yield made
    made.remove()


@pytest.fixture(scope="package")
def underlay() -> None:
    """Not judged in this lab."""

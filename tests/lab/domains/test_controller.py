"""Rules with domains on a host without an agent."""

import pytest
from tests.lab.domains.conftest import World, lab_with_internet, passing
from tests.support.internet import connect, echoes, resolve

pytestmark = pytest.mark.slow


def test_a_controller_opens_the_addresses_of_allowed_names() -> None:
    # Not a cluster's configuration, because hosts without an agent can't encrypt.
    with lab_with_internet(cluster=False) as (lab, internet):
        lab.pool.start("h1")
        world = World(lab, internet)
        end = world.member(world.group("--domain *.example.com --port 443"))
        assert resolve(end, "v4-2.other.example") == "NXDOMAIN"
        with connect(end, resolve(end, "v4-1.example.com")) as first:
            assert echoes(first)
        assert not passing(end, "192.0.2.2")

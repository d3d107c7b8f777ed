"""Connections on a physical network: past the switch where frames have no tag, by it in a VLAN."""

from collections.abc import Iterator

import pytest
from tests.lab.fast_path.test_outside import PORT, goes_past_the_switch
from tests.lab.outside.ways import external
from tests.support.outside import outside_machine

from plait.intent import Intent
from plait.lab.endpoint import Endpoint
from plait.lab.host import PHYSICAL
from plait.lab.lab import Lab
from plait.lab.streams import TcpStream
from plait.model.entities import Network

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def untagged(lab: Lab) -> Iterator[Network]:
    made = external(lab)
    yield made
    lab.frontend.run(lambda intent: intent.networks.delete(made.id, cascade=True))


@pytest.fixture(scope="module")
def ends(lab: Lab, untagged: Network) -> Iterator[list[Endpoint]]:
    made = [lab.endpoint(f"on-wire-{host}", network=untagged.id, host=host) for host in ("h1", "h2")]
    yield made
    for end in made:
        end.delete()


def address_of(end: Endpoint, family: int) -> str:
    return end.v4 if family == 4 else end.v6


def test_a_connection_between_endpoints_of_a_physical_network_goes_past_the_switch(
    lab: Lab, ends: list[Endpoint], family: int
) -> None:
    one, other = ends
    there = address_of(other, family)
    goes_past_the_switch(lab, one.namespace, other.namespace, there, (there, PORT))


def test_a_connection_from_a_machine_there_goes_past_the_switch(
    lab: Lab, ends: list[Endpoint], family: int
) -> None:
    there = address_of(ends[0], family)
    goes_past_the_switch(lab, lab.outside.namespace, ends[0].namespace, there, (there, PORT))


def test_a_connection_in_a_vlan_takes_the_switch_and_keeps_its_tag(lab: Lab) -> None:
    async def make(intent: Intent) -> Network:
        return await intent.networks.create("tagged", subnets=["10.105.0.0/24"], physical=PHYSICAL, vlan=105)

    network = lab.frontend.run(make)
    one, other = (lab.endpoint(f"in-vlan-{host}", network=network.id, host=host) for host in ("h1", "h2"))
    try:
        with outside_machine(lab.outside, "clerk", "10.105.0.200/24", vlan=105) as machine:
            for source in (one.namespace, machine):
                sending = TcpStream(source, other.namespace, other.v4, chunk_bytes=1 << 16).start()
                assert sending.wait_received(4 << 20, timeout_s=60)
                assert sending.stop().whole
    finally:
        one.delete()
        other.delete()
        lab.frontend.run(lambda intent: intent.networks.delete(network.id, cascade=True))

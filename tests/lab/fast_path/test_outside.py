"""Connections with what is outside go past the switch too, whatever is translated on their way."""

from collections.abc import Iterator

import pytest
from tests.lab.fast_path.test_fast_path import STREAM_BYTES, counted
from tests.lab.host_uplink.conftest import soon
from tests.lab.host_uplink.servers import serving
from tests.lab.outside.north_south import FAR, Tenant, floating, published
from tests.lab.outside.ways import exit_of, external

from plait.intent import Intent
from plait.intent.services.service_spec import ServiceSpec
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort

PORT = 5001


@pytest.fixture(scope="module")
def internet(lab: Lab) -> Iterator[Network]:
    made = external(lab)
    yield made
    lab.frontend.run(lambda intent: intent.networks.delete(made.id, cascade=True))


@pytest.fixture(scope="module")
def inside(lab: Lab, internet: Network) -> Iterator[Endpoint]:
    """On h1; others may have its addresses, too, so that all of them are translated."""
    tenant = Tenant(lab, internet)
    end = tenant.endpoint("h1")
    for version in (4, 6):
        reaches = lambda version=version: end.ping(FAR[version], count=1).lost == 0  # noqa: E731
        wait_until(reaches, "it reaches what is outside")
    yield end
    tenant.remove()


def goes_past_the_switch(lab: Lab, source: str, sink: str, address: str, behind: tuple[str, int]) -> None:
    """Nearly all packets of a stream do, and all of it arrives."""
    sending = TcpStream(
        source, sink, address, port=PORT, chunk_bytes=1 << 16, interval_s=0.001, behind=behind
    )
    sending.start()

    def is_past() -> bool:
        before = counted(lab)
        assert sending.wait_received(STREAM_BYTES, timeout_s=60)
        passed = counted(lab) - before
        return min(passed["sent"], passed["received"]) > 10 > passed["slow"]

    wait_until(is_past, "both its ways lead past the switch")
    assert sending.stop().whole


def test_a_connection_goes_out_past_the_switch(lab: Lab, inside: Endpoint, family: int) -> None:
    far = FAR[family]
    goes_past_the_switch(lab, inside.namespace, lab.outside.far, far, (far, PORT))


def test_a_connection_to_a_floating_address_comes_in_past_the_switch(
    lab: Lab, internet: Network, inside: Endpoint, family: int
) -> None:
    own = inside.v4 if family == 4 else inside.v6
    with floating(lab, internet, inside) as addresses:
        goes_past_the_switch(lab, lab.outside.far, inside.namespace, addresses[family], (own, PORT))


def test_a_connection_to_a_published_port_comes_in_past_the_switch(
    lab: Lab, internet: Network, inside: Endpoint
) -> None:
    here = exit_of(lab, "h1", internet)
    assert here is not None
    address = next(each.address for each in here.addresses if "." in each.address)
    with published(lab, internet, inside, f"{PORT}:80"):
        wait_until(lambda: not lab.differences(), "hosts know the port")
        goes_past_the_switch(lab, lab.outside.far, inside.namespace, address, (inside.v4, 80))


@pytest.mark.slow
def test_a_connection_to_a_backend_outside_arrives_whole(lab: Lab, inside: Endpoint, family: int) -> None:
    async def create(intent: Intent) -> str:
        network = (await intent.ports.get(inside.record.port or "")).network
        ports = (ServicePort(Protocol.TCP, PORT, 7000),)
        service = await intent.services.create(ServiceSpec(name="shop", network=network, ports=ports))
        await intent.backends.add("shop", FAR[family])
        return service.ips[family == 6]

    shop = lab.frontend.run(create)
    try:
        with serving(lab.outside.far, "far", 7000):
            soon(inside.namespace, shop, PORT)
        # The programs recognize a packet by an end that is not translated, so this one stays with the switch.
        far = lab.outside.far
        sending = TcpStream(
            inside.namespace, far, shop, port=PORT, chunk_bytes=1 << 16, behind=(FAR[family], 7000)
        ).start()
        assert sending.wait_received(STREAM_BYTES, timeout_s=60) & sending.stop().whole
    finally:
        lab.frontend.run(lambda intent: intent.services.delete("shop"))

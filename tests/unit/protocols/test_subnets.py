"""Whether endpoints get their own host as name server."""

import msgspec
import pytest

from plait.model.entities import Network, Subnet
from plait.model.view.lens import Lens
from plait.model.view.records import Change, HostServices
from plait.model.view.view import View
from plait.protocols.subnets import with_resolvers

NETWORK = Network(id="n", name="blue", vni=5)
PLAIN = Subnet(id="s", name="s", network="n", prefix="10.0.0.0/24", gateway="10.0.0.1")
SERVICES = HostServices(65010, "02:70:6c:61:69:74")


def name_servers(
    subnet: Subnet, services: HostServices | None = SERVICES, network: Network = NETWORK
) -> tuple[str, ...]:
    view = View("h1")
    view.apply([Change(Subnet, subnet.id, subnet), Change(HostServices, "", services)])
    (only,) = with_resolvers(Lens(view), network)
    return only.dns


def test_a_subnet_without_servers_of_its_own_has_the_host() -> None:
    assert name_servers(PLAIN) == ("10.0.0.1",)
    assert name_servers(msgspec.structs.replace(PLAIN, resolver="10.0.0.53")) == ("10.0.0.53",)
    assert name_servers(msgspec.structs.replace(PLAIN, gateway=None)) == ()


def test_servers_that_a_subnet_names_stand() -> None:
    assert name_servers(msgspec.structs.replace(PLAIN, dns=("192.0.2.53",), resolver="10.0.0.53")) == (
        "192.0.2.53",
    )


@pytest.mark.parametrize("services", [None, msgspec.structs.replace(SERVICES, has_names=False)])
def test_a_subnet_has_no_name_server_when_the_host_does_not_answer(services: HostServices | None) -> None:
    assert name_servers(PLAIN, services) == ()


def test_the_gateway_of_an_external_network_is_somebody_else() -> None:
    assert name_servers(PLAIN, network=msgspec.structs.replace(NETWORK, physical="public")) == ()

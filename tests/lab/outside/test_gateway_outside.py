"""A gateway of the external network that lies outside of the hosts' subnets, as some providers have it."""

from collections.abc import Iterator
from ipaddress import ip_address, ip_network

import pytest
from tests.lab.outside.ways import Inside, exit_of, wait_leads_out

from plait.intent import Intent
from plait.lab.host import PHYSICAL
from plait.lab.lab import Lab
from plait.lab.outside import GATEWAY_V4, GATEWAY_V6
from plait.model.entities import Network
from plait.model.routing.external import V6Egress

SUBNETS = {"203.0.113.16/28": GATEWAY_V4, "2001:db8:ffff:0:1::/80": GATEWAY_V6}


@pytest.fixture
def provider(lab: Lab) -> Iterator[Network]:
    async def make(intent: Intent) -> Network:
        made = await intent.networks.create("provider", physical=PHYSICAL)
        for prefix, gateway in SUBNETS.items():
            await intent.subnets.create(made.id, prefix, gateway=gateway)
        return made

    made = lab.frontend.run(make)
    yield made
    lab.frontend.run(lambda intent: intent.networks.delete(made.id, cascade=True))


@pytest.fixture
def inside(lab: Lab, provider: Network) -> Iterator[Inside]:
    made = Inside(lab, provider, v6=V6Egress.NAT66)
    yield made
    made.remove()


def test_endpoints_are_led_out_by_it(lab: Lab, provider: Network, inside: Inside) -> None:
    wait_leads_out(inside.endpoint("h1"))
    exit = exit_of(lab, "h1", provider)
    assert exit is not None
    for version, prefix in zip((4, 6), SUBNETS, strict=True):
        assert ip_address(exit.address(version) or "") in ip_network(prefix)

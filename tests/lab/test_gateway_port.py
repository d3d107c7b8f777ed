"""An endpoint as its subnet's gateway, beside the host's own services."""

from functools import partial
from pathlib import Path

import pytest
from tests.lab.assignment.assigning import tell
from tests.lab.assignment.clients import udhcpc
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.lab.services.test_health import Tenants
from tests.lab.test_trace import plait

from plait.lab.answering import Answering
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.networks.host_address import LINK_LOCAL_V4, RESOLVERS
from plait.model.services import Check, HealthCheck

GATEWAYS, BEYOND = ("10.0.0.1", "fd00:10::1"), ("192.0.2.7", "2001:db8::7")


@pytest.mark.slow
def test_an_endpoint_is_the_gateway_while_the_host_serves_dhcp_and_names(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, tmp_path: Path
) -> None:
    of = network()
    for version in (4, 6):
        tell(lab, of, version=version, has_gateway_port=True)
    client, firewall = endpoint(of, "h1"), endpoint(of, "h2", addresses=GATEWAYS, security=False)
    for gateway, beyond, resolver in zip(GATEWAYS, BEYOND, RESOLVERS, strict=True):
        firewall.exec("ip", "address", "add", beyond, "dev", "lo")
        client.exec("ip", "route", "replace", "default", "via", gateway)
        wait_until(partial(client.reaches, beyond), f"{beyond} answers behind the gateway")
        assert client.exec("dig", "+short", f"@{resolver}", firewall.name).split() == [GATEWAYS[0]]
        code, traced = plait(lab, "h1", "trace", client.name, beyond)
        assert (code, traced["switch_agrees"]) == (0, True)

    def lease_of(end: str) -> list[str | None]:
        (tmp_path / end).mkdir()
        with udhcpc(lab.find_endpoint(end), tmp_path / end) as running:
            return list(map(running.until("bound").get, ("router", "dns", "staticroutes")))

    on_link = f"{LINK_LOCAL_V4}/32 0.0.0.0"
    assert lease_of(client.name) == [GATEWAYS[0], LINK_LOCAL_V4, f"{on_link} 0.0.0.0/0 {GATEWAYS[0]}"]
    assert lease_of(firewall.name) == [None, LINK_LOCAL_V4, on_link]
    firewall.exec("ip", "route", "add", LINK_LOCAL_V4, "dev", "eth0")
    assert firewall.exec("dig", "+short", f"@{LINK_LOCAL_V4}", client.name).split() == [client.v4]


@pytest.mark.slow
def test_health_checks_need_no_gateway(lab: Lab, underlay: None) -> None:
    tenants = Tenants(lab)
    try:
        network = lab.frontend.run(lambda intent: intent.networks.get(tenants.networks[0]))
        for version in (4, 6):
            tell(lab, network, version=version, has_gateway_port=True)
        with Answering(end := tenants.ends[0]), tenants.checked(end, HealthCheck(check=Check.TCP)) as judged:
            judged.wait(alive=True)
    finally:
        tenants.forget()

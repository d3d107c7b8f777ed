"""The addresses of containers: the same after a restart, and of IPv6 only where it fits."""

import json
from pathlib import Path

import pytest
from tests.lab.docker.conftest import Engines, MakeNetwork, create_network
from tests.lab.docker.containers import address, says, start
from tests.lab.docker.outage import needs_store

from plait.lab.errors import CommandError
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

DUAL = ("--ipv6", "--subnet", "10.7.0.0/24", "--subnet", "fd00:7::/64")


@needs_store("an address that the host does not hold")
def test_a_restarted_container_gets_its_former_addresses_if_they_are_free(
    engines: Engines, network: MakeNetwork
) -> None:
    web, h1, h2 = network(*DUAL, hosts=("h1", "h2")), engines["h1"], engines["h2"]

    def addresses(name: str) -> tuple[str, str]:
        return address(h1, name, web), address(h1, name, web, "GlobalIPv6Address")

    def is_reached(at: str) -> bool:
        return "1 packets received" in says(h2, "exec", "proxy", "ping", "-c", "1", "-W", "1", at)

    for name in ("first", "app"):
        start(h1, web, name)
    start(h2, web, "proxy")
    before = {name: addresses(name) for name in ("first", "app")}
    wait_until(lambda: says(h2, "exec", "proxy", "nslookup", "app"), "the proxy finds the name")
    assert all(map(is_reached, before["app"]))
    h1.docker("stop", "first")
    h1.docker("restart", "app")
    assert addresses("app") == before["app"]
    assert all(map(is_reached, before["app"])), "the proxy has the former MAC in its cache"
    assert start(h1, web, "new") not in before["first"]
    start(h2, web, "rival", "--ip", before["first"][0])
    h1.docker("start", "first")
    assert addresses("first")[0] != before["first"][0]
    assert addresses("first")[1] == before["first"][1]


def test_compose_restarts_services_at_their_former_addresses(
    tmp_path: Path, engines: Engines, network: MakeNetwork
) -> None:
    web, h1, names = network(hosts=("h1",)), engines["h1"], ("a", "b")
    service = {"image": IMAGE, "command": ["sleep", "600"], "stop_signal": "SIGKILL"}
    file = {
        "services": dict.fromkeys(names, service),
        "networks": {"default": {"name": web, "external": True}},
    }
    (tmp_path / "compose.yaml").write_text(json.dumps(file))
    compose = ("--project-name", "it", "--project-directory", str(tmp_path))
    h1.compose(*compose, "up", "--detach")

    def addresses() -> list[str]:
        return [address(h1, f"it-{name}-1", web) for name in names]

    before = addresses()
    h1.compose(*compose, "restart", "a")
    assert addresses() == before
    # Docker does not say which of the containers that it starts at once asks for an address.
    h1.compose(*compose, "restart")
    assert set(addresses()) == set(before)


def test_a_network_with_ipv6_is_refused_when_its_mtu_is_too_small(lab: Lab, engines: Engines) -> None:
    narrow = ("--opt", "plait.mtu=1230")
    with pytest.raises(CommandError, match="has an MTU of 1230, but IPv6 needs 1280: give it an MTU of 1280"):
        create_network("narrow", *narrow, *DUAL, engines["h1"])
    assert "narrow" not in {each.name for each in lab.frontend.run(lambda intent: intent.networks.list())}
    create_network("narrow", *narrow, engines["h1"])
    assert "mtu 1230" in engines["h1"].docker("run", "--rm", "--network", "narrow", IMAGE, "ip", "link")

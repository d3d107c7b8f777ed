"""A port as its subnet's gateway: what is refused, and what `why` and `trace` answer."""

import pytest

from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Put

from .living import say_up
from .test_why import VTEPS, ask, trace

FIREWALL = ("port", "create", "fw", "--network", "lan", "--host", "h2", "--no-port-security")


@pytest.fixture
def lan(plait):
    for host, vtep in VTEPS.items():
        plait.put(Put(keys.host(host), encode(LiveHost(name=host, vtep=vtep))))
    plait.ok("network", "create", "lan")
    plait.ok("subnet", "create", "10.2.0.0/24", "--network", "lan", "--name", "four", "--gateway-port")
    return plait


def test_a_port_has_the_gateway_address_only_while_the_subnet_allows_it(lan) -> None:
    lan.ok("subnet", "set", "four", "--no-gateway-port")
    assert "plait subnet set four --gateway-port" in lan(*FIREWALL, "--address", "10.2.0.1").err
    lan.ok("subnet", "set", "four", "--gateway-port")
    lan.ok(*FIREWALL, "--address", "10.2.0.1")
    assert "'fw'" in lan("subnet", "set", "four", "--no-gateway-port").err
    assert "has its resolver at 10.2.0.1" in lan("subnet", "set", "four", "--resolver", "10.2.0.1").err
    lan.ok("router", "create", "r")
    assert "has the gateway 10.2.0.1" in lan("router", "interface", "add", "r", "four").err


def test_ports_share_the_gateway_address_as_a_pair(lan) -> None:
    for name in ("one", "two"):
        lan.ok("port", "create", name, "--network", "lan", "--address-pair", "10.2.0.1")
    assert "may send as" in lan("subnet", "set", "four", "--no-gateway-port").err


@pytest.mark.slow
def test_why_and_trace_follow_a_packet_to_the_gateway_port(lan) -> None:
    lan.ok("port", "create", "a", "--network", "lan", "--host", "h1")
    lan.ok("network", "create", "far", "--subnet", "10.3.0.0/24")
    lan.ok("port", "create", "b", "--network", "far", "--host", "h1")
    for name in "ab":
        say_up(lan, name)
    assert "no port has the address 10.2.0.1" in ask(lan, "a", "192.0.2.7", passes=False)["reason"]
    assert "has the address 10.2.0.1" in trace(lan, "a", "192.0.2.7", code=4)["reason"]
    lan.ok(*FIREWALL, "--address", "10.2.0.1")
    say_up(lan, "fw")
    for target in ("192.0.2.7", "b"):
        for answer in (ask(lan, "a", target, passes=True), trace(lan, "a", target, code=0)):
            assert any("the subnet's gateway port" in note for note in answer["notes"])
    assert "is port 'fw' itself" in ask(lan, "fw", "192.0.2.7", passes=False)["reason"]

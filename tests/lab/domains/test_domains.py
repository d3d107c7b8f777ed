"""Rules with domains, judged by real packets and a DNS server of the tests' own."""

import os
import re
import signal

import pytest
from tests.lab.domains.conftest import World, passing
from tests.lab.names.test_resolver import resolver_of, state_of_names
from tests.lab.observe.conftest import do
from tests.lab.policy.conftest import obeyed
from tests.support.flowwatch import FlowWatch
from tests.support.internet import OTHER_PORT, connect, echoes, query, resolve, retransmits, upstream_of
from tests.support.traffic.datagrams import UdpEcho, udp_ask

from plait.intent.cluster.host_states import host_states
from plait.lab.endpoint import Endpoint
from plait.lab.outside import FAR_V6, GATEWAY_V4
from plait.lab.waiting import wait_until
from plait.net.ovs.vswitch.types import KERNEL

RULE = "--name web --domain *.example.com --port 443"


def reopened(world: World, end: Endpoint, name: str) -> str:
    """Resolve a name whose address was just refused. The kernel keeps that drop until it is revalidated."""
    address = resolve(end, name)
    if world.lab.settings.datapath == KERNEL:
        obeyed(world.lab, world.host.name)
    return address


@pytest.mark.parametrize("names", [20, pytest.param(1000, marks=pytest.mark.slow)])
def test_first_connections_lose_no_packet_and_none_to_another_name_passes(world: World, names: int) -> None:
    end = world.member(world.group(RULE))
    assert not passing(end, FAR_V6)
    for number in range(1, names + 1):
        label = f"v4-{number // 10}" if number % 10 == 0 else f"v6-{number}"
        other = f"v4-{number // 10 + 128}" if number % 10 == 0 else f"v6-{number + 4096}"
        assert not passing(end, resolve(world.free, f"{other}.other.example"))
        assert resolve(end, f"{other}.secret.example") == "NXDOMAIN"
        with connect(end, resolve(end, f"{label}.n{names}.example.com", by_tcp=number % 7 == 0)) as first:
            assert (retransmits(first), echoes(first)) == (0, True), label
    assert not [name for name in world.internet.asked if "secret" in name]


@pytest.mark.slow
@pytest.mark.parametrize("label", ["v4-250", "v6-9000"])
def test_the_first_datagram_to_an_allowed_name_passes(world: World, label: str) -> None:
    end = world.member(world.group("--domain *.example.com --protocol udp --port 5002"))
    name = f"{label}.udp.example.com"
    address = resolve(world.free, name)
    with UdpEcho(world.lab.outside.far, address):
        assert not udp_ask(end.namespace, address, b"unresolved", attempts=1)
        assert udp_ask(end.namespace, reopened(world, end, name), b"resolved", attempts=1, wait_s=20)


@pytest.mark.slow
def test_an_answer_opens_only_its_name_for_its_group_and_port_until_the_rule_is_removed(world: World) -> None:
    group = world.group(RULE)
    end, other = world.member(group), world.member(world.group(RULE))
    world.internet.records |= {
        "www.example.com": [
            "www.example.com. CNAME cdn.example.",
            "x. A 192.0.2.2",
            "cdn.example. A 192.0.2.1",
        ],
        "own.example.com": [f"own.example.com. A {each}" for each in (GATEWAY_V4, "10.99.0.1", "100.64.0.1")],
        "hint.example.com": ["hint.example.com. HTTPS 1 . ipv4hint=192.0.2.3"],
    }
    for name, type in (("www", "A"), ("own", "A"), ("hint", "HTTPS")):
        assert query(end, f"{name}.example.com", type).answer
    addresses = "192.0.2.1", "192.0.2.2", "192.0.2.3"
    assert passing(end, *addresses) == {"192.0.2.1", "192.0.2.3"}
    assert passing(end, *addresses, port=OTHER_PORT) == passing(other, *addresses) == set()
    clauses = "\n".join(each for each in world.host.switch.flows() if "conjunction" in each)
    assert [each in clauses for each in ("192.0.2.3", GATEWAY_V4, "10.99.", "100.64.")] == [
        True,
        *[False] * 3,
    ]
    do(world.lab, f"rule remove {group} web --wait")
    assert not passing(end, *addresses)


@pytest.mark.slow
def test_known_addresses_outlive_the_agent_and_connections_outlive_the_ttl(world: World) -> None:
    end, host = world.member(world.group(RULE)), world.host
    options = {"dns_upstreams": upstream_of(world.lab), "lease_ttl_s": 60}
    used, idle = (resolve(end, f"v4-{number}.example.com") for number in (120, 121))
    with connect(end, used) as lasting:
        watch = FlowWatch.start(host)
        host.kill_agent(signal.SIGKILL)
        assert passing(end, used, idle) == {used, idle}
        host.start_agent(**options)
        world.lab.wait_ready("h1")
        assert watch.stop() == []
        host.kill_agent(signal.SIGKILL)
        new = resolve(end, "v4-122.example.com")
        assert (new, passing(end, new), resolve(end, "a.example")) == ("192.0.2.122", set(), "NXDOMAIN")
        host.start_agent(**options, domain_grace_s=5)
        wait_until(lambda: bool(passing(end, new)), "the next agent opens the address")
        # Its TTL ends after that of `used`, which is therefore overdue when this one expires.
        unused = resolve(end, "v4-123.example.com")
        wait_until(
            lambda: not any(unused in each for each in host.switch.flows()), "it expires", timeout_s=30
        )
        assert not passing(end, unused)
        assert any(used in each for each in host.switch.flows())
        assert echoes(lasting)
    host.kill_agent(signal.SIGTERM)
    host.start_agent(**options)
    world.lab.wait_ready("h1")


@pytest.mark.slow
def test_an_address_is_closed_while_a_device_of_the_host_has_it(world: World) -> None:
    end, host, name = world.member(world.group(RULE)), world.host, "v4-127.example.com"
    address = resolve(end, name)
    assert passing(end, address)

    def reported() -> tuple[str, ...]:
        (state,) = world.lab.frontend.run(lambda intent: host_states(intent.store))
        return state.live.public_addresses

    host.run("ip", "address", "add", address, "dev", "lo")
    try:
        wait_until(lambda: address in reported(), "the host reports the address")
        wait_until(lambda: not passing(end, address), "the address is closed")
        assert not passing(end, resolve(end, name))
    finally:
        host.run("ip", "address", "del", f"{address}/32", "dev", "lo")
    wait_until(lambda: address not in reported(), "the host withdraws the address")
    # The agent's own view follows the store, as when the address was closed.
    wait_until(lambda: bool(passing(end, resolve(end, name))), "the address is open again")


@pytest.mark.slow
def test_the_datapath_caches_a_drop_for_its_address_alone(world: World) -> None:
    end = world.member(world.group(RULE))
    world.host.switch.appctl("revalidator/purge")
    assert not passing(end, "192.0.2.200")
    cached = world.host.switch.appctl("dpctl/dump-flows").splitlines()
    drops = "\n".join(each for each in cached if each.endswith("actions:drop"))
    assert re.search(r"dst=192\.0\.2\.200[,)]", drops), cached


@pytest.mark.slow
def test_addresses_and_restrictions_outlive_the_resolver(world: World) -> None:
    end, host = world.member(world.group(RULE)), world.host
    with connect(end, resolve(end, "v4-124.example.com")) as lasting:
        os.kill(killed := resolver_of(host) or pytest.fail("no resolver"), signal.SIGKILL)
        assert echoes(lasting)
        wait_until(
            lambda: resolver_of(host) not in (0, killed) and state_of_names(host) == "ok", "it is back"
        )
        assert resolve(end, "v4-125.secret.example") == "NXDOMAIN"
        with connect(end, resolve(end, "v4-126.example.com")) as first:
            assert (retransmits(first), echoes(first), echoes(lasting)) == (0, True, True)

"""Real packets through Linux bridges, routers with a stateful firewall, and the bridge of an application."""

import re
import signal
from functools import partial

import pytest
from tests.lab.chains.conftest import STREAM_PORT, Appliance, Place, is_served
from tests.support.flowwatch import FlowWatch
from tests.support.traffic.datagrams import ask

from plait.features.chains.model import FunctionMode, OnFailure
from plait.lab.answering import TCP_PORT, UDP_PORT, connect
from plait.lab.endpoint import Endpoint
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until

PROBE_MS = 200
NOBODY = "tcp:127.0.0.1:6653"
"""A controller that does not run in the lab's hosts: tests write the flows of its bridge themselves."""


def both_ways(client: Endpoint, address: str) -> set[tuple[str, str]]:
    own = client.v6 if ":" in address else client.v4
    return {(own, address), (address, own)}


def test_requests_and_answers_pass_a_router_and_a_bridge_on_other_hosts(place: Place) -> None:
    router, bridge = place.appliance("h2").firewall(), place.appliance("h1").bridge()
    place.chain(place.function(router.ports, mode=FunctionMode.ROUTER), place.function(bridge.ports))
    place.wait_served()
    for client, address in place.pairs():
        for datagram in (b"whole", b"in fragments" * 300):
            assert ask(client, address, datagram, port=UDP_PORT) == place.server.name
            assert router.seen() >= both_ways(client, address) <= bridge.seen()
    for client, address in place.pairs():
        assert client.reaches(address)
    assert not router.seen() | bridge.seen(), "pings are not in the chain"


def test_a_stream_stays_in_its_function_and_outlives_a_restart_of_the_agent(place: Place) -> None:
    """An application on the host of both ends, where the fast path would join them."""
    client, host = place.client("h3"), place.server.host
    function = place.function(place.bare_ports(host.name), controller=NOBODY, probe_ms=10_000)
    bridge = function.members[0].bridge
    place.chain(function)
    wait_until(lambda: not place.members(function)[0].reason, "the application's ports are up")
    for rule in ("in_port=1,actions=2", "in_port=2,actions=1"):
        host.switch.ofctl("add-flow", bridge, rule)
    wait_until(partial(is_served, client, place.server.v4), "the client is served")
    stream = TcpStream(client.namespace, place.server.namespace, place.server.v4, port=STREAM_PORT).start()
    assert stream.wait_received(1 << 19)
    watch = FlowWatch.start(host)
    host.kill_agent(signal.SIGKILL)
    host.start_agent()
    place.lab.wait_ready(host.name)
    assert stream.wait_received(1 << 19)
    assert watch.stop() == []
    report = stream.stop()
    assert report.whole

    def passed_bytes() -> int:
        return int(
            re.findall(r"byte_count=(\d+)", host.switch.ofctl("dump-aggregate", bridge, "in_port=1"))[0]
        )

    wait_until(lambda: passed_bytes() >= report.sent_bytes, "the whole stream has passed the application")


@pytest.mark.slow
def test_members_share_the_load_and_the_living_ones_take_over(place: Place) -> None:
    walls = [place.appliance(host).firewall() for host in ("h1", "h3")]
    function = place.function(*(each.ports for each in walls), mode=FunctionMode.ROUTER, probe_ms=PROBE_MS)
    place.chain(function)
    place.wait_served()

    def used(client: Endpoint, address: str) -> tuple[Appliance, ...]:
        """A stateful firewall passes a connection only if it sees both directions."""
        for each in walls:
            each.seen()
        connect(client, address, TCP_PORT)
        return tuple(each for each in walls if each.seen() >= both_ways(client, address))

    pairs = place.pairs()
    while len({used(*pair) for pair in pairs}) < len(walls):
        assert len(pairs) < 20, "one member has all clients"
        client = place.client("h2")
        pairs += [(client, address) for address in place.server.addresses]
        wait_until(partial(is_served, *pairs[-1]), "the new client is served")
    before = [used(*pair) for pair in pairs]
    assert set(before) == {(each,) for each in walls}

    walls[0].ingress.exec("nft", "insert rule inet wall through drop")
    place.wait_served()
    reasons = {each.member.ports: each.reason for each in place.members(function)}
    assert reasons == {walls[0].ports: "probes do not come out of its egress port", walls[1].ports: ""}
    walls[0].ingress.exec("nft", "flush chain inet wall through; add rule inet wall through accept")
    wait_until(lambda: not any(each.reason for each in place.members(function)), "both members live")
    wait_until(lambda: [used(*pair) for pair in pairs] == before, "each client is back at its member")


def test_a_dead_function_drops_or_is_bypassed(place: Place) -> None:
    function = place.function(place.appliance("h2").ports, probe_ms=PROBE_MS)
    place.chain(function)
    wait_until(lambda: all(each.reason for each in place.members(function)), "the member is dead")
    assert not is_served(place.clients[0], place.server.v4)
    place.run(lambda intent: intent.functions.set(function.id, on_failure=OnFailure.BYPASS))
    place.wait_served()


@pytest.mark.slow
def test_an_application_decides_by_the_flows_of_its_own_bridge(place: Place) -> None:
    client, host = place.clients[0], place.server.host
    function = place.function(place.bare_ports(host.name), controller=NOBODY)
    (member,) = function.members
    chain = place.chain(function)
    wait_until(lambda: not place.members(function)[0].reason, "the application's ports are up")
    assert host.switch.vsctl("get-controller", member.bridge).strip() == NOBODY
    assert not is_served(client, place.server.v4), "a bridge without flows passes nothing"

    host.switch.vsctl("del-br", member.bridge)
    wait_until(lambda: member.bridge in host.switch.appctl("ofproto/list"), "the bridge is made again")
    wait_until(lambda: not place.members(function)[0].reason, "its ports are up again")
    # Registers that the application writes do not reach Plait's tables.
    for rule in ("in_port=1,actions=load:7->reg0,load:7->reg10,2", "in_port=2,actions=load:1->reg5,1"):
        host.switch.ofctl("add-flow", member.bridge, rule)
    place.wait_served()
    host.switch.ofctl("add-flow", member.bridge, "priority=60000,ipv6,actions=drop")
    wait_until(lambda: not is_served(client, place.server.v6), "the application drops IPv6")
    assert is_served(client, place.server.v4)

    other = place.function(on_failure=OnFailure.BYPASS)
    place.run(lambda intent: intent.chains.set(chain.id, functions=[other.id]))
    wait_until(lambda: member.bridge not in host.switch.vsctl("show"), "the bridge and its ports are removed")
    place.run(lambda intent: intent.chains.set(chain.id, functions=[function.id]))

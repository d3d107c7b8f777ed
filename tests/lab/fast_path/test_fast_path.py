"""Established connections go past the switch, and never to where it would not have let them."""

import json
import re
import signal
import socket
import struct
from collections import Counter
from contextlib import contextmanager, suppress
from functools import partial

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.lab.policy.conftest import MakeGroup, MakeRule
from tests.lab.policy.probes import Connection, address_of, connected
from tests.lab.routing.conftest import Routed, wait_reaches

from plait.intent import Intent
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.errors import LabError
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action, Direction, Protocol
from plait.model.services import ServicePort

STREAM_BYTES = 4 << 20


def counted(lab: Lab) -> Counter[str]:
    """Packets of both hosts by what became of them."""
    total: Counter[str] = Counter()
    for name in lab.hosts:
        total.update({k: v for k, v in lab.host(name).ask("status")["fast_path"].items() if k != "state"})
    return total


def stream(client: Endpoint, server: Endpoint, family: int) -> TcpStream:
    to = address_of(server, family)
    return TcpStream(client.namespace, server.namespace, to, chunk_bytes=1 << 16, interval_s=0.001).start()


def goes_past_the_switch(lab: Lab, host: str, address: str, sending: TcpStream) -> None:
    """Wait until the connection has carried so much without the switch of its host."""

    def past() -> int:
        assert sending.wait_received(1, timeout_s=30)
        ways = lab.host(host).ask("fast_path")["ways"]
        return sum(way["bytes"] for way in ways if way["destination"] == f"{address} 5001")

    wait_until(lambda: past() > STREAM_BYTES, "the connection goes past the switch")


@pytest.mark.parametrize("client_host", ["h1", "h2"])
def test_a_filtered_connection_goes_past_the_switch(
    lab: Lab,
    network: MakeNetwork,
    group: MakeGroup,
    endpoint: MakeEndpoint,
    rule: MakeRule,
    family: int,
    client_host: str,
) -> None:
    of, guarded = network(), group()
    server, client = endpoint(of, "h1", groups=(guarded.id,)), endpoint(of, client_host)
    allowing = rule(guarded, Direction.INGRESS, protocol=Protocol.TCP, ports=(5001, 5001))
    sending = stream(client, server, family)
    goes_past_the_switch(lab, client_host, address_of(server, family), sending)
    counted_by = lab.host("h1").ask("rule_counters")["rules"][allowing.id]
    assert counted_by["bytes"] > STREAM_BYTES / 2, "the host may have a little less by now than its sender"
    past = lab.host("h1").ask("drop_counters", port=server.record.port)["past_switch"]
    assert max(past.values()) > 100
    shown = lab.host(client_host).run(plait_command(), "flows", "--fast", "--port", client.name, "-o", "json")
    ways = {each["destination"]: each for each in json.loads(shown)}
    assert ways[f"{address_of(server, family)} 5001"]["packets"] > 100
    assert sending.stop().whole


def test_a_routed_connection_goes_past_the_switch(lab: Lab, routed: Routed, family: int) -> None:
    router = routed.router()
    one, other = (routed.network(number, router) for number in (1, 2))
    client, server = routed.endpoint(one, "h1"), routed.endpoint(other, "h2")
    wait_reaches(client, address_of(server, family))
    sending = stream(client, server, family)
    goes_past_the_switch(lab, "h1", address_of(server, family), sending)
    assert sending.stop().whole


@pytest.mark.slow
def test_connections_outlive_agent_and_switch(lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint) -> None:
    of = network()
    server, client = endpoint(of, "h1"), endpoint(of, "h2")
    sending = stream(client, server, 4)
    assert sending.wait_received(STREAM_BYTES, timeout_s=60)
    here = lab.host("h1")
    here.kill_agent()
    assert sending.wait_received(STREAM_BYTES, timeout_s=60)
    here.restart_vswitchd()
    here.start_agent()
    lab.wait_ready("h1")

    def goes_past() -> bool:
        before = counted(lab)
        assert sending.wait_received(STREAM_BYTES, timeout_s=60)
        passed = counted(lab) - before
        return passed["sent"] > 10 * passed["slow"]

    wait_until(goes_past, "the connection goes past the switch again")
    assert sending.stop().whole


def opens_past_the_switch(lab: Lab, client: Endpoint, server: Endpoint, family: int) -> bool:
    before = counted(lab)
    with connected(client, server, family) as connection:
        assert connection.carries()
    return not (counted(lab) - before)["slow"]


@pytest.mark.slow
@pytest.mark.parametrize("client_host", ["h1", "h2"])
def test_the_tracker_has_seen_that_a_connection_is_established(
    lab: Lab,
    network: MakeNetwork,
    group: MakeGroup,
    endpoint: MakeEndpoint,
    rule: MakeRule,
    family: int,
    client_host: str,
) -> None:
    """Or else it would forget one that rests for half a minute, and the server could not go on with it."""
    of, guarded = network(), group()
    server = endpoint(of, "h1", groups=(guarded.id,))
    client = endpoint(of, client_host, groups=(guarded.id,))
    rule(guarded, Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80), on=tuple({"h1", client_host}))

    def is_tracked(connection: Connection) -> bool:
        """Whether the trackers of both hosts take the connection for open."""
        port = f"sport={connection.there.getsockname()[1]},"
        known = [
            [
                line
                for line in lab.host(name).switch.appctl("dpctl/dump-conntrack", "-m").splitlines()
                if port in line
            ]
            for name in {"h1", client_host}
        ]
        is_open = "state_orig=ESTABLISHED,state_reply=ESTABLISHED"
        return all(lines and all(is_open in line for line in lines) for lines in known)

    with connected(client, server, family) as connection:
        wait_until(partial(is_tracked, connection), "the tracker knows the first connection")
    wait_until(partial(opens_past_the_switch, lab, client, server, family), "they open past the switch")
    with connected(client, server, family) as connection:
        wait_until(partial(is_tracked, connection), "the tracker knows one that opened past the switch")
        assert connection.carries()


@pytest.mark.slow
@pytest.mark.parametrize("client_host", ["h1", "h2"])
def test_a_stateless_server_answers_only_the_client_ports_that_its_rules_allow(
    lab: Lab,
    network: MakeNetwork,
    group: MakeGroup,
    endpoint: MakeEndpoint,
    rule: MakeRule,
    client_host: str,
) -> None:
    """However many connections from other ports have opened before."""
    of, raw = network(), group(stateful=False)
    server, client = endpoint(of, "h1", groups=(raw.id,)), endpoint(of, client_host)
    rule(raw, Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80))
    rule(raw, Direction.EGRESS, action=Action.DENY, protocol=Protocol.TCP, ports=(20020, 20040))
    with netns.inside(server.namespace, lambda: socket.create_server((server.v4, 80), backlog=50)):
        opened = []
        for port in range(20000, 20040):
            with netns.inside(client.namespace, socket.socket) as asking:
                asking.settimeout(0.4)
                asking.bind((client.v4, port))
                with suppress(TimeoutError):
                    asking.connect((server.v4, 80))
                    opened.append(port)
    assert opened == list(range(20000, 20020))


@pytest.mark.slow
@pytest.mark.parametrize("changed", ["h1", "h2"])
def test_connections_open_at_once_after_changes_of_one_host(
    lab: Lab, network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, rule: MakeRule, changed: str
) -> None:
    """One of the switches knows nothing of a connection then, while all packets pass the other."""
    of, groups = network(), {host: group() for host in lab.hosts}
    server, client = (endpoint(of, host, groups=(groups[host].id,)) for host in ("h1", "h2"))
    rule(groups["h1"], Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80))
    for port in range(1000, 1010):
        for _ in range(3):
            with connected(client, server, 4) as connection:
                assert connection.carries()
                ends = connection.there, connection.here
                assert [retransmitted(end) for end in ends] == [0, 0]
        rule(groups[changed], Direction.INGRESS, protocol=Protocol.UDP, ports=(port, port), on=(changed,))


@pytest.mark.slow
def test_a_server_that_marks_its_packets_is_heard_at_once(
    lab: Lab, network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, rule: MakeRule, family: int
) -> None:
    """As MySQL does once it has accepted a connection, and before it greets."""
    of, guarded = network(), group()
    server, client = (endpoint(of, host, groups=(guarded.id,)) for host in ("h1", "h2"))
    rule(guarded, Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80), on=("h1", "h2"))
    wait_until(
        partial(opens_past_the_switch, lab, client, server, family), "connections open past the switch"
    )
    level, option = (
        (socket.IPPROTO_IP, socket.IP_TOS) if family == 4 else (socket.IPPROTO_IPV6, 67)
    )  # IPV6_TCLASS
    for _ in range(5):
        with connected(client, server, family) as connection:
            connection.here.setsockopt(level, option, 0x08)
            connection.here.send(b"greeting")
            assert connection.there.recv(16) == b"greeting"
            assert retransmitted(connection.here) == 0


def retransmitted(end: socket.socket) -> int:
    """Return how many segments were sent again: tcpi_total_retrans of struct tcp_info."""
    (count,) = struct.unpack_from("=I", end.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 104), 100)
    return int(count)


@pytest.mark.slow
@pytest.mark.parametrize("client_host", ["h1", "h2"])
def test_a_connection_outlives_agents_that_are_killed_as_it_opens(
    lab: Lab,
    network: MakeNetwork,
    group: MakeGroup,
    endpoint: MakeEndpoint,
    rule: MakeRule,
    client_host: str,
) -> None:
    """They could not introduce it to the trackers, and its server is the first to speak again."""
    of, groups = network(), {"server": group(), "client": group()}
    server = endpoint(of, "h1", groups=(groups["server"].id,))
    client = endpoint(of, client_host, groups=(groups["client"].id,))
    rule(groups["server"], Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80))
    wait_until(partial(opens_past_the_switch, lab, client, server, 4), "connections open past the switch")
    hosts = list(lab.hosts.values())
    for host in hosts:
        assert host.agent is not None
        host.agent.id.signal(signal.SIGSTOP)
    before = hosts[0].switch.appctl("dpctl/dump-conntrack").count("dport=80")
    with connected(client, server, 4) as connection:
        assert hosts[0].switch.appctl("dpctl/dump-conntrack").count("dport=80") == before, "it is unknown"
        for host in hosts:
            host.kill_agent(signal.SIGKILL)
            host.start_agent()
        lab.wait_ready(*lab.hosts)
        connection.here.send(b"news")
        connection.there.settimeout(10)
        assert connection.there.recv(16) == b"news"


@contextmanager
def service_for(lab, of, server, client):
    async def offer(intent: Intent) -> str:
        ports = (ServicePort(protocol=Protocol.TCP, number=80, target=80),)
        made = await intent.services.create(ServiceSpec(name=f"of-{server.name}", network=of.id, ports=ports))
        await intent.backends.add(made.id, server.name)
        return next(each.address for each in made.addresses if "." in each.address)

    def connects(address):
        with netns.inside(client.namespace, socket.socket) as asking:
            asking.settimeout(1)
            return asking.connect_ex((address, 80)) == 0

    try:
        address = lab.frontend.run(offer)
        with netns.inside(server.namespace, lambda: socket.create_server((server.v4, 80))):
            wait_until(partial(connects, address), "the client's host has the service")
        wait_until(partial(opens_past_the_switch, lab, client, server, 4), "connections open past the switch")
        yield address
    finally:
        lab.frontend.run(lambda intent: intent.services.delete(f"of-{server.name}", cascade=True))


@pytest.mark.slow
def test_a_service_is_reached_from_a_port_that_asked_its_backend_before(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    """The backend's answers come from the service now, and not as they came past the switch before."""
    of = network()
    server, client = endpoint(of, "h1"), endpoint(of, "h2")
    with (
        service_for(lab, of, server, client) as service,
        netns.inside(server.namespace, lambda: socket.create_server((server.v4, 80))) as listening,
    ):
        for port in range(20000, 20010):
            for address in (server.v4, service):
                with netns.inside(client.namespace, socket.socket) as asking:
                    asking.settimeout(5)
                    asking.bind((client.v4, port))
                    asking.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    asking.connect((address, 80))
                    answering, _ = listening.accept()
                    with answering:
                        assert Connection(asking, answering).carries()
                        assert retransmitted(asking) == 0, f"{address} from port {port}"


@pytest.mark.parametrize("client_host", ["h1", "h2"])
def test_the_tracker_has_seen_that_a_connection_is_closed(lab, network, endpoint, client_host):
    """Or else the next connection from the same port would go to the same backend, which may be gone."""
    of = network()
    server, client = endpoint(of, "h1"), endpoint(of, client_host)
    with (
        service_for(lab, of, server, client) as service,
        netns.inside(server.namespace, lambda: socket.create_server((server.v4, 80))) as listening,
    ):
        for number in range(100):
            with netns.inside(client.namespace, lambda: socket.create_connection((service, 80), 5)) as asking:
                answering, _ = listening.accept()
                assert all(Connection(asking, answering).carries() for _ in range(3))
                first, last = (asking, answering) if number % 2 else (answering, asking)
                first.close()
                assert last.recv(1) == b""
                last.close()

        def is_closed():
            lines = lab.host(client_host).switch.appctl("dpctl/dump-conntrack", "-m").splitlines()
            tracked = " ".join(line for line in lines if f"dst={service}," in line)
            return set(re.findall(r"state_\w+=(\w+)", tracked)) - {"TIME_WAIT"} == {"FIN_WAIT_2"}

        wait_until(is_closed, "both directions of each connection are closed", timeout_s=5)


@pytest.mark.parametrize("client_host", ["h1", "h2"])
def test_a_reused_source_port_does_not_inherit_the_translation(lab, network, endpoint, client_host):
    """The tracker gives the next connection another source port while it remembers the former one."""
    of = network()
    server, client = endpoint(of, "h1"), endpoint(of, client_host)
    with (
        service_for(lab, of, server, client) as service,
        netns.inside(server.namespace, lambda: socket.create_server((server.v4, 80))) as listening,
    ):
        listening.settimeout(5)
        for port in [*range(20_000, 20_100, 10)] * 2:
            with netns.inside(client.namespace, socket.socket) as asking:
                asking.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                asking.settimeout(5)
                asking.bind(("", port))
                asking.connect((service, 80))
                with listening.accept()[0] as answering:
                    assert all(Connection(asking, answering).carries() for _ in range(3))
                    asking.shutdown(socket.SHUT_WR)
                    assert answering.recv(1) == b""
                assert asking.recv(1) == b""


def test_a_backend_s_rule_counts_the_packets_to_its_service(
    lab: Lab, network: MakeNetwork, group: MakeGroup, endpoint: MakeEndpoint, rule: MakeRule
) -> None:
    of, guarded = network(), group()
    server, client = endpoint(of, "h1", groups=(guarded.id,)), endpoint(of, "h1")
    spec = ServiceSpec(name="counted", network=of.id, ports=(ServicePort(Protocol.TCP, 5001, 5002),))
    service = lab.frontend.run(lambda intent: intent.services.create(spec))
    try:
        lab.frontend.run(lambda intent: intent.backends.add(service.id, server.name))
        allowing = rule(guarded, Direction.INGRESS, protocol=Protocol.TCP, ports=(5002, 5002))

        def connect() -> TcpStream | None:
            with suppress(LabError):
                ends = client.namespace, server.namespace, service.ips[0]
                return TcpStream(*ends, behind=(server.v4, 5002), chunk_bytes=1 << 16)
            return None

        sending = wait_until(connect, "the service has its backend").start()
        goes_past_the_switch(lab, "h1", service.ips[0], sending)
        assert lab.host("h1").ask("rule_counters")["rules"][allowing.id]["bytes"] > STREAM_BYTES
        assert sending.stop().whole
    finally:
        lab.frontend.run(lambda intent: intent.services.delete(service.id))

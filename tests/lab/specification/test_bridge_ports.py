"""Published ports: at which of the host's addresses they are open, and for which clients."""

import json
import socket
import struct
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial

import pytest
from tests.lab.specification.connections import Node, answered, connect, publishing, serving
from tests.lab.specification.rows import Row, scenario
from tests.lab.specification.sides import Container, soon

from plait.lab.outside import FAR_V4, FAR_V6
from plait.net.devices import namespaces

WITH_PORTS = {
    "B235": Row([]),
    "B236": Row(80),
    "B237": Row(([], 1), since="28"),
    "B238": Row((80, 80, [])),
    "B239": Row(80, since="27"),
    "B240": Row(FAR_V6, since="27"),
}


def port_of(connection) -> int | None:
    return connection and connection.port


def arrivals_by_mac(node: Node, container) -> int:
    """Send a neighbour's datagram for 127.0.0.1 to the host's MAC, and then one of the host itself.

    Returns how many the container has received when the second one arrives.
    """
    mac = bytes.fromhex(
        json.loads(node.run("ip", "--json", "link", "show", node.device))[0]["address"].replace(":", "")
    )
    route = json.loads(node.at_neighbour("ip", "--json", "route", "get", node.address))[0]
    addresses = socket.inet_aton(route["prefsrc"]) + socket.inet_aton("127.0.0.1")
    header = struct.pack("!BBHIBBH", 0x45, 0, 29, 0, 64, socket.IPPROTO_UDP, 0) + addresses
    checksum = -sum(struct.unpack("!10H", header)) % 0xFFFF
    packet = header[:10] + checksum.to_bytes(2) + addresses + struct.pack("!4H", 4000, 8053, 9, 0) + b"n"
    datagrams = partial(socket.socket, type=socket.SOCK_DGRAM)
    with (
        namespaces.inside(container.namespace, datagrams) as server,
        namespaces.inside(node.neighbour, partial(datagrams, socket.AF_PACKET)) as neighbour,
        namespaces.inside(node.namespace, datagrams) as own,
    ):
        server.bind(("", 53))
        server.settimeout(10)
        neighbour.sendto(packet, (route["dev"], 0x0800, 0, 0, mac))
        connect(node.neighbour, node.address, 8080)  # The frame has passed the host's underlay by now.
        own.sendto(b"h", ("127.0.0.1", 8053))
        return 1 + len(list(iter(partial(server.recv, 1), b"h")))


def observe_ports(side, node: Node):
    side.network("front", "10.61.0.0/24", "fd00:61::/64")
    peer = side.run("peer", "front", host=1)
    with node.second_address() as second:
        fields = publishing(("", 8080, 80), ("127.0.0.1", 8081, 80), (second, 8082, 80))
        fields["ExposedPorts"] |= {"53/udp": {}, "90/tcp": {}}
        fields["HostConfig"]["PortBindings"]["53/udp"] = [{"HostIp": "127.0.0.1", "HostPort": "8053"}]
        web = side.run("web", "front", **fields)
        with serving(web.namespace, 80, 90):
            assert connect(side.far, node.address, 8080).port == 80
            assert connect(peer.namespace, web.address("front"), 90)
            yield "B235", answered(*((client, node.address, 90) for client in (side.far, peer.namespace)))
            yield "B236", port_of(connect(node.namespace, "127.0.0.1", 8081))
            if side.has("B237"):
                outside = ((side.far, address, 8081) for address in (node.address, second, node.address_v6))
                yield "B237", (answered(*outside), arrivals_by_mac(node, web))
            reached = [port_of(connect(client, second, 8082)) for client in (node.namespace, side.far)]
            others = [(client, node.address, 8082) for client in (node.namespace, side.far)]
            yield "B238", (*reached, answered(*others, (node.namespace, "127.0.0.1", 8082)))
            if side.has("B239"):
                connection = connect(side.far, node.address_v6, 8080)
                yield "B239", port_of(connection)
                yield "B240", connection.client


@scenario(**WITH_PORTS)
def test_a_port_is_open_only_where_it_is_published(side):
    yield from observe_ports(side, Node(side))


@scenario(B233=Row((True, 81), plait=(False, 81)))
def test_a_port_without_a_number_gets_a_free_one(side):
    node = Node(side)
    web = side.run("web", side.network("front"), **publishing(("", "", 81)))
    shown = web.inspect()["NetworkSettings"]["Ports"].get("81/tcp")
    if side.is_plait:
        listed = partial(side.lab.frontend.run, lambda intent: intent.published.list())
        assert soon(listed)
        (publication,) = listed()
        number = publication.public_number
    else:
        number = int(shown[0]["HostPort"])
    with serving(web.namespace, 81):
        yield "B233", (bool(shown), port_of(connect(side.far, node.address, number)))


@pytest.fixture
def without_sctp() -> None:
    with suppress(OSError), socket.socket(proto=socket.IPPROTO_SCTP):
        pytest.skip("this kernel has SCTP")


@pytest.mark.usefixtures("without_sctp")
@scenario(B234=Row(True, since="29"))
def test_a_port_of_sctp_is_refused_on_a_host_without_it(side):
    side.network("front")
    bindings = {"PortBindings": {"82/sctp": [{"HostPort": "8082"}]}}
    answer = side.create("signal", "front", ExposedPorts={"82/sctp": {}}, HostConfig=bindings).start()
    yield "B234", answer.status >= 400 and "sctp" in answer.message.lower()


@scenario(B241=Row([], since="27"))
def test_a_link_local_address_has_no_ports_without_dockers_proxy(side):
    """The other rows of ports hold without the proxy, too."""
    node = Node(side)
    with node.dockerd_with("--userland-proxy=false"):
        for id, observed in observe_ports(replace(side, rows=WITH_PORTS), node):
            assert observed == WITH_PORTS[id].expected, id
        link = json.loads(node.at_neighbour("ip", "--json", "route", "get", node.address))[0]["dev"]
        address = f"fe80::{node.prefix.replace('.', ':')}"
        node.run("ip", "address", "add", f"{address}/64", "dev", node.device, "nodad")
        try:
            with serving(Container(side, "web").namespace, 80), serving(node.namespace, 8090):
                assert connect(node.neighbour, f"{address}%{link}", 8090)
                yield "B241", [port for _, port in answered((node.neighbour, f"{address}%{link}", 8080))]
        finally:
            node.run("ip", "address", "del", f"{address}/64", "dev", node.device)
        for other in (
            test_a_port_without_a_number_gets_a_free_one.scenario,
            test_a_port_leads_to_the_network_of_the_ipv4_default_route.scenario,
        ):
            side.clear()
            for id, observed in other.observe(side):
                row = other.rows[id]
                assert observed == (row.plait if side.is_plait and row.is_difference else row.expected), id


@scenario(B278=Row([True] * 5))
def test_a_port_leads_to_the_network_of_the_ipv4_default_route(side):
    node = Node(side)
    side.network("a", "10.61.0.0/24")
    side.network("b", "10.62.0.0/24", "fd00:62::/64")
    side.network("c", "10.63.0.0/24")
    web = side.run("web", {"a": {"GwPriority": 1}, "b": {}}, **publishing(("", 8080, 80)))

    def follows_route() -> bool:
        if side.docker >= (27,):
            assert connect(side.far, node.address_v6, 8080).server == web.address("b", "GlobalIPv6Address")
        sources.append(web.ip("route", "get", FAR_V4)[0]["prefsrc"])
        return connect(side.far, node.address, 8080).server == sources[-1]

    sources: list[str] = []
    with serving(web.namespace, 80):
        steps = [follows_route()]
        for change in (
            partial(web.disconnect, "a"),
            partial(web.connect, "a", GwPriority=1),
            partial(web.connect, "c", GwPriority=2),
            partial(web.disconnect, "c"),
        ):
            change().ok()
            steps.append(follows_route())
    if side.docker >= (29, 5):  # Earlier versions prefer a network with both IP versions.
        assert [source.split(".")[1] for source in sources] == ["61", "62", "61", "63", "61"]
    yield "B278", steps


@scenario(B108=Row(True), B109=Row([]), B110=Row((True, [])))
def test_dockers_chain_for_operators_closes_a_port(side):
    node = Node(side)
    tools = ("iptables", "ip6tables") if side.docker >= (27,) else ("iptables",)
    addresses = (node.address, node.address_v6)[: len(tools)]
    web = side.run(
        "web",
        side.network("front", "10.61.0.0/24", "fd00:61::/64"),
        **publishing(("", 8080, 80), ("", 8081, 81)),
    )

    def closed_ports_that_answer() -> list[tuple[str, int]]:
        with serving(web.namespace, 80, 81):
            assert all(connect(side.far, address, 8081) for address in addresses)
            return answered(*((side.far, address, 8080) for address in addresses))

    def rules() -> list[str]:
        return [node.run(tool, "-w", "-S", "DOCKER-USER") for tool in tools]

    assert len(closed_ports_that_answer()) == len(addresses)
    yield "B108", all("-A FORWARD -j DOCKER-USER" in node.run(tool, "-w", "-S", "FORWARD") for tool in tools)
    with dropping(node, *tools):
        yield "B109", closed_ports_that_answer()
        before = rules()
        node.restart_dockerd("--iptables=false")
        node.restart_dockerd()
        web.start().ok()
        yield "B110", (rules() == before, closed_ports_that_answer())


@scenario(B145=Row([], since="29"))
def test_that_chain_still_closes_a_port_after_a_switch_to_nftables(side):
    node = Node(side)
    policy = node.run("iptables", "-w", "-S", "FORWARD").split()[2]
    with dropping(node, "iptables"), node.dockerd_with("--firewall-backend=nftables"):
        node.run("iptables", "-w", "-P", "FORWARD", "ACCEPT")  # Docker leaves that to the operator.
        web = side.run("web", side.network("front"), **publishing(("", 8080, 80), ("", 8081, 81)))
        with serving(web.namespace, 80, 81):
            assert connect(side.far, node.address, 8081)
            yield "B145", answered((side.far, node.address, 8080))
    node.run("iptables", "-w", "-P", "FORWARD", policy)


@contextmanager
def dropping(node: Node, *tools: str):
    rule = ("DOCKER-USER", "-p", "tcp", "--dport", "80", "-j", "DROP")
    for tool in tools:
        node.run(tool, "-w", "-I", *rule)
    try:
        yield
    finally:
        for tool in tools:
            node.run(tool, "-w", "-D", *rule)

"""The host sees containers as Docker's bridge shows them. Tests with `stage` run on both."""

import os
import re
import select
import socket
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import dns.message
import dns.rcode
import pytest
from tests.lab.host_uplink.conftest import OPTIONS, plait, problems, soon, state
from tests.lab.host_uplink.edge import PRIVATE, Box, Stage, datagram_socket, rules
from tests.lab.host_uplink.judge import HOST_GATEWAY
from tests.lab.host_uplink.servers import ask, is_silent, serving
from tests.lab.host_uplink.test_suggest import recorder
from tests.lab.test_costs import traced
from tests.support.flowwatch import FlowWatch

from plait.agent.host_uplink.machine import CHECK_S
from plait.agent.host_uplink.ports import EXEMPT_FILE
from plait.features.suggest.recording import decoded
from plait.lab import netns
from plait.lab.image import IMAGE
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.networks.host_address import METADATA_V4
from plait.model.routing.host_uplink import GATEWAY, PROXY
from plait.net.devices.namespaces import inside

pytestmark = pytest.mark.slow


CLOSED = [f"-m conntrack --ctstate NEW -d {each} -j DROP" for each in PRIVATE]
"""The core of ufw-docker's defaults."""
PERIODIC = (
    r'"-details", "link", "show"]|"list-id"|"type", "veth"|"-4", "address", "show"|"ss"|-save"|"ruleset"'
    r'|"wg"|"xfrm"|plait-mesh|"neigh", "show"|^\["ip", "-force", "-batch", "-"]$'
)
"""The commands that the self-checks and the mesh repeat by the clock, whatever containers do."""
DUAL = "--ipv6", "--subnet=fd00:77::/64"


def test_rules_in_docker_user_hold_for_a_container_s_address_and_port(stage: Stage) -> None:
    stage.network("web")
    box, host = stage.start("one", "web", "-p8002:8000"), stage.host
    with serving(box.namespace, "one", 8000), serving(stage.far, "far", 7000):
        for closing in (CLOSED, [f"-d {box.address} -j DROP"], ["-p tcp --dport 8000 -j DROP"]):
            assert ask(stage.far, host.address, 8002) == ("one", FAR_V4)
            with rules(host, "DOCKER-USER", *closing):
                assert is_silent(stage.far, host.address, 8002)
                assert ask(host.namespace, "127.0.0.1", 8002)
        with rules(host, "DOCKER-USER", f"-s {box.address} -j DROP"):
            assert is_silent(box.namespace, FAR_V4, 7000)
        assert ask(box.namespace, FAR_V4, 7000) == ("far", host.address)


def test_rules_in_docker_user_hold_for_a_published_service_at_every_host(ours: Stage) -> None:
    ours.network("web")
    h1, h2 = ours.host, ours.other.host
    with rules(h1, "DOCKER-USER", *CLOSED), rules(h2, "DOCKER-USER", *CLOSED):
        labels = "--label=plait.service=shop:80:8000", "--label=plait.publish=8002:80"
        with serving(ours.start("one", "web", *labels).namespace, "one", 8000):
            for host in (h1, h2):
                assert soon(host.namespace, "127.0.0.1", 8002)
                assert is_silent(ours.far, host.address, 8002)
            wait_until(lambda: problems(h1).count("8002/tcp is blocked") == 2, "status has the notices")
            place, rule = re.search("run 'iptables -I DOCKER-USER ([0-9]+) ([^']*)'", problems(h1)).groups()
            h2.run("iptables", "-I", "DOCKER-USER", place, *rule.split())
            try:
                assert soon(ours.far, h2.address, 8002) == ("one", FAR_V4)
            finally:
                h2.run("iptables", "-D", "DOCKER-USER", *rule.split())
            wait_until(lambda: is_silent(ours.far, h2.address, 8002), "the port is blocked again")
            h1.kill_agent()
            (h1.directory / "state" / EXEMPT_FILE).unlink()  # An earlier version has not written it.
            ours.lab.start_agents(**OPTIONS)
            assert soon(ours.far, h1.address, 8002)
            wait_until(lambda: "8002/tcp is open" in problems(h1), "status has the problem")


def test_a_ban_in_docker_user_ends_open_connections(stage: Stage) -> None:
    stage.network("web")
    box, host = stage.start("one", "web", "-p8002:8000"), stage.host
    with ExitStack() as stack:
        pairs = []
        for client, to, server, port in (
            (stage.far, (host.address, 8002), box.namespace, 8000),
            (box.namespace, (FAR_V4, 7000), stage.far, 7000),
        ):
            listener = stack.enter_context(inside(server, partial(socket.create_server, ("", port))))
            own = stack.enter_context(inside(client, partial(socket.create_connection, to, 10)))
            pairs.append((own, stack.enter_context(listener.accept()[0])))
        listing = partial(host.run, "iptables", "--wait", "-S", "FORWARD")
        wait_until(
            lambda: "--ctstate ESTABLISHED" in listing().splitlines()[2], "the shortcut is in its place"
        )
        with rules(host, "DOCKER-USER", f"-s {FAR_V4} -j DROP", f"-d {FAR_V4} -j DROP"):
            ends = [end for pair in pairs for end in pair]
            for end in ends:
                end.send(b"?")
            assert select.select(ends, [], [], 1)[0] == []
        for end in ends:
            end.settimeout(30)
            assert end.recv(1) == b"?"


def test_the_host_is_the_gateway_and_reaches_its_containers(stage: Stage) -> None:
    stage.network("web", *DUAL)
    box, host = stage.start("one", "web", "-p127.0.0.1:8002:80", "-p8003:80/udp"), stage.host
    with serving(box.namespace, "one", 80), serving(host.namespace, "host", 7000):
        assert ask(host.namespace, "127.0.0.1", 8002) == ("one", box.gateway)
        assert ask(box.namespace, HOST_GATEWAY, 7000) == ("host", box.address)
        for address, gateway in ((box.address, box.gateway), (box.address_v6, box.gateway_v6)):
            for datagram in (None, b"?", bytes(4000)):
                assert ask(host.namespace, address, 80, udp=datagram) == ("one", gateway)
                assert ask(box.namespace, gateway, 7000, udp=datagram) == ("host", address)
            for size in ("-s56", "-s3000"):
                host.run("ping", "-c1", "-W10", size, address)
                box.run(f"ping -c1 -W10 {size} {gateway}")
        for far, public in ((FAR_V4, host.address), (FAR_V6, stage.lab.settings.public_v6(host.index))):
            if far == FAR_V6 and not stage.is_plait:
                continue  # Docker 20.10 has no NAT for IPv6.
            assert soon(stage.far, public, 8003, udp=bytes(4000)) == ("one", far)
            with serving(stage.far, "far", 7000):
                assert soon(box.namespace, far, 7000, udp=bytes(4000)) == ("far", public)
    with datagram_socket(host.namespace) as client:
        client.connect((box.address, 81))
        client.send(b"?")
        with pytest.raises(ConnectionRefusedError):
            client.recv(1)


def test_only_the_host_reaches_a_port_that_is_not_published(stage: Stage) -> None:
    for name, options in (("web", DUAL), ("other", ()), ("inner", ("--internal",))):
        stage.network(name, *options)
    stage.engine.docker("network", "create", "--opt=com.docker.network.bridge.name=br-mail", "named")
    boxes = [stage.start(f"in-{name}", name) for name in ("web", "other", "inner", "bridge", "named")]
    host, neighbour = stage.host, stage.lab.settings.fabric
    with ExitStack() as stack:
        for box in boxes:
            route = f"{box.address} via {host.address}"
            netns.ip_batch([f"route add {route}"], namespace=neighbour)
            stack.callback(netns.ip_batch, [f"route del {route}"], namespace=neighbour)
            # One datagram would be too many, even if no answer finds its way back.
            with datagram_socket(box.namespace, 80) as server:
                for client in (neighbour, *(each.namespace for each in boxes if each is not box)):
                    assert is_silent(client, box.address, 80, udp=b"stranger")
                assert is_silent(host.namespace, box.address, 80, udp=b"host")
                assert server.recv(100) == b"host"
            with serving(box.namespace, "box", 80):
                assert ask(host.namespace, box.address, 80)


def test_udp_keeps_its_source_port_and_a_successor_gets_the_peers(stage: Stage) -> None:
    stage.network("web", "--subnet=10.77.0.0/24")
    public = stage.host.address
    with ExitStack() as stack:
        peers = [stack.enter_context(datagram_socket(stage.far)) for _ in range(3)]
        box = stage.start("one", "web", "-p27016:27016/udp", "--ip=10.77.0.100")
        for port in (27016, 5060):
            with datagram_socket(box.namespace, port) as server:
                for peer in peers:
                    server.sendto(b"", (FAR_V4, peer.getsockname()[1]))
                    assert peer.recvfrom(1)[1] == (public, port)
        if not stage.is_plait:
            return  # Docker 20.10 keeps sending these peers to the former address.
        stage.engine.docker("rm", "--force", "one")
        box = stage.start("two", "web", "-p27016:27016/udp", "--ip=10.77.0.101")
        with datagram_socket(box.namespace, 27016) as server:
            peers[0].sendto(b"again", (public, 27016))
            assert server.recv(10) == b"again"


def nested(box: Box, inner: str) -> None:
    """Put a namespace with the MTU 1500 and the address 192.168.9.2 behind a container."""
    box.run(
        f"ip link add inner type veth peer name eth0 netns {inner}",
        "ip address add 192.168.9.1/24 dev inner; ip link set inner up; sysctl -w net.ipv4.ip_forward=1",
    )
    lines = ["address add 192.168.9.2/24 dev eth0", "link set eth0 up", "route add default via 192.168.9.1"]
    netns.ip_batch(lines, namespace=Path(inner).name)


def test_a_nested_container_downloads_from_a_server_that_gets_no_icmp(stage: Stage, container) -> None:
    stage.network("web")
    box, inner, far = stage.start("one", "web"), container(), Box(stage.far)
    nested(box, inner)
    box.run("iptables -t nat -A POSTROUTING -s 192.168.9.2 -j MASQUERADE")
    with ExitStack() as stack:
        far.run("iptables -A INPUT -p icmp -j DROP", "ip route flush cache")
        stack.callback(far.run, "iptables -D INPUT -p icmp -j DROP")
        server = stack.enter_context(inside(stage.far, lambda: socket.create_server(("", 7000))))
        client = stack.enter_context(inside(inner, lambda: socket.create_connection((FAR_V4, 7000), 10)))
        with server.accept()[0] as accepted:
            accepted.sendall(bytes(30_000))
        with client.makefile("rb") as download:
            assert len(download.read()) == 30_000


def test_a_container_with_the_label_routes_without_nat_also_after_a_restart(stage: Stage, container) -> None:
    stage.network("web", is_wide=True)
    stage.start("vpn", "web", *["--label=plait.routes=192.168.9.0/24"] * stage.is_plait)
    neighbour, client = stage.start("db", "web", on=stage.other), container()
    stage.engine.docker("restart", "vpn")
    nested(vpn := stage.box("vpn", "web"), client)
    neighbour.run(f"ip route add 192.168.9.0/24 via {vpn.address}")
    with serving(neighbour.namespace, "db", 80), serving(client, "client", 80):
        assert soon(client, neighbour.address, 80) == ("db", "192.168.9.2")
        assert ask(neighbour.namespace, "192.168.9.2", 80) == ("client", neighbour.address)


def test_datagrams_to_thousands_of_destinations_all_arrive(stage: Stage) -> None:
    stage.network("web")
    box = stage.start("one", "web")
    far, redirect = Box(stage.far), "PREROUTING -t nat -p udp --dport 10000:30000 -j REDIRECT --to 7000"
    with (
        datagram_socket(box.namespace) as client,
        datagram_socket(stage.far, 7000) as server,
        ExitStack() as stack,
    ):
        far.run(f"iptables -A {redirect}")
        stack.callback(far.run, f"iptables -D {redirect}")
        for first in range(10_000, 16_000, 100):
            for port in range(first, first + 100):
                client.sendto(b"?", (FAR_V4, port))
            assert [server.recv(1) for _ in range(100)] == [b"?"] * 100


def test_hundreds_of_queries_wait_for_a_slow_server_together(stage: Stage) -> None:
    stage.network("web")
    box = stage.start("one", "web", *[f"--dns={FAR_V4}"] * (not stage.is_plait))
    with datagram_socket(box.namespace) as client, datagram_socket(stage.far, 53) as server:
        waiting = {}
        for name in (f"n{number}.example." for number in range(400)):
            client.sendto(dns.message.make_query(name, "A").to_wire(), ("127.0.0.11", 53))
            while name not in waiting:
                data, peer = server.recvfrom(512)
                query = dns.message.from_wire(data)
                waiting[str(query.question[0].name).lower()] = (
                    dns.message.make_response(query).to_wire(),
                    peer,
                )
        for number in range(400):
            server.sendto(*waiting[f"n{number}.example."])
            assert dns.message.from_wire(client.recv(512)).rcode() == dns.rcode.NOERROR


def test_a_network_can_be_allowed_the_metadata_service(stage: Stage) -> None:
    """The stand-in is on the lab's own gateway, which has no route out."""
    cloud = Box(stage.lab.settings.fabric)
    assert not cloud.run("ip route show default")
    stage.network("web", ours=["plait.metadata=true"])
    box = stage.start("one", "web")
    with ExitStack() as stack:
        cloud.run(f"ip address add {METADATA_V4} dev lo")
        stack.callback(cloud.run, f"ip address del {METADATA_V4}/32 dev lo")
        stack.enter_context(serving(cloud.namespace, "stand-in", 80))
        assert ask(box.namespace, METADATA_V4, 80) == ("stand-in", stage.host.address)
        if stage.is_plait:
            why = "why", "one", METADATA_V4, "--port=80"
            plait(stage.host, *why)
            plait(stage.host, "host-uplink", "set", "web", "--no-metadata")
            wait_until(lambda: is_silent(box.namespace, METADATA_V4, 80), "it is blocked again")
            plait(stage.host, *why, status=1)


def test_security_groups_decide_between_a_container_and_its_host(ours: Stage) -> None:
    ours.network("web")
    ours.network("inner", "--internal", "--subnet=10.78.0.0/24")
    box, inner, host = ours.start("one", "web", "-p8002:80"), ours.start("db", "inner"), ours.host
    neighbour = ours.start("two", "web")
    why = "why", "one", box.gateway, "--port=7000"
    with serving(box.namespace, "one", 80, 81), serving(host.namespace, "host", 7000):
        assert ask(neighbour.namespace, host.address, 8002) == ("one", box.gateway)
        assert is_silent(inner.namespace, "10.78.0.1", 7000)
        assert "is host 'h1' itself" in plait(host, *why)
        plait(host, "trace", "one", box.gateway, "--tcp=7000")
        plait(host, "trace", "one", FAR_V4, "--tcp=7000")
        plait(host, "group", "create", "edge", "--isolated")
        plait(host, "rule", "add", "edge", "--protocol=tcp", "--port=80", f"--cidr={box.gateway}")
        plait(host, "rule", "add", "edge", "--egress", "--deny")
        plait(host, "group", "member", "add", "edge", "one")
        wait_until(lambda: is_silent(host.namespace, box.address, 81), "the group is in force")
        assert ask(host.namespace, box.address, 80)
        assert ask(host.namespace, "127.0.0.1", 8002)
        wait_until(lambda: is_silent(neighbour.namespace, host.address, 8002), "nobody passes as the host")
        assert is_silent(box.namespace, box.gateway, 7000)
        plait(host, *why, status=1)
        for port, expected in ((80, {f"{box.gateway}/32"}), (81, set())):
            assert set(plait(host, "who", "one", f"--port={port}", "-q").split()) == expected
    plait(host, "group", "member", "remove", "edge", "one")


def test_suggested_rules_keep_the_host_and_a_hairpin_working(ours: Stage, tmp_path: Path) -> None:
    ours.network("web")
    box, other = ours.start("server", "web", "-p8002:80"), ours.start("client", "web")
    host, traffic, suggested = ours.host, tmp_path / "traffic", tmp_path / "rules.yaml"
    used = (other.namespace, host.address, 8002), (host.namespace, box.address, 81)

    def is_recorded() -> bool:
        assert all(ask(*each) for each in used)
        connections = decoded(traffic.read_bytes(), "").connections if traffic.exists() else ()
        return {each.edge.ports[0] for each in connections} == {80, 81, 8002}

    with serving(box.namespace, "server", 80, 81):
        with recorder(host, traffic, suggested) as process:
            wait_until(is_recorded, "all is recorded", timeout_s=60, every_s=1)
            process.terminate()
            assert process.wait(60) == 0
        plait(host, "apply", "-f", str(suggested), "--wait")
        assert [soon(*each).client for each in used] == [PROXY[4], box.gateway]
        assert is_silent(host.namespace, box.address, 80)
    ours.engine.docker("rm", "--force", "server", "client")
    plait(host, "group", "delete", "server", "client")


def test_the_host_connects_from_the_ports_of_health_checks(ours: Stage) -> None:
    ours.network("web")
    box = ours.start("one", "web", "-lplait.service=shop:80", "-lplait.health=tcp", "-p8002:80")
    with serving(box.namespace, "one", 80):
        wait_until(lambda: "0xf000" in ours.host.switch.ofctl("dump-flows", "br-int"), "it is checked")
        for port, to in enumerate(((box.address, 80), ("127.0.0.1", 8002)), 62_000):
            with inside(ours.host.namespace, partial(socket.create_connection, to, 10, ("", port))) as client:
                assert client.recv(100).split() == [b"one", box.gateway.encode()]


def test_one_command_switches_a_cluster_and_status_names_the_rules_until_then(ours: Stage) -> None:
    host = ours.host
    plait(host, "host-uplink", "set", "--no-routed")
    ours.network("web")
    box = ours.start("one", "web", "-p8002:80", "-p8003:81")
    with serving(box.namespace, "one", 80), rules(host, "DOCKER-USER", *CLOSED):
        assert ask(ours.far, host.address, 8002)
        wait_until(lambda: "-d 10.0.0.0/8" in problems(host), "status names the rule", timeout_s=60)
        assert "plait host-uplink set --routed" in problems(host)
        streams = [
            TcpStream(box.namespace, ours.far, FAR_V4).start(),
            TcpStream(ours.far, box.namespace, host.address, port=8003, behind=(box.address, 81)).start(),
        ]
        plait(host, "host-uplink", "set", "--routed")
        wait_until(lambda: is_silent(ours.far, host.address, 8002), "the rule holds")
        wait_until(lambda: "DOCKER-USER" not in problems(host), "no rule misses", timeout_s=60)
        watch = FlowWatch.start(host)
        host.kill_agent()
        ours.lab.start_agents(**OPTIONS)
        wait_until(lambda: state(host) == "ok", "the new agent has the host uplink")
        assert ask(host.namespace, box.address, 80)
        assert watch.stop() == []
        assert [each.stop().whole for each in streams] == [True, True]
    with serving(ours.far, "far", 7000), datagram_socket(box.namespace) as client:

        def is_answered() -> bool:
            client.sendto(token := os.urandom(8), (FAR_V4, 7000))
            while select.select([client], [], [], 0.5)[0]:
                if client.recv(100).endswith(token):
                    return True
            return False

        wait_until(is_answered, "the client is served")
        plait(host, "host-uplink", "set", "web", "--no-routed")
        wait_until(lambda: box.gateway not in host.run("ip", "route"), "the route is gone")
        wait_until(is_answered, "the same client is served by SNAT")


def test_an_overlapping_subnet_stays_translated_and_takes_over_when_it_is_alone(ours: Stage) -> None:
    host, boxes = ours.host, []
    for port, name in enumerate(("first", "second"), 8001):
        ours.network(name, "--subnet=10.77.0.0/24")
        boxes.append(ours.start(name, name, "--ip=10.77.0.100", f"-p{port}:80"))
    with serving(boxes[1].namespace, "second", 80):
        with serving(boxes[0].namespace, "first", 80), serving(ours.far, "far", 7000):
            assert ask(host.namespace, "127.0.0.1", 8001) == ("first", "10.77.0.1")
            assert ask(host.namespace, "127.0.0.1", 8002) == ("second", GATEWAY[4])
            assert ask(boxes[0].namespace, host.address, 8002) == ("second", PROXY[4])
            assert ask(boxes[1].namespace, host.address, 8001) == ("first", PROXY[4])
            assert all(ask(each.namespace, FAR_V4, 7000) for each in boxes)
        assert "second on h1" in plait(host, "host-uplink", "show")
        ours.engine.docker("rm", "--force", "first")
        assert soon(host.namespace, "10.77.0.100", 80).server == "second"
    host.run("ip", "route", "add", "10.77.0.0/24", "dev", "lo")
    wait_until(lambda: "10.77.0.1/" not in host.run("ip", "address"), "the host's own route wins")
    host.run("ip", "route", "del", "10.77.0.0/24", "dev", "lo")


def test_a_second_docker_network_can_ask_for_a_subnet_that_is_routed(ours: Stage) -> None:
    ours.network("web")
    box, named = ours.start("one", "web"), ("--opt=plait.network=web", "--ipam-opt=plait.network=web")
    ours.engine.docker("network", "create", "-dplait", "--ipam-driver=plait", *named, "again")
    assert ours.start("two", "again").gateway == box.gateway


def test_a_container_without_published_ports_makes_the_agent_start_no_process(ours: Stage) -> None:
    host = ours.host
    ours.network("web")
    host.run("iptables-legacy", "-S")  # From now on the agent has to poll this table.

    with traced(host, "execve") as trace:

        def started() -> list[str]:
            commands = re.findall(r'execve\("[^"]*", (\[.*?\])', trace.read_text())
            return [each for each in commands if not re.search(PERIODIC, each)]

        def is_at_rest() -> bool:
            before = started()
            time.sleep(2.5 * CHECK_S)
            return started() == before

        wait_until(is_at_rest, "the agent starts no process", timeout_s=60)
        before = len(started())
        for network in ("web", "bridge"):
            ours.engine.docker("run", "--rm", f"--network={network}", IMAGE, "echo")
        is_at_rest()
        assert started()[before:] == []
        ours.start("one", "web", "-p8002:80")
        assert started()[before:]

"""The host uplink beside the host's other software, through restarts, and after its removal."""

import re
import shlex
import signal
import socket
import struct
from functools import partial
from pathlib import Path

import pytest
from tests.lab.conftest import lab_name
from tests.lab.frontends.test_cni import cni
from tests.lab.host_uplink.conftest import OPTIONS, Servers, plait, problems, soon, state
from tests.lab.host_uplink.servers import ask, is_free, is_silent, serving
from tests.support import power
from tests.support.flowwatch import FlowWatch

from plait.intent.external.publishing import PortNumber
from plait.lab import fabric, netns
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.pinger import Pinger
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.networks.host_address import LINK_LOCAL_V4
from plait.net.host_uplink.ruleset import Ruleset
from plait.net.netfilter import nftables


def works(servers: Servers) -> None:
    """Wait until port 8080 of h1 answers, and its endpoint gets out, with both IP versions."""
    with serving(servers.one.namespace, "one", 80), serving(servers.far, "far", 7000):
        for version, far in ((4, FAR_V4), (6, FAR_V6)):
            address = servers.public(servers.h1, version)
            assert soon(servers.far, address, 8080) == ("one", far)
            assert soon(servers.one.namespace, far, 7000) == ("far", address)


def test_a_restart_of_the_agent_loses_no_packet_and_frees_no_port(servers: Servers) -> None:
    one, h1 = servers.one, servers.h1
    servers.publish(PortNumber(8080, 80), one, host="h1")
    works(servers)
    streams = [
        TcpStream(one.namespace, servers.far, FAR_V4).start(),
        TcpStream(servers.far, one.namespace, h1.address, port=8080, behind=(one.v4, 80)).start(),
        TcpStream(h1.namespace, one.namespace, "::1", port=8080, behind=(one.v6, 80)).start(),
    ]
    ping = Pinger(one.namespace, [FAR_V4, FAR_V6], interval_s=0.01).start()
    watch = FlowWatch.start(h1)
    h1.kill_agent()
    assert not is_free(h1.namespace, 8080)
    works(servers)
    servers.lab.start_agents(**OPTIONS)
    wait_until(lambda: state(h1) == "ok", "the new agent has the host uplink")
    assert ping.wait_answered(50)
    assert ping.stop(wait_s=10).lost == 0
    assert [each.stop().whole for each in streams] == [True] * len(streams)
    assert watch.stop() == []


@pytest.mark.slow
def test_parts_that_other_programs_remove_come_back(servers: Servers) -> None:
    servers.publish(PortNumber(8080, 80), servers.one, host="h1")
    works(servers)
    forwarding = servers.h1.run("sysctl", "-n", "net.ipv4.ip_forward").strip()
    for command in (
        "nft flush table inet plait-host",
        "nft delete table inet plait-host",
        "ip address flush dev plait-host",
        "ip link set plait-host down",
        "sysctl -w net.ipv4.ip_forward=0",
        f"sysctl -w net.ipv4.ip_forward={forwarding}",  # The agent restores only its own, and not Docker's.
        "ip link del plait-host",
    ):
        servers.h1.run(*command.split())
        works(servers)
    (relay,) = servers.lab.journal.relays("h1")
    relay.signal(signal.SIGKILL)
    relay.wait_gone(10)
    wait_until(lambda: any(servers.lab.journal.relays("h1")), "another process holds the ports")
    with serving(servers.one.namespace, "one", 80):
        assert soon(servers.h1.namespace, "::1", 8080).server == "one"
    # Packets left untranslated while the table was away.
    servers.lab.provider.forget_forged()


@pytest.mark.parametrize("iptables", ["iptables-nft", "iptables-legacy"])
def test_a_forward_chain_that_drops_lets_it_pass_behind_docker_user(servers: Servers, iptables) -> None:
    servers.publish(PortNumber(8080, 80), servers.one, host="h1")
    run = partial(servers.h1.run, iptables, "--wait")
    policy = run("-S", "FORWARD").split()[2]
    run("-N", "DOCKER-TEST")
    run("-I", "FORWARD", "-j", "DOCKER-TEST")
    for rule in re.findall(r"-A (FORWARD -[io] plait-host.*)", run("-S", "FORWARD")):
        run("-D", *shlex.split(rule))
    run("-P", "FORWARD", "DROP")
    try:
        works(servers)
        assert run("-S", "FORWARD").count("plait-host -j ACCEPT") == 2
        run("-A", "DOCKER-TEST", "-s", FAR_V4, "-j", "DROP")
        with serving(servers.one.namespace, "one", 80):
            assert is_silent(servers.far, servers.h1.address, 8080)
    finally:
        run("-P", "FORWARD", policy)
        run("-D", "FORWARD", "-j", "DOCKER-TEST")
        run("-F", "DOCKER-TEST")
        run("-X", "DOCKER-TEST")


@pytest.mark.parametrize("ending", ["policy drop;", "policy accept; counter reject;"])
def test_a_ruleset_of_nftables_that_drops_passes_egress_and_status_has_the_rule_for_a_port(
    servers: Servers, ending: str
) -> None:
    h1 = servers.h1
    servers.publish(PortNumber(8080, 80), servers.one, host="h1")
    chain = f"chain forward {{ type filter hook forward priority 0; {ending} }}"
    h1.run("nft", f"table inet firewall {{ {chain}; }}")
    try:
        wait_until(lambda: "closes published port 8080/tcp" in problems(h1), "status names it", timeout_s=60)
        with serving(servers.one.namespace, "one", 80), serving(servers.far, "far", 7000):
            assert soon(servers.one.namespace, FAR_V4, 7000)
            assert is_silent(servers.far, h1.address, 8080)
        h1.run(*re.search("run '(nft [^']*)'", problems(h1))[1].split())
        works(servers)
        wait_until(lambda: "closes published port" not in problems(h1), "the fault ends", timeout_s=60)
    finally:
        h1.run("nft", "delete table inet firewall")


@pytest.mark.slow
def test_a_runtime_publishes_by_cni_without_naming_an_external_network(servers: Servers, container) -> None:
    path, h1 = container(), servers.h1
    mappings = [
        {"hostPort": 8090, "containerPort": 80},
        {"hostPort": 8091, "containerPort": 80, "hostIP": "127.0.0.1"},
    ]
    config = {"network": servers.network, "runtimeConfig": {"portMappings": mappings}}
    with serving(h1.namespace, "host", 8091):
        code, refusal = cni(h1.agent_socket, "ADD", path, **config)
    assert code
    assert "port 8091/tcp at 127.0.0.1 of this host can't be published, because process" in refusal["msg"]
    assert servers.lab.frontend.run(lambda intent: intent.published.list()) == []
    assert not cni(h1.agent_socket, "ADD", path, **config)[0]
    with serving(path, "pod", 80), serving(servers.far, "far", 7000):
        assert ask(servers.far, h1.address, 8090) == ("pod", FAR_V4)
        assert ask(h1.namespace, "127.0.0.1", 8091).server == "pod"
        assert is_silent(servers.far, h1.address, 8091)
        assert ask(path, FAR_V4, 7000) == ("far", h1.address)
    assert not cni(h1.agent_socket, "DEL", path, **config)[0]
    wait_until(lambda: is_free(h1.namespace, 8090), "the port is free again")


@pytest.mark.slow
def test_a_container_starts_although_another_firewall_can_t_be_opened(servers: Servers, container) -> None:
    """As when firewall-cmd is slow during a boot. Docker starts a container only once, then."""
    path, h1 = container(), servers.h1
    mappings = [{"hostPort": 8090, "containerPort": 80}]
    config = {"network": servers.network, "runtimeConfig": {"portMappings": mappings}}
    h1.run("nft", "table inet firewalld { chain routed { type filter hook forward priority 10; }; }")
    try:
        wait_until(lambda: "firewall-cmd" in state(h1), "the agent reports the firewall")
        code, answer = cni(h1.agent_socket, "ADD", path, **config)
        assert not code, answer
        assert "firewall-cmd" in state(h1)
        with serving(path, "pod", 80):
            assert ask(servers.far, h1.address, 8090) == ("pod", FAR_V4)
    finally:
        h1.run("nft", "delete table inet firewalld")
    wait_until(lambda: state(h1) == "ok", "the agent has no problem")
    assert not cni(h1.agent_socket, "DEL", path, **config)[0]
    wait_until(lambda: is_free(h1.namespace, 8090), "the port is free again")


@pytest.mark.slow
def test_queries_that_can_t_reach_the_resolver_go_to_docker_s_next_server(
    servers: Servers, container
) -> None:
    """As from a container on Docker's bridge, and from one in the host's network."""
    h1, bridged = servers.h1, container()
    table, forwarding = nftables.Table("inet dns-test"), h1.run("sysctl", "-n", "net.ipv4.ip_forward").strip()
    h1.run("ip", "link", "add", "bridged", "type", "veth", "peer", "name", "eth0", "netns", bridged)
    for direction in ("-i", "-o"):
        h1.run("iptables", "--wait", "-I", "FORWARD", direction, "bridged", "-j", "ACCEPT")
    try:
        netns.ip_batch(["addr add 172.31.9.1/24 dev bridged", "link set bridged up"], namespace=h1.namespace)
        inside = ["addr add 172.31.9.2/24 dev eth0", "link set eth0 up", "route add default via 172.31.9.1"]
        netns.ip_batch(inside, namespace=Path(bridged).name)
        netns.inside(h1.namespace, partial(table.write, *Ruleset(exits={}, docker_dns=FAR_V4).chains()))
        h1.run("sysctl", "-w", "net.ipv4.ip_forward=1")  # As Docker does.
        h1.run("nft", "add rule inet dns-test snat_leaving ip saddr 172.31.9.2 masquerade")
        with serving(servers.far, "far", 53):
            for client in (bridged, h1.namespace):
                assert soon(client, LINK_LOCAL_V4, 53, udp=b"?").server == "far"
                assert ask(client, LINK_LOCAL_V4, 53).server == "far"
    finally:
        for direction in ("-i", "-o"):
            h1.run("iptables", "--wait", "-D", "FORWARD", direction, "bridged", "-j", "ACCEPT")
        h1.run("ip", "link", "del", "bridged")
        netns.inside(h1.namespace, table.remove)
        h1.run("sysctl", "-w", f"net.ipv4.ip_forward={forwarding}")


def advertise(lab: Lab) -> None:
    """Send a router advertisement from the provider's gateway (RFC 4861, section 4.2)."""

    def send() -> None:
        with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as raw:
            raw.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
            to_all = "ff02::1", 0, 0, socket.if_nametoindex(fabric.BRIDGE)
            raw.sendto(struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 1800, 0, 0), to_all)

    netns.inside(lab.settings.fabric, send)


def snapshot(host: LabHost) -> list[str]:
    """Return the parts of a host that the host uplink changes."""
    commands = (
        "ls /sys/class/net",
        "ip -4 route",
        "nft list ruleset",
        "sysctl net.ipv4.ip_forward",
        "ss -Hltn",
    )
    return [host.run(*each.split()) for each in commands]


def test_a_host_keeps_its_routes_routes_for_no_neighbour_and_is_left_as_it_was() -> None:
    # Not a cluster's configuration, because the test records the host before it has the host uplink.
    with Lab.up(lab_name(), hosts=1, provider=True, encryption=True) as lab:
        lab.start_agents()
        h1, gateway = lab.host("h1"), lab.settings.fabric
        h1.run("ip", "-6", "route", "del", "default")
        wait_until(lambda: advertise(lab) or "proto ra" in h1.run("ip", "-6", "route"), "h1 has a router")
        h1.run(
            "nft",
            "table inet filter { chain forward { type filter hook forward priority 0; policy drop; }; }",
        )
        before = snapshot(h1)

        def plug() -> str:
            path = _namespace(lab)
            plait(h1, "port", "plug", "web-1", "--network", "web", "--netns", path)
            return path

        plait(h1, "network", "create", "web", "--subnet", "10.0.0.0/24", "--subnet", "fd00:10::/64")
        lab.enable_host_uplink()
        web = plug()
        with serving(lab.provider.far, "far", 7000):
            assert is_silent(web, FAR_V4, 7000)
            plait(h1, "host-uplink", "enable", "web")
            assert soon(web, FAR_V4, 7000) == ("far", h1.address)
            assert soon(web, FAR_V6, 7000) == ("far", lab.settings.public_v6(1))
        assert "proto ra" in h1.run("ip", "-6", "route")

        # A neighbour sends packets for a machine behind the host, and the host's firewall allows it.
        behind = _namespace(lab)
        netns.ip_batch(
            [
                f"link add lan type veth peer name lan netns {behind}",
                "addr add 192.0.2.1/24 dev lan",
                "link set lan up",
            ],
            namespace=h1.namespace,
        )
        lines = ["addr add 192.0.2.2/24 dev lan", "link set lan up", "route add default via 192.0.2.1"]
        netns.ip_batch(lines, namespace=behind)
        netns.ip_batch([f"route add 192.0.2.2 via {h1.address}"], namespace=gateway)
        h1.run("nft", "chain inet filter forward { policy accept; }")
        with netns.inside(behind, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as receiver:
            receiver.bind(("", 7000))
            receiver.settimeout(10)
            assert is_silent(gateway, "192.0.2.2", 7000, udp=b"neighbour")
            assert is_silent(h1.namespace, "192.0.2.2", 7000, udp=b"host")
            assert receiver.recv(100) == b"host"
        h1.run("nft", "chain inet filter forward { policy drop; }")
        h1.run("ip", "link", "del", "lan")

        plait(h1, "publish", "web-1", "8080:80")
        assert "1 published port (8080/tcp)" in plait(h1, "host-uplink", "disable", status=1)
        plait(h1, "port", "unplug", "web-1")
        plait(h1, "host-uplink", "disable")
        wait_until(lambda: snapshot(h1) == before, "the host is as it was")
        assert plait(h1, "audit")


def test_a_rebooted_host_has_its_published_ports_again() -> None:
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab:
        lab.start_agents()
        lab.network("web", "10.0.0.0/24")
        h1 = lab.host("h1")
        plait(h1, "host-uplink", "enable", "web")
        web = _namespace(lab)
        plait(lab.host("h2"), "port", "plug", "web-1", "--network", "web", "--netns", web)
        plait(h1, "publish", "web-1", "80")
        with serving(web, "web", 80):
            assert soon(lab.provider.far, h1.address, 80) == ("web", FAR_V4)
            power.cut(lab, "h1")
            power.restore(lab, "h1")
            lab.start_agents()
            assert soon(lab.provider.far, h1.address, 80) == ("web", FAR_V4)


def _namespace(lab: Lab) -> str:
    name = lab.settings.namespace(f"n{len(lab.journal.namespaces())}")
    lab.journal.namespace(name)
    netns.ip_batch([f"netns add {name}"])
    netns.ip_batch(["link set lo up"], namespace=name)
    return name

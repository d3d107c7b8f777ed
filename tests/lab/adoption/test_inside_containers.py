"""VPN clients, DNS filters and bound sockets. This machine's programs run in the containers' namespaces."""

import os
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import dns.message
import pytest
from tests.lab.adoption.server import Server
from tests.lab.container_names.conftest import Stub
from tests.lab.docker.dns_server import OWN_ANSWER, OWN_NAMES
from tests.lab.host_uplink.servers import ask, serving

from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.net.containers.dns_redirect import DOCKER
from plait.net.devices import namespaces

SLEEP = "sleep", "3000"
SERVER, CLIENT, TUNNEL_PORT = "10.8.0.1", "10.8.0.2", 1194


def entering(namespace) -> tuple[str, ...]:
    return "nsenter", f"--net={namespaces.NAMED / namespace}", "sh", "-ec"


def sh(namespace, commands: str) -> str:
    return namespaces.output(*entering(namespace), commands)


@contextmanager
def running(namespace, command: str):
    with subprocess.Popen([*entering(namespace), f"exec timeout 900 {command}"]) as process:
        try:
            yield
        finally:
            process.terminate()


@pytest.fixture
def vpn(h1: Server):
    """A container with a sidecar. Only the tunnel's packets may leave it for the outside."""
    h1.network("web")
    h1.run("vpn", "web", "--cap-add=NET_ADMIN", command=SLEEP)
    h1.run("sidecar", "container:vpn", command=SLEEP)
    with serving(h1.lab.provider.far, "far", 7000):
        yield Stub(h1.engine, "sidecar")


@contextmanager
def without_leaks(h1: Server, vpn: Stub, address: str):
    """The sidecar keeps sending to an address, and reaches it through the tunnel before and afterwards."""

    def is_tunnelled() -> bool:
        return ask(vpn.namespace, address, 7000, patience_s=1) == ("far", CLIENT)

    wait_until(is_tunnelled, "the tunnel is up", timeout_s=60)
    rules = f"udp dport {TUNNEL_PORT} accept; ip daddr {address} counter"
    hook = "type filter hook prerouting priority -400"
    h1.engine.host.run("nft", f"table ip leaks {{ chain sent {{ {hook}; {rules}; }}; }}")
    try:
        with running(vpn.namespace, f"ping -q -i 0.02 -c 30000 {address}"):
            yield
            wait_until(is_tunnelled, "the tunnel is still up", timeout_s=60)
        assert "packets 0 " in h1.engine.host.run("nft", "list table ip leaks")
    finally:
        h1.engine.host.run("nft", "delete table ip leaks")


@pytest.mark.slow
def test_openvpn_is_refused_until_it_is_stopped(h1: Server, vpn: Stub, tmp_path):
    namespaces.run("openvpn", "--genkey", "secret", str(tmp_path / "key"))
    openvpn = f"openvpn --dev tun --secret {tmp_path}/key --cipher AES-256-CBC --ping 1 --ifconfig"
    with (
        running(h1.lab.provider.far, f"{openvpn} {SERVER} {CLIENT} --local {FAR_V4}"),
        running(vpn.namespace, f"{openvpn} {CLIENT} {SERVER} --remote {FAR_V4} --redirect-gateway def1"),
        without_leaks(h1, vpn, SERVER),
    ):
        networks = h1.networks()
        assert "stop 'vpn' and 'sidecar'" in (output := h1.adopt("web", status=1))
        assert ("--accept" in output, h1.networks()) == (False, networks)
    h1.docker("stop", "vpn", "sidecar")
    h1.adopt("web")
    h1.docker("start", "vpn", "sidecar")
    vpn = Stub(h1.engine, "sidecar")
    with (
        running(h1.lab.provider.far, f"{openvpn} {SERVER} {CLIENT} --local {FAR_V4}"),
        running(vpn.namespace, f"{openvpn} {CLIENT} {SERVER} --remote {FAR_V4} --redirect-gateway def1"),
        without_leaks(h1, vpn, SERVER),
    ):
        assert "stop 'vpn' and 'sidecar'" in h1.adopt("--undo", "web", status=1)


@pytest.mark.slow
def test_wireguard_keeps_its_tunnel_and_leaks_nothing(h1: Server, vpn: Stub, tmp_path):
    far, server, client = h1.lab.provider.far, f"ws{os.getpid()}", f"wc{os.getpid()}"
    with ExitStack() as stack:
        for namespace, device, address in ((far, server, SERVER), (vpn.namespace, client, CLIENT)):
            stack.enter_context(running(namespace, f"wireguard-go -f {device}"))
            wait_until(lambda device=device: os.path.exists(f"/run/wireguard/{device}.sock"), "it runs")
            key = tmp_path / device
            sh(namespace, f"wg genkey >{key}; wg set {device} private-key {key} listen-port {TUNNEL_PORT}")
            sh(namespace, f"ip address add {address}/24 dev {device}; ip link set {device} up")
        sh(far, f"wg set {server} peer $(wg pubkey <{tmp_path / client}) allowed-ips {CLIENT}")
        peer = f"peer $(wg pubkey <{tmp_path / server}) endpoint {FAR_V4}:{TUNNEL_PORT} allowed-ips 0.0.0.0/0"
        # The routes of wg-quick.
        sh(vpn.namespace, f"wg set {client} fwmark 7 {peer}; ip route add default dev {client} table 7")
        sh(vpn.namespace, "ip rule add not fwmark 7 table 7; ip rule add table main suppress_prefixlength 0")
        for options in ((), ("--undo",)):
            with without_leaks(h1, vpn, FAR_V4):
                assert "warning" not in h1.adopt("web", *options)


@pytest.mark.slow
def test_routes_bound_sockets_and_groups_are_read_from_the_namespace(h1: Server, vpn: Stub):
    with namespaces.inside(vpn.namespace, lambda: socket.socket(type=socket.SOCK_DGRAM)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
        server.bind(("", 67))
        server.setsockopt(
            socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton("239.1.1.1") + bytes(4)
        )
        sh(vpn.namespace, "ip route add default dev eth0 table 200; ip address add 192.0.2.9/32 dev eth0")
        sh(vpn.namespace, "tc qdisc add dev eth0 ingress")
        output = h1.adopt("web", status=1)
    for text in (
        "%eth0:67",
        "239.1.1.1",
        "restart 'vpn' and 'sidecar'",
        "table 200",
        "192.0.2.9",
        "3 obstacles",
    ):
        assert text in output


def test_a_sidecars_dns_filter_gets_the_queries_and_may_ask_dockers_resolver(h1: Server):
    def opened(kind: int) -> socket.socket:
        made = stack.enter_context(namespaces.inside(app.namespace, lambda: socket.socket(type=kind)))
        made.settimeout(20)
        made.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, 1)
        return made

    def filtered(query: bytes, kind: int) -> bytes:
        (upstream := opened(kind)).connect(DOCKER)
        upstream.send(query)
        return upstream.recv(512).replace(socket.inet_aton(OWN_ANSWER), bytes(4))

    def is_filtered() -> bool:
        answer = pool.submit(app, OWN_NAMES[0])
        query, client = udp.recvfrom(512)
        udp.sendto(filtered(query, socket.SOCK_DGRAM), client)
        by_tcp = pool.submit(app, OWN_NAMES[0], "A", socket.SOCK_STREAM)
        with tcp.accept()[0] as connection:
            # The lab's server has no TCP. Docker's own answers are known by their TTL.
            own = filtered(
                dns.message.make_query("app", "A").to_wire(prepend_length=True), socket.SOCK_STREAM
            )
            assert dns.message.from_wire(own[2:]).answer[0].ttl == 600
            empty = dns.message.make_response(dns.message.from_wire(connection.recv(512)[2:]))
            connection.send(empty.to_wire(prepend_length=True))
        return (answer.result(), by_tcp.result()) == ({"0.0.0.0"}, {"NOERROR"})

    h1.network("web")
    h1.run("app", "web")
    h1.run("filter", "container:app", "--cap-add=NET_ADMIN", command=SLEEP)
    app = Stub(h1.engine, "app")
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        udp, tcp = opened(socket.SOCK_DGRAM), opened(socket.SOCK_STREAM)
        for name, server in (("udp", udp), ("tcp", tcp)):
            server.bind(("127.0.0.1", 5353))
            rule = f"! -d {FAR_V4} -p {name} --dport 53 -m mark ! --mark 1 -j REDIRECT --to-ports 5353"
            sh(app.namespace, f"iptables -t nat -I OUTPUT {rule}")
        tcp.listen()
        assert is_filtered()
        h1.adopt("web")
        wait_until(app.tables, "Plait answers first")
        app.waits_for("app.h1.plait.internal", h1.address("app", "web"))
        assert is_filtered()

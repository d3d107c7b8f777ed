"""DNS without NAT on the real kernel, with Docker's rules as each of its firewall back ends writes them."""

import ctypes
import errno
import select
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from unittest.mock import patch

import pytest
from tests.support.conntrack import entries, is_tracking, tracks_anyway
from tests.support.privileges import privileged

from plait.net.containers import dns_stateless, docker_nat, nft
from plait.net.containers.dns_redirect import DOCKER, RELAY, Guard, GuardRules, redirect
from plait.net.devices import namespaces

pytestmark = [privileged, pytest.mark.ci]
UDP, TCP = KINDS = socket.SOCK_DGRAM, socket.SOCK_STREAM
SO_NO_CHECK = 11
QUERY = bytes(12) + b"\x07example\x03com\0\0\x01\0\x01"
_IPTABLES = """*nat
:DOCKER_OUTPUT -
:DOCKER_POSTROUTING -
-I OUTPUT -d 127.0.0.11 -j DOCKER_OUTPUT
-I POSTROUTING -d 127.0.0.11 -j DOCKER_POSTROUTING
-I DOCKER_OUTPUT -d 127.0.0.11 -p udp --dport 53 -j DNAT --to-destination 127.0.0.11:{0}
-I DOCKER_POSTROUTING -s 127.0.0.11 -p udp --sport {0} -j SNAT --to-source :53
-I DOCKER_OUTPUT -d 127.0.0.11 -p tcp --dport 53 -j DNAT --to-destination 127.0.0.11:{1}
-I DOCKER_POSTROUTING -s 127.0.0.11 -p tcp --sport {1} -j SNAT --to-source :53
COMMIT
"""
_NFTABLES = """table ip docker-dns {{
chain dns-dnat {{ type nat hook output priority -100
    ip daddr 127.0.0.11 udp dport 53 counter dnat to 127.0.0.11:{0}
    ip daddr 127.0.0.11 tcp dport 53 counter dnat to 127.0.0.11:{1}
}}
chain dns-snat {{ type nat hook postrouting priority srcnat
    ip saddr 127.0.0.11 udp sport {0} counter snat to :53
    ip saddr 127.0.0.11 tcp sport {1} counter snat to :53
}}
}}
"""
BACK_ENDS = {
    "iptables": (("iptables-nft-restore",), _IPTABLES),
    "nftables": (("nft", "-f", "-"), _NFTABLES),
    "legacy": (("iptables-legacy-restore",), _IPTABLES),
}
each_back_end = pytest.mark.parametrize("back_end", ["iptables", "nftables"])


def run(line: str) -> str:
    return namespaces.output(*line.split())


class Sandbox:
    """This thread's namespace, with Docker's servers and Plait's. The test answers in their place."""

    def __init__(self, stack: ExitStack, back_end: str) -> None:
        self.stack, self._back_end = stack, back_end
        self.servers: dict[str, tuple[socket.socket, socket.socket]] = {}
        self.start_resolver()
        self.start_docker()

    def start_resolver(self) -> None:
        self.made = self.stack.enter_context(closing(redirect()))
        self.servers["plait"] = self.made.udp, self.made.tcp

    def end(self, name: str) -> None:
        for opened in self.servers.pop(name):
            opened.close()
        if name == "plait":
            self.made.close()

    def listen(self, name: str, address: str, ports: tuple[int, int]) -> None:
        udp, tcp = self.servers[name] = self.socket(UDP), self.socket(TCP)
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        for opened, port in zip((udp, tcp), ports, strict=True):
            opened.bind((address, port))
        tcp.listen()

    def start_docker(self, ports: tuple[int, int] = (4001, 4002)) -> None:
        self.listen("docker", DOCKER[0], ports)
        command, rules = BACK_ENDS[self._back_end]
        namespaces.run(*command, lines=rules.format(*ports))

    def replace_nat(self) -> None:
        dns_stateless.replace_nat(self.made.owner, self.made.ports)
        nft.connect().close()  # This waits until the kernel has released the deleted rules.

    def socket(self, kind: int) -> socket.socket:
        (opened := self.stack.enter_context(socket.socket(type=kind))).settimeout(5)
        return opened

    def ask(self, kind: int, source: str = "127.0.0.1") -> Callable[[], str]:
        """Send a query. The result sends the response, and returns the name of the server that got it."""
        (client := self.socket(kind)).bind((source, 0))
        client.connect(DOCKER)
        client.send(QUERY)
        named = {pair[KINDS.index(kind)]: name for name, pair in self.servers.items()}
        (server,), _, _ = select.select(list(named), [], [], 5)
        name = named[server]
        if kind == TCP:
            (server := self.stack.enter_context(server.accept()[0])).settimeout(5)
        _, peer = server.recvfrom(99)

        def respond() -> str:
            if kind == TCP:
                client.send(QUERY)
                assert server.recv(99) == QUERY
            server.sendto(name.encode(), peer or server.getpeername())
            return client.recv(99).decode()

        return respond

    def answering(self, *, relayed: bool = False) -> set[str]:
        sources = (RELAY, DOCKER[0]) if relayed else ("127.0.0.1",) * 2
        return {self.ask(kind, source)() for kind, source in zip(KINDS, sources, strict=True)}


@pytest.fixture
def back_end() -> str:
    return "iptables"


@pytest.fixture
def sandbox(back_end: str) -> Iterator[Sandbox]:
    with open("/proc/thread-self/ns/net", "rb") as home, ExitStack() as stack:
        assert ctypes.CDLL(None).unshare(namespaces.CLONE_NEWNET) == 0
        stack.callback(namespaces.enter, f"/proc/self/fd/{home.fileno()}")
        yield Sandbox(stack, back_end)


@each_back_end
def test_the_tracker_ends_and_each_query_keeps_its_server(sandbox: Sandbox) -> None:
    assert is_tracking()
    sandbox.replace_nat()
    sandbox.listen("own", "0.0.0.0", (53, 53))
    assert (sandbox.answering(), sandbox.answering(relayed=True)) == ({"plait"}, {"docker"})
    with socket.create_connection(sandbox.made.tcp.getsockname(), 5, (RELAY, 0)):
        sandbox.made.tcp.accept()[0].close()
    assert (is_tracking(), entries() > 0) == (tracks_anyway(),) * 2
    sandbox.end("plait")
    assert sandbox.answering() == {"docker"}


def test_no_query_is_lost_while_the_tracker_outlasts_the_nat(sandbox: Sandbox) -> None:
    run("nft add table ip plait-dns-linger")
    run("nft add chain ip plait-dns-linger c { type nat hook input priority 0 ; }")
    run("nft add rule ip plait-dns-linger c ip saddr 192.0.2.1 snat to 192.0.2.2")
    asked = [sandbox.ask(kind, source) for source in ("127.0.0.1", RELAY) for kind in KINDS]
    sandbox.replace_nat()
    assert is_tracking()
    assert "DNAT" not in run("iptables-nft-save")
    assert [respond() for respond in asked] == ["plait", "plait", "docker", "docker"]


def test_the_next_resolver_begins_with_nat_as_the_last_release_does(sandbox: Sandbox) -> None:
    sandbox.replace_nat()
    sandbox.end("plait")
    sandbox.start_resolver()
    assert (sandbox.answering(), sandbox.answering(relayed=True)) == ({"plait"}, {"docker"})
    assert is_tracking()
    sandbox.replace_nat()
    assert (sandbox.answering(), is_tracking()) == ({"plait"}, tracks_anyway())
    generation = nft.generation()
    sandbox.replace_nat()
    assert nft.generation() == generation


@each_back_end
@pytest.mark.parametrize("ports", [(4001, 4002), (4003, 4004)])
def test_a_restored_docker_answers_with_no_help(sandbox: Sandbox, ports: tuple[int, int]) -> None:
    sandbox.replace_nat()
    sandbox.end("docker")
    (relay := sandbox.socket(UDP)).bind((RELAY, 5300))
    relay.connect(DOCKER)
    relay.send(QUERY)
    with pytest.raises(ConnectionRefusedError):
        relay.recv(99)
    sandbox.start_docker(ports)
    assert (sandbox.answering(), sandbox.answering(relayed=True)) == ({"plait"}, {"docker"})
    sandbox.replace_nat()
    assert (sandbox.answering(relayed=True), is_tracking()) == ({"docker"}, tracks_anyway())


def test_a_late_filter_sees_whole_connections_with_their_final_ports(sandbox: Sandbox) -> None:
    sandbox.replace_nat()
    for protocol in ("udp", "tcp"):
        run(f"iptables-nft -A OUTPUT -p {protocol} --dport 53 -j DROP")
    for chain in ("INPUT", "OUTPUT"):
        run(f"iptables-nft -A {chain} -m conntrack --ctstate ESTABLISHED -j ACCEPT")
        run(f"iptables-nft -A {chain} -m conntrack --ctstate NEW -d 127.0.0.11 -j ACCEPT")
        run(f"iptables-nft -P {chain} DROP")
    assert (sandbox.answering(), sandbox.answering(relayed=True)) == ({"plait"}, {"docker"})
    sandbox.end("plait")
    assert sandbox.answering() == {"docker"}


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize(("verb", "relayed_to"), [("-I", "filter"), ("-A", "docker")])
def test_a_late_nat_gets_the_same_queries_as_beside_dockers(sandbox, is_replaced, verb, relayed_to) -> None:
    if is_replaced:
        sandbox.replace_nat()
    sandbox.listen("filter", "127.0.0.1", (5353, 5353))
    for protocol in ("udp", "tcp"):
        rule = f"OUTPUT ! -s 127.0.0.2 -p {protocol} --dport 53 -j REDIRECT --to-ports 5353"
        run(f"iptables-nft -t nat {verb} {rule}")
    assert sandbox.answering() == {"plait"}
    for kind, relay in zip(KINDS, (RELAY, DOCKER[0]), strict=True):
        assert sandbox.ask(kind, relay)() == relayed_to
        # The filter asks in turn, and must not get its own query again.
        assert sandbox.ask(kind, "127.0.0.2")() == ("docker" if relayed_to == "filter" else "plait")


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_filter_behind_a_masquerade_does_not_get_its_own_query(sandbox: Sandbox, is_replaced: bool) -> None:
    if is_replaced:
        sandbox.replace_nat()
    run("ip address add 192.0.2.1/32 dev lo")
    sandbox.listen("filter", "192.0.2.1", (5353, 5353))
    run("iptables-nft -t nat -A POSTROUTING -d 192.0.2.1 -j MASQUERADE")
    for protocol, kind, relay in zip(("udp", "tcp"), KINDS, (RELAY, DOCKER[0]), strict=True):
        run(f"iptables-nft -t nat -I OUTPUT -s {relay} -p {protocol} --dport 53 -j DNAT --to 192.0.2.1:5353")
        assert (sandbox.ask(kind, relay)(), sandbox.ask(kind)()) == ("filter", "docker")


def test_the_response_of_a_server_at_the_relays_address_diverts_no_question(sandbox: Sandbox) -> None:
    sandbox.replace_nat()
    (server := sandbox.socket(UDP)).bind((RELAY, 53))
    (client := sandbox.socket(UDP)).sendto(QUERY, (RELAY, 53))
    server.sendto(*server.recvfrom(99))
    assert (client.recv(99), sandbox.answering()) == (QUERY, {"plait"})


@pytest.mark.parametrize("has_checksum", [False, True])
@pytest.mark.parametrize("mtu_bytes", [1280, 65536])
def test_large_datagrams_arrive_whole(sandbox: Sandbox, mtu_bytes: int, has_checksum: bool) -> None:
    def send(sender: socket.socket, peer: tuple[str, int]) -> None:
        sender.setsockopt(socket.SOL_SOCKET, SO_NO_CHECK, not has_checksum)
        sender.sendto(data[:7], socket.MSG_MORE, peer)  # The kernel then computes a checksum also on `lo`.
        sender.sendto(data[7:], peer)

    sandbox.replace_nat()
    run(f"ip link set lo mtu {mtu_bytes}")
    data = QUERY + b"\0\x35" * 30_000
    for source, name in (("127.0.0.1", "plait"), (RELAY, "docker")):
        (client := sandbox.socket(UDP)).bind((source, 0))
        (server := sandbox.servers[name][0]).settimeout(5)
        send(client, DOCKER)
        received, peer = server.recvfrom(len(data))
        send(server, peer)
        assert (received, client.recvfrom(len(data))) == (data, (data, DOCKER))


def test_a_guard_still_keeps_queries_from_docker(sandbox: Sandbox) -> None:
    sandbox.stack.enter_context((guard := Guard()).owner)
    guard.set(GuardRules(sandbox.made.ports, frozenset()))
    sandbox.replace_nat()
    assert (sandbox.answering(), is_tracking()) == ({"plait"}, tracks_anyway())
    sandbox.end("plait")
    sandbox.socket(UDP).sendto(QUERY, DOCKER)
    assert not select.select([sandbox.servers["docker"][0]], [], [], 0.1)[0]


@pytest.mark.parametrize(
    ("back_end", "line"),
    [
        ("legacy", "true"),
        ("iptables", "iptables-legacy -A INPUT -j ACCEPT"),
        ("iptables", "iptables-nft -A INPUT -j ACCEPT"),
        ("iptables", "iptables-nft -t nat -F"),
        ("iptables", "iptables-nft -t nat -D DOCKER_POSTROUTING 1"),
        ("iptables", "iptables-nft -t nat -R OUTPUT 1 ! -d 127.0.0.11 -j DOCKER_OUTPUT"),
        ("iptables", "iptables-nft -t nat -R OUTPUT 1 -d 127.0.0.11 -m owner --uid-owner 7 -j DOCKER_OUTPUT"),
        ("nftables", "nft flush chain ip docker-dns dns-snat"),
    ],
)
def test_other_rules_than_dockers_stay_as_they_are(sandbox: Sandbox, line: str) -> None:
    run(line)
    generation = nft.generation()
    sandbox.replace_nat()
    assert nft.generation() == generation


def test_rules_that_change_meanwhile_stay_as_they_are(sandbox: Sandbox) -> None:
    generation = nft.generation()
    run("nft add table ip late")
    before = docker_nat.read()
    refusal = pytest.raises(OSError, match=f"Errno {errno.ERESTART}")
    with patch.object(nft, "generation", return_value=generation), refusal:
        sandbox.replace_nat()
    assert docker_nat.read() == before


def test_a_refusal_changes_nothing(sandbox: Sandbox) -> None:
    before = docker_nat.read()
    with nft.connect() as stranger, pytest.raises(PermissionError):
        dns_stateless.replace_nat(stranger, sandbox.made.ports)
    assert docker_nat.read() == before
    assert (sandbox.answering(), sandbox.answering(relayed=True)) == ({"plait"}, {"docker"})


def test_an_interrupted_change_is_finished_later(sandbox: Sandbox) -> None:
    with patch.object(dns_stateless, "ask", side_effect=SystemExit), pytest.raises(SystemExit):
        sandbox.replace_nat()
    assert (sandbox.answering(), sandbox.answering(relayed=True)) == ({"plait"}, {"docker"})
    assert "interim" in run("nft list ruleset")
    sandbox.replace_nat()
    assert "interim" not in run("nft list ruleset")


def test_a_sidecar_can_save_and_restore_the_table_without_an_owner(sandbox: Sandbox) -> None:
    sandbox.replace_nat()
    sandbox.end("plait")
    namespaces.run("nft", "-f", "-", lines="flush ruleset\n" + run("nft list ruleset"))
    assert sandbox.answering() == {"docker"}

"""Which containers lose their NAT for DNS."""

import asyncio
import errno
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from unittest.mock import Mock

import msgspec
import pytest

from plait.agent.engine import Engine
from plait.features.dns.resolver.sandboxes import Origin
from plait.features.dns.sandbox_servers import Intercepted
from plait.features.dns.untracking import Untracking, is_ordinary
from plait.model.engines.container_dns import ContainerDns, Upstream
from plait.model.view.records import Change
from plait.net.containers import dns_stateless, docker_nat, nft
from plait.net.containers.docker_nat import Rule
from plait.net.firewall import legacy

ADDRESS, DNS, UDP, TCP = b"\x7f\0\0\x0b", b"\0\x35", b"\x11", b"\x06"


def rule(chain: str, *terms: bytes, table: bytes = b"nat\0") -> Rule:
    return Rule(nft.Table(table), f"{chain}\0".encode(), tuple(sorted(terms)))


TO_DOCKER = rule("queries", table=b"plait-dns-docker\0")
JUMPS = [rule(chain, ADDRESS, f"DOCKER_{chain}\0".encode()) for chain in ("OUTPUT", "POSTROUTING")]
DOCKERS = [
    *JUMPS,
    rule("DOCKER_OUTPUT", ADDRESS, UDP, DNS, b"DNAT\0", ADDRESS, b"\x90\x01"),
    rule("DOCKER_OUTPUT", ADDRESS, TCP, DNS, b"DNAT\0", ADDRESS, b"\x90\x02"),
    rule("DOCKER_POSTROUTING", ADDRESS, UDP, b"\x90\x01", b"SNAT\0", DNS),
    rule("DOCKER_POSTROUTING", ADDRESS, TCP, b"\x90\x02", b"SNAT\0", DNS),
]


@pytest.mark.parametrize(("admins", "expected"), [((), False), ((False,), True), ((False, True), False)])
def test_a_sandbox_is_ordinary_when_it_is_inspected_and_has_no_net_admin(admins, expected) -> None:
    records = (ContainerDns(str(at), "path", (), has_net_admin=has) for at, has in enumerate(admins))
    (engine := Engine("h1")).change(Change(ContainerDns, record.id, record) for record in records)
    assert is_ordinary(engine.view, "path") == expected


def test_dockers_rules_yield_its_ports() -> None:
    assert docker_nat.ports_in(DOCKERS) == docker_nat.ports_in(DOCKERS[::-1]) == (0x9001, 0x9002)


@pytest.mark.parametrize("at", range(len(DOCKERS)))
def test_a_missing_repeated_or_changed_rule_is_not_dockers(at: int) -> None:
    one, others = DOCKERS[at], DOCKERS[:at] + DOCKERS[at + 1 :]
    changed = one._replace(terms=(*one.terms, b"match")), one._replace(table=nft.Table(b"other\0"))
    for instead in ([], [one, one], *([each] for each in changed)):
        assert docker_nat.ports_in(others + instead) is None


def test_a_further_rule_keeps_the_nat() -> None:
    left, further = [*JUMPS, rule("DOCKER_OUTPUT", b"\0\0\0\x01")], rule("INPUT", b"ct", table=b"filter\0")
    assert docker_nat.ports_in([*DOCKERS, further]) is None
    cases = left, [], [*left, further], DOCKERS
    assert [*map(docker_nat.is_removed, cases)] == [True, True, False, False]


@pytest.mark.parametrize(
    ("rules", "has_legacy", "is_replaced"),
    [
        (DOCKERS, False, True),
        (DOCKERS, True, False),
        (DOCKERS[1:], False, False),
        ([], False, False),
        ([TO_DOCKER], False, True),
        ([TO_DOCKER, rule("INPUT", b"ct", table=b"filter\0")], False, False),
    ],
)
def test_only_dockers_rules_in_nftables_are_replaced(monkeypatch, rules, has_legacy, is_replaced) -> None:
    monkeypatch.setattr(nft, "generation", lambda: b"7")
    monkeypatch.setattr(nft, "commit", commit := Mock())
    monkeypatch.setattr(dns_stateless, "ask", lambda *_: ())
    monkeypatch.setattr(docker_nat, "read", lambda: [*rules, rule("zones", table=b"plait-dns\0")])
    monkeypatch.setattr(legacy, "is_in_use", lambda: has_legacy)
    dns_stateless.replace_nat(Mock(), (5300, 5301))
    assert [call.kwargs for call in commit.mock_calls] == ([{"generation": b"7"}, {}] if is_replaced else [])


class Host:
    """The resolver and the daemon of an `Untracking`. `errors` are the kernel's next refusals."""

    def __init__(self, resolver: socket.socket) -> None:
        self.resolver, self.engine, self.errors = resolver, Engine("h1"), list[int]()
        self.served = {path: Intercepted(Origin(path, Upstream.HOST), (5300, 5301)) for path in "ab"}
        self.untracking = Untracking(self.engine, self, self.served)

    def inspect(self, path: str, *, has_net_admin: bool = False) -> None:
        record = ContainerDns(path, path, (), has_net_admin=has_net_admin)
        self.engine.change([Change(ContainerDns, path, record)])

    def inside(self, path: str, work: Callable[[], None]) -> None:
        if self.errors:
            raise OSError(self.errors.pop(), "refused")

    async def lend(self) -> str:
        """Answer the next request, and return its path when the agent has closed the owner."""
        loop = asyncio.get_running_loop()
        path = msgspec.msgpack.decode(await loop.sock_recv(self.resolver, 99))
        owner, peer = socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        with owner:
            socket.send_fds(self.resolver, [msgspec.msgpack.encode(self.served[path])], [owner.fileno()])
        with peer:
            assert await loop.sock_recv(peer, 1) == b""
        return path


@pytest.fixture
async def host() -> AsyncIterator[Host]:
    agent, resolver = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    with agent, resolver:
        serving = asyncio.create_task((host := Host(resolver)).untracking.serve(agent))
        yield host
        assert serving.cancel()
        with suppress(asyncio.CancelledError):
            await serving
        assert not asyncio.get_running_loop().remove_reader(agent)


async def test_the_agent_borrows_no_owner_of_a_sandbox_with_net_admin(host: Host) -> None:
    host.inspect("a", has_net_admin=True)
    for _ in range(2):
        host.inspect("b")
        host.untracking.redirect_added("b")
        assert await asyncio.wait_for(host.lend(), 5) == "b"


@pytest.mark.parametrize(("error", "following"), [(errno.EPERM, "b"), (errno.ERESTART, "a")])
async def test_a_refusal_is_repeated_only_if_the_rules_have_changed(host: Host, error, following) -> None:
    host.errors.append(error)
    host.inspect("a")
    assert await asyncio.wait_for(host.lend(), 5) == "a"
    host.inspect("b")
    assert await asyncio.wait_for(host.lend(), 5) == following

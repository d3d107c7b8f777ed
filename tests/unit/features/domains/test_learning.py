"""The addresses that an agent learns, refuses, evicts and expires, and the faults that it reports."""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from plait.agent.driver import Driver
from plait.agent.options.config import Config
from plait.agent.state_cache_journal import DiskView
from plait.agent.switch.access import LocalSwitch
from plait.agent.switch.underlay import Vtep
from plait.features.dns.agent import Dns
from plait.features.dns.feed import _restriction
from plait.features.dns.resolver.outside_answers import OpenAddresses
from plait.features.domains import agent, own_addresses
from plait.features.domains.view import DomainAddress
from plait.features.wiring import core_parts
from plait.model.entities import DhcpOption, FixedAddress, LiveHost, Network, Port, Problem, Subnet
from plait.model.security.domains import with_public_addresses
from plait.model.security.policy import Direction, Group, Rule
from plait.model.underlay.mesh import MeshHost
from plait.model.view.lens import Lens
from plait.model.view.records import Attachment, Change
from plait.store.memory import MemoryStore

DOMAIN, LOCAL, OTHER_HOST = "*.example.com", "198.51.100.1", "198.51.100.2"
OFPORTS = {"a": 1, "b": 2, "stateless": 3}
"""Each of these names is a security group and its one port."""


def rule_of(group: str) -> Rule:
    return Rule(id=group, name="web", group=group, direction=Direction.EGRESS, domain=DOMAIN)


class Host:
    """A driver without a resolver, whose switch lists `connections`. Address 7 is 192.0.2.7."""

    def __init__(self, folder: Path, disk: DiskView) -> None:
        driver = Driver(
            Config(host="h1", state_dir=folder, ovs_rundir=folder),
            MemoryStore(),
            vtep=Vtep(LOCAL),
            access=LocalSwitch(f"unix:{folder}/db.sock", f"unix:{folder}/bridge.sock"),
            last_view=disk,
            boot="",
            extensions=[core_parts],
        )
        driver.switch.connection = object()
        self.engine, self.part = driver.engine, driver.parts.get(agent.DomainRules)
        self.own = driver.parts.get(own_addresses.OwnAddressFollower)
        self._open = driver.parts.get(Dns).hooks.open
        self.connections: list[tuple[str, int]] | None = []
        self.problems: tuple[Problem, ...] = ()
        self.engine.faults.on_change = lambda problems: setattr(self, "problems", problems)
        self.engine.change([Change(LiveHost, "h2", LiveHost(name="h2", vtep=OTHER_HOST))])
        for id, ofport in OFPORTS.items():
            port = Port(id=id, name=id, network="n", mac=f"02:00:00:00:00:0{ofport}", host="h1", groups=(id,))
            records = Group(id=id, name=id, stateful=id != "stateless"), rule_of(id), port
            self.engine.change(Change(type(each), id, each) for each in (*records, Attachment(id, ofport)))

    async def list_connections(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        lines = (
            f"tcp,orig=(src=10.0.0.2,dst=192.0.2.{number},sport=4,dport=443),reply=(),zone={OFPORTS[group]}\n"
            for group, number in self.connections or ()
        )
        reply = {"id": json.loads(await reader.read(4096))["id"], "result": "".join(lines), "error": None}
        if self.connections is not None:
            writer.write(json.dumps(reply).encode())
        writer.close()

    def remember(self, group: str, *numbers: int, ended_s: int) -> None:
        until = int(time.time()) - ended_s
        records = (DomainAddress(group, DOMAIN, f"192.0.2.{each}", until) for each in numbers)
        self.engine.change(Change(DomainAddress, each.id, each) for each in records)

    async def accepts(self, port: str, *addresses: int | str, ttl_s: int = 60) -> bool:
        texts = tuple(each if isinstance(each, str) else f"192.0.2.{each}" for each in addresses)
        return not (await self._open(OpenAddresses(1, port, "api.example.com", texts, ttl_s))).is_refused

    async def sweep(self, after_s: float = 0) -> None:
        await self.part._sweep(time.time() + after_s)

    @property
    def known(self) -> set[int]:
        return {int(each.address.rpartition(".")[2]) for each in self.engine.view.all(DomainAddress)}

    def reports(self, text: str) -> bool:
        return any(text in each.text for each in self.problems)


@pytest.fixture
async def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Host]:
    monkeypatch.setattr(own_addresses, "QUIET_S", 0)
    monkeypatch.setattr(own_addresses, "all_addresses", lambda: frozenset({LOCAL}))
    monkeypatch.setattr(agent, "MAX_OF_GROUP", 3)
    monkeypatch.setattr(agent, "MAX_OF_HOST", 5)
    with closing(DiskView(tmp_path / "view")) as disk:
        host = Host(tmp_path, disk)
        async with await asyncio.start_unix_server(host.list_connections, tmp_path / "ovs-vswitchd.ctl"):
            yield host


async def test_an_answer_opens_no_address_of_a_host_even_by_nat64(host: Host) -> None:
    assert await host.accepts("a", LOCAL, OTHER_HOST, "64:ff9b::c633:6401", "64:ff9b::c633:6402", 7)
    assert host.engine.view.count(DomainAddress) == 1


async def test_an_address_is_closed_when_another_host_reports_it(host: Host) -> None:
    following, changed = asyncio.create_task(host.own.run()), asyncio.Event()
    assert await host.accepts("a", 1, 2)
    other = LiveHost(name="h2", vtep=OTHER_HOST, public_addresses=("192.0.2.1", "192.0.2.3"))
    host.engine.change([Change(LiveHost, "h2", other)])
    assert await host.accepts("a", 3)
    host.engine.on_dirty(lambda _: changed.set())
    await asyncio.wait_for(changed.wait(), 10)
    following.cancel()
    assert host.known == {2}


async def test_a_host_reports_its_public_addresses_after_that_of_its_nat(host: Host, monkeypatch) -> None:
    many = {f"203.0.113.{each}" for each in range(100)}
    monkeypatch.setattr(own_addresses, "all_addresses", lambda: {LOCAL, "10.0.0.1", "fe80::1", *many})
    hidden = MeshHost(
        name="h1",
        address="100.64.0.1",
        public_key="A" * 43 + "=",
        endpoints=("10.0.0.1:7",),
        seen_at="203.0.113.200:7",
    )
    here = host.own.describe(with_public_addresses(LiveHost(name="h1", vtep=LOCAL), hidden.outside_addresses))
    assert here.public_addresses == ("203.0.113.200", *sorted(many)[:63])


async def test_answers_are_refused_while_the_host_s_addresses_are_unknown(host: Host, monkeypatch) -> None:
    def fail() -> None:
        raise OSError

    monkeypatch.setattr(own_addresses, "all_addresses", fail)
    assert (await host.accepts("a", LOCAL), host.known) == (False, set())


async def test_an_address_from_a_clock_that_was_ahead_expires_like_any_other(host: Host) -> None:
    host.remember("a", 1, ended_s=-(10**9))
    await host.sweep()
    assert host.known == {1}
    await host.sweep(after_s=agent.MAX_TTL_S + 86_400)
    assert host.known == set()


async def test_a_repeated_request_restores_only_addresses_that_have_not_expired(host: Host) -> None:
    assert await host.accepts("a", 1, ttl_s=-3000)
    assert await host.accepts("a", 2, ttl_s=-4000)
    assert host.known == {1}


async def test_a_full_group_loses_only_its_own_unused_addresses_past_their_ttl(host: Host) -> None:
    host.remember("a", 1, 2, ended_s=60)
    host.remember("a", 3, ended_s=0)
    host.remember("b", 4, 5, ended_s=600)
    host.connections = [("a", 1), ("b", 2)]
    assert await host.accepts("a", 6)
    assert host.known == {1, 3, 4, 5, 6}


@pytest.mark.parametrize(("group", "has_rundir"), [("stateless", True), ("a", False)])
async def test_a_limit_spares_the_addresses_of_a_port_whose_connections_are_unknown(
    host: Host, group: str, has_rundir: bool
) -> None:
    host.part._rundir = host.part._rundir if has_rundir else None
    gone = replace(host.engine.view.get(Port, group), id="gone", mac="02:00:00:00:00:09")
    host.engine.change([Change(Port, gone.id, gone)])
    assert await host.accepts(group, 1, 2, ttl_s=-600)
    assert await host.accepts("gone", 2, 3, ttl_s=-600)
    assert (await host.accepts(group, 4), host.known) == (False, {1, 2, 3})
    host.engine.change([Change(Port, gone.id, None)])
    host.part._evicted_at = 0
    assert (await host.accepts(group, 4), host.known) == (True, {1, 2, 4})
    await host.sweep(after_s=7200)
    assert host.known == {1, 2, 4}
    host.engine.change([Change(Rule, group, None)])
    await host.sweep(after_s=7200)
    assert host.known == set()


async def test_a_new_address_is_refused_and_reported_when_none_can_be_evicted(host: Host) -> None:
    assert await host.accepts("a", 1, 2, 3)
    assert [await host.accepts("a", each) for each in (4, 3)] == [False, True]
    assert (host.known, host.reports("DNS answers are refused")) == ({1, 2, 3}, True)
    await host.sweep(after_s=7200)
    await host.sweep()
    assert (host.known, host.reports("DNS answers are refused")) == (set(), False)


async def test_a_nearly_full_group_is_reported_before_an_answer_is_refused(host: Host) -> None:
    assert (await host.accepts("a", 1, 2), host.reports("over 80 %")) == (True, False)
    assert (await host.accepts("a", 3), host.reports("over 80 %")) == (True, True)
    await host.sweep(after_s=1000)
    assert (host.known, host.reports("over 80 %")) == ({1, 2, 3}, False)


async def test_an_address_expires_unless_its_group_has_a_connection(host: Host) -> None:
    host.remember("a", 1, 2, ended_s=4000)
    host.remember("a", 3, ended_s=3000)
    host.connections = [("a", 1), ("b", 2)]
    await host.sweep()
    host.connections = []
    await host.sweep()
    assert host.known == {1, 3}


async def test_an_address_stays_with_a_warning_while_connections_can_not_be_listed(host: Host) -> None:
    host.remember("a", 1, ended_s=4000)
    host.connections = None
    await host.sweep()
    assert (host.known, host.reports("don't expire")) == ({1}, True)
    await host.accepts("a", 1)
    await host.sweep()
    assert not host.reports("don't expire")


async def test_rules_with_domains_are_reported_on_a_host_without_a_resolver(host: Host) -> None:
    assert host.reports("allow nothing without the resolver")
    host.engine.change(Change(Rule, id, None) for id in OFPORTS)
    assert not host.reports("allow nothing without the resolver")


OWN_SERVER = (DhcpOption(4, 6, "c0000235"),)


@pytest.mark.parametrize(
    ("of_subnet", "of_port", "cause"),
    [
        ({"dns": ("192.0.2.53",)}, {}, "subnet 's' of project 'default' ('plait subnet set --no-dns')"),
        ({"dhcp_options": OWN_SERVER}, {}, "DHCP option 6 of subnet 's'"),
        ({}, {"dhcp_options": OWN_SERVER}, "DHCP option 6 of the port"),
        ({"dns": ("10.0.0.1", "192.0.2.53")}, {}, None),
        ({"dns": ("192.0.2.53",)}, {"namespace": "/run/docker/netns/0123456789ab"}, None),
    ],
)
async def test_a_port_that_is_given_another_dns_server_is_reported(host: Host, of_subnet, of_port, cause):
    host.part._has_resolver = True
    subnet = Subnet(id="s", name="s", network="n", prefix="10.0.0.0/24", gateway="10.0.0.1", **of_subnet)
    port = replace(host.engine.view.get(Port, "a"), addresses=(FixedAddress("s", "10.0.0.2"),), **of_port)
    host.engine.change(Change(type(e), e.id, e) for e in (Network(id="n", name="n", vni=1), port, subnet))
    text = "1 port (a), because DNS server 192.0.2.53 comes before the host's resolver: remove it from"
    assert host.reports(f"{text} {cause}") if cause else not host.problems
    host.engine.change([Change(Rule, "a", None)])
    assert not host.problems


async def test_a_port_s_restriction_changes_when_its_second_group_gets_the_same_domain(host: Host) -> None:
    groups = [host.engine.view.get(Group, id) for id in "ab"]
    with_both = _restriction(Lens(host.engine.view), groups)
    host.engine.change([Change(Rule, "b", None)])
    assert _restriction(Lens(host.engine.view), groups) != with_both

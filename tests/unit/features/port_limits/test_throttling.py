"""Which ports are exceeded_limits, with which flows and meters, and for how long."""

import pytest
from msgspec.structs import replace
from tests.trace.declared import check

from plait.agent.engine import Engine
from plait.agent.state_cache import from_disk, to_disk
from plait.compile import compile_all
from plait.features.dns.resolver.resolver import ClientLimits
from plait.features.port_limits.fairness import TenantPort, crowded, have_several_owners
from plait.features.port_limits.throttling import (
    THROTTLED_S,
    WINDOW_S,
    FloodDetector,
    ThrottledPorts,
    exceeded_limits,
    tenant_at,
)
from plait.flows.flow import Flow
from plait.flows.punt import NAMES_METER, POOL_OF, Punt
from plait.model.entities import FixedAddress, Network, Port
from plait.model.view.records import Attachment, Change, HostServices, Throttle
from plait.wire.openflow.actions import meter

A, B, C = TenantPort("a", "red"), TenantPort("b", "red"), TenantPort("c", "blue")
OFPORTS = {A: 1, B: 2, C: 17}
TUNNEL = 65001


@pytest.mark.parametrize(
    ("held", "free", "before", "expected"),
    [
        ({A: 749, B: 0}, 251, set(), set()),
        ({A: 750, B: 0}, 250, set(), {A}),
        ({A: 700, B: 0}, 300, {A}, {A}),
        ({A: 670, B: 0}, 330, {A}, set()),
        ({A: 750, C: 190}, 60, {A}, {A, C}),
        ({A: 420, B: 420}, 145, set(), set()),
        ({A: 420, B: 420, C: 0}, 145, set(), {A, B}),
        ({A: 950, C: 50}, 0, set(), {A}),
    ],
)
def test_a_port_or_project_is_crowded_beyond_its_share_of_what_others_leave(
    held: dict[TenantPort, int], free: int, before: set[TenantPort], expected: set[TenantPort]
) -> None:
    assert (
        crowded(held, total=1000 - free, room=1000, port_share=0.75, project_share=0.85, before=before)
        == expected
    )
    assert not crowded(held, total=1000 - free, room=1000, port_share=1, project_share=1, before=before)


class Host:
    """An engine with three ports, whose clock is set by the test."""

    def __init__(self, share: float = 0.5) -> None:
        self.now = 0.0
        self.engine = Engine("h1")
        changes = [Change(Network, "n", Network(id="n", name="n", vni=7))]
        changes.append(Change(HostServices, "", HostServices(65010, "02:00:00:00:00:ff")))
        for (id, project), ofport in OFPORTS.items():
            port = Port(
                id=id,
                name=id,
                project=project,
                network="n",
                mac=f"02:00:00:00:00:{ofport:02x}",
                addresses=(FixedAddress(subnet="s", address=f"10.0.0.{ofport}"),),
                host="h1",
            )
            changes += Change(Port, id, port), Change(Attachment, id, Attachment(id, ofport))
        self.engine.change(changes)
        self.engine.open_gate()
        self.throttled = ThrottledPorts(self.engine)
        self.floods = FloodDetector(self.engine, self.throttled, share, lambda: self.now)

    def send(self, reason: Punt, ofport: int, packets: int) -> None:
        for _ in range(packets):
            self.floods.count(reason, ofport)

    @property
    def rates(self) -> dict[str, list[int]]:
        return {
            each.port: [own.packets_per_s for own in each.meters] for each in self.engine.view.all(Throttle)
        }


@pytest.mark.parametrize("reason", list(POOL_OF), ids=lambda reason: reason.name)
def test_only_the_port_that_fills_a_meter_gets_its_own_and_only_for_a_while(reason: Punt) -> None:
    host, pool = Host(), POOL_OF[reason]
    compiler = host.engine.compiler
    flows, meters = set(compiler.flows), set(compiler.meters)
    host.send(reason, OFPORTS[C], 4)
    host.send(reason, OFPORTS[A], pool.packets_per_s)
    assert host.rates == {"a": [pool.packets_per_s // 2]}
    assert exceeded_limits(host.engine.view) == {"a": [pool.reason.name.lower()]}
    (added,) = compiler.flows.keys() - flows
    check(Flow(added, compiler.flows[added].instructions))
    assert len(compiler.meters) == len(meters) + 1
    assert compiler.flows == compile_all(host.engine.view).flows
    host.now = THROTTLED_S
    host.floods.expire()
    assert (set(compiler.flows), set(compiler.meters)) == (flows, meters)


def test_a_port_below_the_meters_rate_is_never_restrained() -> None:
    host = Host()
    for _ in range(5):
        host.send(Punt.NO_ROUTE, OFPORTS[A], 80)
        host.now += WINDOW_S
    assert not host.rates


def test_flooding_projects_get_equal_parts_however_many_ports_they_have() -> None:
    host = Host()
    for _ in range(450):
        host.send(Punt.DHCP, OFPORTS[A], 1)
        host.send(Punt.DHCP, OFPORTS[B], 1)
    host.send(Punt.DHCP, OFPORTS[C], 900)
    assert host.rates == {"a": [125], "b": [125], "c": [250]}


def test_a_flood_from_elsewhere_restrains_no_port() -> None:
    host = Host()
    host.send(Punt.NO_HOST, OFPORTS[A], 5)
    host.send(Punt.NO_HOST, TUNNEL, 100)
    assert not host.rates


def test_no_port_is_restrained_with_a_whole_share() -> None:
    host = Host(share=1)
    host.send(Punt.DHCP, OFPORTS[A], 5000)
    assert not host.rates


def test_a_port_that_floods_the_resolver_leaves_the_meter_of_all() -> None:
    host, limits = Host(), ClientLimits()
    for client, queries in ((OFPORTS[A], 25_000), (OFPORTS[B], 50), (OFPORTS[C], 500)):
        for _ in range(queries):
            limits.admits(client, 0.5)
    busy = dict(limits.take_busy(1.0))
    assert busy == {OFPORTS[A]: 25_000, OFPORTS[C]: 500}
    assert not limits.take_busy(2.0)

    def of_all() -> set[str]:
        entries = host.engine.compiler.flows.values()
        return {each.owner.id for each in entries if each.instructions.startswith(meter(NAMES_METER.id))}

    assert of_all() == {"a", "b", "c"}
    host.floods.count_queries(busy)
    assert of_all() == {"b", "c"}


@pytest.mark.parametrize(
    ("queries_per_s", "expected"),
    [
        ({1: 5000, 2: 5000, 17: 5000}, set()),
        ({1: 6000, 2: 4000}, {"a"}),
        ({1: 5000, 2: 5000, 17: 4000, 9: 4500}, {"a", "b"}),
    ],
)
def test_clients_flood_the_resolver_alone_or_together(
    queries_per_s: dict[int, int], expected: set[str]
) -> None:
    host = Host()
    host.floods.count_queries(queries_per_s)
    assert host.rates.keys() == expected


def test_a_crowded_port_has_flows_that_drop_and_keeps_its_meters() -> None:
    host = Host()
    host.send(Punt.DHCP, OFPORTS[A], 1000)
    flows = host.engine.compiler.flows
    before = set(flows)
    host.throttled.close({"a"})
    assert exceeded_limits(host.engine.view) == {"a": ["connections", "dhcp"]}
    for key in flows.keys() - before:
        check(Flow(key, flows[key].instructions))
    assert [flows[key].instructions for key in flows.keys() - before] == [b""] * 4
    host.throttled.close(set())
    assert set(flows) == before


def test_the_next_agent_keeps_restraints_until_it_has_judged_them_itself() -> None:
    first, host = Host(), Host()
    first.send(Punt.DHCP, OFPORTS[A], 1000)
    first.throttled.close({"b"})
    saved = to_disk(Change(Throttle, each.port, each) for each in first.engine.view.all(Throttle))
    host.engine.change(from_disk({key: value or b"" for key, value in saved}))
    throttled = ThrottledPorts(host.engine)
    throttled.slow_down({})
    assert host.engine.compiler.flows == first.engine.compiler.flows
    throttled.slow_down({("c", Punt.DHCP): (1, 1)})
    assert len(host.engine.compiler.meters) == len(first.engine.compiler.meters) + 1
    throttled.forget_recalled()
    assert exceeded_limits(host.engine.view) == {"b": ["connections"], "c": ["dhcp"]}


@pytest.mark.parametrize(("tenants", "are_strangers"), [((None, None), False), ("xx", False), ("xy", True)])
def test_tenants_of_one_project_are_limited_like_projects(tenants, are_strangers: bool) -> None:
    view = Host().engine.view
    ports = [replace(view.get(Port, id), tenant=tenant) for id, tenant in zip("ab", tenants, strict=True)]
    view.apply([Change(Port, port.id, port) for port in ports])
    assert have_several_owners(ports) == are_strangers
    assert (tenant_at(view, 1).project != tenant_at(view, 2).project) == are_strangers

"""Which connections get their backend from a select group, and that a group chooses as `multipath` does."""

import random
from collections.abc import Iterable

import pytest
from msgspec.structs import replace
from tests.trace.declared import check
from tests.trace.scenes import outside_scene as outside
from tests.trace.scenes.routed_scene import A2, B2, A, B, M, N
from tests.trace.scenes.scene import TUNNELS, switch
from tests.trace.scenes.service_scene import BACKENDS, SHOP, Kept, backend, draining, in_kernel, put

from plait.apps.backend_choice import hash_shares
from plait.compile import Compiler, compile_all
from plait.flows import packet as packets
from plait.flows.address_numbers import ipv4_number, mac_number
from plait.flows.flow import Flow
from plait.flows.trace import Switch, Trace
from plait.flows.tracker import Tracker
from plait.model.entities import Port
from plait.model.routing.external import FloatingAddress
from plait.model.services import MAX_WEIGHT, Affinity
from plait.model.view.records import Change

from . import test_border as border
from . import test_published_services as published
from .test_gateway_hosts import router, watching
from .test_outside import from_outside, tcp
from .test_services import GONE, Client, address, asking, backends, both


def choices(trace: Trace) -> list[str]:
    """Return the kinds of hashes on the path of a packet that arrives."""
    assert trace.arrivals, trace.ends
    return [kind for step in trace.steps for kind in ("group", "multipath") if kind in str(step.flow)]


def choices_inside(kept: Kept, version: int = 4, port: int = 80) -> list[str]:
    return choices(switch(kept.compiler).trace(asking(A, version, port), A.ofport, tracker=Tracker()))


def kernel(*changes: Change) -> Kept:
    kept = Kept(*changes)
    kept.hear(*in_kernel(kept.view))
    return kept


def with_groups_of(later: Compiler, earlier: Compiler, tunnels: Iterable[int] = TUNNELS.values()) -> Switch:
    """Return a switch that has only the first bundle of a change."""
    flows = [Flow(key, entry.instructions) for key, entry in earlier.flows.items()]
    return Switch(flows, [entry.group for entry in later.groups.values()], tunnels)


def test_shares_are_within_an_eighth_and_exist_for_a_32nd_of_all_weights() -> None:
    chance = random.Random(1)
    uneven = (tuple(chance.choices(range(1, MAX_WEIGHT + 1), k=chance.randint(2, 20))) for _ in range(500))
    for weights in (*((1,) * count for count in range(2, 70)), *uneven):
        if (shares := hash_shares(weights)) is None:
            assert sum(weights) > 32 * min(weights)
            continue
        assert sum(shares) in (16, 32, 64, 128, 256)
        for share, weight in zip(shares, weights, strict=True):
            assert 7 * weight * sum(shares) <= 8 * share * sum(weights) <= 9 * weight * sum(shares)


def test_few_backends_take_few_hash_values() -> None:
    assert [hash_shares(each) for each in ((1, 1), (16, 16, 16), (16, 11, 8))] == [
        (8, 8),
        (11, 11, 10),
        (15, 10, 7),
    ]


@both
def test_only_the_kernel_s_datapath_chooses_by_a_group(version: int) -> None:
    kept = Kept()
    assert choices_inside(kept, version, 53) == ["multipath"]
    before = list(backends(switch(kept.compiler), A, version))
    kept.hear(*in_kernel(kept.view))
    assert choices_inside(kept, version, 53) == choices_inside(kept, version, 80) == ["group"]
    assert list(backends(switch(kept.compiler), A, version)) == before
    for key, entry in kept.compiler.flows.items():
        check(Flow(key, entry.instructions))


@pytest.mark.parametrize("changes", GONE.values(), ids=GONE.keys())
def test_a_group_leaves_out_a_backend_that_takes_no_connections(changes: list[Change]) -> None:
    kept = kernel()
    kept.hear(*changes)
    through = switch(kept.compiler)
    assert set(backends(through, A, 4)) == {f"{A2.ip} 8080", f"{B.ip} 8080"}
    for link in range(3):
        assert choices(through.trace(asking(A, 4), A.ofport, tracker=Tracker(), link=link)) == ["group"]


def test_a_single_backend_needs_no_hash() -> None:
    assert choices_inside(kernel(*put(*map(draining, BACKENDS[:2])))) == []


def test_a_service_with_affinity_hashes_the_client() -> None:
    assert choices_inside(kernel(*put(replace(SHOP, affinity=Affinity.CLIENT)))) == ["multipath"]


@pytest.mark.parametrize("fields", [{"device": None}, {"tenant": "guests"}], ids=["libvirt", "cloud"])
def test_a_machine_that_may_migrate_gets_the_hash_that_other_hosts_repeat(fields: dict) -> None:
    kept = kernel()
    kept.hear(Change(Port, A.name, replace(kept.view.get(Port, A.name), **fields)))
    assert choices_inside(kept) == ["multipath"]


@both
def test_an_open_connection_keeps_its_backend_when_groups_come_and_go(version: int) -> None:
    switches = switch(Kept().compiler), switch(kernel().compiler)
    for before, after in (switches, switches[::-1]):
        client = Client(A, version, before)
        first = client.backend(link=1)
        client.through = after
        assert first == client.backend(link=0) == f"{address(B2, version)} 8080"


def test_a_group_that_precedes_the_flow_of_its_new_slot_loses_no_connection() -> None:
    through = with_groups_of(kernel(*put(backend(N, 3))).compiler, kernel().compiler)
    assert Client(A, 4, through).backend(link=3) == f"{A2.ip} 8080"


SHARED = FloatingAddress(
    id="shared",
    name="shared",
    network="wan",
    subnet="wan4",
    address=outside.FLOATING[0].rpartition(".")[0] + ".77",
    mac="02:77:00:00:00:77",
    router="r1",
)


@pytest.mark.parametrize(
    ("count", "gateways", "at_host", "at_floating_ip"),
    [
        (1, ("h1",), [], []),
        (2, ("h1",), ["group"], ["multipath"]),
        (2, ("h1", "h2"), ["group"], ["multipath"]),
    ],
)
def test_a_published_port_has_a_group_unless_another_host_may_take_its_connections(
    count: int, gateways: tuple[str, ...], at_host: list[str], at_floating_ip: list[str]
) -> None:
    twice = published.PUBLISHED, replace(published.PUBLISHED, id="second", floating=SHARED.id)
    members = [published.backend(outside.A, 0), published.backend(outside.B, 1)][:count]
    view = outside.view_of(
        "h1", router(*gateways), *watching("h1"), *put(published.SHOP, SHARED, *twice, *members)
    )
    view.apply(in_kernel(view))
    through = outside.switch_of(compiler := compile_all(view))
    assert not compiler.conflicts()
    fronts = (
        (outside.EXIT_MAC["h1"], outside.EXITS["h1"][0], at_host),
        (SHARED.mac, SHARED.address, at_floating_ip),
    )
    for mac, front, expected in fronts:
        packet = from_outside(mac, tcp(outside.CLIENT[0], 5000, front, 8088))
        traces = [through.trace(packet, outside.UPLINK, tracker=Tracker(), link=link) for link in range(2)]
        assert list(map(choices, traces)) == [expected] * 2
        assert len({trace.arrivals[0].ofport for trace in traces}) == count


def test_the_border_chooses_by_a_group_that_may_precede_its_flows() -> None:
    def compiled(*slots: int) -> Compiler:
        view = border.view_with(*border.ALL, *put(backend(A, *slots), backend(M, 9)))
        view.apply(in_kernel(view))
        return compile_all(view)

    macs = mac_number(border.MACHINE.mac), mac_number(border.SHOP.mac)
    packet = packets.tcp(*macs, border.MACHINE.ip, border.SHOP.ips[0], 80)
    for later, expected in ((compiled(0), M), (compiled(0, 1), A)):
        through = with_groups_of(later, compiled(0), [border.PORT])
        trace = through.trace(
            packet, border.PORT, tun_id=100, tun_src=ipv4_number(border.RACK), tracker=Tracker(), link=1
        )
        assert (choices(trace), trace.arrivals[0].ofport) == (["group"], expected.ofport)

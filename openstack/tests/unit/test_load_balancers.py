"""From Octavia's load balancers to services, and back to their statuses."""

import pytest
from msgspec.structs import replace

from plait.apps.backend_choice import select_group
from plait.flows.pipeline import Table
from plait.intent import Intent
from plait.model.entities import LiveHost
from plait.model.security.policy import Protocol
from plait.model.view.lens import Lens
from plait.model.view.records import Change
from plait.model.view.view import View
from plait.store.memory import MemoryStore
from plait_octavia import settle
from plait_octavia.balancer import Balancer, Listener, Member, Monitor, Pool
from plait_octavia.statuses import in_portions, update_of
from plait_octavia.wanted import Published, check_of, wanted

MONITOR = Monitor(id="monitor", type="TCP", delay=1, timeout=5)
WEB = Listener(id="web", protocol="TCP", protocol_port=80, default_pool_id="pool")


def member(number: int, **fields) -> Member:
    return Member(id=f"m{number}", ip_address=f"10.0.0.{number + 10}", protocol_port=8080, **fields)


def balancer(*members: Member, listeners: tuple[Listener, ...] = (WEB,), **pool) -> Balancer:
    pools = (Pool(id="pool", members=members, **pool),)
    return Balancer(
        id="lb", network="net", port="vip", addresses=("10.0.0.5",), listeners=listeners, pools=pools
    )


def weights(of: Balancer, *healthy: str) -> list[int]:
    backends = sorted(wanted(of, healthy, ()).backends, key=lambda each: each.name)
    return [0 if each.is_draining else each.weight for each in backends]


@pytest.mark.parametrize(
    ("given", "taken"),
    [([50, 50], [1, 1]), ([100, 150], [2, 3]), ([1, 256, 128], [1, 16, 8]), ([0, 7], [0, 1]), ([0], [0])],
)
def test_weights_keep_their_ratio_in_16_steps(given: list[int], taken: list[int]) -> None:
    assert weights(balancer(*(member(at, weight=each) for at, each in enumerate(given)))) == taken


def test_the_weights_of_many_members_fit_the_slots() -> None:
    assert sum(weights(balancer(*(member(at, weight=at + 1) for at in range(200))))) <= 1024


@pytest.mark.parametrize(("healthy", "taken"), [((), [1, 0]), (("m0", "m1"), [1, 0]), (("m1",), [1, 1])])
def test_a_backup_takes_connections_only_when_it_alone_is_healthy(healthy: tuple, taken: list[int]) -> None:
    assert weights(balancer(member(0), member(1, backup=True), health_monitor=MONITOR), *healthy) == taken


@pytest.mark.parametrize(
    ("codes", "statuses"), [(None, (200,)), ("200, 202", (200, 202)), ("301-302", (301, 302))]
)
def test_an_http_monitor_has_its_expected_codes(codes: str | None, statuses: tuple[int, ...]) -> None:
    check = check_of(replace(MONITOR, type="HTTP", expected_codes=codes), member(0, monitor_port=9))
    assert (check.statuses, check.port, check.timeout_ms) == (statuses, 9, 1000)


def test_sctp_is_left_out_at_another_port_and_at_a_floating_ip() -> None:
    sctp = replace(WEB, id="sctp", protocol="SCTP")
    want = wanted(balancer(member(0), listeners=(sctp, replace(WEB, default_pool_id=None))), (), ["f"])
    assert (want.backends, want.published) == (set(), {Published("f", Protocol.TCP, 80)})
    assert want.left_out.keys() == {"m0", "sctp/floating"}


def provisioning(of: Balancer, *, has_failed: bool = False) -> dict[str, str]:
    records = (each for kind in update_of(of, (), (), has_failed=has_failed).values() for each in kind)
    return {each["id"]: each["provisioning_status"] for each in records if "provisioning_status" in each}


def test_only_pending_parts_get_a_provisioning_status() -> None:
    new, old = (
        member(0, provisioning_status="PENDING_CREATE"),
        member(1, provisioning_status="PENDING_DELETE"),
    )
    assert provisioning(balancer(member(2))) == {}
    pending = replace(balancer(new, old, member(2)), provisioning_status="PENDING_UPDATE")
    assert provisioning(pending) == {"m0": "ACTIVE", "m1": "DELETED", "lb": "ACTIVE"}
    assert provisioning(pending, has_failed=True) == {"m0": "ERROR", "m1": "DELETED", "lb": "ACTIVE"}
    failed = balancer(member(0, provisioning_status="ERROR"))
    assert provisioning(failed) == {}
    assert provisioning(replace(failed, provisioning_status="PENDING_UPDATE"))["m0"] == "ACTIVE"


async def test_one_write_makes_the_service_equal_after_each_change() -> None:
    plait = Intent(MemoryStore())
    await plait.networks.create("net")
    await plait.subnets.create("net", "10.0.0.0/24")
    dns = Listener(id="dns", protocol="UDP", protocol_port=53, default_pool_id="pool")
    for each in (
        balancer(member(0), replace(member(0), id="again", protocol_port=9)),
        balancer(member(0), member(1, weight=3), health_monitor=MONITOR, is_sticky=True),
        balancer(member(1), listeners=(dns, WEB)),
        replace(balancer(member(1)), addresses=("10.0.0.6",)),
        replace(balancer(member(1)), enabled=False),
    ):
        before = await settle.compare(plait, "lb", each, ())
        assert any(before.differences())
        assert await settle.write(plait, before) == {}
        assert list((await settle.compare(plait, "lb", each, ())).differences()) == []
    assert await plait.services.list() == []


@pytest.mark.parametrize("is_sticky", [False, True])
async def test_a_pool_without_affinity_gets_a_select_group_on_the_kernels_datapath(is_sticky: bool) -> None:
    plait, view = Intent(MemoryStore()), View("h1")
    view.apply([Change(LiveHost, "h1", LiveHost(name="h1", vtep="192.0.2.1", datapath="system"))])
    await plait.networks.create("net")
    await plait.subnets.create("net", "10.0.0.0/24")
    given = balancer(member(0), member(1, weight=3), is_sticky=is_sticky)
    await settle.write(plait, await settle.compare(plait, "lb", given, ()))
    state = await plait.services.state("lb")
    service, backends = state.service, [each.backend for each in state.backends]
    by_slot = [backend.name for backend in backends for _ in backend.slots]
    group = select_group(Lens(view), service, *service.ports, by_slot, slots=Table.SLOT, number=1, version=4)
    assert (group is None) == is_sticky


def test_many_deletions_are_reported_in_portions_with_the_load_balancer_last() -> None:
    update = {
        kind: [{"id": f"{kind} {each}", "provisioning_status": "DELETED"} for each in range(count)]
        for kind, count in (("loadbalancers", 1), ("listeners", 128), ("members", 130), ("pools", 128))
    }
    portions = [[each["id"] for some in one.values() for each in some] for one in in_portions(update)]
    assert max(map(len, portions)) == 4
    in_order = ("members", "pools", "listeners", "loadbalancers")
    assert [id for each in portions for id in each] == [
        each["id"] for kind in in_order for each in update[kind]
    ]
    assert list(in_portions({})) == []


def test_an_update_without_deletions_is_one_request() -> None:
    update = {"members": [{"id": str(each), "provisioning_status": "ACTIVE"} for each in range(9)]}
    assert list(in_portions(update)) == [update]

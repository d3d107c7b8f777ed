"""Subports: where they are, what they share with their parent, and what is refused."""

import asyncio
from collections import Counter

import pytest
from tests.unit.intent.conftest import Refused

from plait.intent import Intent, IntentError, NotFound, PortSpec, Taken, audit
from plait.intent.errors import InUse
from plait.intent.ports.subports import MOVED_AT_ONCE
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.entities import Port, PortState, PortStatus
from plait.store import keys
from plait.store.api import Put, StoreUnavailable
from plait.store.memory import MemoryStore


@pytest.fixture(autouse=True)
async def machine(intent: Intent) -> Port:
    for host in ("h1", "h2"):
        await intent.hosts.create(host)
    await intent.networks.create("web", subnets=["10.0.0.0/24"])
    await intent.networks.create("db", subnets=["10.0.0.0/24"])
    return await intent.ports.create(PortSpec(network="web", name="vm1", host="h1", device="tap1"))


def subport(name: str, vlan: int, **more: object) -> PortSpec:
    return PortSpec(network="db", name=name, parent="vm1", vlan=vlan, **more)  # type: ignore[arg-type]


async def test_a_subport_is_where_its_parent_is_and_moves_with_it(
    store: MemoryStore, intent: Intent, machine: Port
) -> None:
    made = await intent.ports.create_many([subport(f"c{n}", 100 + n, mac=machine.mac) for n in (1,)])
    made += await intent.ports.create_many([subport(f"c{n}", 100 + n) for n in range(2, MOVED_AT_ONCE + 1)])
    assert {(each.parent, each.host, each.device) for each in made} == {(machine.id, "h1", None)}
    status = PortStatus(port=made[0].id, host="h1", state=PortState.UP)
    await store.commit((), (Put(keys.status("h1", made[0].id), encode(status)),))
    revision = (await store.get([keys.ROOT])).revision
    await intent.ports.set("vm1", host="h2")
    moved = await intent.ports.list(network="db")
    assert {(each.host, each.sequence) for each in moved} == {("h2", 1)}
    found = (await store.snapshot(keys.bound.prefix("h2"))).items
    assert len(found) == MOVED_AT_ONCE + 1
    assert len({item.revision for item in found.values()}) == 1, "all in one commit"
    assert found[keys.bound("h2", machine.id)].revision > revision
    assert (await intent.ports.statuses(moved)) == {}


async def test_a_subport_gets_the_host_uplink_when_its_parent_moves(intent: Intent) -> None:
    await intent.ports.create(subport("c1", 101, lacks_host_uplink=True))
    await intent.ports.set("vm1", device="tap2")
    assert (await intent.ports.get("c1")).lacks_host_uplink
    await intent.ports.set("vm1", host="h2")
    assert not (await intent.ports.get("c1")).lacks_host_uplink


async def test_a_port_becomes_a_subport_and_one_of_its_own_again(intent: Intent) -> None:
    await intent.ports.create(PortSpec(network="db", name="c1", host="h2", device="veth1"))
    after = await intent.ports.set("c1", parent="vm1", vlan=100)
    assert (after.host, after.device, after.vlan, after.sequence) == ("h1", None, 100, 1)
    assert (await intent.ports.set("c1", vlan=200)).vlan == 200
    after = await intent.ports.set("c1", parent=None, host="h2", device="veth1")
    assert (after.host, after.device, after.parent, after.vlan) == ("h2", "veth1", None, None)
    assert (await intent.ports.delete("vm1")).name == "vm1"


async def test_what_can_not_be_is_refused_with_the_way_out(intent: Intent, refused: Refused) -> None:
    first = await intent.ports.create(subport("c1", 100))
    ports = intent.ports
    await refused(
        ports.create(subport("c2", 100)),
        Taken,
        f"VLAN tag 100 of port 'vm1' is taken by port 'c1' ({first.id})",
    )
    below = PortSpec(network="db", name="c2", parent="c1", vlan=5)
    await refused(
        ports.create(below), Invalid, "port 'c1' is a subport itself: choose its parent, port 'vm1'"
    )
    await refused(
        ports.create(subport("c2", 4095)), Invalid, "VLAN tag 4095 is out of range: choose 1 to 4094"
    )
    await refused(
        ports.create(subport("c2", 7, host="h2")), Invalid, "has its parent's host: move the parent"
    )
    nobody = PortSpec(network="db", parent="vm9", vlan=5)
    await refused(ports.create(nobody), NotFound, "there is no port 'vm9'")
    await refused(ports.create(PortSpec(network="db", vlan=5)), Invalid, "name the parent with --parent")
    await refused(ports.create(PortSpec(network="db", parent="vm1")), Invalid, "needs a VLAN tag")
    await refused(ports.set("c1", host="h2"), Invalid, "port 'c1' is a subport, and has its parent's host")
    await refused(ports.set("c1", host=None), Invalid, "port 'c1' is a subport, and has its parent's host")
    await refused(ports.set("vm1", vlan=5), Invalid, "port 'vm1' has no parent")
    await refused(ports.set("vm1", parent="vm1", vlan=5), Invalid, "can't be its own parent")
    other = await ports.create(PortSpec(network="web", name="vm2"))
    await refused(ports.set("vm1", parent=other.id, vlan=5), Invalid, "port 'vm1' has subports")
    await refused(
        ports.delete("vm1"), InUse, "port 'vm1' has 1 subport (c1): delete them first, or 'plait port set"
    )
    both = [subport("c3", 8), subport("c4", 8)]
    await refused(ports.create_many(both), IntentError, "two of the requested ports want '8'")


async def hosts_of_subports(intent: Intent) -> Counter[str | None]:
    return Counter(each.host for each in await intent.ports.list(network="db"))


async def test_more_subports_than_fit_into_a_commit_follow_their_parent(intent: Intent) -> None:
    await intent.ports.create_many([subport(f"c{n}", n) for n in range(1, 61)])
    await intent.services.create(ServiceSpec(name="shop", network="web", ports=(parse_port("80"),)))
    await intent.backends.add("shop", "vm1")
    for host in ("h2", None, "h1"):
        await intent.ports.set("vm1", host=host)
        assert await hosts_of_subports(intent) == {host: 60}


async def test_the_audit_finds_an_interrupted_move_and_repeating_it_completes_it(
    store: MemoryStore, intent: Intent, monkeypatch: pytest.MonkeyPatch
) -> None:
    await intent.ports.create_many([subport(f"c{n}", n) for n in range(1, MOVED_AT_ONCE + 2)])
    commit = store.commit

    async def only_one(*args):
        monkeypatch.setattr(store, "commit", refuse)
        return await commit(*args)

    async def refuse(*args):
        raise StoreUnavailable("the store is away")

    monkeypatch.setattr(store, "commit", only_one)
    with pytest.raises(StoreUnavailable):
        await intent.ports.set("vm1", host="h2")
    monkeypatch.undo()
    (fault,) = await audit(store)
    assert "is on host h1, but its parent" in fault
    await intent.ports.set("vm1", host="h2")
    assert await hosts_of_subports(intent) == {"h2": MOVED_AT_ONCE + 1}


async def test_subports_end_where_their_parent_does_when_moves_and_creations_race(intent: Intent) -> None:
    await intent.ports.create_many([subport(f"c{n}", n) for n in range(1, 51)])
    outcomes = await asyncio.gather(
        *(intent.ports.set("vm1", host=host) for host in ("h2", None, "h1")),
        *(intent.ports.create(subport(f"d{n}", 100 + n // 2)) for n in range(6)),
        return_exceptions=True,
    )
    assert [type(each) for each in outcomes if not isinstance(each, Port)] == [Taken] * 3
    assert await hosts_of_subports(intent) == {(await intent.ports.get("vm1")).host: 53}


async def test_a_parent_goes_with_all_its_subports_in_one_request(intent: Intent, machine: Port) -> None:
    made = await intent.ports.create_many([subport("c1", 1), subport("c2", 2)])
    await intent.ports.delete_all([machine, *made])
    assert await intent.ports.list() == []

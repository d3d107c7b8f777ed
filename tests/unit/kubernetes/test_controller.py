"""The leader's copy of the store, its fence, subports, and the network of pods."""

import asyncio
import json
from types import SimpleNamespace

import pytest
from tests.lab.kubernetes.objects import pod, policy, service
from tests.unit.kubernetes.world import parsed
from tests.unit.manifest.stores import revision

from plait.diagnose.problems import reported_problems
from plait.intent import Intent, IntentError, InUse, PortSpec
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.entities import Health, Port, PortState, PortStatus
from plait.model.security.policy import Group
from plait.store import keys
from plait.store.api import ABSENT, MAX_COMMIT_BYTES, Batch, KeyAt, LeaseLost, Put
from plait.store.election import Election
from plait.store.memory import MemoryStore
from plait_kubernetes import network
from plait_kubernetes.controller import _Reports
from plait_kubernetes.mirror import LeaderStore, Mirror
from plait_kubernetes.objects import Refusal
from plait_kubernetes.sync import subports


async def test_a_deposed_leader_writes_nothing(world):
    async def work(term):
        intent = world.intent.on(LeaderStore(world.store, term.fence, await world.read()))
        await intent.groups.create("in-office")
        assert await reported_problems(world.store) == []
        await world.store.revoke(term.lease)
        await intent.groups.create("deposed")

    with pytest.raises(LeaseLost):
        await Election(world.store, network.reporter("default")).lead(work)
    assert [each.name for each in await world.intent.groups.list()] == ["in-office"]
    assert ["no controller" in each.text for each in await reported_problems(world.store)] == [True]


async def test_the_mirror_has_own_writes_at_once_and_a_late_watch_undoes_none():
    may_deliver, seen = asyncio.Event(), []

    class LateStore(MemoryStore):
        async def watch(self, prefix, after):
            await may_deliver.wait()
            async for batch in super().watch(prefix, after):
                for change in batch.changes:
                    yield Batch(next(revisions), (change,))
                    seen.append([each.name for each in mirror.all(Group)])

    others = Intent(store := LateStore())
    mirror = Mirror(store, "default", wake := asyncio.Event())
    following = asyncio.create_task(mirror.follow(keys.GROUPS))
    await wake.wait()
    wake.clear()
    own = others.on(LeaderStore(store, KeyAt("no rival", ABSENT), mirror))
    written = []
    for write in (
        lambda: own.groups.create("first", isolated=True),
        lambda: own.groups.set("first", name="second"),
        lambda: others.within("other").groups.create("foreign", isolated=True),
        lambda: others.groups.create("third", isolated=True),
    ):
        await write()
        written.append(await revision(others))
    assert [each.name for each in mirror.all(Group)] == ["second"]
    revisions = iter(written)
    may_deliver.set()
    await wake.wait()
    following.cancel()
    assert seen == [["second"]] * 3 + [["second", "third"]]


async def test_a_pod_in_a_machine_gets_a_subport_once_it_is_open_and_up(world, monkeypatch):
    monkeypatch.setattr(subports, "_UP_WITHIN_S", 0.01)
    machine = await world.intent.ports.create(PortSpec(network="pods", name="vm", host="h1"))
    nodes = (("vm1", machine.mac.replace(":", "-")), ("vm2", "02-00-00-00-00-99"))
    world.apply(
        *(
            {"kind": "Node", "metadata": {"name": name, "labels": {"plait/parent-mac": mac}}}
            for name, mac in nodes
        )
    )
    world.apply(pod("shop/web", "vm1"), pod("shop/lost", "vm2"), pod("shop/agent", "vm1", hostNetwork=True))
    world.apply(policy("shop/closed", {}, ingress=[]))
    refusals = await world.sync()
    assert refusals.keys() == {"Pod shop/web", "Pod shop/lost"}
    assert "0 ports of project 'default' have its node's MAC 02-00-00-00-00-99" in refusals["Pod shop/lost"]
    assert world.conditions == {}

    port = await world.intent.ports.get("web.shop")
    await report_up(world, port)
    await world.sync()
    gateways = {f"{port.ips[0]}/16": "10.244.0.1", f"{port.ips[1]}/64": "fd00:244::1"}
    settings = {"vlan": port.vlan, "mac": port.mac, "mtu_bytes": 1450, "gateways": gateways}
    assert (port.parent, json.loads(world.conditions["web"])) == (machine.id, settings)
    assert {each.cidr.partition("/")[0] for each in await world.intent.rules.list("k8s.node_vm1")} == set(
        machine.ips
    )

    world.apply(pod("shop/web", "vm1") | {"status": {"phase": "Succeeded"}})
    await world.sync()
    assert not any(each.pod for each in await world.intent.ports.list())


async def start_in_machine(world, name, **more):
    machine = await world.intent.ports.create(PortSpec(network="pods", name=name, host="h1"))
    labels = {"plait/parent-mac": machine.mac.replace(":", "-")}
    world.apply(
        {"kind": "Node", "metadata": {"name": name, "labels": labels}}, pod(f"shop/{name}", name, **more)
    )


async def report_up(world, port):
    status = PortStatus(port=port.id, host="h1", state=PortState.UP, sequence=port.sequence, mtu_bytes=1450)
    await world.store.commit(
        (),
        [Put(keys.status("h1", port.id), encode(status)), Put(keys.health("h1"), encode(Health(host="h1")))],
    )


async def test_a_machine_that_is_off_does_not_hold_up_the_pods_of_another(world, monkeypatch):
    monkeypatch.setattr(subports, "_UP_WITHIN_S", 0.01)
    for name in ("vm1", "vm2"):
        await start_in_machine(world, name)
    await world.sync()
    off, on = (each for each in (await world.read()).all(Port) if each.parent)
    await report_up(world, on)
    monkeypatch.setattr(subports, "_UP_WITHIN_S", 20)
    world.set_condition = lambda *_: report_up(world, off)
    assert await world.sync() == {}


async def test_a_host_port_in_a_machine_is_reported(world, monkeypatch):
    monkeypatch.setattr(subports, "_UP_WITHIN_S", 0.01)
    await start_in_machine(world, "vm1", container={"ports": [{"containerPort": 80, "hostPort": 8088}]})
    await world.sync()
    await report_up(world, await world.intent.ports.get("vm1.shop"))
    assert "serves no hostPort" in (await world.sync())["Pod shop/vm1"]


async def test_a_refusal_that_quotes_a_huge_value_fits_into_the_store(world):
    events = []

    async def report(refusal):
        events.append(refusal)

    async def work(term):
        refusal = Refusal(parsed(policy("shop/odd", {})).ref, "0" * MAX_COMMIT_BYTES)
        await _Reports(SimpleNamespace(report=report), world.intent, term).replace({refusal})
        assert [each.name for each in await reported_problems(world.store)] == ["NetworkPolicy shop/odd"]

    await Election(world.store, network.reporter("default")).lead(work)
    assert len(events) == 1


async def test_the_last_problem_counts_the_refusals_that_the_report_leaves_out(world):
    async def work(term):
        refusals = {Refusal(parsed(policy(f"shop/p{number}", {})).ref, "odd") for number in range(102)}
        await _Reports(SimpleNamespace(report=lambda _: asyncio.sleep(0)), world.intent, term).replace(
            refusals
        )
        texts = {each.name: each.text for each in await reported_problems(world.store)}
        assert (len(texts), texts["others"].split(":")[0]) == (100, "3 more objects have problems")

    await Election(world.store, network.reporter("default")).lead(work)


async def test_nodes_create_one_network_at_once_and_removing_it_leaves_nothing():
    intent = Intent(MemoryStore())
    await asyncio.gather(*(network.create(intent, (), ["10.96.0.0/12"]) for _ in range(3)))
    assert {each.prefix for each in await intent.subnets.list()} == {"10.244.0.0/16", "10.96.0.0/12"}
    assert (await intent.ports.create(PortSpec(network="pods", name="a"))).ips == ("10.244.0.2",)
    with pytest.raises(InUse, match=r"1 port \(a\)"):
        await network.remove(intent)
    await intent.ports.delete("a")
    await network.remove(intent)
    assert [*await intent.networks.list(), *await intent.routers.list()] == []
    assert (await intent.store.snapshot(keys.PROBLEMS)).items == {}


async def test_removing_takes_the_controller_s_objects_along(world):
    await world.start(pod("shop/web", "h1"))
    world.apply(service("shop/web", {}, {"port": 80, "nodePort": 30080}, clusterIPs=["10.96.0.80"]))
    world.apply(policy("shop/web", {}, ingress=[{"from": [{"podSelector": {}}]}]))
    await world.sync()
    await world.intent.ports.delete_all(await world.intent.ports.list())
    await network.remove(world.intent)
    parts = world.intent.groups, world.intent.address_groups, world.intent.services, world.intent.published
    assert [each for part in parts for each in await part.list()] == []


@pytest.mark.parametrize(
    ("pods", "services", "line"),
    [
        (["10.1.0.0/16"], [], "has --pods 10.244.0.0/16,fd00:244::/64 already"),
        ([], ["10.97.0.0/16"], "has --services 10.96.0.0/16,fd00:96::/112 already"),
        (["10.1.0.0/16", "10.2.0.0/16"], [], "two prefixes of one IP version"),
        (["10.100.0.0/16"], ["10.96.0.0/12"], "overlaps the Services' 10.96.0.0/12"),
        (["10.244.0.0/33"], [], "10.244.0.0/33"),
    ],
)
async def test_other_prefixes_than_the_network_s_are_refused(world, pods, services, line):
    with pytest.raises((IntentError, Invalid), match=line):
        await network.create(world.intent, pods, services)
    assert len(await world.intent.subnets.list()) == 4

"""The steps of a recovery can be interrupted, show no half-filled store, and give no host its rights back."""

import re

import pytest
from msgspec.structs import replace
from tests.unit.cluster.recovery.scene import (
    ADDRESS,
    FIRST_TERM,
    EtcdClient,
    Machine,
    Manager,
    PowerCut,
    admission,
)

from plait.cluster import options, services
from plait.cluster.recovery.recovering import Recoverer, fill, unfinished_plan
from plait.cluster.recovery.recovery_plan import Plan
from plait.cluster.steps import carry_out
from plait.intent import Intent, PortSpec
from plait.model.cluster.membership import Admission
from plait.store import keys
from plait.store.api import Delete, Put
from plait.store.memory import MemoryStore
from plait.store.reads import read_below

START_ETCD = ("systemctl", "start", services.ETCD)


async def recover(machine: Machine, plan: Plan) -> Manager:
    await carry_out(Recoverer(machine.files, plan).steps(), lambda line: None, is_dry=False)
    return machine.managers[ADDRESS[machine.host]]


async def filled(plan: Plan) -> MemoryStore:
    await fill(store := MemoryStore(), plan, replace(admission(plan.host), is_manager=True, grants=None))
    return store


async def names_below(store: MemoryStore, prefix: str) -> set[str]:
    return {key.removeprefix(prefix) for key in (await store.snapshot(prefix)).items}


def cut_power(*_: object) -> None:
    raise PowerCut


async def test_the_plan_is_on_disk_before_anything_changes(machine):
    await machine.become("m1")
    plan, machine.on_command = await machine.decide(), cut_power
    with pytest.raises(PowerCut):
        await recover(machine, plan)
    assert unfinished_plan(machine.files) == plan
    assert machine.files.recovery_plan.stat().st_mode & 0o777 == 0o600
    assert (machine.files.recovery(), machine.data_set_aside) == (FIRST_TERM, [])


async def test_etcd_serves_only_loopback_until_it_has_its_records_and_users(machine):
    await machine.become("h3")
    starts = []

    def note_start(command):
        if command == START_ETCD:
            listened = re.search("LISTEN_CLIENT_URLS=.*", machine.files.etcd_settings.read_text())[0]
            users = {user for manager in machine.managers.values() for user in manager.users}
            starts.append((ADDRESS["h3"] in listened, users))

    machine.on_command = note_start
    await recover(machine, await machine.decide())
    assert starts == [(False, set()), (True, {"root", "host:h3", "host:h4"})]


async def test_a_half_filled_store_is_discarded_and_the_former_one_is_kept(machine, monkeypatch):
    await machine.become("m1")
    with monkeypatch.context() as patch:
        patch.setattr(EtcdClient, "set_user", cut_power)
        with pytest.raises(PowerCut):
            await recover(machine, plan := await machine.decide())
    assert "host:h3" in (await recover(machine, unfinished_plan(machine.files))).users
    assert (machine.follows, machine.data_set_aside) == ((plan.recovery, ["m1"]), ["former"])


async def test_a_store_that_hosts_may_have_used_is_not_filled_again(machine):
    await machine.become("m1")
    manager = await recover(machine, await machine.decide())
    await manager.store.commit([], [Delete(keys.admitted("h3"))])
    manager = await recover(machine, unfinished_plan(machine.files))
    assert await names_below(manager.store, keys.ADMITTED) == {"m1", "h4"}


async def test_a_dead_manager_is_removed_and_a_running_one_becomes_a_member(machine):
    await machine.become("h3")
    machine.sees(Manager("m2"))
    store = await filled(await machine.decide(is_forced=True))
    roles = {member.host: member.is_manager for member in await read_below(store, Admission, keys.ADMITTED)}
    assert roles == {"m2": False, "h3": True, "h4": False}
    assert await names_below(store, keys.INVENTORY) == {"m2", "h3", "h4"}


@pytest.mark.parametrize(("host", "tokens"), [("m1", {"01"}), ("h3", set())])
async def test_join_tokens_end_with_their_ca(machine, host, tokens):
    store = await machine.become(host)
    await store.commit([], [Put(keys.permit("01"), b"{}")])
    await machine.copy(store)
    assert await names_below(await filled(await machine.decide()), keys.PERMITS) == tokens


@pytest.mark.parametrize(("host", "confined"), [("h3", {"h4"}), ("h4", set())])
async def test_a_host_stays_confined_unless_it_becomes_the_manager(machine, host, confined):
    await machine.become(host)
    assert await names_below(await filled(await machine.decide(is_forced=True)), keys.CONFINED) == confined


@pytest.mark.parametrize(
    ("host", "running", "accepts"), [("m1", [], False), ("m1", ["m2"], True), ("h3", [], True)]
)
async def test_an_agent_that_could_also_reach_a_lost_manager_does_not_accept_the_new_store(
    machine, host, running, accepts
):
    await machine.become(host)
    machine.sees(*map(Manager, running))
    assert (
        "h4" in await names_below(await filled(await machine.decide()), keys.accepted.prefix())
    ) == accepts


async def test_a_dead_manager_is_no_member_although_it_still_has_an_operators_port(machine):
    store = await machine.become("m1")
    await Intent(store).networks.create("web")
    await Intent(store).ports.create(PortSpec(name="vm", network="web", host="m2"))
    await machine.copy(store)
    assert "m2" not in await names_below(await filled(await machine.decide()), keys.ADMITTED)


async def test_a_recovering_member_keeps_its_stage_of_encryption(machine, monkeypatch):
    monkeypatch.setattr(services, "missing", lambda packages: [])
    await machine.become("h3")
    options.change(machine.files, {"encryption": "wireguard"})
    await recover(machine, await machine.decide())
    assert machine.files.read().encryption == "wireguard"

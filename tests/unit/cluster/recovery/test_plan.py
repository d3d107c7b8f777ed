"""A recovery runs only if the store is lost, from the best copy, and shuts out the right managers."""

import pytest
from msgspec.structs import replace
from tests.unit.cluster.recovery.scene import (
    ADDRESS,
    CA,
    FIRST_TERM,
    NEW_CA,
    RECOVERED,
    Manager,
    admission,
    store_of,
)

from plait.cluster.recovery import standby
from plait.cluster.recovery.evidence import Evidence
from plait.cluster.recovery.recovery_plan import choose_copy, members
from plait.cluster.recovery.standby_keeper import Keeper
from plait.cluster.services import MachineError
from plait.diagnose.status import overview
from plait.intent import Intent
from plait.model.cluster.copy_age import CopyAge
from plait.model.codec import encode
from plait.store import keys
from plait.store.api import Delete, Put, StoreDenied
from plait.store.identity import HeldHost, StoreIdentity
from plait.store.memory import MemoryStore


@pytest.mark.parametrize("denies_this_host", [False, True])
async def test_a_store_that_answers_is_replaced_only_by_force(machine, denies_this_host):
    store = await machine.become("m1")
    machine.sees(Manager("m2", store=StoreDenied("permission denied") if denies_this_host else store))
    with pytest.raises(MachineError, match="needs no recovery"):
        await machine.decide()
    plan = await machine.decide(is_forced=True)
    assert (plan.recovery.lost, plan.dead) == (("m2",), ())


@pytest.mark.parametrize("is_empty", [False, True])
async def test_only_the_hosts_own_copy_proves_that_a_store_has_lost_changes(machine, is_empty):
    await machine.become("h3")
    machine.sees(Manager("m1", store=MemoryStore() if is_empty else await store_of(FIRST_TERM)))
    assert (await machine.decide()).recovery.lost == ("m1", "m2")
    with pytest.raises(MachineError, match="needs no recovery"):
        await machine.decide(is_own_copy=False)


async def test_a_cluster_is_not_recovered_a_second_time(machine):
    await machine.become("m1")
    machine.sees(Manager("h3", RECOVERED))
    with pytest.raises(MachineError, match=f"recovered at {ADDRESS['h3']} already"):
        await machine.decide()


async def test_a_new_machine_does_not_replace_a_running_manager_of_its_name(machine):
    store = await machine.become("h3")
    former = replace(admission("h4"), host="h3", grants=None)
    await store.commit([], [Put(keys.admitted("h3"), encode(former))])
    await machine.copy(store)
    machine.files.options.unlink()
    machine.sees(Manager("h4"))
    with pytest.raises(MachineError, match=f"{former.address} is running"):
        await machine.decide()


async def test_a_member_leaves_the_recovery_to_a_running_manager(machine):
    await machine.become("h3")
    machine.sees(Manager("m2"))
    with pytest.raises(MachineError, match=f"{ADDRESS['m2']} is running"):
        await machine.decide()
    plan = await machine.decide(is_forced=True)
    assert (plan.has_new_ca, plan.recovery.lost, plan.dead) == (True, ("m1", "m2"), ("m1",))
    assert CA.certificate.decode() not in plan.authorities


async def test_a_manager_keeps_the_ca_and_loses_only_managers_that_do_not_answer(machine):
    await machine.become("m1")
    assert (await machine.decide()).recovery.lost == ("m2",)
    machine.sees(Manager("m2"))
    plan = await machine.decide()
    assert (plan.key, plan.recovery.term, plan.recovery.lost) == (CA.key, 1, ())


async def test_a_damaged_ca_is_replaced_only_by_force(machine):
    await machine.become("m1")
    machine.files.authority.key.write_bytes(NEW_CA.key)
    with pytest.raises(MachineError, match="is not the key"):
        await machine.decide()
    assert (await machine.decide(is_forced=True)).has_new_ca


async def test_a_confined_host_prevents_no_recovery(machine):
    await machine.become("h3")
    machine.sees(Manager("h4", RECOVERED))
    assert (await machine.decide()).recovery.confined == ""


@pytest.mark.parametrize(("author", "host"), [("h4", "h4"), ("h4", "h3"), ("h3", "h4")])
async def test_a_recovery_on_a_confined_host_or_from_its_copy_needs_force_and_is_marked(
    machine, author, host
):
    await machine.become(author)
    machine.host = host
    with pytest.raises(MachineError, match="h4 is confined"):
        await machine.decide()
    assert (await machine.decide(is_forced=True)).recovery.confined == "h4"


async def test_a_recovery_needs_a_whole_copy_with_the_membership(machine, tmp_path):
    copy = await machine.copy(await machine.become("h3"))
    assert choose_copy(machine.files, machine.copies, None) == copy
    machine.copies.current.write_bytes(standby.encode(copy)[:-20])
    with pytest.raises(MachineError, match="is damaged"):
        choose_copy(machine.files, machine.copies, None)
    machine.copies.current.unlink()
    with pytest.raises(MachineError, match="no current standby copy"):
        choose_copy(machine.files, machine.copies, None)
    (dump := tmp_path / "plain.dump").write_bytes(standby.encode(replace(copy, membership={})))
    with pytest.raises(MachineError, match="without the cluster's membership"):
        choose_copy(machine.files, machine.copies, dump)


async def test_a_host_that_has_left_its_cluster_does_not_recover_it_unasked(machine):
    await machine.become("h3")
    machine.files.options.unlink()
    with pytest.raises(MachineError, match="no current standby copy"):
        choose_copy(machine.files, machine.copies, None)


@pytest.mark.parametrize("is_file_older", [True, False])
async def test_a_named_file_brings_its_policy_but_no_revoked_host(machine, tmp_path, is_file_older):
    store, rule, mesh = await machine.become("h3"), keys.rule("db", "sql"), keys.mesh_host("h4")
    await store.commit([], [Put(rule, b"older"), Put(mesh, b"{}")])
    older = await machine.copy(store)
    await store.commit([], [Put(rule, b"newer"), Delete(mesh), Delete(keys.admitted("h4"))])
    newer = await machine.copy(store)
    named, own = (older, newer) if is_file_older else (newer, older)
    (file := tmp_path / "named.dump").write_bytes(standby.encode(named))
    machine.copies.current.write_bytes(standby.encode(own))
    chosen = choose_copy(machine.files, machine.copies, file)
    assert (chosen.records[rule], chosen.records.get(mesh)) == (named.records[rule], None)
    assert {member.host for member in members(chosen)} == {"m1", "m2", "h3"}


@pytest.mark.parametrize(
    "origin", [{}, {"source": "first", "revision": 99}, {"source": "first", "lost": ("m1",)}]
)
async def test_a_recovered_store_is_not_outdated_beside_a_copy_that_it_need_not_have(machine, origin):
    await machine.become("m1")
    machine.sees(Manager("m2", store=await store_of(replace(RECOVERED, **origin))))
    with pytest.raises(MachineError, match="needs no recovery"):
        await machine.decide()


async def test_a_manager_that_gossip_hears_is_removed_only_by_force(machine):
    await machine.become("h3")
    machine.gossip = Evidence(frozenset({"h3", "h4", "m2"}))
    with pytest.raises(MachineError, match=r"m2 is alive by gossip.* 7950, 7954 and 7955"):
        await machine.decide()
    assert (await machine.decide(is_forced=True)).dead == ("m1", "m2")


async def test_an_older_copy_needs_force_while_gossip_hears_a_newer_one(machine):
    await machine.become("m1")
    own = machine.copies.read_current().age
    later = replace(own, revision=own.revision + 1)
    newer, older = replace(later, policy="other"), replace(own, revision=0, policy="other")
    for harmless in ({"h3": later}, {"h3": older}, {"h4": newer}):  # h4 is confined.
        machine.gossip = Evidence(ages=harmless)
        await machine.decide()
    machine.gossip = Evidence(ages={"h3": newer})
    with pytest.raises(MachineError, match=r"h3 has a newer copy.*--from"):
        await machine.decide()
    await machine.decide(is_forced=True)
    await machine.decide(is_own_copy=False)


async def hold(store: MemoryStore, **ages: CopyAge | None) -> None:
    """Write the records by which hosts refuse a restored store."""
    held = [
        Put(keys.held(host), encode(HeldHost(host=host, reason="", copy=age))) for host, age in ages.items()
    ]
    renamed = Put(keys.STORE_IDENTITY, encode(StoreIdentity(id="renamed", restored="first")))
    await store.commit([], [renamed, *held])


async def test_a_manager_from_a_snapshot_leaves_the_recovery_to_the_host_that_status_names(machine):
    store = await machine.become("m1")
    copy = machine.copies.read_current()
    lost = CopyAge(is_ahead=True, revision=1, policy="other")  # The restored store has passed this revision.
    own = await standby.age_beside(store, copy.origin, copy.age)
    await hold(store, m1=own, h3=lost, h4=replace(lost, revision=99))
    machine.sees(Manager("m1", store=store))
    with pytest.raises(MachineError, match="h3 has a newer copy than this host: run this command there"):
        await machine.decide()
    await Intent(store).applications.place("shop", "db", ["h3"])
    remedies = {problem.name: problem.remedy for problem in (await overview(store)).verdict}
    assert remedies["m1"].startswith("run 'plait cluster recover' on h3")
    assert "shop" not in remedies


async def test_a_manager_that_was_restored_at_another_address_is_not_deleted(machine):
    await machine.become("h3")
    await hold(restored := await store_of(FIRST_TERM), m2=CopyAge(revision=99, policy="other"))
    machine.sees(Manager("m1", store=restored))
    assert (await machine.decide()).dead == ()


async def test_a_copy_that_is_written_again_is_no_newer_than_a_file_with_a_later_change(machine, tmp_path):
    restored, original = await machine.become("m1"), await store_of(FIRST_TERM)
    await original.commit([], [Delete(keys.admitted("h4"))])
    await Keeper(original, "h3", other := standby.Copies(tmp_path / "h3")).write_copy()
    keeper = Keeper(restored, "m1", machine.copies)
    await keeper.protect_former()
    await keeper.write_copy()
    assert keys.admitted("h4") not in choose_copy(machine.files, machine.copies, other.current).membership


async def test_a_newer_copy_counts_before_its_host_has_met_the_restored_store(machine):
    await machine.become("h3")
    machine.sees(Manager("m1", store=await store_of(FIRST_TERM)))
    machine.gossip = Evidence(ages={"h5": CopyAge(revision=99, policy="other")})
    with pytest.raises(MachineError, match="h5 has a newer copy"):
        await machine.decide()

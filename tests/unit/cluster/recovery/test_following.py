"""A host leaves its store by itself only if that store is lost for certain."""

import pytest
from msgspec.structs import replace
from tests.unit.cluster.recovery.scene import FIRST_TERM, RECOVERED, Manager, server

from plait.cluster.admission.join_protocol import NotAdmitted
from plait.cluster.recovery.following import follow_recovery, of_term


async def test_a_host_without_a_store_follows_a_recovered_manager(machine):
    await machine.become("h3")
    machine.sees(Manager("m1", RECOVERED))
    await follow_recovery(machine.files)
    assert machine.follows == (RECOVERED, ["m1"])


async def test_a_store_with_a_quorum_does_not_yield(machine):
    store = await machine.become("h3")
    machine.sees(Manager("m1", RECOVERED), Manager("m2", store=store))
    await follow_recovery(machine.files)
    assert machine.follows == (FIRST_TERM, ["m2"])


@pytest.mark.parametrize(("host", "others"), [("h3", ["m2"]), ("m2", [])])
async def test_a_store_does_not_yield_while_a_manager_runs_that_counts_as_lost(machine, host, others):
    await machine.become(host)
    machine.sees(Manager("m1", replace(RECOVERED, lost=("m2",))), *map(Manager, others))
    with pytest.raises(NotAdmitted, match="has no quorum"):
        await follow_recovery(machine.files)
    assert (machine.follows, machine.data_set_aside) == ((FIRST_TERM, ["m2"]), [])


@pytest.mark.parametrize("other", [FIRST_TERM, replace(RECOVERED, id="rival")])
async def test_a_host_follows_no_lower_or_equal_term(machine, other):
    await machine.become("h3", RECOVERED)
    machine.sees(Manager("m1", other))
    with pytest.raises(NotAdmitted, match="has no quorum"):
        await follow_recovery(machine.files)
    assert machine.follows == (RECOVERED, ["m2"])


async def test_a_host_keeps_its_managers_if_none_is_left_in_its_term(machine):
    await machine.become("h3", RECOVERED)
    machine.sees(Manager("m1"), Manager("m2"))
    await follow_recovery(machine.files)
    assert machine.follows == (RECOVERED, ["m1", "m2"])


async def test_a_manager_that_follows_keeps_its_data(machine):
    await machine.become("m2")
    machine.sees(Manager("m1", RECOVERED), Manager("m2"))
    await follow_recovery(machine.files)
    assert machine.follows == (RECOVERED, ["m1"])
    assert (machine.files.is_manager, machine.data_set_aside) == (False, ["former"])


@pytest.mark.parametrize(
    ("own", "theirs", "is_etcd_running"),
    [(FIRST_TERM, RECOVERED, True), (FIRST_TERM, RECOVERED, False), (RECOVERED, FIRST_TERM, True)],
)
async def test_two_voters_of_one_etcd_only_agree_on_the_higher_term(machine, own, theirs, is_etcd_running):
    await machine.become("m2", own)
    machine.sees(Manager("m1", theirs, other_voters=("m2",)), *[Manager("m2", own)] * is_etcd_running)
    await follow_recovery(machine.files)
    assert (machine.follows, machine.files.is_manager) == ((RECOVERED, ["m1", "m2"]), True)


async def test_a_listed_voter_that_has_begun_another_term_is_not_used(machine):
    await machine.become("h4")
    machine.sees(Manager("m1"), Manager("h3"))
    assert len(await of_term(machine.files, [[server("m1")], [server("h3")]], FIRST_TERM)) == 2
    machine.sees(Manager("m1"), Manager("h3", RECOVERED))
    assert await of_term(machine.files, [[server("m1")], [server("h3")]], FIRST_TERM) == [[server("m1")]]

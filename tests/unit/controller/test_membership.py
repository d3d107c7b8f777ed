"""Claims in the store: shared, taken over, and a fence for the controller that has lost one."""

import asyncio
import time
from contextlib import aclosing
from unittest.mock import Mock

import pytest
from tests.support.certificates import ending_authority
from tests.unit.controller.conftest import Scene, until

from plait.agent.feeds.known_store import KnownStore
from plait.cluster.files import Paths
from plait.cluster.pki.certificates import DAY_S
from plait.controller.certificates import PoolCA
from plait.controller.targets import Roster, Rosters
from plait.intent.cluster.controllers import admit_running, end_obsolete, retire
from plait.intent.cluster.host_states import read_pool
from plait.model.cluster.pool import PoolMember
from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Delete, Put, StoreUnavailable
from plait.store.follow import follow

HOSTS = ("h1", "h2", "h3", "h4")


async def test_two_controllers_share_hosts_and_one_takes_all_with_later_generations(scene: Scene) -> None:
    one, two = await scene.controller("c1"), await scene.controller("c2")
    for host in HOSTS:
        tls = await scene.add(host)
        await scene.call(one, tls)
        await scene.call(two, tls)
    await until(lambda: len(one.held) == len(two.held) == 2 and len({*one.held, *two.held}) == 4)
    before, stayed = one.held, two.held
    await one.end()
    await one.membership.part()
    await until(lambda: len(two.held) == 4)
    assert (await read_pool(scene.store)).claims == dict.fromkeys(HOSTS, "c2")
    assert all(two.held[host][1].claim.revision > before[host][1].claim.revision for host in before)
    assert all(two.held[host] == stayed[host] for host in stayed)


async def test_a_controller_that_has_lost_a_claim_writes_nothing_for_the_host(scene: Scene) -> None:
    one, two = await scene.controller("c1"), await scene.controller("c2")
    tls = await scene.add("h1")
    _, first = await scene.call(one, tls)
    await until(lambda: one.held)
    fenced = KnownStore(scene.store, "h1", boot="", claim=one.held["h1"][1].claim, needed_keys=list)
    await fenced.commit([], [Put(keys.status("h1", "p"), b"first")])
    await scene.call(two, tls)
    first.transport.abort()
    await until(lambda: two.held and not one.held)
    with pytest.raises(StoreUnavailable, match="lost its claim of host 'h1'"):
        await fenced.commit([], [Put(keys.status("h1", "p"), b"late")])
    assert [each.value for each in (await scene.store.snapshot(keys.STATUSES)).items.values()] == [b"first"]


async def test_a_controller_whose_lease_was_lost_claims_again(scene: Scene) -> None:
    member = await scene.controller("c1")
    await scene.call(member, await scene.add("h1"))
    await until(lambda: member.held)
    _, tenure = member.held["h1"]
    await scene.store.revoke(tenure.lease)
    await until(lambda: member.held and member.held["h1"][1].lease != tenure.lease)


async def test_a_second_controller_of_one_name_waits_until_the_first_is_gone(scene: Scene) -> None:
    first = await scene.controller("c1")
    tls = await scene.add("h1")
    await scene.call(first, tls)
    await until(lambda: first.held)
    held, second = first.held, await scene.controller("c1")
    await scene.call(second, await scene.add("h2"))
    await scene.add("h3")
    assert (first.held, second.held) == (held, {})
    await first.end()
    await first.membership.part()
    await until(lambda: "h2" in second.held)


async def test_only_a_host_that_calls_nobody_loses_its_live_record(scene: Scene) -> None:
    patient = await scene.controller("c1")
    await scene.call(patient, await scene.add("h1"))
    await scene.add("h2")
    await until(lambda: patient.held)
    living = [Put(keys.host(name), encode(LiveHost(name=name, vtep="192.0.2.1"))) for name in ("h1", "h2")]
    written = await scene.store.commit([], living)
    await scene.controller("c2", grace_s=0.01)
    async with aclosing(scene.store.watch(keys.HOSTS, written.revision)) as batches:
        await anext(batches)
    await scene.add("h3")
    assert list((await scene.store.snapshot(keys.HOSTS)).items) == [keys.host("h1")]


async def test_a_member_outlasts_its_lease_and_a_retired_one_returns_by_running(scene: Scene) -> None:
    one, two = await scene.controller("c1"), await scene.controller("c2")
    await scene.call(one, await scene.add("h1"))

    def roster() -> Roster:
        return one.membership.rosters.get("h1", Rosters()).ovsdb

    first = two.record.ovsdb_target
    await until(lambda: first in roster().running)
    await two.end()
    await two.membership.part()
    await until(lambda: first not in roster().running)
    assert (first in roster().members, roster().retired) == (True, frozenset())
    await retire(scene.store, "c2")
    await until(lambda: roster().retired == {first})

    moved = await scene.controller("c2")
    await until(lambda: moved.record.ovsdb_target in roster().running)
    assert roster().retired == {first}
    await moved.end()
    await moved.membership.part()
    await retire(scene.store, "c2")
    await until(lambda: roster().retired == {first, moved.record.ovsdb_target})


async def test_an_ending_ca_is_judged_for_each_host_without_reading_the_pool(scene: Scene) -> None:
    paths = Paths(scene.folder / "ca.crt", scene.folder / "ca.key")
    paths.write(ending_authority(time.time() - 3600 * DAY_S))
    member, store = await scene.controller("c1"), Mock()
    await scene.add("h1")
    _, of_hosts = PoolCA.read(scene.folder).reporters(store, "c1", lambda: member.membership.hosts)
    assert ([problem.name for problem in await of_hosts._examine()], store.mock_calls) == (["host h1"], [])


@pytest.mark.parametrize("is_retired", [True, False])
async def test_obsolete_targets_end_with_the_last_host_that_may_have_them(
    scene: Scene, is_retired: bool
) -> None:
    async def until_awaited(*hosts: str) -> None:
        async with asyncio.timeout(30), aclosing(follow(scene.store, keys.POOL)) as changes:
            async for _ in changes:
                member = (await read_pool(scene.store)).members.get("c2")
                if (member.awaited if member else ()) == hosts:
                    assert bool(member and member.obsolete) == bool(hosts)
                    return

    one, two = await scene.controller("c1"), await scene.controller("c2")
    await scene.call(one, await scene.add("h1"))
    await scene.add("away")
    await until(lambda: len(one.membership.rosters.get("h1", Rosters()).ovsdb.running) == 2)
    await two.end()
    await admit_running(scene.store, await read_pool(scene.store))
    await two.membership.part()
    await (retire(scene.store, "c2") if is_retired else scene.controller("c2"))
    await until_awaited("away", "h1")
    one.membership.note_lacking("h1", {two.record.ovsdb_target, two.record.openflow_target})
    await until_awaited("away")
    await scene.store.commit([], [Delete(keys.agentless("away"))])
    await until_awaited()
    assert ("c2" in (await read_pool(scene.store)).members) != is_retired


async def test_a_retired_member_that_has_run_again_is_not_ended_by_an_outdated_reading(scene: Scene) -> None:
    key, member = keys.pool_member("c1"), PoolMember(name="c1", targets=("ssl:a:1", "ssl:a:2"))
    await scene.store.commit([], [Put(key, encode(member))])
    await retire(scene.store, "c1")
    outdated = await read_pool(scene.store)
    await scene.store.commit([], [Put(key, encode(member))])
    await end_obsolete(scene.store, outdated, {})
    assert (await read_pool(scene.store)).members == {"c1": member}

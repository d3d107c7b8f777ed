"""What starts cost the store and the disk, and what does not wait for them, in virtual time."""

import asyncio

import pytest
from tests.histories.test_containers import ROUND_TRIP_S, in_cluster

from plait.agent.replica.burst import LONGEST_S, NEXT_CALL_S
from plait.intent import PortSpec
from plait.model.entities import OtherNames
from plait.store import keys

AT_ONCE_S = 4 * ROUND_TRIP_S
"""A port takes two reads and a commit."""


async def begin(host, number):
    spec = PortSpec(network="web", host=host.name, device=f"p0000-{number:09x}")
    return await host.own.create("default", spec)


async def start(host, number, after_s=0.0):
    """Change a port as Docker's `RequestAddress` and `Join` do, and then the container's inspection."""
    ports = host.own.intent("default").ports
    await asyncio.sleep(after_s)
    port = await begin(host, number)
    await asyncio.sleep(0.3)
    await ports.set(port.id, namespace=f"/run/docker/netns/{number}", other_names=OtherNames.HOLD)
    await asyncio.sleep(0.5)
    return await ports.set(port.id, aliases=(f"c{number}",))


async def stored(intent):
    return await intent.store.snapshot(keys.bound.prefix("h1"))


@in_cluster()
async def test_twenty_starts_are_stored_and_reported_together(intent, h1, h2):
    before, reports = await stored(intent), []
    h1.own.on_stored = reports.append
    ports = await asyncio.gather(*(start(h1, number, 0.2 * number) for number in range(20)))
    await asyncio.sleep(4 * AT_ONCE_S)
    after = await stored(intent)
    assert len(after.items) == 20
    assert after.revision - before.revision == 5, "two commits of ports, and three of spare addresses"
    assert reports == [{port.id for port in ports}]


@in_cluster()
async def test_a_single_container_is_stored_at_once_by_one_commit(intent, h1, h2):
    before = await stored(intent)
    await start(h1, 1)
    await asyncio.sleep(AT_ONCE_S)
    after = await stored(intent)
    assert (len(after.items), after.revision - before.revision) == (1, 1)


@in_cluster()
async def test_a_start_that_never_ends_is_stored_and_delays_no_later_one(intent, h1, h2):
    await begin(h1, 1)
    await asyncio.sleep(NEXT_CALL_S + AT_ONCE_S)
    assert len((await stored(intent)).items) == 1
    await start(h1, 2)
    await asyncio.sleep(AT_ONCE_S)
    assert len((await stored(intent)).items) == 2


@in_cluster()
async def test_a_burst_is_finished_with_its_last_stalled_start_or_after_a_bounded_time(intent, h1, h2):
    port = await begin(h1, 1)
    await asyncio.wait_for(h1.own.burst.finished(), LONGEST_S + AT_ONCE_S)
    finished = asyncio.create_task(h1.own.burst.finished())
    await asyncio.sleep(2 * NEXT_CALL_S)
    assert not finished.done()
    await h1.own.intent("default").ports.set(port.id, aliases=("c1",))
    await asyncio.wait_for(finished, AT_ONCE_S)


@in_cluster()
@pytest.mark.ci
async def test_starts_that_never_pause_are_stored(intent, h1, h2):
    starts = asyncio.gather(*(start(h1, number, 0.5 * number) for number in range(40)))
    await asyncio.sleep(LONGEST_S + 4 * AT_ONCE_S)
    assert len((await stored(intent)).items) >= 20
    await starts


@in_cluster()
async def test_a_start_that_was_stored_half_done_is_reported_once_more_at_its_end(intent, h1, h2):
    port, reports = await begin(h1, 1), []
    await h1.own.write()
    h1.own.on_stored = reports.append
    await h1.own.intent("default").ports.set(port.id, aliases=("c1",))
    assert h1.own.is_unstored(port.id)
    await asyncio.sleep(2 * AT_ONCE_S)
    assert (h1.own.is_unstored(port.id), reports) == (False, [{port.id}])


@in_cluster()
async def test_a_burst_delays_the_sync_of_its_ports_but_not_of_policy(intent, h1, h2):
    before = h1.disk.synced
    await begin(h1, 1)
    await asyncio.sleep(1)
    assert h1.disk.synced is before
    group = await intent.groups.set("jail", stateful=False)
    await asyncio.sleep(ROUND_TRIP_S)
    entry = f"stored {keys.group(group.id)}"
    assert before[entry] != h1.disk.synced[entry] == h1.disk.saved[entry]


@in_cluster()
@pytest.mark.ci
async def test_a_spare_address_is_returned_during_a_burst(intent, h1, h2):
    starts = asyncio.gather(*(start(h1, number, 0.7 * number) for number in range(14)))
    await asyncio.sleep(0.1)
    (subnet,) = await intent.subnets.list()
    address = max(h1.own.addresses.free(subnet.id))
    assert (await intent.ports.create(PortSpec(network="web", addresses=(address,)))).ips == (address,)
    await starts


@in_cluster()
async def test_a_burst_is_over_when_only_a_rounding_error_is_left(intent, h1, h2):
    h1.own.burst._deadlines["port"] = asyncio.get_running_loop().time() + 1e-12
    with pytest.raises(StopIteration):
        h1.own.burst.over().send(None)

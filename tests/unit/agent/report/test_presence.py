"""How a host stands in the store: under a lease, alone with its name, whatever others do to its records."""

import asyncio
import time
from collections.abc import Callable, Sequence

import pytest
from structlog.testing import capture_logs
from tests.support.stores import FaultyStore
from tests.unit.agent.scene import running

from plait.agent.report.presence import NAME, Presence
from plait.intent.cluster.silent_hosts import silent_among
from plait.model import codec
from plait.model.entities import ContainerReport, Health, Host, LiveHost
from plait.store import keys
from plait.store.api import Committed, Compare, Conflict, Delete, LeaseId, Put, Store, Write
from plait.store.memory import MemoryStore

HOUR_S = 3600.0
HERE, THERE = "172.16.0.1", "172.16.0.9"


class Leases(MemoryStore):
    """Remembers what was granted, so that a test can end a lease as its time would."""

    def __init__(self) -> None:
        super().__init__()
        self.granted: list[tuple[LeaseId, float]] = []

    async def grant(self, ttl_s: float) -> LeaseId:
        lease = await super().grant(ttl_s)
        self.granted.append((lease, ttl_s))
        return lease


def presence(store: Store, address: str = HERE, names: list[bool] | None = None) -> Presence:
    on_name = (names if names is not None else []).append
    made = Presence(store, "h1", address=address, ttl_s=HOUR_S, stopped_ttl_s=2 * HOUR_S, on_name=on_name)
    made.appear(LiveHost(name="h1", vtep=address))
    return made


async def found(store: Store, key: str) -> bytes | None:
    item = (await store.get([key])).items.get(key)
    return None if item is None else item.value


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(10):
        while not condition():  # noqa: ASYNC110 - what is waited for has no event
            await asyncio.sleep(0)


async def until_stands(store: Store, key: str, value: bytes | None) -> None:
    async with asyncio.timeout(10):
        while await found(store, key) != value:  # noqa: ASYNC110 - a store has no event
            await asyncio.sleep(0)


LIVE = codec.encode(LiveHost(name="h1", vtep=HERE))
HEALTH = codec.encode(Health(host="h1", components=((NAME, "ok"),)))


async def test_a_host_is_known_for_good_and_alive_under_its_lease() -> None:
    store = Leases()
    async with running(presence(store).run()):
        await until_stands(store, keys.host("h1"), LIVE)
    await store.revoke(store.granted[0][0])
    assert await found(store, keys.inventory("h1")) is not None
    assert await found(store, keys.host("h1")) is None
    assert await found(store, keys.health("h1")) is None


async def test_component_health_is_written_when_it_fails_and_when_it_recovers() -> None:
    store = MemoryStore()
    present = presence(store)

    async def components() -> dict[str, str]:
        value = await found(store, keys.health("h1"))
        return {} if value is None else dict(codec.decode(Health, value).components)

    async with running(present.run()), asyncio.timeout(10):
        present.faults.set_state("disk", "full")
        while (await components()).get("disk") != "full":  # noqa: ASYNC110 - a store has no event
            await asyncio.sleep(0)
        present.faults.set_state("disk", "ok")
        while (await components()).get("disk") != "ok":  # noqa: ASYNC110 - a store has no event
            await asyncio.sleep(0)


async def test_a_clean_stop_leaves_the_host_alive_for_its_time_and_the_agent_gone() -> None:
    store = Leases()
    present = presence(store)
    async with running(present.run()):
        await until_stands(store, keys.host("h1"), LIVE)
    await present.leave(for_good=False)
    assert await found(store, keys.host("h1")) == LIVE
    assert await found(store, keys.health("h1")) is None
    lease, ttl_s = store.granted[-1]
    assert ttl_s == 2 * HOUR_S
    await store.revoke(lease)
    assert await found(store, keys.host("h1")) is None


async def test_a_clean_stop_leaves_no_word_about_other_hosts() -> None:
    store = Leases()
    present = presence(store)
    present.testify(("h2",), ("h3",))
    testimony = LiveHost(name="h1", vtep=HERE, misses=("h2",), denies=("h3",))
    async with running(present.run()):
        await until_stands(store, keys.host("h1"), codec.encode(testimony))
    await present.leave(for_good=False)
    assert await found(store, keys.host("h1")) == LIVE


async def test_a_host_that_shuts_down_leaves_at_once() -> None:
    store = MemoryStore()
    present = presence(store)
    async with running(present.run()):
        await until_stands(store, keys.host("h1"), LIVE)
    await present.leave(for_good=True)
    assert await found(store, keys.host("h1")) is None


async def test_a_record_that_somebody_removed_or_replaced_is_written_anew() -> None:
    store = MemoryStore()
    present = presence(store)
    async with running(present.run()):
        await until_stands(store, keys.host("h1"), LIVE)
        for change in (
            Delete(keys.host("h1")),
            Delete(keys.inventory("h1")),
            Put(keys.host("h1"), b"nonsense"),
        ):
            await store.commit([], [change])
            present.check_again()
            await until_stands(store, keys.host("h1"), LIVE)
            async with asyncio.timeout(10):
                while await found(store, keys.inventory("h1")) is None:  # noqa: ASYNC110 - a store has no event
                    await asyncio.sleep(0)


@pytest.mark.parametrize("has_expired", [True, False])
async def test_another_agent_is_suspected_only_if_the_lease_still_lasts(has_expired):
    store = Leases()
    present = presence(store)
    with capture_logs() as logs:
        async with running(present.run()):
            await until_stands(store, keys.host("h1"), LIVE)
            if has_expired:
                await store.revoke(store.granted[0][0])
            else:
                await store.commit([], [Delete(keys.host("h1"))])
            present.check_again()
            await until_stands(store, keys.host("h1"), LIVE)
    (warning,) = (line["event"] for line in logs if line["log_level"] == "warning")
    assert warning.startswith("lease of this host was lost" if has_expired else "somebody else wrote")


async def test_doubt_without_reason_writes_nothing() -> None:
    memory = MemoryStore()
    store = FaultyStore(memory)
    present = presence(store)
    async with running(present.run()):
        await until_stands(memory, keys.host("h1"), LIVE)
        commits, gets = store.count("commit"), store.asked["get", keys.host("h1")]
        present.check_again()
        await until(lambda: store.asked["get", keys.host("h1")] > gets)
        await until(lambda: store.count("keep_alive") == 0)
        assert store.count("commit") == commits


async def test_an_outage_is_waited_for_and_the_host_stands_again_afterwards() -> None:
    memory = MemoryStore()
    store = FaultyStore(memory)
    store.lose()
    present = presence(store)
    async with running(present.run()):
        await until(lambda: store.count("get") == 0)
        store.find()
        await until_stands(memory, keys.host("h1"), LIVE)


async def test_a_lease_that_outlasts_an_outage_is_kept_and_the_host_record_is_not_written_again() -> None:
    memory = Leases()
    store = FaultyStore(memory)
    present = presence(store)
    failed = asyncio.Event()
    store._check = lambda check=store._check: failed.set() or check()
    async with running(present.run()):
        await until_stands(memory, keys.host("h1"), LIVE)
        store.lose()
        failed.clear()
        present.faults.set_state("disk", "full")
        await failed.wait()
        store.find()
        health = Health(host="h1", components=(("disk", "full"), (NAME, "ok")))
        await until_stands(memory, keys.health("h1"), codec.encode(health))
    assert (len(memory.granted), store.asked["commit", keys.host("h1")]) == (1, 1)


async def test_the_second_agent_of_a_name_says_so_and_is_silent_until_the_first_is_gone() -> None:
    store = Leases()
    names: list[bool] = []
    first, second = presence(store), presence(store, THERE, names)
    async with running(first.run()):
        await until_stands(store, keys.host("h1"), LIVE)
        health = await found(store, keys.health("h1"))
        async with running(second.run()):
            await until(lambda: names == [False])
            assert HERE in second.faults.state(NAME)
            assert "of its own" in second.faults.state(NAME)
            assert await found(store, keys.host("h1")) == LIVE
            assert await found(store, keys.health("h1")) == health
            await store.revoke(store.granted[0][0])
            await until_stands(store, keys.host("h1"), codec.encode(LiveHost(name="h1", vtep=THERE)))
            assert names[-1] is True
            assert second.faults.state(NAME) == "ok"


async def test_an_agent_that_slept_while_another_took_its_name_does_not_take_it_back() -> None:
    store = Leases()
    names: list[bool] = []
    first, second = presence(store, names=names), presence(store, THERE)
    other = codec.encode(LiveHost(name="h1", vtep=THERE))
    async with running(first.run()):
        await until_stands(store, keys.host("h1"), LIVE)
    await store.revoke(store.granted[0][0])
    async with running(second.run()):
        await until_stands(store, keys.host("h1"), other)
        names.clear()
        first.check_again()
        async with running(first.run()):
            await until(lambda: False in names)
            assert await found(store, keys.host("h1")) == other


async def test_a_host_whose_address_changed_is_no_stranger_once_its_old_agent_is_gone() -> None:
    store = MemoryStore()
    before = presence(store, THERE)
    async with running(before.run()):
        await until_stands(store, keys.host("h1"), codec.encode(LiveHost(name="h1", vtep=THERE)))
    await before.leave(for_good=False)
    async with running(presence(store).run()):
        await until_stands(store, keys.host("h1"), LIVE)


class Unheard(Leases):
    """Writes a host's record, and never answers."""

    async def commit(self, compares: Sequence[Compare], writes: Sequence[Write]) -> Committed | Conflict:
        outcome = await super().commit(compares, writes)
        if len(self.granted) == 1 and any(write.key == keys.host("h1") for write in writes):
            await asyncio.Event().wait()
        return outcome


async def test_a_host_that_is_stopped_before_it_hears_that_it_appeared_stays_alive() -> None:
    store = Unheard()
    present = presence(store)
    async with running(present.run()):
        await until_stands(store, keys.host("h1"), LIVE)
    await present.leave(for_good=False)
    assert await found(store, keys.host("h1")) == LIVE
    assert await found(store, keys.health("h1")) is None


async def test_a_stopped_agent_leaves_the_time_until_it_runs_again() -> None:
    store = MemoryStore()
    for _ in range(2):
        began, present = time.time(), presence(store)
        async with running(present.run()):
            await until_stands(store, keys.host("h1"), LIVE)
            await until_stands(store, keys.health("h1"), HEALTH)
            assert await found(store, keys.inventory("h1")) == codec.encode(Host(name="h1"))
        await present.leave(for_good=False)
        since = (await silent_among(store, ["h1"]))["h1"]
        assert since is not None
        assert began <= since <= time.time()


async def test_the_report_of_containers_waits_for_the_end_of_a_burst_but_a_fault_does_not() -> None:
    store, is_over = MemoryStore(), asyncio.Event()
    present = presence(store)
    present.burst_over = is_over.wait
    async with running(present.run()):
        await until_stands(store, keys.health("h1"), HEALTH)
        for name in "abc":
            present.faults.set_containers(ContainerReport(one_offs=(name,)))
            for _ in range(50):
                assert await found(store, keys.health("h1")) == HEALTH
        present.faults.set_state("disk", "full")
        await until_stands(store, keys.health("h1"), codec.encode(present.faults.health()))
        present.faults.set_containers(ContainerReport(one_offs=("d",)))
        is_over.set()
        await until_stands(store, keys.health("h1"), codec.encode(present.faults.health()))

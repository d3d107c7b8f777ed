"""Which hosts outlive their leases, and for how long."""

import asyncio
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace
from tests.support.stores import FaultyStore
from tests.unit.agent.scene import running, until

from plait.agent.health import unattended
from plait.agent.health.echoes import Echoes
from plait.agent.health.unattended import MAX_KEPT, UnattendedHosts
from plait.agent.switch.access import SwitchLink
from plait.intent import Intent
from plait.intent.cluster.silent_hosts import note_silence
from plait.model.cluster.reachability import PROBES_HOSTS
from plait.model.entities import LiveHost
from plait.model.view.view import View
from plait.reach.hosts import HostDown, HostEvent, HostsKnown, HostUp
from plait.store import keys
from plait.store.api import Put
from plait.store.follow import Unavailable
from plait.store.memory import MemoryStore

FAR = LiveHost(name="far", vtep="172.16.0.2", abilities=(PROBES_HOSTS,))
KEPT, DOWN = HostUp(replace(FAR, is_unattended=True)), HostDown("far")


class Underlay(Echoes):
    """Rounds that take no time; all switches answer while it `is_up`."""

    def __init__(self) -> None:
        super().__init__(View("here"), SwitchLink())
        self.is_up, self.rounds = True, 0

    async def round(self, hosts: Collection[LiveHost]) -> set[str]:
        self.rounds += 1
        await asyncio.sleep(0)
        return {each.name for each in hosts if self.is_up}


class Scene:
    def __init__(self, ttl_s: float) -> None:
        self.store, self.underlay = FaultyStore(MemoryStore()), Underlay()
        self.leases: set[str] = set()
        self.events = asyncio.Queue[HostEvent]()
        self.hosts = UnattendedHosts(
            self.store,
            self.underlay,
            silence_s=1.5,
            ttl_s=ttl_s,
            is_candidate=lambda host: host.name not in self.leases,
            publish=self.events.put_nowait,
            has_gossip=True,
        )

    async def appears(self, host: LiveHost = FAR) -> None:
        await Intent(self.store).hosts.create(host.name)
        self.hosts.take(HostUp(host))
        assert self.events.get_nowait() == HostUp(host)

    async def expires(self, name: str = "far") -> HostEvent:
        self.hosts.take(HostDown(name))
        return await self.events.get()


def is_no_host_probed() -> bool:
    return all(task.get_name() != "unattended host" for task in asyncio.all_tasks())


@asynccontextmanager
async def scene(ttl_s: float = 3600) -> AsyncIterator[Scene]:
    made = Scene(ttl_s)
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(unattended, "REST_S", 0.001)
        async with asyncio.timeout(30), running(made.hosts.run()):
            yield made


async def test_a_host_follows_its_switch_until_its_lease_is_back() -> None:
    async with scene() as it:
        await it.appears()
        assert await it.expires() == KEPT
        for is_up, event in ((False, DOWN), (True, KEPT)):
            it.underlay.is_up = is_up
            assert await it.events.get() == event
        it.hosts.take(HostUp(FAR))
        it.underlay.is_up = False
        assert it.events.get_nowait() == HostUp(FAR)
        # The end of the next lease is judged anew, and the first one's probes say nothing more.
        assert await it.expires() == DOWN
        await until(is_no_host_probed)
        assert it.events.empty()


async def test_a_host_that_is_silent_at_first_is_not_probed_again() -> None:
    async with scene() as it:
        await it.appears()
        it.underlay.is_up = False
        assert await it.expires() == DOWN
        await until(is_no_host_probed)
        assert it.underlay.rounds == 30


@pytest.mark.parametrize("why", ["no probes", "lost", "this host", "option"])
async def test_other_ends_of_hosts_pass_at_once(why: str) -> None:
    host = {"no probes": replace(FAR, abilities=()), "this host": replace(FAR, name="here")}.get(why, FAR)
    async with scene(0 if why == "option" else 3600) as it:
        await it.appears(host)
        if why == "lost":
            it.leases.add(host.name)
        it.hosts.take(HostDown(host.name))
        assert it.events.get_nowait() == HostDown(host.name)


@pytest.mark.parametrize("is_kept_already", [False, True])
@pytest.mark.parametrize("how", ["delete", "shut_out"])
@pytest.mark.ci
async def test_a_host_that_is_deleted_or_shut_out_is_withdrawn(how: str, is_kept_already: bool) -> None:
    async with scene() as it:
        await it.appears()
        await it.store.commit([], [Put(keys.admitted("far"), b"")])
        if is_kept_already:
            assert await it.expires() == KEPT
        await getattr(Intent(it.store).hosts, how)("far")
        assert await (it.events.get() if is_kept_already else it.expires()) == DOWN


async def test_an_unattended_host_is_shut_out_without_a_certificate() -> None:
    async with scene() as it:
        await it.appears()
        assert await it.expires() == KEPT
        await note_silence(it.store, "far", 1.0, is_unattended=True)
        await Intent(it.store).hosts.shut_out("far")
        assert await it.events.get() == DOWN


async def test_a_host_is_kept_without_the_store_but_not_beyond_its_time() -> None:
    async with scene(ttl_s=0.5) as it:
        await it.appears()
        it.store.lose()
        assert [await it.expires(), await it.events.get()] == [KEPT, DOWN]


async def test_a_host_that_gossip_misses_follows_its_switch_until_it_is_deleted() -> None:
    async with scene() as it:
        await it.appears()
        changes = it.hosts.outlast(FAR)
        for is_up in (True, False, True):
            it.underlay.is_up = is_up
            assert await anext(changes) is is_up
        await Intent(it.store).hosts.delete("far")
        assert await anext(changes, None) is None


async def test_hosts_of_the_state_cache_follow_their_switches_until_the_store_answers() -> None:
    async with scene() as it:
        await it.appears()
        it.hosts.take(Unavailable("powered off"))
        it.events.get_nowait()
        for is_up, event in ((False, DOWN), (True, HostUp(FAR)), (False, DOWN)):
            it.underlay.is_up = is_up
            assert await it.events.get() == event
        it.hosts.take(HostsKnown())
        assert [await it.events.get(), await it.events.get()] == [HostUp(FAR), HostsKnown()]
        await until(is_no_host_probed)


async def test_no_more_hosts_are_kept_than_the_meter_of_echoes_has_room_for() -> None:
    async with scene() as it:
        hosts = [replace(FAR, name=f"h{number}") for number in range(MAX_KEPT + 1)]
        for host in hosts:
            await it.appears(host)
        kinds = [type(await it.expires(host.name)) for host in hosts]
        assert kinds == [HostUp] * MAX_KEPT + [HostDown]

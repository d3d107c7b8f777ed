"""The cost of other hosts to a whole driver, whose switch is away. `bench/run hosts` has bytes and CPU."""

from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from tests.support.stores import FaultyStore
from tests.unit.agent.scene import running, until
from tests.unit.reach.test_reachability import host

from plait.agent.driver import Driver
from plait.agent.options.config import Config
from plait.agent.punts.address_owners import AddressOwners
from plait.agent.state_cache_journal import DiskView
from plait.agent.switch.access import LocalSwitch
from plait.agent.switch.underlay import Vtep
from plait.model import codec
from plait.model.entities import LiveHost
from plait.model.view.records import TunnelSenders
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore

HOSTS = 1000


class Cluster:
    """The driver of the host `here`, above a store that counts."""

    def __init__(self, folder: Path) -> None:
        self.memory = MemoryStore()
        self.store = FaultyStore(self.memory)
        self.disk = DiskView(folder / "view")
        self.driver = Driver(
            Config(host="here", state_dir=folder),
            self.store,
            vtep=Vtep("192.0.2.2"),
            access=LocalSwitch(f"unix:{folder}/db.sock", f"unix:{folder}/bridge.sock"),
            last_view=self.disk,
            boot="",
        )
        self.host_changes: list[int] = []
        """For each change of the view that concerned hosts, their number."""
        self.driver.engine.on_dirty(self._on_dirty)

    async def write(self, *records: LiveHost) -> None:
        for record in records:
            await self.memory.commit([], [Put(keys.host(record.name), codec.encode(record))])

    async def knows(self, count: int) -> None:
        await until(lambda: self.driver.engine.view.count(LiveHost) == count)

    def calls_for_hosts(self) -> Counter[str]:
        return Counter({call: count for (call, key), count in self.store.asked.items() if key == keys.HOSTS})

    def _on_dirty(self, dirty: set) -> None:
        if hosts := sum(key.kind == "host" for key in dirty):
            self.host_changes.append(hosts)


@asynccontextmanager
async def started(folder: Path) -> AsyncIterator[Cluster]:
    cluster = Cluster(folder)
    await cluster.write(*(host(f"h{number}") for number in range(HOSTS)))
    async with running(cluster.driver.run()):
        await cluster.knows(HOSTS)
        yield cluster
    cluster.disk.close()


async def test_a_driver_reads_all_hosts_once_and_receives_each_record_once(tmp_path: Path) -> None:
    async with started(tmp_path) as cluster:
        await cluster.write(host("new"))
        await cluster.knows(HOSTS + 1)
        assert cluster.calls_for_hosts() == {"snapshot": 1, "watch": 1}
        assert cluster.store.delivered[keys.HOSTS] == 1
        assert cluster.host_changes == [HOSTS, 1]


@pytest.mark.ci
async def test_a_hundred_hosts_that_are_lost_together_are_one_change_of_the_view(tmp_path: Path) -> None:
    async with started(tmp_path) as cluster:
        await cluster.write(*(host(f"h{100 + number}", (f"h{number // 2}",)) for number in range(200)))
        await cluster.knows(HOSTS - 100)
        assert cluster.calls_for_hosts() == {"snapshot": 1, "watch": 1}
        assert cluster.store.delivered[keys.HOSTS] == 200
        assert cluster.host_changes == [HOSTS, 100]


async def test_a_new_driver_checks_the_senders_of_tunnels_and_the_owners_of_addresses(tmp_path: Path) -> None:
    driver = Cluster(tmp_path).driver
    assert driver.engine.view.get(TunnelSenders, "") == TunnelSenders(4, is_checked=True)
    assert driver.parts.find(AddressOwners) is not None

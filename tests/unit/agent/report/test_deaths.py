import asyncio

from tests.unit.agent.scene import running

from plait.agent.engine import Engine
from plait.agent.report.hosts import HostFailures
from plait.intent.cluster.silent_hosts import silent_among
from plait.model.codec import encode
from plait.model.entities import Host, LiveHost
from plait.model.view.records import Change
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore

HOSTS = [LiveHost(name=f"h{n}", vtep=f"172.16.0.{n}", version="0.1.0") for n in range(1, 5)]
OUTSIDE = LiveHost(name="h5", vtep="172.16.0.5")


async def test_one_of_the_living_hosts_notes_when_another_dies() -> None:
    """The next one by name: of the last, the first. A host outside of the cluster has no agent."""
    store = MemoryStore()
    await store.commit([], [Put(keys.inventory(host.name), encode(Host(name=host.name))) for host in HOSTS])
    engines = {host.name: Engine(host.name) for host in HOSTS}
    parts = [HostFailures(engine, store) for engine in engines.values()]
    for engine in engines.values():
        engine.change(Change(LiveHost, host.name, host) for host in (*HOSTS, OUTSIDE))
    before = (await store.snapshot("")).revision
    async with running(*(each.run() for each in parts)), asyncio.timeout(10):
        for dead in ("h4", "h2"):
            for name, engine in engines.items():
                if name != dead:
                    engine.change([Change(LiveHost, dead, None)])
            while (await silent_among(store, [dead]))[dead] is None:  # noqa: ASYNC110 - a store has no event
                await asyncio.sleep(0)
        for name in ("h1", "h3"):
            engines[name].change([Change(LiveHost, "h2", HOSTS[1])])
        while (await silent_among(store, ["h2"]))["h2"] is not None:  # noqa: ASYNC110 - as above
            await asyncio.sleep(0)
    assert (await store.snapshot("")).revision == before + 3

"""The part that settles the services of labels."""

import asyncio

from tests.unit.frontends.sites import site_of

from plait.agent.options.config import Config
from plait.frontends.engines.serving import ServiceReconciler
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore
from plait.tasks import until_one_ends


async def test_a_record_of_a_newer_version_is_a_fault_and_does_not_end_the_agent(monkeypatch) -> None:
    store, is_reported = MemoryStore(), asyncio.Event()
    await store.commit([], [Put(keys.service("s"), b'{"schema":999}')])
    site = site_of(Config(host="h1"), store)
    monkeypatch.setattr(site.engine.gate, "opened", lambda: asyncio.sleep(0))
    site.engine.faults.on_change = lambda problems: is_reported.set()
    reconciler = ServiceReconciler(site)
    reconciler._due.add("s")
    await asyncio.wait_for(until_one_ends(reconciler.run(), is_reported.wait()), 30)
    (problem,) = site.engine.faults.reported
    assert (problem.code, problem.remedy) == ("service-unsettled", "upgrade this host")

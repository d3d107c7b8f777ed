"""The part that settles the services of labels."""

import asyncio

from tests.unit.frontends.sites import site_of

from plait.agent.options.config import Config
from plait.frontends.engines.serving import ServiceReconciler
from plait.frontends.engines.work_queue import WorkQueue
from plait.runtime.tasks import until_one_ends
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore


async def test_a_record_of_a_newer_version_is_a_fault_and_does_not_end_the_agent() -> None:
    store, is_reported = MemoryStore(), asyncio.Event()
    await store.commit([], [Put(keys.service("s"), b'{"schema":999}')])
    site = site_of(Config(host="h1"), store)
    site.engine.faults.on_change = lambda problems: is_reported.set()
    queue = WorkQueue(site.engine.faults)
    queue.add("s", ServiceReconciler(site, queue)._settle)
    await asyncio.wait_for(until_one_ends(queue.run(), is_reported.wait()), 30)
    (problem,) = site.engine.faults.reported
    assert (problem.code, problem.remedy) == ("service-unsettled", "upgrade this host")

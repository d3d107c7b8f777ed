"""The recorder keeps every sample that it has received, and counts those that it has not."""

import asyncio
import math

import pytest
from msgspec.structs import replace
from tests.unit.manifest.stores import project

from plait.features.observe.inquiry import inquire
from plait.features.suggest import recorder
from plait.features.suggest.recording import Recording, merged
from plait.intent import Intent, PortSpec
from plait.model.codec import decode, encode
from plait.model.health.observation import Cause, End, Filter, Observation, Reason, Report, Sample, Verdict
from plait.model.security.policy import Direction
from plait.store import keys
from plait.store.api import Delete, Put, StoreUnavailable


async def unavailable(*_) -> None:
    raise StoreUnavailable("the store is down")


async def test_an_outage_loses_no_waiting_sample_and_gaps_are_counted(monkeypatch) -> None:
    monkeypatch.setattr(recorder, "PART_S", 0.01)
    intent, parts = (
        await project({"networks": {"net": {"subnets": ["10.0.0.0/24"]}}}),
        asyncio.Queue[Recording](),
    )
    web, db = [await intent.ports.create(PortSpec(network="net", name=each)) for each in ("web", "db")]
    recording = asyncio.create_task(recorder.record(intent, 60, parts.put_nowait))
    sent = [await parts.get()]
    assert len(sent[0].endpoints) == 2
    (asked,) = (await intent.store.snapshot(keys.OBSERVATIONS)).items.values()
    sample = Sample(
        verdict=Verdict.ALLOW,
        cause=Cause(Reason.NO_GROUP, Direction.INGRESS),
        protocol="udp",
        source=End(web.ips[0], 40000, web.id),
        destination=End(db.ips[0], 53, db.id),
    )
    report = Report(run="r", sequence=3, samples=(sample,), missed=5, unsampled=7)
    await intent.store.commit(
        [], [Put(keys.observed("h1", decode(Observation, asked.value).id), encode(report))]
    )
    while not sent[-1].missed:
        sent.append(await parts.get())
    assert sent[-1].connections == []
    monkeypatch.setattr(intent.store, "snapshots", unavailable)
    with pytest.raises(StoreUnavailable):
        await recording
    whole = merged([*sent, *(parts.get_nowait() for _ in range(parts.qsize()))])
    assert [(each.edge.source.name, each.edge.ports) for each in whole.connections] == [("web", (53, 53))]
    assert sorted(whole.missed.values()) == [2, 5, 7]


@pytest.mark.parametrize("late", ["web", "db"])
@pytest.mark.parametrize("fate", ["stored", "never stored", "of another project"])
async def test_samples_and_lookups_wait_for_a_port_that_its_host_stores_late(late, fate) -> None:
    intent: Intent = await project({"networks": {"net": {"subnets": ["10.0.0.0/24"]}}})
    ports = {each: await intent.ports.create(PortSpec(network="net", name=each)) for each in ("web", "db")}
    port, key = ports[late], keys.port(ports[late].network, ports[late].id)
    await intent.store.commit([], [Delete(key)])
    sample = Sample(
        verdict=Verdict.ALLOW,
        cause=Cause(Reason.NO_GROUP, Direction.INGRESS),
        protocol="udp",
        source=End(ports["web"].ips[0], 40000, ports["web"].id),
        destination=End(ports["db"].ips[0], 53, ports["db"].id),
    )

    async def next_part(naming_s):
        following = asyncio.create_task(watching.follow_ports())
        await watching.read(following)
        following.cancel()
        return watching.part(wait_s=0, naming_s=naming_s)

    async with inquire(intent.store, intent.project, Filter()) as inquiry:
        watching = recorder.Recorder(intent, inquiry, has_drops=False)
        inquiry.samples.append(("h1", sample))
        inquiry.lookups.append((port.id, "example.com"))
        first = await next_part(math.inf)
        assert (first.connections, first.lookups, first.missed) == ([], [], {})
        if fate != "never stored":
            stored = port if fate == "stored" else replace(port, project="other")
            await intent.store.commit([], [Put(key, encode(stored))])
        second = await next_part(0 if fate == "never stored" else math.inf)
    edges = [(each.edge.source.name, each.edge.destination.name) for each in second.connections]
    foreign = [(port.ips[0], "db")] if late == "web" else []
    assert edges == {"stored": [("web", "db")], "never stored": [], "of another project": foreign}[fate]
    assert [node.name for node, _ in second.lookups] == ([late] if fate == "stored" else [])
    assert sum(second.missed.values()) == (fate == "never stored")

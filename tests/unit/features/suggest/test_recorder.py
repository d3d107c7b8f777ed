"""The recorder keeps every sample that it has received, and counts those that it has not."""

import asyncio

import pytest
from tests.unit.manifest.stores import project

from plait.features.suggest import recorder
from plait.features.suggest.recording import Recording, merged
from plait.intent import PortSpec
from plait.model.codec import decode, encode
from plait.model.observation import Cause, End, Observation, Reason, Report, Sample, Verdict
from plait.model.policy import Direction
from plait.store import keys
from plait.store.api import Put, StoreUnavailable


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

"""`plait connectivity-test` without agents: hosts that take no part, refusals, leftovers, findings."""

import asyncio
import random
from contextlib import suppress

import pytest

from plait.diagnose.connectivity import conduct
from plait.diagnose.connectivity.conduct import ConnectivityRun
from plait.diagnose.connectivity.findings import findings
from plait.intent import Intent, audit, connectivity
from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement
from plait.model.cluster.pool import AgentlessHost
from plait.model.codec import decode, encode
from plait.model.entities import Health, Host, LiveHost, TransportChoice
from plait.model.health.connectivity import (
    MAX_HOSTS,
    Check,
    Outcome,
    Report,
    Request,
    Result,
    Stage,
    project_of,
)
from plait.store import keys
from plait.store.api import Delete, LeaseLost, Put
from plait.store.lease import LeaseKeeper
from plait.store.memory import MemoryStore

from .conftest import Cli

ID = "0123456789ab"


def alive(plait: Cli, name: str) -> None:
    living = LiveHost(name=name, vtep="192.0.2.1")
    plait.put(Put(keys.host(name), encode(living)), Put(keys.health(name), encode(Health(host=name))))


def test_each_host_without_a_result_is_named_and_nothing_is_left(plait: Cli, monkeypatch) -> None:
    monkeypatch.setattr(conduct, "STAGE_TIMEOUT_S", 0)
    bare = AgentlessHost(name="bare", certificate="ab" * 32, underlay_address="192.0.2.9")
    plait.put(*(Put(keys.inventory(name), encode(Host(name=name))) for name in ("dead", "bare")))
    plait.put(Put(keys.agentless("bare"), encode(bare)))
    alive(plait, "confined")
    plait.put(Put(keys.confined("confined"), encode(Confinement(host="confined"))))
    alive(plait, "stuck")
    before = plait.stored().keys()
    answer = plait("connectivity-test", "-o", "json")
    assert (answer.code, answer.json["hosts"]) == (3, ["stuck"])
    assert answer.json["absent"] == {
        "bare": "it has no agent",
        "confined": "it is confined, and may create no test ports: run 'plait doctor' there",
        "dead": "its agent is not running",
    }
    assert answer.json["findings"][0]["problem"] == "stuck did not finish: its agent gave no answer in 0 s"
    assert {key for key in plait.stored() if not key.startswith(keys.CURSORS)} == before


def test_a_test_without_hosts_fails(plait: Cli) -> None:
    answer = plait("connectivity-test")
    assert (answer.code, answer.out.splitlines()[-1]) == (3, "failed: no host can take part")


@pytest.mark.parametrize(
    ("options", "code", "says"),
    [
        ("--host h9", 1, "host 'h9' is not known"),
        ("--external web", 1, "network 'web' is not external"),
        ("--external web --inside-only", 2, "exclude each other"),
        ("--transport ipip", 2, "'ipip' is not one of"),
        ("", 1, "another connectivity test is running"),
    ],
)
def test_a_refused_test_writes_nothing(plait: Cli, refused, options: str, code: int, says: str) -> None:
    plait.ok("network", "create", "web")
    alive(plait, "h1")
    plait.put(Put(keys.connectivity_test(ID), b"{}"), Put(keys.leftover(ID), b""))
    refused("connectivity-test", *options.split(), code=code, says=says)


async def test_only_the_project_of_an_ended_test_is_removed() -> None:
    store, running, unmarked = MemoryStore(), "a" * 12, "b" * 12
    for id in (ID, running, unmarked):
        await connectivity.build(Intent(store, project=project_of(id)), TransportChoice.VXLAN)
    marks = (
        keys.leftover(ID),
        keys.leftover(running),
        keys.connectivity_test(running),
        keys.leftover("../x"),
    )
    await store.commit([], [Put(key, b"") for key in marks])
    await asyncio.gather(*(connectivity.remove_leftovers(store) for _ in range(3)))
    names = (await store.snapshot(keys.NAMES)).items
    assert [any(id in key for key in names) for id in (ID, running, unmarked)] == [False, True, True]
    assert (await connectivity.leftovers(store), await audit(store)) == ([], [])


async def test_a_command_writes_nothing_once_its_request_is_gone() -> None:
    store = MemoryStore()
    lease = LeaseKeeper(store, 60)
    await lease.grant()
    held = await conduct._FencedStore.claim(store, Request(id=ID, hosts=("h1",)), lease)
    await store.commit([], [Delete(keys.connectivity_test(ID))])
    with pytest.raises(LeaseLost):
        await Intent(held).routers.create("late")


@pytest.mark.parametrize(
    "fields",
    [
        {"id": "../default"},
        {"hosts": tuple(f"h{each}" for each in range(MAX_HOSTS + 1))},
        {"hosts": ("198.51.100.7/32",)},
        {"ready": ("h2",)},
        {"ready": ("h1", "h1")},
    ],
)
def test_a_request_can_name_nothing_but_a_bounded_number_of_its_hosts(fields) -> None:
    with pytest.raises(Invalid):
        Request(**{"id": ID, "hosts": ("h1",), **fields})


def test_damaged_records_raise_only_invalid() -> None:
    chance, result = random.Random(1), Result(Check.LARGE, 6, "h1", Outcome.FAILED, "lost", 1400)
    for record in (
        Request(id=ID, hosts=("h1",), ready=("h1",)),
        Report(stage=Stage.PROBE, results=(result,)),
    ):
        for _ in range(500):
            data = bytearray(encode(record))
            data[chance.randrange(len(data))] = chance.randrange(256)
            with suppress(Invalid):
                decode(type(record), bytes(data))


@pytest.mark.parametrize(
    ("pairs", "place", "suspects"),
    [
        ("12 21 23 32", "between h2 and all other hosts", ("h2",)),
        ("13 23", "from all other hosts to h3", ("h3",)),
        ("31 32", "from h3 to all other hosts", ("h3",)),
        ("13 31", "between h1 and h3", ("h1", "h3")),
        ("21", "from h2 to h1", ("h1", "h2")),
    ],
)
def test_failures_are_blamed_on_the_host_that_they_share(pairs: str, place: str, suspects) -> None:
    hosts = {f"h{each}": LiveHost(name=f"h{each}", vtep=f"192.0.2.{each}") for each in "123"}
    done = ConnectivityRun(TransportChoice.GRE, hosts, {}, results=dict.fromkeys(hosts, ()))
    for source, to in pairs.split():
        failed = (
            Result(each, 4, f"h{to}", Outcome.FAILED, "no answer") for each in (Check.NETWORK, Check.ROUTER)
        )
        done.results[f"h{source}"] += tuple(failed)
    (finding,) = findings(done)
    assert finding[:2] == (suspects, f"no connection within a network {place} in IPv4: no answer")
    assert "IP protocol 47" in finding.look_at

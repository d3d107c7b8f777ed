"""Hundreds of random worlds: an oracle, `plait why` and the compiled flows say the same of every packet."""

import os
import random

import pytest
from tests.support.tiers import sized
from tests.trace.random_worlds.oracle import Oracle, Try
from tests.trace.random_worlds.tries import Flows, random_tries
from tests.trace.random_worlds.worlds import World, random_world
from tests.trace.switches.real_hosts import RealHosts
from tests.trace.switches.real_switch import OpenVSwitch

from plait.apps import security_groups
from plait.diagnose.connection import ConnectionCheck, Passage
from plait.flows import clauses
from plait.flows.connection import ANSWER, FIRST
from plait.model.verdict import Attempt

WORLDS = int(os.environ.get("PLAIT_WORLDS", sized(500, quick=50)))
REAL_WORLDS = int(os.environ.get("PLAIT_REAL_WORLDS", sized(500, quick=50)))
FIRST_SEED = int(os.environ.get("PLAIT_FIRST_SEED", "0"))
TRIES = 16
PORTION = 25


@pytest.fixture
def first(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> int:
    """The first seed of a portion. In every other one each clause of a rule has a flow of its own."""
    monkeypatch.setattr(clauses, "CLAUSES_MAX", 1 if request.param // PORTION % 2 else clauses.CLAUSES_MAX)
    # The cached instructions depend on that limit, and must not pass between this test and others.
    monkeypatch.setattr(security_groups, "_conjunctions", security_groups._conjunctions.__wrapped__)
    return int(request.param)


@pytest.mark.parametrize("first", range(FIRST_SEED, FIRST_SEED + WORLDS, PORTION), indirect=True)
@pytest.mark.ci
def test_the_compiled_flows_do_what_the_oracle_says(first: int) -> None:
    for seed in range(first, first + PORTION):
        world = random_world(seed)
        oracle = Oracle(world)
        flows = Flows(world, oracle)
        for attempt in random_tries(world, oracle, random.Random(f"tries {seed}"), TRIES):
            where = f"world {seed}: {attempt}"
            expected = oracle.fates(attempt)
            assert flows.fates(attempt) == expected, where
            assert flows.fates_later(attempt) == expected, where
            for answerer in oracle.holders(world.networks, attempt.target):
                expected = oracle.fates_of_answer(answerer, attempt)
                assert flows.fates_of_answer(answerer, attempt) == expected, f"{where}, {answerer.id} answers"


@pytest.fixture(scope="module")
def hosts(ovs_of_hosts: dict[str, OpenVSwitch]) -> RealHosts:
    return RealHosts(ovs_of_hosts)


@pytest.mark.parametrize("first", range(FIRST_SEED, FIRST_SEED + REAL_WORLDS, PORTION), indirect=True)
async def test_real_switches_with_these_flows_do_what_the_oracle_says(hosts: RealHosts, first: int) -> None:
    for seed in range(first, first + PORTION):
        world = random_world(seed)
        oracle = Oracle(world)
        flows = Flows(world, oracle)
        await hosts.use({host: flows.site(host) for host in world.hosts})
        for attempt in random_tries(world, oracle, random.Random(f"tries {seed}"), TRIES):
            where = f"world {seed}: {attempt}"
            sender = world.ports[attempt.sender]
            fate = await hosts.fate(sender.host or "", sender.id, flows.packet(attempt), FIRST)
            assert fate in oracle.fates(attempt), where
            for answerer in oracle.holders(world.networks, attempt.target):
                answer = flows.answer(answerer, attempt)
                fate = await hosts.fate(answerer.host or "", answerer.id, answer, ANSWER)
                assert fate in oracle.fates_of_answer(answerer, attempt), f"{where}, {answerer.id} answers"


@pytest.mark.parametrize("first", range(FIRST_SEED, FIRST_SEED + WORLDS, PORTION))
@pytest.mark.ci
def test_estimated_fates_agree_with_the_oracle(first: int) -> None:
    for seed in range(first, first + PORTION):
        world = random_world(seed)
        oracle = Oracle(world)
        weighing = ConnectionCheck(world.stored(), unready(world))
        for attempt in random_tries(world, oracle, random.Random(f"tries {seed}"), TRIES):
            where = f"world {seed}: {attempt}"
            weighed = weighing.request(world.ports[attempt.sender], as_weighed(attempt))
            assert fates_weighed(weighed) == oracle.fates(attempt), f"{where}: {weighed.failure}"
            for answerer in oracle.holders(world.networks, attempt.target):
                back = weighing.answer(answerer, as_weighed(attempt))
                expected = oracle.fates_of_answer(answerer, attempt)
                assert fates_weighed(back) == expected, f"{where}, {answerer.id} answers: {back.failure}"


def unready(world: World) -> dict[str, str]:
    return {port.id: "it is on no host" for port in world.ports.values() if port.host is None}


def as_weighed(attempt: Try) -> Attempt:
    return Attempt(
        source=attempt.source,
        target=attempt.target,
        protocol=attempt.protocol,
        number=attempt.number,
        icmp_type=attempt.icmp_type,
        icmp_code=attempt.icmp_code,
    )


def fates_weighed(passage: Passage) -> frozenset[str]:
    if not passage.outward.is_allowed:
        return frozenset({"egress"})
    if not passage.arrivals:
        return frozenset({"way"})
    return frozenset(
        "ingress"
        if not arrival.judgement.is_allowed
        else "itself"
        if arrival.port.id == passage.sender.id
        else f"to {arrival.port.id}"
        for arrival in passage.arrivals
    )

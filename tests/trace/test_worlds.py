"""Hundreds of random worlds: an oracle, `plait why` and the compiled flows say the same of every packet."""

import os
import random
from collections import Counter
from ipaddress import ip_address, ip_network

import pytest
from tests.support.tiers import sized
from tests.trace.random_worlds.border_oracle import BorderOracle
from tests.trace.random_worlds.border_tries import BorderFlows, inward_tries, pairs
from tests.trace.random_worlds.border_worlds import random_border_world, with_store_ids
from tests.trace.random_worlds.oracle import Oracle, Try
from tests.trace.random_worlds.tries import Flows, random_tries, with_random_traffic
from tests.trace.random_worlds.worlds import World, random_world
from tests.trace.switches.real_hosts import RealHosts
from tests.trace.switches.real_switch import OpenVSwitch

from plait.apps import security_groups
from plait.diagnose.connection import ConnectionCheck, Passage
from plait.diagnose.who import Reachers, who
from plait.diagnose.who.inside import TrafficFilter
from plait.diagnose.why import Question, why
from plait.flows import clauses
from plait.flows.connection import ANSWER, FIRST
from plait.intent.errors import NotFound
from plait.model.checks import Invalid
from plait.model.entities import DEFAULT_PROJECT
from plait.model.security.verdict import Attempt
from plait.store.api import Store

WORLDS = int(os.environ.get("PLAIT_WORLDS", sized(500, quick=50)))
REAL_WORLDS = int(os.environ.get("PLAIT_REAL_WORLDS", sized(500, quick=50)))
BORDER_WORLDS = WORLDS // 2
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


@pytest.mark.parametrize("first", range(FIRST_SEED, FIRST_SEED + BORDER_WORLDS, PORTION))
@pytest.mark.ci
def test_the_flows_at_the_border_do_what_the_oracle_says(first: int) -> None:
    seen = Counter[str]()
    for seed in range(first, first + PORTION):
        oracle, chance = BorderOracle(random_border_world(seed)), random.Random(f"border tries {seed}")
        flows = BorderFlows(oracle)
        for entrance, attempt in inward_tries(oracle, chance, 4 * TRIES):
            expected = oracle.fates_inward(entrance, attempt)
            assert flows.fates_inward(entrance, attempt) == expected, f"world {seed}: {entrance}, {attempt}"
            seen.update(fate.split()[0] for fate in expected)
        for port, own, foreign in pairs(oracle, chance, TRIES):
            for answers, ends in ((False, (own, foreign)), (True, (foreign, own))):
                attempt, is_up = with_random_traffic(chance, port.id, *ends), oracle.world.ports[port.id].host
                expected = oracle.fates_outward(port, attempt, answers=answers) if is_up else {"way"}
                assert flows.fates_outward(port, attempt, answers=answers) == expected, (
                    f"world {seed}: {attempt}"
                )
                seen.update(expected & {"border", "probe"})
    assert seen.keys() >= {"to", "ingress", "way", "border", "probe"}


@pytest.mark.parametrize("first", range(FIRST_SEED, FIRST_SEED + BORDER_WORLDS, PORTION))
@pytest.mark.ci
async def test_why_and_who_agree_with_the_oracle_about_foreign_machines(first: int) -> None:
    seen = Counter[tuple[str, bool]]()
    for seed in range(first, first + PORTION):
        oracle, chance = BorderOracle(random_border_world(seed)), random.Random(f"border tries {seed}")
        store = await oracle.border.store()
        for port, own, foreign in pairs(oracle, chance, TRIES // 2):
            is_up = oracle.world.ports[port.id].host is not None
            attempt = with_random_traffic(chance, "", foreign, own)
            expected = is_up and oracle.connects_inward(attempt, port)
            reason = await why_not(store, foreign, port.name, attempt)
            assert (not reason) == expected, f"world {seed}: {attempt} to {port.id}: {reason}"
            if attempt.protocol.has_ports:
                only = TrafficFilter(attempt.protocol, attempt.number)
                (reachers,) = await who(store, DEFAULT_PROJECT, with_store_ids(port.name), only)
                assert is_listed(reachers, attempt) == expected, f"world {seed}: {attempt} to {port.id}"
            seen["inward", expected] += 1
            attempt = with_random_traffic(chance, port.id, own, foreign)
            if oracle.fates(attempt) <= {"way", "egress"}:  # No member is its next hop.
                expected = is_up and oracle.connects_outward(attempt)
                reason = await why_not(store, port.name, foreign, attempt)
                assert (not reason) == expected, f"world {seed}: {attempt}: {reason}"
                seen["outward", expected] += 1
        await store.close()
    assert len(seen) == 4


async def why_not(store: Store, source: str, target: str, attempt: Try) -> str:
    """Return the reason of `plait why`; "" if the connection passes."""
    question = Question(
        protocol=attempt.protocol,
        number=attempt.number,
        from_address=attempt.source,
        to_address=attempt.target,
    )
    try:
        return (
            await why(store, DEFAULT_PROJECT, with_store_ids(source), with_store_ids(target), question)
        ).reason
    except (NotFound, Invalid) as error:
        return str(error)


def is_listed(reachers: Reachers, attempt: Try) -> bool:
    """Whether `plait who` has a foreign sender, as a machine or in a prefix."""
    source = ip_address(attempt.source)
    in_prefix = (
        source in ip_network(clients.prefix) and not any(source in ip_network(at) for at in clients.without)
        for clients in reachers.outside
        if clients.to_address == attempt.target
    )
    machines = ((sender.address, sender.to_address) for sender in reachers.sources)
    return any(in_prefix) or (attempt.source, attempt.target) in machines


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

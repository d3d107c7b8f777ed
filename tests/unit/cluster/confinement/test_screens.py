"""All that a confined host writes without a manager has a screen, and its readers use it."""

import re
import time
from pathlib import Path

import pytest
from msgspec.structs import replace
from tests.unit.cluster.confinement.scene import (
    BANK,
    CONFINED,
    DB,
    DB_GROUP,
    OWN,
    PEER,
    WEB,
    store_with,
    write,
)

import plait
from plait.cluster.etcd import roles
from plait.cluster.etcd.key_ranges import is_own
from plait.features.observe.inquiry import inquire
from plait.features.suggest.records import REPORT, Drop, DropEnd, HostDrops, Refusal
from plait.features.suggest.states import lasting_drops
from plait.intent.cluster.acceptance import held_hosts
from plait.intent.cluster.host_states import host_states, read_host
from plait.intent.lookup.known_hosts import older_agents
from plait.model.cluster.grants import Confinement, NetworkGrant
from plait.model.cluster.reachability import PROBES_HOSTS
from plait.model.codec import decode, encode
from plait.model.engines.traefik import TraefikReport
from plait.model.entities import Health, LiveHost, Problem
from plait.model.health.accepted_problems import object_of
from plait.model.health.observation import Cause, End, Filter, Observation, Reason, Report, Sample, Verdict
from plait.model.security.openings import OwnAddresses, opening
from plait.model.security.policy import Direction
from plait.model.view.screening import believed
from plait.store import keys, screened
from plait.store.api import Put
from plait.store.identity import HeldHost
from plait.store.kinds import all_kinds
from plait.store.reads import read_below
from plait.store.screens import screen_at

LIVE = LiveHost(name="h2", vtep="198.19.0.2")
UNSCREENED_READERS = {
    "agent/report/presence.py": "It reads its own record.",
    "cluster/confinement/rights.py": "A manager takes the first MTU.",
    "doctor/facts.py": "It reads a cached view.",
    "features/devices/reports.py": "It reads its own report.",
    "features/suggest/agent.py": "It reads its own report.",
    "frontends/engines/label_needs.py": "It reads its own report.",
    "diagnose/connectivity/conduct.py": "A test's reports count whole.",
    "intent/policy/barriers.py": "A host confirms only its own barriers.",
    "intent/ports/creation.py": "The uplinks decide only about that host's ports.",
    "operations/diagnose/agent_knowledge.py": "It reads an agent's view.",
    "reach/gossip/plane.py": "`view/screening.py` judges the records of all planes.",
    "reach/hosts.py": "The same.",
}


def test_each_key_that_a_confined_host_may_write_has_a_screen():
    patterns = [kind.pattern for kind in all_kinds()]
    patterns += (
        key.pattern
        for key in vars(keys).values()
        if isinstance(key, keys.KeyPattern) and key is not keys.report
    )
    examples = {re.sub(r"\{\w+\}", "h2", pattern) for pattern in patterns}
    own = {key for key in examples if is_own("h2", key)}
    assert own == {key for key in examples if screened.author_of(key) == "h2"}
    assert [key for key in own if screen_at(key) is None] == []
    for granted in roles.own(CONFINED):
        assert not granted.is_writable or any(granted.first <= key < granted.end for key in own), granted


def test_no_module_decodes_a_hosts_own_records_without_the_screen():
    """A port's status is left out: its key names the port's host, and it decides about no other port."""
    typed = (kind for kind in all_kinds() if kind.type and screened.author_of(kind.pattern))
    names = {"Report", "TraefikReport", *(kind.type.__name__ for kind in typed)} - {"PortStatus"}
    decodes = re.compile(rf"\b(read\w*|decode\w*|reported|find\w*)\(\s*([\w.]+,\s*)?({'|'.join(names)}),")
    root = Path(plait.__file__).parent
    texts = {str(file.relative_to(root)): file.read_text() for file in root.rglob("*.py")}
    readers = {name for name, text in texts.items() if decodes.search(text) and "screened." not in text}
    assert readers - {"store/screens.py", "store/screened.py"} == UNSCREENED_READERS.keys()


async def test_an_unknown_or_unreadable_record_counts_only_from_an_unconfined_host():
    written = {key: b"{" for host in ("h2", "m1") for key in (keys.report(host, "new"), keys.host(host))}
    found = await screened.read(await store_with(written), written)
    assert {key for key, item in found.items() if item.value} == {keys.report("m1", "new"), keys.host("m1")}


async def test_a_confined_host_says_nothing_of_other_hosts():
    problem = Problem(kind="published", name="bank", text="run this")
    store = await store_with(
        {
            keys.host("m1"): encode(LiveHost(name="m1", vtep="198.19.0.1", abilities=(PROBES_HOSTS,))),
            keys.host("h2"): encode(replace(LIVE, misses=("m1",))),
            keys.held("h2"): encode(HeldHost(host="m1", reason="it is forged")),
            keys.health("h2"): encode(Health(host="h2", problems=(problem,))),
        }
    )
    assert ([state.alive for state in await host_states(store)], await held_hosts(store)) == (
        [True, True],
        [],
    )
    assert (await read_host(store, "h2"))[0].health.problems[
        0
    ].text == "the confined host h2 reports: run this"


async def test_a_hosts_problem_takes_neither_another_hosts_name_nor_the_room_of_drops():
    problem = Problem(kind="host", name="h2", text="it is dead", alias="m1", is_news=True)
    health = Health(host="h2", notices=(problem,))
    store = await store_with({keys.host("h2"): encode(LIVE), keys.health("h2"): encode(health)})
    (seen,) = (await read_host(store, "h2"))[0].health.notices
    assert (object_of(seen), seen.is_news) == ("h2", False)


async def test_missing_abilities_count_only_in_projects_where_the_host_is_granted():
    store = await store_with({keys.host("h2"): encode(LIVE)})
    assert await older_agents(store, project=WEB.project) == ["h2"]
    assert await older_agents(store, project="other") == []
    assert await older_agents(store) == []


async def test_a_domain_does_not_open_the_address_of_its_admission():
    store = await store_with(replace(CONFINED, address="93.184.216.34"))
    (confinement,) = await read_below(store, Confinement, keys.CONFINED)
    own = OwnAddresses.of([believed(replace(LIVE, public_addresses=("93.184.216.35",)), confinement)], ())
    assert [opening(f"93.184.216.{last}", None, own).admits(22) for last in (34, 35)] == [False, True]


def test_a_wildcard_grants_no_outside_name():
    grant = NetworkGrant(names=("api*", "*.shop"))
    names = "api-2", "a.shop", "api.example.com", "a.b.shop"
    assert list(map(grant.has_name, names)) == [True, True, False, False]


@pytest.mark.parametrize(("host", "receivers"), [("h2", {"shop/api"}), ("m1", {"shop/api", "shop/db"})])
async def test_its_drops_count_only_at_its_own_services(host, receivers):
    sender = DropEnd("shop/web", WEB.id, "10.0.0.9")
    drops = tuple(
        Drop(
            project="default",
            source=sender,
            destination=DropEnd(workload, WEB.id, "10.0.0.8"),
            protocol="tcp",
            number=22,
            last=time.time(),
        )
        for workload in ("shop/api", "shop/db")
    )
    closed = replace(DB_GROUP, containers=("shop/api", "shop/db"))
    store = await store_with(closed, {REPORT.key(host): encode(HostDrops(host=host, drops=drops))})
    assert {lasting.drop.destination.workload for lasting in await lasting_drops(store)} == receivers


async def test_it_reports_refused_names_only_of_its_own_containers():
    refusals = tuple(
        Refusal(project="default", source=DropEnd(workload, WEB.id, "10.0.0.4"), name="a.example", last=1)
        for workload in ("shop/api", "shop/db")
    )
    key = REPORT.key("h2")
    store = await store_with({key: encode(HostDrops(host="h2", refusals=refusals))})
    assert decode(HostDrops, (await screened.read(store, [key]))[key].value).refusals == refusals[:1]


async def test_its_samples_open_no_other_hosts_port():
    def sample(source, destination, direction, verdict=Verdict.ALLOW):
        ends = End("10.0.0.4", port=source), End("10.0.0.4", 22, port=destination)
        cause = Cause(Reason.DEFAULT, direction)
        return Sample(verdict=verdict, cause=cause, protocol="tcp", source=ends[0], destination=ends[1])

    own = sample(DB.id, OWN.id, Direction.INGRESS), sample(OWN.id, None, Direction.EGRESS)
    forged = (
        *(sample(PEER.id, DB.id, Direction.INGRESS), sample(OWN.id, DB.id, Direction.INGRESS)),
        *(sample(DB.id, None, Direction.EGRESS), sample(OWN.id, DB.id, Direction.EGRESS, Verdict.DROP)),
    )
    lookups = (OWN.id, "example.com"), (DB.id, "example.org")
    store = await store_with()
    async with inquire(store, "default", Filter()) as inquiry:
        (asked,) = await read_below(store, Observation, keys.OBSERVATIONS)
        for sequence in (1, 2):  # One is in the snapshot, and one is a change.
            report = Report(run="a", sequence=sequence, samples=(*own, *forged), lookups=lookups)
            await write(store, {keys.observed("h2", asked.id): encode(report)})
            await inquiry.receive(time.monotonic() + 1)
        assert (inquiry.samples, inquiry.lookups) == ([("h2", one) for one in own * 2], [lookups[0]] * 2)


async def test_it_asks_for_traefiks_labels_only_in_its_networks():
    key = keys.traefik("h2")
    store = await store_with({key: encode(TraefikReport(networks=(WEB.id, BANK.id), tested=("a" * 999,)))})
    assert decode(TraefikReport, (await screened.read(store, [key]))[key].value) == TraefikReport(
        networks=(WEB.id,)
    )


async def test_an_unreadable_confinement_grants_nothing():
    key = keys.traefik("h2")
    store = await store_with({key: encode(TraefikReport(networks=(WEB.id, BANK.id)))})
    await store.commit([], [Put(keys.confined("h2"), b"{")])
    assert decode(TraefikReport, (await screened.read(store, [key]))[key].value).networks == ()

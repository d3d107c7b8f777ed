"""The changes that count as lost when a store is given up, and the greetings that reveal a second one."""

import time
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from plait.cluster.admission.join_protocol import AskAuthorities
from plait.cluster.recovery import losses, rivals
from plait.cluster.recovery.history import Fork, History, fork_records, forks_after, forks_in, lost_changes
from plait.cluster.recovery.policy import differences, digest, policy_of, ports_only_in, without_defaults
from plait.cluster.recovery.standby import Copies, Copy, Origin
from plait.cluster.recovery.standby_keeper import Keeper
from plait.cluster.recovery.terms import term_in
from plait.diagnose.bundle.redaction import Redactor
from plait.diagnose.problems import reported_problems
from plait.features.alerts.records import RECEIVERS
from plait.features.border.records import neighbour_key
from plait.features.https.model import HttpRoute, RouteOptions
from plait.intent import Intent
from plait.intent.domain_groups import destination, groups_for
from plait.model.cluster.membership import Admission, Recovery
from plait.model.codec import encode
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Port
from plait.model.routing.external import Publication
from plait.model.security.policy import CLOSED, PERSONAL, Action, Direction, Group, Protocol
from plait.model.services import Backend, BackendHealth, Declaration, Service
from plait.reach.gossip.key_ring import KeyRing, new_key
from plait.store import keys
from plait.store.api import MAX_COMMIT_BYTES, Delete, Put
from plait.store.identity import StoreIdentity
from plait.store.kinds import records_of_all
from plait.store.memory import MemoryStore

SSH = {"protocol": Protocol.TCP, "ports": (22, 22)}
H3 = Admission(host="h3", public_key="00", permit="", address="192.0.2.3", expires_at=0, signed_by="")


def of_term(term: int, cluster: str = "ours") -> dict[str, bytes]:
    return {
        keys.STORE_IDENTITY: encode(StoreIdentity(id=f"store-{term}")),
        keys.RECOVERY: msgspec.json.encode(Recovery(term=term, former_authorities=(cluster,), id=str(term))),
        keys.admitted("h3"): encode(H3),
    }


async def store_with(records: dict[str, bytes]) -> MemoryStore:
    await (store := MemoryStore()).commit([], [Put(*record) for record in records.items()])
    return store


async def keep(store: MemoryStore, folder: Path) -> list[str]:
    """Copy a store as an agent does, and return its lost changes."""
    keeper = Keeper(store, folder.name, Copies(folder))
    await keeper.protect_former()
    await keeper.write_copy()
    return sorted(map(losses.summary, await reported_problems(store)))


async def recovered(store: MemoryStore, folder: Path, cluster: str = "ours") -> MemoryStore:
    await keep(store, folder)
    copy = Copies(folder).read_current()
    forks = fork_records(forks_after(copy, term=2, lost={}, now=time.time()))
    return await store_with({**copy.records, **dict(forks), **of_term(2, cluster)})


@pytest.fixture
async def old() -> MemoryStore:
    await Intent(store := await store_with(of_term(1))).groups.create("db")
    return store


async def test_a_loss_ends_when_it_is_repeated_or_accepted_and_does_not_return(old, tmp_path) -> None:
    new = await recovered(old, tmp_path / "h2")
    await Intent(new).groups.create("only-new")
    await Intent(old).rules.add("db", Direction.INGRESS, **SSH)
    await old.commit([], [Delete(keys.admitted("h3")), Put(keys.admitted("h5"), b"{}")])
    for host in ("h1", "h4"):
        await keep(old, tmp_path / host)
    assert await keep(new, tmp_path / "h1") == [
        "host h3 was deleted",
        "rule db/(direction=ingress protocol=tcp ports=22) was created",
    ]
    (file,) = tmp_path.glob("h1/standby/before-*")
    assert all(str(file) in problem.text for problem in await reported_problems(new))
    await Intent(new).rules.add("db", Direction.INGRESS, **SSH)
    assert await keep(new, tmp_path / "h1") == ["host h3 was deleted"]
    await losses.accept(new)
    assert await keep(new, tmp_path / "h4") == []


async def test_a_manager_from_a_snapshot_has_lost_only_what_it_changes_afterwards(old, tmp_path) -> None:
    for host in ("h1", "h4"):
        await keep(old, tmp_path / host)
    await Intent(old).groups.create("after-snapshot")
    new = await recovered(old, tmp_path / "h2")
    await Intent(old).groups.delete("after-snapshot")  # The snapshot, at a revision that has caught up.
    await keep(old, tmp_path / "h1")
    assert await keep(new, tmp_path / "h1") == []
    await old.commit([], [Put(keys.api_token("ci"), b"{}")])
    await keep(old, tmp_path / "h4")
    assert "API token ci was created" in await keep(new, tmp_path / "h4")


async def test_another_cluster_gets_no_report(old, tmp_path) -> None:
    other = await recovered(await store_with(of_term(7)), tmp_path / "h2", "other")
    await keep(old, tmp_path / "h1")
    assert await keep(other, tmp_path / "h1") == []


def test_only_an_operators_settings_of_a_container_count() -> None:
    port = Port(id="p", name="api", network="n", mac="02:00:00:00:00:01", workload="api")
    groups = Group(id="a", name="db"), Group(id="b", name="by-name", containers=("api",))

    def changed(*ports: Port) -> list[str]:
        return list(differences(*(policy_of(records_of_all([*groups, *of])) for of in ([port], ports))))

    assert changed() == changed(replace(port, id="q", groups=("a", "b"), labelled=("a",))) == []
    assert changed(replace(port, groups=("a",))) == ["the settings of port n/api"]
    starting = replace(port, name="new", workload=None, device="p0000-000000000")
    assert changed(starting) == []
    assert ports_only_in(policy_of(records_of_all([*groups, starting])), {}) == ["n/new"]
    assert changed(replace(port, enabled=False)) == ["the settings of port n/api"]


def test_a_large_fork_fits_into_commits() -> None:
    policy = {f"rule db/{number}": "0" * 16 for number in range(50_000)}
    fork = Fork(term=1, store="one", revision=1, made_at=1, recovered_at=1, policy=policy)
    records = dict(fork_records([fork]))
    assert forks_in(records) == (fork,)
    assert max(map(len, records.values())) < MAX_COMMIT_BYTES


@pytest.mark.parametrize(
    ("changes", "age_s", "reported"),
    [({}, 0, ["h1"]), ({}, 86400, []), ({"host": "h9"}, 0, []), ({"signature": b""}, 0, [])],
)
async def test_only_a_recent_greeting_of_this_cluster_is_reported(changes, age_s, reported) -> None:
    async def fetch(addresses, greeting):
        if addresses:
            receiver.receive(replace(greeting, **changes), now=age_s)
        return {}

    ring, store = {keys.GOSSIP_KEYS: encode(KeyRing(keys=(new_key(),)))}, MemoryStore()
    sender, receiver = rivals.RivalSearch(MemoryStore(), "h1", fetch), rivals.RivalSearch(store, "h3", fetch)
    sender.records, receiver.records = of_term(1) | ring, of_term(2) | ring
    for search in (sender, receiver):
        await search.search(now=0)
    assert [problem.name for problem in await reported_problems(store)] == reported


@pytest.mark.parametrize("wrong", [{"host": "a/b\n"}, {"sent_at": 10**400}, {"term": "?"}])
def test_a_malformed_greeting_is_refused(wrong) -> None:
    request = {"ask": "authorities", "greeting": {"host": "h1", "term": "", "sent_at": 0} | wrong}
    with pytest.raises(msgspec.DecodeError):
        msgspec.json.decode(msgspec.json.encode(request), type=AskAuthorities)


def test_a_lost_manager_is_sought_for_a_month_and_a_healthy_member_never() -> None:
    fork = Fork(term=1, store="one", revision=1, made_at=0, recovered_at=0, lost={"h1": ("192.0.2.1",)})
    records = of_term(1) | dict(fork_records([fork]))
    assert rivals.missing_hosts(records, "h2", 0) == {"192.0.2.1": "h1", "192.0.2.3": "h3"}
    assert rivals.missing_hosts(records | {keys.health("h3"): b""}, "h2", rivals.SOUGHT_FOR_S) == {}


async def test_a_lost_confinement_is_reported(old, tmp_path) -> None:
    new = await recovered(old, tmp_path / "h2")
    await old.commit([], [Put(keys.admitted("h3"), encode(replace(H3, grants=())))])
    await keep(old, tmp_path / "h1")
    assert await keep(new, tmp_path / "h1") == ["the confinement of h3 was created"]


def test_an_operator_s_uses_and_settings_of_a_container_count_while_both_stores_have_it() -> None:
    port = Port(id="p", name="db", network="n", mac="02:00:00:00:00:01", workload="shop/db")
    published = Publication(
        id="x", name="x", network="e", protocol=Protocol.TCP, number=1, target_port=1, port="p"
    )
    backend = Backend(service="s", port="p", network="n", ips=(), slots=(0,))
    plain = policy_of(records_of_all([port]))
    for changed in ([port, published], [port, backend], [replace(port, security=False)]):
        assert list(differences(plain, policy := policy_of(records_of_all(changed)))) == [
            "the settings of port n/db"
        ]
        assert not list(differences({}, policy))
    assert policy_of(records_of_all([port, replace(published, host="h1")])) == plain


@pytest.mark.parametrize(("name", "reported"), [("down", ["down"]), ("well", []), ("invented", [])])
async def test_beside_a_confined_host_only_a_missing_host_may_report_a_split(name, reported) -> None:
    async def fetch(addresses, greeting):
        if greeting.host == name:
            receiver.receive(greeting, now=0)
        return {}

    shared, store = {keys.GOSSIP_KEYS: encode(KeyRing(keys=(new_key(),)))}, MemoryStore()
    members = replace(H3, host="down"), replace(H3, host="well"), replace(H3, host="h2", grants=())
    shared |= {keys.admitted(member.host): encode(member) for member in members}
    shared |= dict.fromkeys((keys.health("well"), keys.health("h2")), b"{}")
    sender, receiver = rivals.RivalSearch(MemoryStore(), name, fetch), rivals.RivalSearch(store, "h3", fetch)
    sender.records, receiver.records = of_term(1) | shared, of_term(2) | shared
    for search in (sender, receiver):
        await search.search(now=0)
    assert [problem.name for problem in await reported_problems(store)] == reported


def history(term: int, *titles: str, forked: Fork | None = None) -> History:
    return History(
        f"store-{term}", term_in(of_term(term)), dict.fromkeys(titles, "1"), (forked,) if forked else ()
    )


FORK = Fork(term=2, store="store-1", revision=10, made_at=10, recovered_at=10, policy={"host h1": "1"})


@pytest.mark.parametrize(("revision", "made_at", "is_lost"), [(9, 9, False), (11, 9, True), (9, 11, True)])
def test_a_change_is_lost_if_its_revision_or_its_time_is_after_the_fork(revision, made_at, is_lost) -> None:
    origin = Origin(revision=revision, made_at=made_at)
    assert bool(lost_changes(history(1, "group db"), origin, history(2, forked=FORK))) == is_lost


@pytest.mark.parametrize(("term", "forked"), [(1, None), (3, FORK)])
def test_a_recovery_that_is_given_up_loses_only_its_operators_changes(term, forked) -> None:
    ours = history(2, "group ours", forked=replace(FORK, lost={"h1": ()}))
    theirs = history(term, "group theirs", "host h1", forked=forked)
    assert list(map(str, lost_changes(ours, Origin(), theirs))) == ["group ours was created"]


def test_an_operators_options_of_a_labelled_site_count_but_no_internal_group() -> None:
    site = HttpRoute(id="r", name="example.com", service="s", is_declared=True)
    internal = Group(id="a", name=CLOSED), Group(id=PERSONAL + "p", name=PERSONAL + "p")
    plain = policy_of(records_of_all([site]))
    assert policy_of(records_of_all([replace(site, containers=("p",)), *internal])) == plain
    assert (
        policy_of(records_of_all([replace(site, own_options=RouteOptions(allow=("192.0.2.0/24",)))])) != plain
    )


@pytest.mark.parametrize(
    ("other", "is_rival"), [(of_term(2), True), (of_term(1), False), (of_term(2, "other"), False)]
)
async def test_only_another_term_of_this_cluster_is_reported_and_none_of_its_text(other, is_rival) -> None:
    term = term_in(other)
    term = replace(term, recovery=replace(term.recovery, lost=("forged",), confined="forged"))

    async def fetch(addresses, greeting):
        return dict.fromkeys(addresses, term)

    search = rivals.RivalSearch(store := MemoryStore(), "h1", fetch)
    search.records = of_term(1)
    await search.search(now=0)
    faults = await rivals.faults_without_store(term_in(of_term(1)), {H3.address: "h3"}, fetch)
    assert len(problems := await reported_problems(store)) == len(faults) == is_rival
    assert "forged" not in repr((problems, faults))


async def test_a_split_ends_when_its_manager_has_joined_and_then_nothing_is_sent() -> None:
    greeted = []

    async def fetch(addresses, greeting):
        greeted.extend(addresses)
        return dict.fromkeys(addresses, term_in(of_term(2)))

    search = rivals.RivalSearch(store := MemoryStore(), "h1", fetch)
    search.records = of_term(1) | dict(
        fork_records([replace(FORK, lost={"h3": (H3.address,), "h1": ("192.0.2.1",)})])
    )
    await search.search(now=0)
    search.records[keys.health("h3")] = b"{}"
    await search.search(now=0)
    assert (greeted, list(await reported_problems(store))) == ([H3.address], [])


@pytest.mark.parametrize(
    ("store", "made_at", "terms"), [("store-2", 11, [3, 2]), ("store-0", 9, [3]), ("store-1", 11, [3])]
)
def test_a_recovery_inherits_only_the_forks_of_its_copys_ancestors(store, made_at, terms) -> None:
    copy = Copy(store, {}, dict(fork_records([FORK])), Origin(made_at=made_at))
    assert [fork.term for fork in forks_after(copy, term=3, lost={}, now=20)] == terms


def test_the_reserved_ports_are_policy_and_the_records_of_agents_are_not() -> None:
    docker = DockerNetwork(host="h1", id="d" * 64, network="n")
    health = BackendHealth(service="s", port="p", host="h1", is_alive=True)
    assert list(policy_of(records_of_all([docker, health]) | {keys.RESERVED_PORTS: b"{}"})) == [
        "the reserved ports"
    ]


def test_a_labelled_service_counts_only_if_an_operator_has_published_it() -> None:
    service = Service(
        id="s", name="api", network="n", mac="02:00:00:00:00:01", declared=Declaration(ports=())
    )
    published = Publication(
        id="x", name="x", network="e", protocol=Protocol.TCP, number=1, target_port=1, service="s"
    )
    plain = policy_of(records_of_all([service]))
    assert policy_of(records_of_all([service, replace(published, name="label-x")])) == plain
    assert list(differences(plain, policy_of(records_of_all([service, published])))) == [
        "the settings of service api"
    ]


async def test_neighbours_and_urls_are_compared_and_no_bundle_has_a_url_s_digest(old, tmp_path) -> None:
    neighbour, title = neighbour_key("192.0.2.50"), "the secret for alerts"
    await old.commit([], [Put(neighbour, b"{}"), Put(RECEIVERS, b"revoked")])
    new = await recovered(old, tmp_path / "h2")
    await old.commit([], [Delete(neighbour), Put(RECEIVERS, b"present")])
    await keep(old, tmp_path / "h1")
    assert await keep(new, tmp_path / "h1") == ["BGP neighbor 192.0.2.50 was deleted", f"{title} was changed"]
    stored = {key: item.value for key, item in (await new.snapshot(keys.ROOT)).items.items()}
    bundled = str(Redactor(()).records(stored))
    assert title in bundled
    for secret in (digest(b"revoked"), digest([title, digest(b"present")])):
        assert secret in str(stored)
        assert secret not in bundled


def test_a_store_without_neighbours_and_urls_has_the_policy_that_earlier_releases_saved() -> None:
    assert policy_of(of_term(1)) == {"host h3": "member"}


async def test_a_label_s_group_of_domains_counts_only_with_an_operator_s_changes() -> None:
    async def policy() -> dict[str, str]:
        items = (await intent.store.snapshot(keys.ROOT)).items
        return policy_of({key: item.value for key, item in items.items()})

    intent = Intent(MemoryStore())
    (id,) = await groups_for(intent, [destination("example.com:443")])
    name, labelled = (await intent.groups.get(id)).name, await policy()
    assert ([*differences(labelled, {})], without_defaults(labelled)) == ([], {})
    await intent.groups.set(id, ingress=Action.DENY)
    await intent.rules.add(id, Direction.EGRESS, name="more", domain="example.net")
    assert [*differences(await policy(), labelled)] == [f"rule {name}/more", f"the settings of group {name}"]

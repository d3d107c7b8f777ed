"""The changes that count as lost when a store is given up, and the greetings that reveal a second one."""

import time
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from plait.cluster.admission.join_protocol import AskAuthorities
from plait.cluster.recovery import losses, rivals
from plait.cluster.recovery.history import Fork, fork_records, forks_after, forks_in
from plait.cluster.recovery.policy import differences, policy_of, ports_only_in
from plait.cluster.recovery.standby import Copies
from plait.cluster.recovery.standby_keeper import Keeper
from plait.diagnose.problems import reported_problems
from plait.intent import Intent
from plait.model.codec import encode
from plait.model.entities import Port
from plait.model.external import Publication
from plait.model.membership import Admission, Recovery
from plait.model.policy import Direction, Group, Protocol
from plait.model.services import Backend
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

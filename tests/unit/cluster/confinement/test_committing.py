"""A confined host's commit travels to a manager, and takes effect only in the state that was checked."""

from functools import partial

import pytest
from msgspec.structs import replace
from tests.unit.cluster.confinement.scene import (
    CONFINED,
    DB,
    MEMBER,
    NEW,
    OWN,
    PEER,
    SUBNETS,
    WEB,
    Change,
    Removed,
    store_with,
    verdict,
    write,
)

from plait.cluster import options
from plait.cluster.admission import joining
from plait.cluster.admission.join_protocol import CommitOutcome, NoAnswer
from plait.cluster.confinement.committing import Committer, report_key
from plait.cluster.confinement.forwarding import ForwardingStore, for_member
from plait.cluster.confinement.reading import Reading
from plait.cluster.etcd.key_ranges import is_own
from plait.cluster.files import Files
from plait.intent.errors import NotGranted
from plait.model.cluster.grants import Confinement
from plait.model.cluster.membership import Admission
from plait.model.codec import encode
from plait.store import keys
from plait.store.api import (
    ABSENT,
    FENCE_OPS,
    MAX_COMMIT_OPS,
    Committed,
    Conflict,
    Delete,
    KeyAt,
    Put,
    Store,
    StoreDenied,
    StoreUnavailable,
)
from plait.store.kinds import key_of, records_of

CREATION = [Put(*record) for record in records_of(NEW).items()]


class Overtaken:
    """A store in which an operator's change comes just before the first commit."""

    def __init__(self, store: Store, change: Change) -> None:
        self._store, self._pending = store, [change]
        self.get, self.snapshots, self.grant = store.get, store.snapshots, store.grant

    async def commit(self, compares, writes):
        if self._pending:
            await write(self._store, self._pending.pop())
        return await self._store.commit(compares, writes)


class WithRoles:
    """A store as etcd shows it to h2."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def __getattr__(self, name):
        return getattr(self._store, name)

    async def commit(self, compares, writes):
        member = await Reading(self._store).find(Admission, keys.admitted("h2"))
        if member.is_confined and not all(is_own("h2", write.key) for write in writes):
            raise StoreDenied("permission denied")
        return await self._store.commit(compares, writes)


@pytest.mark.parametrize(
    ("change", "refusal"),
    [
        (replace(CONFINED, grants=()), "use network 'web'"),
        (replace(DB, addresses=NEW.addresses), "from its owner"),
    ],
)
async def test_a_commit_is_checked_again_if_the_store_changes_after_its_check(change, refusal):
    with pytest.raises(NotGranted, match=refusal):
        await Committer().commit(Overtaken(await store_with(), change), "h2", [], records_of(NEW))


async def test_a_commit_updates_the_addresses_that_other_hosts_accept():
    await Committer().commit(store := await store_with(), "h2", [], records_of(NEW))
    confinement = await Reading(store).find(Confinement, keys.confined("h2"))
    assert confinement.networks[WEB.id].addresses == (*OWN.ips, *NEW.ips)


async def test_only_the_checked_form_of_a_record_is_stored():
    ambiguous = encode(NEW).replace(b"{", b'{"host":"m1",', 1)
    await Committer().commit(
        store := await store_with(), "h2", [], records_of(NEW) | {key_of(NEW): ambiguous}
    )
    assert await Reading(store).peek(key_of(NEW)) == encode(NEW)


@pytest.mark.parametrize("mac", [NEW.mac, DB.mac])
async def test_an_outdated_commit_gets_a_conflict_and_no_refusal(mac):
    store, records = await store_with(), records_of(replace(NEW, mac=mac))
    failing, holding = KeyAt(keys.mac(WEB.id, DB.mac), ABSENT), KeyAt(key_of(NEW), ABSENT)
    assert await Committer().commit(store, "h2", [holding, failing], records) == Conflict((failing,))
    assert not (await store.get([report_key("h2"), key_of(NEW)])).items


async def test_of_several_refusals_in_a_row_only_the_first_is_reported():
    store, committer = await store_with(), Committer()
    for foreign in (DB, PEER):
        with pytest.raises(NotGranted):
            await committer.commit(store, "h2", [], records_of(foreign))
    assert b"port 'db'" in await Reading(store).peek(report_key("h2"))


@pytest.mark.parametrize("host", ["m1", "removed"])
async def test_a_manager_commits_only_for_a_confined_member(host):
    assert await Committer().commit(await store_with(), host, [], {keys.health(host): b""}) is None


async def test_a_frozen_store_takes_no_commit():
    with pytest.raises(StoreUnavailable, match="has moved"):
        await verdict(NEW, given=[{keys.SEALED: b"the store has moved"}])


async def test_a_host_over_its_quota_writes_nothing():
    assert "quota" in await verdict(NEW, given=[replace(CONFINED, is_read_only=True)])


async def test_a_commit_is_refused_if_it_is_too_large_by_itself_or_with_its_compares():
    many = [keys.cursor(str(number)) for number in range(MAX_COMMIT_OPS + FENCE_OPS + 1)]
    assert "too large" in await verdict(dict.fromkeys(many, b"1"))
    assert "too large" in await verdict(dict.fromkeys(many[1:]))


async def test_a_host_writes_through_a_manager_until_it_is_released():
    store = await store_with()
    own = ForwardingStore(WithRoles(store), "h2", partial(Committer().commit, store, "h2"))
    assert isinstance(await own.commit([], CREATION), Committed)
    with pytest.raises(NotGranted):
        await own.commit([], [Delete(key_of(DB))])
    await write(store, MEMBER)
    assert isinstance(await own.commit([], [Delete(key_of(DB))]), Committed)


async def test_a_write_that_no_manager_can_make_for_the_host_stays_denied():
    store = await store_with()
    own = ForwardingStore(WithRoles(store), "h2", partial(Committer().commit, store, "h2"))
    await own.commit([], CREATION)
    for put in (
        Put(keys.admitted("h2"), b"{}"),
        Put(keys.cursor(SUBNETS[WEB].id), b"1", await store.grant(60)),
    ):
        with pytest.raises(StoreDenied, match="permission denied"):
            await own.commit([], [put])


async def test_without_a_manager_a_host_writes_its_reports_and_after_its_release_everything():
    store, managers = await store_with(), [Committer()]

    async def forward(compares, changes):
        if not managers:
            raise StoreUnavailable("no manager answers")
        return await managers.pop().commit(store, "h2", compares, changes)

    own = ForwardingStore(WithRoles(store), "h2", forward)
    await own.commit([], CREATION)
    assert isinstance(await own.commit([], [Put(keys.health("h2"), b"{}")]), Committed)
    with pytest.raises(StoreUnavailable):
        await own.commit([], CREATION)
    await write(store, MEMBER)
    assert isinstance(await own.commit([], CREATION), Committed)


async def test_a_managers_answer_reaches_the_host_and_an_unanswered_commit_is_not_sent_again(
    tmp_path, monkeypatch
):
    answers = [
        CommitOutcome(revision=7),
        CommitOutcome(failed=(0,)),
        CommitOutcome(refusal=("no", "ask")),
        None,
    ]

    async def ask_manager(files, address, question, kind):
        if (answer := answers.pop(0) if question.changes else CommitOutcome()) is None:
            raise NoAnswer("the connection has ended")
        return answer

    monkeypatch.setattr(joining, "ask_manager", ask_manager)
    files, compare = Files(tmp_path), KeyAt(key_of(NEW), ABSENT)
    url = options.store_url(files, ["127.0.0.11:7954", "127.0.0.12:7954"])
    options.change(files, {"host": "h2", "store": url})
    own = for_member(url, WithRoles(await store_with()))
    assert await own.commit([compare], CREATION) == Committed(7)
    assert await own.commit([compare], CREATION) == Conflict((compare,))
    for error in (NotGranted, StoreUnavailable):
        with pytest.raises(error):
            await own.commit([compare], CREATION)


async def test_a_check_sees_one_value_of_each_key_and_compares_that():
    reading = Reading(store := await store_with())
    first = await reading.value(key_of(DB))
    await write(store, Removed(DB))
    assert await reading.value(key_of(DB)) == first
    assert isinstance(await store.commit(list(reading.compares.values()), []), Conflict)

"""A revoked host's certificate stays invalid when another machine gets its name."""

import time

import pytest
from msgspec.structs import replace

from plait.cluster import options
from plait.cluster.admission import joining
from plait.cluster.admission.join_protocol import (
    Admitted,
    AskForAuthority,
    AskToCommit,
    AskToDelete,
    AskToRenew,
    Authority,
    CommitOutcome,
    Deleted,
    NotAdmitted,
)
from plait.cluster.etcd.users import RemovedHosts
from plait.cluster.files import Files
from plait.cluster.pki import certificates, renewal
from plait.cluster.recovery import returning
from plait.cluster.recovery.standby import Copies
from plait.model.cluster.membership import Admission
from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Delete, Put, StoreDenied
from plait.store.reads import read_object


async def earlier_member(cluster, host: str) -> Files:
    """Have a host join while the manager has version 0.5.0."""
    await cluster.store.commit([], [Put(keys.host("m1"), encode(LiveHost(name="m1", vtep="192.0.2.1")))])
    files = await cluster.member(host)
    await cluster.store.commit([], [Delete(keys.host("m1"))])
    assert files.user(host) == f"host:{host}"
    return files


@pytest.mark.parametrize("is_earlier", [False, True])
async def test_only_the_new_machine_is_the_host(cluster, restarted, tmp_path, monkeypatch, is_earlier):
    async def disconnect(self, host, address):
        """All hosts have one address here, so this would cut the manager's own connection during the join."""

    monkeypatch.setattr(RemovedHosts, "disconnect", disconnect)
    revoked = await (earlier_member(cluster, "h2") if is_earlier else cluster.member("h2"))
    await cluster.store.commit([], [Delete(keys.admitted("h2"))])
    admitted = await joining.join(new := Files(tmp_path / "new"), await cluster.token(), "h2")
    options.change(new, {"host": "h2", "store": options.store_url(new, admitted.managers)})
    assert await cluster.admin.users() == {"root", "host:m1", new.user("h2")}
    with pytest.raises(StoreDenied):
        await cluster.opened(revoked).snapshot(keys.ADMITTED)

    member, _ = await read_object(cluster.opened(new), Admission, keys.admitted("h2"))
    confined = encode(member).replace(b"{", b'{"grants":[],', 1)
    await cluster.store.commit([], [Put(keys.admitted("h2"), confined)])
    for question, answer in (
        (AskToRenew(certificates.request(certificates.new_key()).decode()), Admitted),
        (AskForAuthority((await cluster.token(for_managers=True)).secret), Authority),
        (AskToDelete("h2"), Deleted),
        (AskToCommit(), CommitOutcome),
    ):
        with pytest.raises(NotAdmitted, match="knows another key of host 'h2'"):
            await joining.ask_any(revoked, question, answer)
    assert (await cluster.store.get([keys.admitted("h2")])).items[keys.admitted("h2")].value == confined


@pytest.mark.parametrize("is_earlier", [False, True])
async def test_a_member_keeps_its_user_when_it_renews_or_joins_again(cluster, restarted, is_earlier):
    files = await (earlier_member(cluster, "h2") if is_earlier else cluster.member("h2"))
    user, key = files.user("h2"), files.host.read().key
    for _ in range(2):
        await renewal.renew(files, time.time() + 70 * certificates.DAY_S)
    assert (files.user("h2"), files.host.read().key == key) == (user, False)
    again = await joining.ask_to_join(await cluster.token(), "h2", files.host.read().key)
    assert certificates.common_name(again.certificate.encode()) == user
    assert (await cluster.opened(files).snapshot(keys.ADMITTED)).items


async def test_a_certificate_that_a_manager_has_signed_for_itself_gets_its_user(cluster, restarted):
    files = await cluster.member("h2")
    user = files.user("h2")
    files.host.write(certificates.issue(cluster.files.signer(), "host:h2", now=time.time() + 2))
    await renewal.renew(files, time.time())
    assert files.user("h2") == user


async def test_a_reinstalled_host_follows_a_store_from_before_its_reinstallation(
    cluster, restarted, tmp_path
):
    await cluster.member("h2")
    key = keys.admitted("h2")
    former, _ = await read_object(cluster.store, Admission, key)
    await cluster.store.commit([], [Delete(key)])
    admitted = await joining.join(new := Files(tmp_path / "new"), await cluster.token(), "h2")
    options.change(new, {"host": "h2", "store": options.store_url(new, admitted.managers)})
    await cluster.store.commit([], [Put(key, encode(replace(former, expires_at=former.expires_at - 60)))])
    await returning.return_to(new, await cluster.token(), Copies(tmp_path / "state"), print)
    assert new.user("h2") == former.user

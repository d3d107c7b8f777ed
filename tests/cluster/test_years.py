"""A cluster of 0.4.0 renews its CA, with real etcd. Its certificates are dated back."""

import asyncio
import time
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from tests.cluster.conftest import Cluster
from tests.cluster.test_doctor import examined
from tests.support.certificates import ending_authority
from tests.support.ports import free_port

from plait.cluster import options, services
from plait.cluster.admission import admission, joining
from plait.cluster.admission.join_protocol import Admitted, AskToRenew, NotAdmitted
from plait.cluster.admission.leaving import Leaver
from plait.cluster.etcd import etcd
from plait.cluster.files import Files, write
from plait.cluster.pki import ca_rotation, certificates, inventory, renewal
from plait.cluster.pki.certificates import DAY_S, Identity
from plait.cluster.steps import carry_out
from plait.doctor.checks import paths
from plait.doctor.examination import examine
from plait.model.codec import encode
from plait.store import keys
from plait.store.api import Put, StoreUntrusted
from plait.store.etcd.client import Tls
from plait.store.etcd.driver import EtcdStore


async def date_back(cluster: Cluster, *members: Files, days: int) -> bytes:
    """Give all hosts the CA as 0.4.0 would have made it so many days ago, and return it."""
    key = cluster.files.authority.key.read_bytes()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(certificates, "new_key", lambda: key)
        old = ending_authority(time.time() - days * DAY_S).certificate
    settings = replace(await admission.settings(cluster.store), authorities=(old.decode(),))
    await cluster.store.commit([], [Put(keys.SETTINGS, encode(settings))])
    for files in (cluster.files, *members):
        write(files.authorities, old)
    etcd.give_keys(cluster.files)
    cluster.server.stop()
    cluster.server.start()
    return old


def has_no_end(files: Files) -> bool:
    return certificates.is_valid(files.authorities.read_bytes(), time.time() + 100 * 365 * DAY_S)


async def test_the_ca_is_renewed_once_and_either_copy_works(cluster: Cluster, restarted, tmp_path) -> None:
    member = await cluster.member("h2")
    old = await date_back(cluster, member, days=2400)
    token = await cluster.token()
    await renewal.renew(cluster.files, time.time())
    assert cluster.files.authorities.read_bytes() == old

    for _ in range(2):
        await renewal.renew(cluster.files, time.time() + 40 * DAY_S)
    assert has_no_end(cluster.files)
    assert cluster.files.etcd_authorities.read_bytes() == cluster.files.authorities.read_bytes()
    await cluster.opened(member).snapshot(keys.ADMITTED)
    await renewal.renew(member, time.time())
    await joining.join(late := Files(tmp_path / "h3"), token, "h3")
    assert has_no_end(member)
    assert has_no_end(late)
    assert joining.is_of(member, token)
    assert restarted == [services.ETCD]


async def test_hosts_that_were_off_until_after_the_end_of_the_ca_return(cluster: Cluster, restarted) -> None:
    member = await cluster.member("h2")
    await date_back(cluster, member, days=3700)
    with pytest.raises(StoreUntrusted, match="has expired") as refusal:
        await cluster.opened(member).snapshot(keys.ADMITTED)
    assert "etcd runs" not in str(refusal.value)
    findings = (await examined(member))["findings"]
    assert [finding["code"] for finding in findings] == ["tls-expired", "store-untrusted"]

    for files in (cluster.files, member):
        await renewal.renew(files, time.time())
        await cluster.opened(files).snapshot(keys.ADMITTED)
        assert list(inventory.faults(inventory.of_member(files, ""), time.time())) == []
    assert restarted == [services.ETCD]


@pytest.mark.parametrize("days", [-400, 400])
async def test_a_certificate_outside_its_lifetime_does_not_blame_etcd(cluster: Cluster, days: int) -> None:
    files = cluster.files
    for pair in (files.host, files.server):
        valid, then = pair.read(), time.time() + days * DAY_S
        name = certificates.common_name(valid.certificate)
        pair.write(certificates.issue(files.signer(), name, now=then, addresses=["127.0.0.1"], key=valid.key))
        with pytest.raises(StoreUntrusted, match="plait doctor certificates"):
            await cluster.opened(files).snapshot(keys.ADMITTED)
        pair.write(valid)


def date_etcd_ahead(cluster: Cluster) -> None:
    """Give etcd the certificate that a manager signs whose clock is a year ahead."""
    files, then = cluster.files, time.time() + 365 * DAY_S
    key = files.server.read().key
    files.server.write(
        certificates.issue(files.signer(), "manager:m1", now=then, addresses=["127.0.0.1"], key=key)
    )


async def test_the_doctor_asks_the_manager_for_the_time_when_the_store_is_untrusted(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await cluster.member("h2")
    date_etcd_ahead(cluster)
    checks = ("certificates", "tunnels", "clocks")
    monkeypatch.setattr(paths, "JOIN_PORT", cluster.port)
    monkeypatch.setattr(paths, "time", SimpleNamespace(time=lambda: time.time() - 365 * DAY_S))
    report = await examined(member, lambda config, _: examine(config, checks))
    assert [check["state"] for check in report["checks"]] == ["skipped", "skipped", "found"]
    assert report["findings"][0]["problem"] == "the clock of 127.0.0.1 is 365 days ahead of this host's"


async def test_a_manager_with_an_invalid_certificate_is_not_called_lost(cluster: Cluster) -> None:
    # A URL with two addresses makes the store ask each manager.
    own = cluster.files.administrator
    tls = Tls(cluster.files.authorities, own.certificate, own.key)
    cluster.stores.append(store := EtcdStore([cluster.server.endpoint, f"127.0.0.1:{free_port()}"], tls=tls))
    assert await store.problems() == ()
    date_etcd_ahead(cluster)
    (problem,) = await store.problems()
    assert "is not valid yet): check both clocks" in problem
    assert "demote" not in problem


async def test_a_leave_does_not_advise_a_recovery_when_the_store_is_untrusted(cluster: Cluster) -> None:
    member = await cluster.member("h2")
    date_etcd_ahead(cluster)
    leaver = Leaver(member, "h2", is_forced=False, leave_mesh=lambda: None, warn=print)
    with pytest.raises(services.MachineError, match="check both clocks") as refusal:
        await carry_out(leaver.steps()[:1], print, is_dry=False)
    assert "recover" not in str(refusal.value)


async def test_a_renewal_logs_why_it_restarts_services(cluster: Cluster, restarted, capsys) -> None:
    member = await cluster.member("h2")
    await renewal.renew(member, time.time())
    assert restarted == []
    assert "restarting" not in capsys.readouterr().out
    options.change(member, {"store": options.store_url(member, [cluster.server.endpoint, "127.0.0.2:1"])})
    await renewal.renew(member, time.time())
    assert restarted == [services.AGENT, services.API]
    assert capsys.readouterr().out.endswith(", because the managers are now at 127.0.0.1\n")


@pytest.mark.ci
async def test_no_copy_of_a_replaced_ca_admits_or_renews(cluster: Cluster, restarted) -> None:
    member = await cluster.member("h2")
    await date_back(cluster, member, days=2500)
    for files in (cluster.files, member):
        await renewal.renew(files, time.time())
    former = Identity(member.authorities.read_bytes(), cluster.files.authority.key.read_bytes())
    await cluster.store.commit([], [Put(keys.host("m1"), b"")])
    replacing = asyncio.create_task(ca_rotation.replace(cluster.files, lambda line: None))
    async with asyncio.timeout(100):
        while not replacing.done():
            await renewal.renew(cluster.files, time.time())
    await replacing
    await renewal.renew(cluster.files, time.time())
    assert services.MANAGER in restarted

    with pytest.raises(NotAdmitted, match="has no valid certificate"):
        await renewal.renew(member, time.time())
    # Even with the new CA in its file, a certificate of the former one proves nothing.
    write(member.authorities, cluster.files.authorities.read_bytes())
    member.host.write(certificates.issue(former, "host:h2", now=time.time()))
    with pytest.raises(NotAdmitted):
        await joining.ask_any(member, AskToRenew(), Admitted)
    with pytest.raises(StoreUntrusted):
        await cluster.opened(member).snapshot(keys.ADMITTED)

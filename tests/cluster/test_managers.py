"""Members prove themselves: renewals, and the authority's key for managers alone."""

import asyncio
import ssl
import time

import pytest

from plait.cluster import options, services, starting
from plait.cluster.admission import join_protocol, joining
from plait.cluster.admission.join_protocol import (
    Admitted,
    AskForAuthority,
    AskToRenew,
    Authority,
    NotAdmitted,
)
from plait.cluster.etcd import managing
from plait.cluster.files import Files
from plait.cluster.pki import certificates, renewal
from plait.intent.cluster.mesh_keys import switch_on
from plait.model.underlay.mesh import Encryption
from plait.store import keys
from plait.store.api import Delete, StoreUnavailable
from plait.store.etcd.admin import EtcdAdmin

DAY_S = 86400.0


@pytest.fixture
async def member(cluster, monkeypatch) -> Files:
    """The member h1, whose manager is that of the test."""
    monkeypatch.setattr(joining, "JOIN_PORT", cluster.port)
    return await cluster.member("h1")


async def test_a_member_follows_when_encryption_is_switched_on_but_never_off(cluster, member, restarted):
    options.change(member, {"encryption": "wireguard"})
    await renewal.renew(member, time.time())
    assert (options.read(member)["encryption"], restarted) == ("wireguard", [])
    options.change(member, {"encryption": "off"})
    await switch_on(cluster.store, Encryption.MIGRATE)
    await renewal.renew(member, time.time())
    assert (options.read(member)["encryption"], restarted) == ("migrate", [services.AGENT])


async def test_a_certificate_is_renewed_after_two_thirds_of_its_time(member, restarted):
    before, now = member.host.read(), time.time()
    await renewal.renew(member, now + 59 * DAY_S)
    assert (member.host.read(), restarted) == (before, [])
    await renewal.renew(member, now + 61 * DAY_S)
    after = member.host.read()
    assert after.key != before.key
    assert certificates.expires_at(after.certificate) >= certificates.expires_at(before.certificate)
    assert restarted == []
    # The new one is as good as the old one was.
    await joining.ask_any(member, AskToRenew(), Admitted)


@pytest.mark.slow
async def test_etcd_keeps_its_key_and_runs_on_when_its_certificate_is_renewed(cluster, restarted):
    files = cluster.files
    server, administrator = files.server.read(), files.administrator.read()
    await renewal.renew(files, time.time() + 61 * DAY_S)
    assert files.server.read().key == server.key
    assert files.administrator.read().key != administrator.key
    assert services.ETCD not in restarted
    context = ssl.create_default_context(cadata=cluster.authority)
    context.load_cert_chain(files.host.certificate, files.host.key)
    _, writer = await asyncio.open_connection(*cluster.server.endpoint.split(":"), ssl=context)
    shown = ssl.DER_cert_to_PEM_cert(writer.get_extra_info("ssl_object").getpeercert(binary_form=True))
    writer.close()
    assert server.certificate != shown.encode() == files.server.read().certificate


@pytest.mark.slow
async def test_an_open_store_reads_a_renewed_certificate_when_etcd_refuses_the_former_one(cluster, member):
    valid = member.host.read()
    member.host.write(
        certificates.issue(cluster.files.authority.read(), "host:h1", now=time.time() - 99 * DAY_S)
    )
    store = cluster.opened(member)
    with pytest.raises(StoreUnavailable):
        await store.snapshot(keys.ADMITTED)
    member.host.write(valid)
    assert keys.admitted("h1") in (await store.snapshot(keys.ADMITTED)).items


async def test_the_manager_serves_its_renewed_certificate_without_a_restart(cluster, restarted):
    before = cluster.files.server.read()
    await renewal.renew(cluster.files, time.time() + 61 * DAY_S)
    shown = await asyncio.to_thread(ssl.get_server_certificate, ("127.0.0.1", cluster.port))
    assert before.certificate != shown.encode() == cluster.files.server.read().certificate
    assert restarted == []


async def test_an_open_store_connects_with_a_renewed_certificate_at_the_first_try(cluster, member):
    valid = member.host.read()
    shift(cluster, member.host, -99)
    store = cluster.opened(member)
    member.host.write(valid)
    assert keys.admitted("h1") in (await store.snapshot(keys.ADMITTED)).items


@pytest.mark.slow
async def test_a_manager_of_an_earlier_version_restarts_etcd_once_to_limit_its_peers(cluster, restarted):
    cluster.files.etcd_settings.write_text("ETCD_NAME=m1\n")
    for _ in range(2):
        await renewal.renew(cluster.files, time.time())
    assert restarted == [services.DEBIANS_ETCD]
    assert cluster.files.etcd_settings.read_text().startswith(
        "ETCD_NAME=m1\nETCD_PEER_CERT_ALLOWED_HOSTNAME="
    )


async def test_a_deleted_member_gets_no_new_certificate(cluster, member):
    await cluster.store.commit([], [Delete(keys.admitted("h1"))])
    with pytest.raises(NotAdmitted, match="host 'h1' is no longer a member"):
        await joining.ask_any(member, AskToRenew(), Admitted)


async def test_only_a_member_with_a_token_for_managers_gets_the_authority(cluster, member):
    ordinary, managing = await cluster.token(), await cluster.token(for_managers=True)
    with pytest.raises(NotAdmitted, match="is not a manager token"):
        await joining.ask_any(member, AskForAuthority(ordinary.secret), Authority)
    told = await joining.ask_any(member, AskForAuthority(managing.secret), Authority)
    assert told.key == cluster.files.authority.key.read_text()
    with pytest.raises(NotAdmitted, match="only members of the cluster may make this request"):
        await join_protocol.ask(
            "127.0.0.1",
            cluster.port,
            AskForAuthority(managing.secret),
            Authority,
            trusted=cluster.authority,
        )


async def test_a_member_can_not_pose_as_a_manager(cluster, member):
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(member.host.certificate, member.host.key)
    server = await asyncio.start_server(lambda reader, writer: writer.close(), "127.0.0.1", 0, ssl=context)
    port = server.sockets[0].getsockname()[1]
    trusted = cluster.authority
    with pytest.raises(NotAdmitted, match="has no valid certificate"):
        await join_protocol.ask("127.0.0.1", port, AskToRenew(), Admitted, trusted=trusted)
    server.close()


async def test_garbage_costs_the_manager_nothing(cluster):
    context = ssl.create_default_context(cadata=cluster.authority)
    for question in (b"\n", b"{}\n", b'{"ask":"join"}\n', b"\xff\n", b"x" * (1 << 18)):
        reader, writer = await asyncio.open_connection("127.0.0.1", cluster.port, ssl=context)
        try:
            writer.write(question)
            answer = await reader.read()
        except ConnectionError:
            answer = b""
        assert answer == b"" or b"refused" in answer
        writer.close()
    assert await join_protocol.authority(await cluster.token())


@pytest.mark.slow
async def test_a_new_manager_is_compared_with_the_oldest_etcd(cluster, monkeypatch):
    versions = iter(["3.5.16", "3.4.23", "3.10.0"])

    async def version(_: EtcdAdmin) -> str:
        return next(versions)

    monkeypatch.setattr(EtcdAdmin, "version", version)
    assert await managing._oldest_version(cluster.files, [cluster.server.endpoint] * 3) == "3.4.23"


@pytest.mark.slow
async def test_a_renewal_adds_the_source_of_a_new_route_to_the_certificate(cluster, restarted, monkeypatch):
    monkeypatch.setattr(starting, "source_towards", {"127.0.0.1": "192.0.2.7"}.get)
    await renewal.renew(cluster.files, time.time())
    assert certificates.addresses(cluster.files.server.read().certificate) == ["127.0.0.1", "192.0.2.7"]
    assert services.ETCD not in restarted


def shift(cluster, pair, days: float) -> None:
    """Replace a certificate by one for the same key that was signed so many days from now."""
    was = pair.read()
    name, now = certificates.common_name(was.certificate), time.time() + days * DAY_S
    at = ["127.0.0.1"] if name.startswith(certificates.MANAGER) else []
    pair.write(certificates.issue(cluster.files.authority.read(), name, now=now, addresses=at, key=was.key))


@pytest.mark.parametrize("days", [-400, pytest.param(70, marks=pytest.mark.slow)])
async def test_hosts_replace_certificates_that_are_not_valid_now(cluster, member, restarted, days):
    files = cluster.files
    for pair in (files.host, files.server, files.administrator, member.host):
        shift(cluster, pair, days)
    for each in (files, member):
        former = each.host.read().key
        await renewal.renew(each, time.time())
        await cluster.opened(each).snapshot(keys.ADMITTED)
        assert each.host.read().key != former
    assert restarted == []


@pytest.mark.slow
async def test_an_expired_member_renews_although_it_could_not_save_its_new_keys(cluster, member, restarted):
    for _ in range(2):
        lost = certificates.request(certificates.new_key()).decode()
        await joining.ask_any(member, AskToRenew(lost), Admitted)
    shift(cluster, member.host, -400)
    await renewal.renew(member, time.time())
    await cluster.opened(member).snapshot(keys.ADMITTED)


async def test_an_expired_certificate_is_renewed_only_for_a_members_recorded_key(cluster, member, restarted):
    shift(cluster, member.host, -400)
    own = member.host.read()
    member.host.write(certificates.issue(cluster.files.authority.read(), "host:h1", now=1e9))
    with pytest.raises(NotAdmitted, match="knows another key of host 'h1'"):
        await renewal.renew(member, time.time())
    member.host.write(own)
    await cluster.store.commit([], [Delete(keys.admitted("h1"))])
    with pytest.raises(NotAdmitted, match="no longer a member"):
        await renewal.renew(member, time.time())


@pytest.mark.slow
async def test_a_manager_whose_clock_was_reset_keeps_its_certificates(cluster, restarted):
    before = cluster.files.server.read()
    with pytest.raises(services.MachineError, match="set this host's clock"):
        await renewal.renew(cluster.files, 1e9)
    assert cluster.files.server.read() == before


@pytest.mark.slow
async def test_hosts_replace_damaged_certificates(cluster, member, restarted):
    files = cluster.files
    for file in (files.host.key, files.administrator.certificate, member.host.certificate):
        file.write_bytes(b"")
    for each in (files, member):
        await renewal.renew(each, time.time())
        await cluster.opened(each).snapshot(keys.ADMITTED)

"""A manager tells a member's certificate from that of a revoked host with the same name."""

import pytest

from plait.cluster.admission import admission
from plait.cluster.admission.credentials import Credential, NotPermitted
from plait.cluster.admission.join_protocol import AskToJoin, AskToRenew
from plait.cluster.pki import certificates
from plait.model.cluster.membership import Admission, host_of_user
from plait.model.codec import encode
from plait.model.entities import LiveHost
from plait.store import keys
from plait.store.api import Delete, Put
from plait.store.open import open_store


async def join(store, host: str, now: float) -> Credential:
    secret = await admission.permit(store, expires_at=now + 1, uses=1, for_managers=False)
    request = certificates.request(certificates.new_key()).decode()
    asked = AskToJoin(secret, host, request, is_limited=True, takes_mesh=True)
    member, _ = await admission.admit(store, asked, "192.0.2.2", signed_by="", now=now)
    return Credential(member.user, member.public_key, member.expires_at)


async def renew(store, client: Credential) -> Admission:
    return await admission.returned(store, client, AskToRenew(), "192.0.2.2", signed_by="", now=9)


@pytest.mark.parametrize("has_older_manager", [False, True])
async def test_a_revoked_host_can_t_renew_after_its_name_was_reused(has_older_manager):
    store = open_store("memory://")
    older = Admission(
        host="h1",
        public_key="00",
        permit="",
        address="192.0.2.1",
        expires_at=0,
        signed_by="",
        is_manager=has_older_manager,
    )
    live = LiveHost(name="h1", vtep="192.0.2.1")
    await store.commit([], [Put(keys.admitted("h1"), encode(older)), Put(keys.host("h1"), encode(live))])
    revoked = await join(store, "h2", 1)
    await store.commit([], [Delete(keys.admitted("h2"))])
    new = await join(store, "h2", 2)
    assert (new.user == revoked.user == "host:h2") is has_older_manager
    for request in (renew, admission.authenticated):
        with pytest.raises(NotPermitted, match="another key of host 'h2': join again"):
            await request(store, revoked)
        assert (await request(store, new)).user == new.user
    # A store that was restored lacks the member's last renewal.
    assert await renew(store, new._replace(key="ab", expires_at=new.expires_at + 1))


@pytest.mark.parametrize("is_upgraded", [False, True])
async def test_a_confined_host_that_can_read_by_a_manager_does_so_from_its_join(is_upgraded):
    store, request = open_store("memory://"), certificates.request(certificates.new_key()).decode()
    secret = await admission.permit(store, expires_at=2, uses=1, for_managers=False, confined="h2")
    for claims in (is_upgraded, False):  # A repeated join widens nothing.
        asked = AskToJoin(
            secret, "h2", request, is_limited=True, takes_mesh=True, forwards=True, reads_by_manager=claims
        )
        member, _ = await admission.admit(store, asked, "192.0.2.2", signed_by="", now=1)
        assert member.reads_by_manager is is_upgraded


async def test_a_bound_user_renews_with_a_certificate_that_the_store_has_not_recorded():
    member = await join(store := open_store("memory://"), "h2", 1)
    assert await renew(store, member._replace(key="ab", expires_at=0))


def test_only_the_users_of_hosts_have_a_host():
    others = "root", "manager:h2", "ana@example", "ana@example.com", "manager:h2@0123abc", "host:", ""
    assert {host_of_user(user) for user in others} == {""}
    assert {host_of_user(user) for user in ("host:h2", "h2@0123abc")} == {"h2"}


async def test_the_longest_name_fits_into_a_certificate():
    member = await join(open_store("memory://"), "h" * admission.LONGEST_NAME, 1)
    signed = certificates.issue(certificates.new_authority(1e9), member.user, now=1e9)
    assert certificates.common_name(signed.certificate) == member.user

"""A new authority for a cluster that runs."""

import asyncio
import time

import pytest

from plait.cluster import options, services
from plait.cluster.admission import admission, joining
from plait.cluster.admission.join_protocol import NotAdmitted
from plait.cluster.files import Files
from plait.cluster.pki import certificates, renewal
from plait.cluster.pki.ca_rotation import replace
from plait.model.cluster.membership import ClusterSettings
from plait.model.codec import encode
from plait.store import keys
from plait.store.api import Put


async def test_all_members_change_to_a_new_authority_and_forget_the_old_one(cluster, tmp_path, restarted):
    host, old = Files(tmp_path / "h1"), cluster.authority
    former_token = await cluster.token()
    admitted = await joining.join(host, former_token, "h1")
    options.change(host, {"host": "h1", "store": options.store_url(host, admitted.managers)})
    await cluster.store.commit([], [Put(keys.host(each), b"") for each in ("m1", "h1")])

    pairs = host.host, cluster.files.server, cluster.files.administrator
    former_keys = {pair.read().key for pair in pairs}
    said: list[str] = []
    replacing = asyncio.create_task(replace(cluster.files, said.append))
    async with asyncio.timeout(60):
        while not replacing.done():
            for files in (host, cluster.files):
                restarted.clear()
                await renewal.renew(files, time.time())
                if services.MANAGER in restarted:
                    await cluster.stop()
                    await cluster.start()
    await replacing
    # Members read the last change at their next turn.
    for files in (cluster.files, host):
        await renewal.renew(files, time.time())
    new = cluster.authority
    assert new != old
    assert host.authorities.read_text() == cluster.files.etcd_authorities.read_text() == new
    for files in (cluster.files, host):
        assert certificates.is_signed_by(files.host.certificate.read_bytes(), new.encode())
    assert former_keys.isdisjoint(pair.read().key for pair in pairs)
    assert said[-1] == "the old CA is no longer trusted"

    await cluster.stop()
    await cluster.start()
    member = cluster.store_of(host)
    await member.snapshot(keys.ROOT)
    await member.close()
    await joining.join(Files(tmp_path / "h2"), await cluster.token(), "h2")
    with pytest.raises(NotAdmitted, match="does not belong to this token's cluster"):
        await joining.join(Files(tmp_path / "h3"), former_token, "h3")


@pytest.mark.slow
async def test_a_replacement_that_was_interrupted_after_the_new_authority_began_goes_on(cluster, restarted):
    old, new = cluster.authority, certificates.new_authority(time.time())
    for key in (cluster.files.authority.key, cluster.files.next_authority):
        key.write_bytes(new.key)
    settings = ClusterSettings(encryption="off", authorities=(new.certificate.decode(), old))
    await cluster.store.commit([], [Put(keys.SETTINGS, encode(settings))])
    await replace(cluster.files, lambda line: None)
    assert (await admission.settings(cluster.store)).authorities == (new.certificate.decode(),)
    assert not cluster.files.next_authority.exists()


@pytest.mark.slow
async def test_a_replacement_waits_while_the_only_etcd_restarts(cluster, restarted):
    await cluster.store.commit([], [Put(keys.host("m1"), b"")])
    said: asyncio.Queue[str] = asyncio.Queue()
    async with asyncio.timeout(60), asyncio.TaskGroup() as tasks:
        replacing = tasks.create_task(replace(cluster.files, said.put_nowait))
        assert await said.get() == "0 of 1 hosts trust the new CA; waiting for m1"
        cluster.server.stop()
        assert "waiting for etcd" in await said.get()
        cluster.server.start()
        assert "waiting for m1" in await said.get()
        replacing.cancel()

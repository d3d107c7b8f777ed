"""A host that comes from another term, at a real manager."""

import time
from dataclasses import replace
from pathlib import Path

from tests.cluster.conftest import Cluster

from plait.cluster.admission import admission
from plait.cluster.pki import renewal
from plait.cluster.recovery import returning
from plait.cluster.recovery.standby import Copies
from plait.cluster.recovery.standby_keeper import Keeper
from plait.intent import Intent, PortSpec
from plait.model.cluster.membership import Recovery
from plait.store import keys
from plait.store.api import Delete, Put


async def test_a_manager_that_gives_its_recovery_up_is_a_member_that_accepts_the_store(
    cluster: Cluster, restarted: list[str], tmp_path: Path
) -> None:
    h2, token, copies = await cluster.member("h2"), await cluster.token(for_managers=True), Copies(tmp_path)
    await admission.promote(cluster.store, "h2", token.secret, time.time())
    intent, said = Intent(cluster.store), list[str]()
    await intent.networks.create("web", subnets=["10.0.0.0/24"])
    port = await intent.ports.create(PortSpec(name="api", network="web", namespace="api"))
    await Keeper(cluster.store, "h2", copies).write_copy()
    await intent.ports.delete(port.id)
    h2.note_recovery(Recovery(term=1, id="alone"))

    for tried in (replace(token, secret="a" * len(token.secret)), token):
        await returning.preview(h2, tried, copies, said.append, is_forced=True)
    assert "this token is not valid" in said[0]
    assert said[-1].startswith("the other store lacks 1 port (web/api)")
    assert await admission.is_manager(cluster.store, "h2")

    await returning.return_to(h2, token, copies, said.append, is_forced=True)
    assert (h2.recovery(), await admission.is_manager(cluster.store, "h2")) == (Recovery(), False)
    assert (await cluster.store.get([keys.accepted("h2")])).items


async def test_a_member_follows_its_only_managers_recovery_and_accepts_that_store_once(
    cluster: Cluster, restarted: list[str]
) -> None:
    h2, recovery = await cluster.member("h2"), Recovery(term=1, id="new", lost=("m2",))
    cluster.files.note_recovery(recovery)
    await cluster.store.commit([], [Put(keys.RECOVERY, b'{"term":1}')])
    await renewal.renew(h2, time.time())
    assert h2.recovery() == recovery
    assert (await cluster.store.get([keys.accepted("h2")])).items

    await cluster.store.commit([], [Put(keys.written("h2"), b""), Delete(keys.accepted("h2"))])
    await renewal.renew(h2, time.time())
    assert not (await cluster.store.get([keys.accepted("h2")])).items

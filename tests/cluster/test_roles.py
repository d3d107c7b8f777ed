"""The rights of a host's certificate in a real etcd, and the work that managers do in its place."""

import asyncio

import pytest
from tests.cluster.conftest import until
from tests.contract.reach_clusters import endpoint

from plait.cluster import services
from plait.cluster.admission import admission, join_protocol, joining, leaving
from plait.cluster.admission.credentials import NotPermitted
from plait.cluster.admission.join_protocol import (
    Admitted,
    AskForAuthority,
    AskToJoin,
    Authority,
    NotAdmitted,
)
from plait.cluster.pki import certificates
from plait.cluster.steps import carry_out
from plait.features.devices.intent import disable_expired, take_over
from plait.features.forward.records import request_key
from plait.intent import Intent, PortSpec, audit
from plait.intent.cluster.hosts import Hosts
from plait.intent.errors import InUse
from plait.model.codec import encode
from plait.model.entities import Health
from plait.reach.watch import WatchReach
from plait.store import keys
from plait.store.api import Delete, Put, Store, StoreDenied
from plait.store.lease import LeaseKeeper

OF_MANAGERS = (
    keys.SETTINGS,
    keys.permit("0" * 64),
    keys.connectivity_test("0" * 12),
    keys.admitted("h1"),
    keys.admitted("new"),
    keys.ROOT + "api/token/x",
    keys.ETCD_RESTART,
)


def records_of(host: str) -> list[str]:
    single = (keys.host, keys.health, keys.mesh_host, keys.written, keys.held)
    return [
        *(key(host) for key in single),
        keys.status(host, "p"),
        keys.announced(host, "n", "p"),
        keys.report(host, "devices"),
        keys.container(host, "c"),
    ]


async def writable(store: Store, *wanted: str) -> list[str]:
    """Return those of some keys that the store's user can write or delete."""
    permitted = []
    for key in wanted:
        for write in (Put(key, b""), Delete(key)):
            try:
                await store.commit([], [write])
            except StoreDenied:
                continue
            permitted.append(key)
    return list(dict.fromkeys(permitted))


async def test_a_member_writes_its_own_records_and_none_of_other_hosts_or_of_managers(cluster):
    store = cluster.opened(await cluster.member("h1"))
    assert await writable(store, *records_of("h1")) == records_of("h1")
    others = [key for host in ("m1", "h", "h10", "h1-a", "h1.a") for key in records_of(host)]
    copies = [keys.reach("n", "p", host) for host in ("h1", "m1")]
    assert await writable(store, *others, *copies, *OF_MANAGERS, "elsewhere") == []
    lease = await cluster.store.grant(60)
    await cluster.store.commit([], [Put(keys.host("m1"), b"", lease)])
    with pytest.raises(StoreDenied, match="run this on a manager"):
        await store.revoke(lease)


async def test_rights_follow_promotion_and_demotion(cluster, restarted):
    files = await cluster.member("h1")
    store, token = cluster.opened(files), await cluster.token(for_managers=True, uses=1)
    await joining.ask_any(files, AskForAuthority(token.secret), Authority)
    await cluster.until_roles("h1", "manager")
    assert await writable(store, keys.ROOT + "api/token/x")
    await admission.resigned(cluster.store, "h1")
    await cluster.until_roles("h1", "member", "host:h1")
    assert await writable(store, *OF_MANAGERS) == []
    with pytest.raises(NotAdmitted, match="not valid"):
        await joining.ask_any(files, AskForAuthority(token.secret), Authority)


@pytest.mark.slow
async def test_a_member_moves_and_deletes_ports_of_a_dead_host_and_nothing_is_left(cluster):
    one, two = [cluster.opened(await cluster.member(host)) for host in ("h1", "h2")]
    intent = Intent(one)
    for host in ("h1", "h2"):
        await intent.hosts.create(host)
    network = await intent.networks.create("blue", subnets=["10.0.0.0/24"])
    ports = [await intent.ports.create(PortSpec(name=name, network="blue", host="h2")) for name in "ab"]
    ends = {(network.id, port.id): endpoint(port.id, "h2", network=network.id) for port in ports}
    await WatchReach(two, "h2").announce(*ends.values())
    await two.commit([], [Put(keys.status("h2", port.id), b"") for port in ports])
    assert await WatchReach(two, "h2").own_records() == ends

    async def has_reports(count: int) -> bool:
        return all(len(found.items) == count for found in await one.snapshots(keys.REPORTS))

    await until(lambda: has_reports(2))
    await intent.ports.set("a", host="h1")
    for name in "ab":
        await intent.ports.delete(name)
    await until(lambda: has_reports(0))
    assert await audit(one) == []


@pytest.mark.slow
async def test_a_member_takes_over_a_device_and_asks_another_host_to_forward(cluster):
    one, two = [cluster.opened(await cluster.member(host)) for host in ("h1", "h2")]
    intent = Intent(one)
    for host in ("h1", "h2"):
        await intent.hosts.create(host)
    await intent.networks.create("blue", subnets=["10.0.0.0/24"])
    device = await intent.devices.create(
        "ana", network="blue", public_key="B" * 42 + "A=", hosts=["h1", "h2"], expires_at=1
    )
    await one.commit([], [Put(keys.status("h1", device.port), b"")])
    assert await take_over(two, device.id, "h2")
    assert await disable_expired(two, device.id, 2)
    await intent.devices.delete("ana")
    async with LeaseKeeper(one, 20) as lease:
        await one.commit([], [Put(request_key("h2", "id"), b"", lease.id)])
        assert (await two.snapshot(request_key.prefix("h2"))).items
    assert not (await two.snapshot(request_key.prefix("h2"))).items


async def test_a_member_has_idle_hosts_and_itself_deleted_but_no_others(cluster, restarted, monkeypatch):
    files = await cluster.member("h1")
    store = cluster.opened(files)
    for host in ("idle", "living"):
        await cluster.member(host)
        await Hosts(store).create(host)
    await cluster.store.commit([], [Put(keys.health("living"), encode(Health(host="living", components=())))])
    for host, why in (("living", "is alive"), ("m1", "is a manager"), ("a/b", "is not a name")):
        with pytest.raises(NotPermitted, match=why):
            await leaving.delete_by_manager(files, host)
    with pytest.raises(StoreDenied):
        await Hosts(store).shut_out("living")
    await leaving.delete_by_manager(files, "idle")
    monkeypatch.setattr(services, "disable", lambda *units: None)
    # The real removal has an event loop of its own.
    leaver = leaving.Leaver(
        files, "h1", is_forced=False, leave_mesh=lambda: asyncio.run(asyncio.sleep(0)), warn=pytest.fail
    )
    steps = leaver.steps()
    # Interrupted before its last step, and repeated without any rights.
    await carry_out(steps[:-1], print, is_dry=False)
    await cluster.until_roles("h1")
    await carry_out(steps, print, is_dry=False)
    assert not files.pki.exists()
    members = (await cluster.store.snapshot(keys.ADMITTED)).items
    assert set(members) == {keys.admitted("m1"), keys.admitted("living")}


async def test_a_gateway_host_that_leaves_says_how_to_delete_it(cluster, restarted, monkeypatch):
    files, warnings = await cluster.member("h1"), []
    await Hosts(cluster.store).create("h1")
    await cluster.store.commit([], [Put(keys.gateway_host("h1", "0123abcd"), b"edge")])
    monkeypatch.setattr(services, "disable", lambda *units: None)
    leaver = leaving.Leaver(files, "h1", is_forced=False, leave_mesh=lambda: None, warn=warnings.append)
    await carry_out(leaver.steps(), print, is_dry=False)
    (warning,) = warnings
    assert "'plait host delete h1'" in warning
    with pytest.raises(InUse, match="disable its agent"):
        await Hosts(cluster.store).delete("h1")


async def test_an_earlier_cluster_gets_the_roles_while_a_host_writes(cluster, restarted):
    files = await cluster.member("h1")
    await cluster.make_earlier()
    store = cluster.opened(files)
    assert await writable(store, keys.admitted("new"))

    async def work() -> None:
        while True:
            await store.commit([], [Put(keys.host("h1"), b""), Put(keys.cursor("x"), b"")])
            await store.snapshot(keys.ROOT)

    async with asyncio.TaskGroup() as tasks:
        working = tasks.create_task(work())
        await cluster.start()
        await cluster.until_roles("m1", "manager")
        assert await writable(store, *OF_MANAGERS) == []
        await cluster.until_roles("h1", "member", "host:h1")
        working.cancel()
    await cluster.member("h2")
    assert await writable(store, *records_of("m1")) == []


@pytest.mark.slow
async def test_a_host_of_an_earlier_version_is_told_to_upgrade_before_it_joins(cluster):
    request = certificates.request(certificates.new_key()).decode()
    question = AskToJoin(secret=(await cluster.token()).secret, host="h1", request=request)
    with pytest.raises(NotAdmitted, match="older version of Plait than this manager: upgrade it first"):
        await join_protocol.ask("127.0.0.1", cluster.port, question, Admitted, trusted=cluster.authority)

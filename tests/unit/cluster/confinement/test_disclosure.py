"""The records that etcd hides from a confined host, and the part that a manager gives it."""

import pytest
from msgspec.structs import replace
from tests.unit.cluster.confinement.scene import API, CONFINED, DB, MANAGER, OWN, store_with, write

from plait.cluster.confinement import confining, upkeep
from plait.cluster.confinement.disclosure import disclosed
from plait.cluster.confinement.reading import Reading
from plait.cluster.etcd import roles
from plait.diagnose.confinement import copy_notices
from plait.features.alerts.records import RECEIVERS
from plait.features.https.model import HttpRoute, RouteOptions
from plait.features.https.records import ROUTE
from plait.features.metadata.model import Metadata
from plait.intent.errors import NotGranted
from plait.model.cluster.membership import Admission
from plait.model.codec import decode, encode
from plait.model.compose.applications import Application, ApplicationService
from plait.model.engines.container_records import ContainerRecord
from plait.model.entities import SAFE_DEFAULTS, LiveHost
from plait.store import keys

USERS = RouteOptions(users=("ana:$2a$14$" + "h" * 53,))
HIDDEN = RECEIVERS, ROUTE.key("r"), keys.annex(Metadata.kind, DB.id), keys.container("m1", "c")


def reads(member: Admission, key: str) -> bool:
    return any(one.first <= key < one.end for one in roles.own(member))


async def readable_after_upkeep(store) -> set[bool]:
    await upkeep.update_all(store)
    member = await Reading(store).find(Admission, keys.admitted("h2"))
    assert all(reads(member, key) for key in (keys.ROOT, keys.SETTINGS, keys.container("h2", "c"), keys.VNIS))
    return {reads(member, key) for key in HIDDEN}


def agent(host: str, *abilities: str) -> dict[str, bytes]:
    return {keys.host(host): encode(LiveHost(name=host, vtep="192.0.2.1", abilities=abilities))}


@pytest.mark.parametrize("order", [("m1", "h2"), ("h2", "m1")])
async def test_the_role_is_narrowed_after_the_last_upgrade_and_stays_so(order):
    store = await store_with(agent("m1"), agent("h2"))
    for host in order:
        assert await readable_after_upkeep(store) == {True}
        await write(store, agent(host, SAFE_DEFAULTS))
    assert await readable_after_upkeep(store) == {False}
    await write(store, agent("h2"))
    await confining.confine(store, "h2", [])
    assert await readable_after_upkeep(store) == {False}
    await confining.release(store, "h2")
    assert not (await Reading(store).find(Admission, keys.admitted("h2"))).reads_by_manager


async def test_it_gets_the_hashes_only_of_sites_that_it_may_serve():
    routes = [
        HttpRoute(id=id, name=f"{id}.example.com", service=API.id, own_options=USERS, containers=containers)
        for id, containers in (("api", ()), ("former", (OWN.id,)), ("bank", (DB.id,)))
    ]
    store = await store_with({ROUTE.key(route.id): encode(route) for route in routes})
    (snapshot,) = await disclosed(store, CONFINED, [ROUTE.prefix], [])
    shown = [decode(HttpRoute, item.value) for item in snapshot.items.values()]
    assert {route.id for route in shown if route.options == USERS} == {"api", "former"}
    assert [route.options.user_names for route in shown] == [["ana"]] * 3


async def test_it_gets_only_its_own_guests_and_the_containers_of_its_applications():
    shop = Application(id="ab", name="shop", services=(ApplicationService(name="api", hosts=("h2",)),))
    bank = Application(id="cd", name="bank", services=(ApplicationService(name="api", hosts=("m1",)),))
    records = {keys.annex(Metadata.kind, port.id): b"{}" for port in (OWN, DB)}
    for number, (host, project, application) in enumerate(
        [("h2", "", ""), ("m1", "default", "shop"), ("m1", "other", "shop"), ("m1", "default", "bank")]
    ):
        record = ContainerRecord(
            host=host, id=str(number), name="c", state="running", project=project, application=application
        )
        records[keys.container(host, record.id)] = encode(record)
    (snapshot,) = await disclosed(await store_with(shop, bank, records), CONFINED, [], list(records))
    assert snapshot.items.keys() == {
        keys.annex(Metadata.kind, OWN.id),
        keys.container("h2", "0"),
        keys.container("m1", "1"),
    }


@pytest.mark.parametrize(
    ("prefixes", "wanted"),
    [
        ([keys.ROOT], []),
        ([keys.SECRETS], []),
        ([keys.annex.prefix(Metadata.kind)], []),
        ([], [RECEIVERS]),
        (["other/"], []),
        ([keys.HOSTS] * 200, []),
    ],
)
async def test_no_secret_and_no_copy_of_the_store_is_disclosed(prefixes, wanted):
    with pytest.raises(NotGranted):
        await disclosed(await store_with(), CONFINED, prefixes, wanted)


def test_the_lack_of_a_second_copy_is_reported_only_beside_a_confined_host():
    members = MANAGER, replace(CONFINED, reads_by_manager=True)
    assert [notice.code for notice in copy_notices(["m1"], members)] == ["confined-no-copy"]
    assert copy_notices(["h3", "m1"], members) == copy_notices(["m1"], members[:1]) == []

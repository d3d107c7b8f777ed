"""A host is confined only if all hosts can enforce that, and its rights follow its grants."""

import pytest
from msgspec.structs import replace
from tests.unit.cluster.confinement.scene import (
    ACCEPTED,
    API,
    API_GROUP,
    BANK,
    CONFINED,
    DB_GROUP,
    DOCKER,
    GRANT,
    MEMBER,
    NEW,
    OWN,
    OWN_BACKEND,
    SETTINGS,
    SUBNETS,
    UPLINK,
    WEB,
    Removed,
    contents,
    port,
    store_with,
    verdict,
    write,
)

from plait.cluster.confinement import confining, upkeep
from plait.cluster.confinement.reading import Reading
from plait.intent import Intent, IntentError
from plait.model.cluster.grants import CONFINES, Confinement, Grant
from plait.model.cluster.membership import Admission
from plait.model.compose.applications import Application, ApplicationService
from plait.model.entities import AddressPair, LiveHost, ReachMode
from plait.model.security.policy import CLOSED, PERSONAL
from plait.model.underlay.mesh import MeshHost
from plait.store import keys
from plait.store.api import Delete, Store

LIVE = LiveHost(name="m1", vtep="192.0.2.1", abilities=(CONFINES,))
THIRD = replace(MEMBER, host="h3")
OUTDATED = replace(LIVE, name="h3", abilities=())


async def confinement(store: Store) -> Confinement | None:
    return await Reading(store).find(Confinement, keys.confined("h2"))


@pytest.mark.parametrize(
    ("obstacles", "refusal"),
    [
        ([{keys.admitted("h2"): None}], "not a member"),
        ([{keys.SETTINGS: None}], "only WireGuard"),
        ([replace(SETTINGS, encryption="migrate")], "only WireGuard"),
        ([Removed(LIVE)], "m1 can't check"),
        ([THIRD, OUTDATED], "h3 can't check"),
        ([{keys.etcd_version("m1"): b"3.4.23"}], "does not enforce roles"),
        ([replace(MEMBER, is_manager=True)], "is a manager"),
        ([{keys.gateway_host("h2", "r1"): b"edge"}], "gateway of router 'edge'"),
        ([replace(DOCKER, id="s" * 25)], "network of a swarm"),
        ([replace(OWN, is_auxiliary=True)], "belongs to a proxy"),
        ([replace(OWN, security=False)], "sends from other addresses"),
        ([replace(OWN, address_pairs=(AddressPair("10.9.0.0/24"),))], "sends from other addresses"),
        ([port("outside", 5, network=UPLINK)], "in network 'uplink'"),
        ([replace(WEB, is_direct=True)], "in network 'web'"),
        ([replace(WEB, reach=ReachMode.ASK)], "in network 'web'"),
    ],
)
async def test_a_host_is_not_confined_beside_an_obstacle(obstacles, refusal):
    store = await store_with(MEMBER, LIVE, *obstacles)
    before = await contents(store)
    with pytest.raises(IntentError, match=refusal):
        await confining.confine(store, "h2", [])
    assert await contents(store) == before


@pytest.mark.parametrize(
    "given", [[THIRD], [replace(THIRD, grants=()), OUTDATED], [{keys.etcd_version("m1"): b"3.6.11"}]]
)
async def test_an_absent_member_a_confined_one_and_a_current_etcd_are_no_obstacles(given):
    await confining.confine(store := await store_with(MEMBER, LIVE, *given), "h2", [])
    assert await confinement(store)


async def test_a_member_keeps_the_rights_that_it_uses_and_loses_its_token():
    token, running = keys.permit(MEMBER.permit), replace(OWN, groups=(API_GROUP.id,), workload="shop/api")
    store = await store_with(
        MEMBER, LIVE, running, API, OWN_BACKEND, replace(DOCKER, network=BANK.id), {token: b"{}"}
    )
    granted, _ = await confining.confine(store, "h2", [])
    assert [grant.as_options() for grant in granted] == [
        "--network bank",
        "--network web --group api --name api-2 --name shop/api --service api",
    ]
    assert token not in await contents(store)


async def test_grants_are_added_previewed_replaced_and_released():
    store, bank = await store_with(), Grant(networks=("bank",))
    await confining.confine(store, "h2", [bank])
    await confining.confine(store, "h2", [], replaces=True, is_dry=True)
    assert (await confinement(store)).networks.keys() == {WEB.id, BANK.id}
    await confining.confine(store, "h2", [bank], replaces=True)
    assert (await confinement(store)).networks.keys() == {BANK.id}
    await confining.release(store, "h2")
    assert await confinement(store) is None


async def test_rights_in_one_network_include_nothing_of_another():
    in_bank = replace(port("api-3", 5, network=BANK), groups=(DB_GROUP.id,))
    spare = {keys.spare("h2", SUBNETS[BANK].id, "10.0.1.9"): BANK.id.encode()}
    assert await confinement(await store_with(in_bank, spare)) == await confinement(await store_with())


async def test_a_grant_ends_when_hosts_can_no_longer_check_its_network():
    assert (await confinement(await store_with(replace(WEB, is_direct=True)))).networks == {}


async def test_a_group_that_names_a_container_is_granted_with_that_container():
    for workload, expected in (("shop/api", ACCEPTED), ("shop/db", "--group db")):
        naming = replace(DB_GROUP, containers=(workload,))
        assert expected in await verdict(replace(NEW, groups=(DB_GROUP.id,)), given=[naming])


async def test_a_placement_grants_a_group_only_while_it_lasts():
    store = await store_with()
    for host in ("h2", "m1", "m1"):
        service = ApplicationService(name="db", hosts=(host,), networks=("web",), groups=("db",))
        shop = Application(id="abababab", name="shop", services=(service,))
        await write(store, shop, replace(OWN, groups=(DB_GROUP.id,)))
        assert (await confinement(store)).networks[WEB.id].has_group(DB_GROUP.id) == (host == "h2")


async def test_a_network_that_is_granted_again_brings_back_only_a_ports_own_group():
    store = await store_with(
        replace(OWN, groups=(DB_GROUP.id, PERSONAL + OWN.id)), replace(CONFINED, grants=())
    )
    await write(store, CONFINED)
    assert (await confinement(store)).networks[WEB.id].added_groups == (PERSONAL + OWN.id,)


async def test_only_the_first_mtu_that_a_host_reports_counts():
    store = await store_with(replace(LIVE, name="h2"))
    await write(store, replace(LIVE, name="h2", underlay_mtu_bytes=1280))
    assert (await confinement(store)).underlay_mtu_bytes == 1500


async def test_a_host_has_no_address_in_the_mesh_that_another_has_claimed():
    mesh = MeshHost(name="h2", address="198.19.0.2", public_key="A" * 43 + "=")
    assert (await confinement(await store_with(mesh))).mesh_address == mesh.address
    assert (await confinement(await store_with(mesh, replace(mesh, name="m1")))).mesh_address == ""


async def test_a_deleted_host_stays_confined_without_rights():
    store = await store_with()
    await store.commit([], [Delete(keys.admitted("h2"))])
    await upkeep.update_all(store)
    assert await confinement(store) == Confinement(host="h2")


async def test_a_manager_provides_the_group_that_closes_a_container():
    await upkeep.update_all(store := await store_with())
    closed = await Intent(store).groups.get(CLOSED)
    assert await verdict(replace(NEW, groups=(closed.id,)), given=[closed]) == ACCEPTED


@pytest.mark.parametrize(("sizes", "is_over"), [([1, 1], False), ([1, 1, 1], True), ([100], True)])
async def test_only_a_confined_host_over_its_quota_loses_its_reports_and_its_right_to_write(
    monkeypatch, sizes, is_over
):
    monkeypatch.setattr(upkeep, "QUOTA_KEYS", 2)
    monkeypatch.setattr(upkeep, "QUOTA_BYTES", 100)
    reports = {
        keys.report(host, str(n)): bytes(size) for host in ("m1", "h2") for n, size in enumerate(sizes)
    }
    await upkeep.enforce_quotas(store := await store_with(reports))
    for host, is_limited in (("m1", False), ("h2", is_over)):
        assert (await Reading(store).find(Admission, keys.admitted(host))).is_read_only == is_limited
        assert (keys.report(host, "0") not in await contents(store)) == is_limited


async def test_confining_makes_no_right_of_a_placement_permanent():
    service = ApplicationService(name="db", hosts=("h2",), networks=("web",), groups=("db",))
    running = replace(OWN, name="shop-db-1", workload="shop/db", groups=(DB_GROUP.id, PERSONAL + OWN.id))
    store = await store_with(
        MEMBER, LIVE, Application(id="abababab", name="shop", services=(service,)), running, DOCKER
    )
    assert (await confining.confine(store, "h2", []))[0] == ()


async def test_a_port_may_join_no_granted_service_of_another_project():
    of_bank = Grant(project="bank", networks=("bank",), services=("api",))
    service = replace(API, project="bank", network=BANK.id, addresses=())
    store = await store_with(
        replace(BANK, project="bank"), service, replace(CONFINED, grants=(GRANT, of_bank))
    )
    networks = (await confinement(store)).networks
    assert (networks[WEB.id].services, networks[BANK.id].services) == ((), (API.id,))

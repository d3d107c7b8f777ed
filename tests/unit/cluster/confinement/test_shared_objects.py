"""A confined host declares its own backends and sites. All else about them follows from the stored labels."""

import pytest
from msgspec.structs import replace
from tests.unit.cluster.confinement.scene import (
    ACCEPTED,
    API,
    BANK,
    CONFINED,
    DB,
    GRANT,
    LABELS,
    NEW,
    OWN,
    OWN_BACKEND,
    PEER,
    PEER_BACKEND,
    PUBLISHED,
    UPLINK,
    Removed,
    at,
    verdict,
)

from plait.cluster.confinement import shared_objects
from plait.features.https.model import PLAIN, HttpRoute, RouteOptions, deployed_at
from plait.intent.services.merging import publication_name
from plait.model.compose.applications import Application, ApplicationService, DataCopy, DataMount
from plait.model.compose.service_data import ServiceData
from plait.model.security.policy import Protocol
from plait.model.services import (
    Backend,
    BackendHealth,
    Check,
    Declaration,
    DeclaredPublication,
    HealthCheck,
    Readiness,
    ServicePort,
)

OTHER_LABELS = Declaration(ports=(ServicePort(protocol=Protocol.TCP, number=80, target=81),))
REDEFINED = replace(API, ports=OTHER_LABELS.ports, declared=OTHER_LABELS)
SQL = replace(API, name="sql")
ON_ALL_HOSTS = replace(
    PUBLISHED,
    name=publication_name(API.id, Protocol.TCP, 8080),
    service=API.id,
    host=None,
    port=None,
    port_network=None,
    inside=(),
)
SITE = HttpRoute(
    id="abababab", name="api.example.com", service=API.id, containers=(OWN.id,), is_declared=True
)


def publishing(number: int, *listen: str) -> Backend:
    at = DeclaredPublication(UPLINK.id, Protocol.TCP, number, 80, listen)
    return replace(OWN_BACKEND, declared=LABELS.publishing([at]))


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, ACCEPTED),
        ({"name": "api-web", "aliases": ("api",)}, ACCEPTED),
        ({"name": "sql", "aliases": ("api",)}, "--service sql"),
        ({"aliases": ("sql",)}, "--service sql"),
        ({"network": BANK.id}, "use network 'bank'"),
        ({"prefers_local": True}, "set 'prefers_local'"),
        ({"declared": None}, "without labels"),
        ({"addresses": at(20, 21, 22)}, "without labels"),
        ({"addresses": at(20, 21)}, "invalid record"),
        ({"addresses": at(1)}, "take the address"),
    ],
)
async def test_a_new_service_has_a_granted_name_and_only_the_settings_of_labels(fields, expected):
    assert expected in await verdict(replace(API, **fields))


async def test_a_new_service_inherits_no_published_port():
    assert "use the id" in await verdict(API, given=[ON_ALL_HOSTS])


async def test_the_number_of_a_hosts_services_is_limited(monkeypatch):
    monkeypatch.setattr(shared_objects, "MAX_SERVICES", 0)
    assert "more than 0 services" in await verdict(API)


async def test_a_service_changes_only_as_its_backends_declare():
    assert await verdict(REDEFINED, given=[API, replace(PEER_BACKEND, declared=OTHER_LABELS)]) == ACCEPTED
    assert "change service" in await verdict(REDEFINED, given=[API, PEER_BACKEND])


async def test_only_an_unused_auxiliary_service_is_removed():
    auxiliary = replace(API, is_auxiliary=True)
    assert await verdict(Removed(auxiliary), given=[auxiliary]) == ACCEPTED
    for given in ([API], [auxiliary, PEER_BACKEND], [auxiliary, ON_ALL_HOSTS]):
        assert "change service" in await verdict(Removed(API), given=given)


async def test_only_a_granted_service_without_backends_is_retired():
    assert await verdict(replace(API, is_retired=True), given=[API]) == ACCEPTED
    assert await verdict(SQL, given=[replace(SQL, is_retired=True), PEER_BACKEND]) == ACCEPTED
    assert "change service" in await verdict(replace(API, is_retired=True), given=[API, PEER_BACKEND])
    assert "change service" in await verdict(replace(SQL, is_retired=True), given=[SQL])


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, ACCEPTED),
        ({"service": "eeeeee02"}, "unknown service"),
        ({"port": DB.id, "ips": DB.ips}, "change this backend"),
        ({"ips": DB.ips}, "change this backend"),
        ({"slots": (0, 2)}, "change this backend"),
        ({"slots": PEER_BACKEND.slots}, "change this backend"),
        ({"declared": replace(LABELS, sequence=2)}, "change this backend"),
        ({"ports": OTHER_LABELS.ports}, "set 'ports'"),
        ({"declared": None}, "without labels"),
        ({"declared": OTHER_LABELS}, "redefine service"),
    ],
)
async def test_a_new_backend_is_the_hosts_port_on_the_terms_of_unconfined_hosts(fields, expected):
    assert expected in await verdict(replace(OWN_BACKEND, **fields), given=[API, PEER_BACKEND])


async def test_a_host_redefines_a_service_only_if_no_unconfined_host_declares_it():
    changed, given = replace(OWN_BACKEND, declared=OTHER_LABELS), [API, OWN_BACKEND, PEER_BACKEND]
    assert "redefine service" in await verdict(changed, given=given)
    assert await verdict(changed, given=[*given, replace(PEER, host="h2")]) == ACCEPTED
    assert await verdict(changed, given=[*given, replace(PEER_BACKEND, declared=None)]) == ACCEPTED


async def test_a_backend_needs_a_grant_to_join_a_service_but_not_to_leave_it():
    assert "--service sql" in await verdict(OWN_BACKEND, given=[SQL])
    for change in (replace(OWN_BACKEND, is_draining=True), Removed(OWN_BACKEND)):
        assert await verdict(change, given=[SQL, OWN_BACKEND]) == ACCEPTED


async def test_a_backend_publishes_only_granted_ports():
    assert await verdict(publishing(8080, "127.0.0.1"), given=[API]) == ACCEPTED
    assert "--publish 22/tcp" in await verdict(publishing(22), given=[API])
    on_loopback = replace(CONFINED, grants=(replace(GRANT, published=("127.0.0.1:8080/tcp",)),))
    assert "--publish 8080/tcp" in await verdict(publishing(8080), given=[API, on_loopback])


async def test_a_foreign_backend_is_drained_only_as_it_declares_and_never_removed():
    unready = replace(PEER_BACKEND, declared=replace(LABELS, readiness=Readiness.UNREADY))
    drained = replace(unready, is_draining=True, declared=replace(unready.declared, is_drained=True))
    assert await verdict(drained, given=[API, unready]) == ACCEPTED
    assert "change this backend" in await verdict(drained, given=[API, PEER_BACKEND])
    assert "another host's backend" in await verdict(Removed(PEER_BACKEND), given=[API, PEER_BACKEND])


async def test_a_host_ends_its_own_drain_but_not_an_operators():
    by_operator = replace(OWN_BACKEND, is_draining=True)
    by_host = replace(by_operator, declared=replace(LABELS, is_drained=True))
    assert await verdict(OWN_BACKEND, given=[API, by_host]) == ACCEPTED
    assert await verdict(by_operator, given=[API, by_operator]) == ACCEPTED
    for change in (OWN_BACKEND, by_host):
        assert "an operator's drain" in await verdict(change, given=[API, by_operator])


async def test_a_host_reports_the_health_of_only_its_own_backends():
    own = BackendHealth(service=API.id, port=OWN.id, host="h2", is_alive=False)
    foreign = replace(own, port=PEER.id, host="m1")
    given = [API, OWN_BACKEND, PEER_BACKEND, foreign]
    assert await verdict(own, given=given) == ACCEPTED
    assert "report the health" in await verdict(Removed(foreign), given=given)
    for of_moved_port in (replace(own, host="m1"), replace(foreign, host="h2")):
        assert "report the health" in await verdict(of_moved_port, given=given)
        assert await verdict(Removed(of_moved_port), given=[*given, of_moved_port]) == ACCEPTED


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, ACCEPTED),
        ({"port": DB.id}, "not its own"),
        ({"network": BANK.id}, "in this way"),
        ({"host": "m1"}, "in this way"),
        ({"project": "bank"}, "in this way"),
        ({"inside": DB.ips}, "in this way"),
        ({"is_shared": True}, "set 'is_shared'"),
    ],
)
async def test_a_host_publishes_only_its_own_port_and_only_on_itself(fields, expected):
    assert expected in await verdict(replace(PUBLISHED, **fields))


async def test_a_service_is_published_only_as_its_backends_declare():
    given = [API, publishing(8080)]
    assert await verdict(ON_ALL_HOSTS, given=given) == ACCEPTED
    assert "in this way" in await verdict(ON_ALL_HOSTS, given=[API, OWN_BACKEND])
    assert "in this way" in await verdict(replace(ON_ALL_HOSTS, name="lasting"), given=given)
    assert "in this way" in await verdict(replace(ON_ALL_HOSTS, project="bank"), given=given)
    assert "set 'host'" in await verdict(replace(ON_ALL_HOSTS, host="m1"), given=given)


async def test_a_number_is_not_published_both_on_one_host_and_on_all():
    given, on_one = [API, publishing(8080)], replace(PUBLISHED, id="ffffff02")
    assert "in this way" in await verdict(ON_ALL_HOSTS, given=[*given, on_one])
    assert "in this way" in await verdict(on_one, given=[*given, ON_ALL_HOSTS])


async def test_a_host_unpublishes_only_its_own_ports_and_those_that_no_label_declares_any_more():
    for published in (PUBLISHED, ON_ALL_HOSTS):
        assert await verdict(Removed(published), given=[API, published]) == ACCEPTED
    foreign = replace(PUBLISHED, port=DB.id, name=publication_name(DB.id, Protocol.TCP, 8080))
    for published in (foreign, ON_ALL_HOSTS, replace(ON_ALL_HOSTS, name="operators", number=8081)):
        assert "unpublish" in await verdict(Removed(published), given=[API, publishing(8080), published])


async def test_a_site_is_granted_and_leads_to_the_hosts_container_in_a_granted_service():
    redirecting = SITE.with_label(OWN.id, RouteOptions(redirects=("bank.example.com",)))
    assert await verdict(SITE, given=[API]) == ACCEPTED
    for site in (replace(SITE, name="bank.example.com"), redirecting):
        assert "--site bank.example.com" in await verdict(site, given=[API])
    assert "in this way" in await verdict(SITE, given=[SQL])
    assert "in this way" in await verdict(replace(SITE, containers=(PEER.id,)), given=[API])


async def test_a_host_holds_a_site_only_as_itself_and_leaves_the_holds_of_others():
    held = SITE.held_by(deployed_at(OWN.workload, OWN.host), PLAIN).nested_since(None)
    assert await verdict(held, given=[API]) == ACCEPTED
    assert await verdict(Removed(held), given=[API, held]) == ACCEPTED
    assert "in this way" in await verdict(replace(held, workloads=("shop/web@other",)), given=[API])
    shared = held.held_by("shop/web@other", RouteOptions(allow=("192.0.2.0/24",)))
    assert "remove a site" in await verdict(Removed(shared), given=[API, shared])
    assert "in this way" in await verdict(held, given=[API, shared])
    wider = RouteOptions(allow=("0.0.0.0/1",))
    opened = shared.with_label(OWN.id, wider).held_by(held.workloads[0], wider)
    assert "options of site" in await verdict(opened, given=[API, shared])


async def test_a_site_shares_its_host_name_only_within_its_project():
    path = HttpRoute(id="cdcdcdcd", name="api.example.com/admin", service=API.id)
    assert await verdict(SITE, given=[API, path]) == ACCEPTED
    assert "in this way" in await verdict(SITE, given=[API, replace(path, project="bank")])


async def test_a_host_removes_a_site_and_sets_its_options_only_if_the_site_is_its_alone():
    sticky = RouteOptions(sticky=True)
    for change in (Removed(SITE), SITE.with_label(OWN.id, sticky)):
        assert await verdict(change, given=[API, SITE]) == ACCEPTED
    for shared in (replace(SITE, containers=(PEER.id, OWN.id)), replace(SITE, is_declared=False)):
        assert await verdict(shared, given=[API, shared]) == ACCEPTED
        assert "remove a site" in await verdict(Removed(shared), given=[API, shared])
        assert "options of site" in await verdict(shared.with_label(OWN.id, sticky), given=[API, shared])


async def test_declarations_do_not_make_a_service_invalid():
    labels = replace(LABELS, health=HealthCheck(check=Check.UDP))
    invalid = replace(API, health=labels.health, declared=labels)
    assert "invalid record" in await verdict(invalid, given=[API, replace(OWN_BACKEND, declared=labels)])


async def test_a_port_and_its_backend_are_created_in_one_commit():
    assert await verdict(NEW, replace(OWN_BACKEND, port=NEW.id, ips=NEW.ips), given=[API]) == ACCEPTED


DATA_HERE, DATA_THERE = (DataCopy(service="db", host=host, machine_id=host) for host in ("h2", "m1"))
OUTDATED = replace(DATA_THERE, is_outdated=True)


@pytest.mark.parametrize(
    ("hosts", "change", "is_accepted"),
    [
        (("h2",), {"data_copies": (DATA_HERE, OUTDATED)}, True),
        (("h2", "m1"), {"data_copies": (DATA_HERE, DATA_THERE)}, True),
        (("h2", "m1"), {"data_copies": (DATA_HERE, OUTDATED)}, False),
        (("m1",), {"data_copies": (DATA_HERE, DATA_THERE)}, False),
        (("h2",), {"data_copies": (DATA_HERE,)}, False),
        (("h2",), {"data_copies": (OUTDATED, DATA_THERE)}, False),
        (("h2",), {"data_copies": (replace(DATA_THERE, host="h3"), DATA_THERE)}, False),
        (("h2",), {"data_copies": (replace(DATA_THERE, mounts=(DataMount(path="/data"),)),)}, False),
        (("h2",), {"data_copies": (replace(DATA_HERE, former_names=("web",)), OUTDATED)}, False),
        (("h2",), {"default_hosts": ("h2",)}, False),
    ],
)
async def test_a_host_records_only_the_data_of_its_own_services(hosts, change, is_accepted):
    services = (ApplicationService(name="db", hosts=hosts),)
    shop = Application(id="abcdef01", name="shop", services=services, data_copies=(DATA_THERE,))
    assert (await verdict(replace(shop, **change), given=[shop]) == ACCEPTED) == is_accepted


@pytest.mark.parametrize("hosts", [("h2",), ("h2", "m1")])
async def test_a_host_makes_no_first_record_of_a_shared_service(hosts):
    shop = Application(id="abcdef01", name="shop", services=(ApplicationService(name="db", hosts=hosts),))
    recorded = replace(shop, data_copies=(DATA_HERE,))
    assert (await verdict(recorded, given=[shop]) == ACCEPTED) == (len(hosts) == 1)


async def test_a_host_records_what_it_leaves_and_an_older_one_may_drop_the_mounts():
    services, mounts = (ApplicationService(name="db", hosts=("m1",)),), (DataMount(path="/data"),)
    before, after = (
        (DATA_HERE, replace(OUTDATED, mounts=mounts)),
        (replace(DATA_HERE, mounts=mounts), OUTDATED),
    )
    shop = Application(id="abcdef01", name="shop", services=services, data_copies=before)
    assert await verdict(replace(shop, data_copies=after), given=[shop]) == ACCEPTED


@pytest.mark.parametrize("host", ["h2", "h3"])
async def test_only_the_host_of_a_renamed_service_takes_over_the_data_of_its_former_name(host):
    services = ApplicationService(name="db", hosts=("m1",)), ApplicationService(name="pg", hosts=(host,))
    copy = DATA_THERE.with_mounts([DataMount(path="/data", source="orders")])
    shop = Application(id="abcdef01", name="shop", services=services, data_copies=(copy,))
    renamed = ServiceData(shop, "pg").succeeding(ServiceData(shop, "db"), copy.mounts)
    taken = renamed.handed_to(DATA_HERE.machine, now=1, term=0).application
    only_former = replace(taken, data_copies=(*ServiceData(taken, "db").copies, *renamed.copies))
    for after in (taken, only_former):
        assert (await verdict(after, given=[renamed.application]) == ACCEPTED) == (host == "h2")


@pytest.mark.parametrize(("volumes", "is_accepted"), [(1, False), (2, True)])
async def test_a_host_takes_over_the_data_of_a_former_name_only_with_all_its_volumes(volumes, is_accepted):
    services = ApplicationService(name="db", hosts=("m1",)), ApplicationService(name="pg", hosts=("h2",))
    mounts = DataMount(path="/data", source="orders"), DataMount(path="/wal", source="journal")
    shop = Application(
        id="abcdef01", name="shop", services=services, data_copies=(DATA_THERE.with_mounts(mounts),)
    )
    renamed = ServiceData(shop, "pg").succeeding(ServiceData(shop, "db"), mounts[:volumes])
    taken = renamed.handed_to(DATA_HERE.machine, now=1, term=0).application
    assert await verdict(taken, given=[renamed.application]) == ACCEPTED
    with_former = ServiceData(taken, "db").handed_to(DATA_HERE.machine, now=1, term=0).application
    assert (await verdict(with_former, given=[renamed.application]) == ACCEPTED) == is_accepted

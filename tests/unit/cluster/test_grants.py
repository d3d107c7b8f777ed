"""The grants that follow from a Compose file and from options, and the names that they cover."""

import pytest
from msgspec.structs import replace
from tests.unit.cluster.recovery.test_trust import CONFINED

from plait.docker.compose import grants
from plait.docker.compose.client import Config, Service
from plait.intent import Intent, NotFound
from plait.model.checks import Invalid
from plait.model.cluster.grants import Grant, NetworkGrant
from plait.model.compose.applications import Application, ApplicationService, DataCopy
from plait.operations.cluster.grants import read_grants
from plait.operations.operation import UsageError
from plait.store.memory import MemoryStore


def test_a_service_of_compose_has_its_own_names_and_none_of_a_similar_service():
    granted = NetworkGrant(workloads=("shop/api",))
    own = ["API", "shop-api-12", "shop_api_1", "shop-api-run-0a1b", "0123456789ab_shop-api-1", "0123456789ab"]
    foreign = ["db", "api-admin", "shop-api-admin-1", "bank-api-1", "api.example.com", "0123456789ab_db"]
    assert list(filter(granted.has_name, own + foreign)) == own


def test_a_service_needs_its_aliases_and_the_objects_of_its_labels():
    labels = {"plait.service": "api:80", "plait.publish": "81:80", "plait.http": "a.example.com/v1"}
    services = {
        "api": Service(container_name="main", networks={"front": {"aliases": ["rest"]}}, labels=labels),
        "guest": Service(network_mode="service:api", labels={"plait.groups": "watched"}),
        "plain": Service(networks={"front": None}),
    }
    assert grants.of_service(Config("shop", services), "plain") is None
    assert grants.of_service(Config("shop", services), "api").as_options() == (
        "--group watched --name main --name rest --service api --site a.example.com/v1 --publish 81/tcp"
    )


def test_a_move_on_a_confined_host_neither_places_nor_widens_a_service():
    api = ApplicationService(name="api", hosts=("h3",), networks=("front",))
    stored = Application(id="1", name="shop", services=(api, ApplicationService(name="db", hosts=("h1",))))
    wider = stored.with_services([*stored.services, replace(api, groups=("db",))])
    grants.check_move(CONFINED, stored, stored)
    with pytest.raises(Invalid, match="plait application place shop db h1 h3"):
        grants.check_move(CONFINED, stored, stored.with_host("h3", ["api", "db"]))
    with_data = replace(stored, data_copies=(DataCopy(service="db", host="h1", machine_id="a"),))
    with pytest.raises(Invalid, match=r"to move its data, see .*; for separate copies"):
        grants.check_move(CONFINED, with_data, with_data.with_host("h3", ["api", "db"]))
    with pytest.raises(Invalid, match=r"\(--group db\)"):
        grants.check_move(CONFINED, stored, wider)
    grants.check_move(replace(CONFINED, grants=(Grant(networks=("front",), groups=("db",)),)), stored, wider)


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("network", "absent"),
        ("group", "absent"),
        ("name", "a b"),
        ("publish", "65536"),
        ("site", "a..b"),
        ("domains", "a..b"),
    ],
)
async def test_a_wrong_option_is_refused_with_its_value(option, value):
    await Intent(store := MemoryStore()).networks.create("web")
    given = dict.fromkeys(("group", "name", "service", "site", "publish", "domains"), ()) | {
        "network": ["web"]
    }
    with pytest.raises((NotFound, UsageError, Invalid), match=value):
        await read_grants(store, "default", **given | {option: [value]})


def test_a_granted_alias_is_compared_with_no_pattern(monkeypatch):
    granted = NetworkGrant(names=("db[12]", *(f"site{number}.example.com" for number in range(200))))
    assert list(filter(granted.has_name, ["db1", "db[12]", "site200.example.com"])) == ["db1"]
    monkeypatch.delattr("plait.model.cluster.grants.fnmatchcase")
    assert all(map(granted.has_name, granted.names[1:]))

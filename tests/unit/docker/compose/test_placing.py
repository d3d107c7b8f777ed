"""The application that `plait docker move` stores."""

from itertools import permutations

import msgspec
import pytest

from plait.docker.compose.client import Config
from plait.docker.compose.placing import Placement
from plait.docker.compose.request import Choice
from plait.model.compose.applications import Application, DataCopy, Machine
from plait.model.compose.volume_files import VolumeFacts

BLANK = Application(id="a", name="shop")


def move(host, choice=Choice.AS_BEFORE, named="", *, services="app db", **facts) -> Placement:
    fields = {name: {} for name in services.split()} if isinstance(services, str) else services
    shown = {name: {"networks": {"n": None}, **own} for name, own in fields.items()}
    config = msgspec.convert({"name": "shop", "services": shown, "networks": {"n": {"name": "n"}}}, Config)
    usual = {"networks": {"n": "n"}, "runs_on": {}, "present": frozenset(), "in_folder": None}
    usual["volumes"] = VolumeFacts(machine=Machine(host, ""), services=set(fields))
    return Placement(config=config, host=host, choice=choice, named=frozenset(named.split()), **usual | facts)


def hosts_after(*moves) -> dict[str, str]:
    application = BLANK
    for each in moves:
        application = each(application)
    return {service.name: " ".join(service.hosts) for service in application.services}


SPLIT = move("h1", Choice.EXACTLY, "db"), move("h2", Choice.EXACTLY, "app")
NEXT = move("h1", services="app db new"), move("h2", services="app db new")


@pytest.mark.parametrize(("first", "host"), [(SPLIT, ""), ((move("h1"), SPLIT[1]), "h1")])
def test_a_new_service_goes_only_to_a_host_that_runs_all_whichever_host_deploys_first(first, host) -> None:
    for moves in permutations(NEXT):
        assert hosts_after(*first, *moves) == hosts_after(*first) | {"new": host}


def test_adding_and_removing_keep_the_other_services() -> None:
    added = move("h2", Choice.ADD, "new", services="app db new")
    assert hosts_after(*SPLIT, added, *NEXT) == {"app": "h2", "db": "h1", "new": "h2"}
    removed = move("h1"), move("h1", Choice.REMOVE, "app"), move("h1")
    assert hosts_after(*removed) == {"app": "", "db": "h1"}


def test_the_cluster_overrules_a_copied_folder_and_a_stray_container() -> None:
    for in_folder in ([], ["db"]):
        stray = move("h2", in_folder=in_folder, present=frozenset(("app", "db")))
        assert hosts_after(*SPLIT, stray) == hosts_after(*SPLIT)


def test_a_service_that_the_files_lack_stays_while_it_has_a_container() -> None:
    assert hosts_after(*SPLIT, move("h1", services="app", present=frozenset(["db"])))["db"] == "h1"
    assert "db" in hosts_after(*SPLIT, move("h2", services="app"))
    assert "db" not in hosts_after(*SPLIT, move("h1", services="app"))


def test_only_a_service_that_restarts_or_has_clients_has_to_run() -> None:
    awaited = {"job": {"condition": "service_completed_successfully"}}
    services = {
        "server": {"restart": "always", "depends_on": awaited},
        "job": {},
        "optional": {"restart": "always", "profiles": ["debug"]},
        "unseen": {"restart": "always", "networks": {}},
    }
    assert all(service.mode == service.name for service in move("h1", services=services)(BLANK).services)


def test_a_service_keeps_its_site_without_a_host_but_not_without_the_files() -> None:
    services = {"app": {"labels": {"plait.http": "shop.example.com"}}, "db": {}}
    placed = move("h1", services=services)(BLANK)
    removed = move("h1", Choice.REMOVE, "app", services=services)(placed)
    assert removed.service_named("app").grant.sites == ("shop.example.com",)
    with_data = msgspec.structs.replace(
        placed, data_copies=(DataCopy(service="app", host="h1", machine_id="m"),)
    )
    assert move("h1", services="db")(with_data).service_named("app").grant is None

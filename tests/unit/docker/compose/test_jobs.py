"""Moves of projects with jobs, with hooks that have their own volumes, and with providers."""

import dataclasses
import json
from pathlib import Path

import pytest
from msgspec.structs import replace
from tests.unit.docker.compose.world import (
    EMPTY,
    FILES,
    TEXT,
    Host,
    Instance,
    World,
    config_of,
    hosts,
    mounting,
    pasted,
    refused,
)

from plait.docker.compose import schedules, steps
from plait.docker.compose.client import Compose
from plait.docker.compose.override import images_file
from plait.docker.compose.request import Choice
from plait.model.checks import Invalid
from plait.model.compose.applications import Mode
from plait.model.compose.service_data import ServiceData

MANUAL, NIGHTLY = {"triggers": {"manual": True}}, {"triggers": {"schedule": [{"cron": "0 3 * * *"}]}}
DB, NEEDS_DB = mounting("orders:/data"), {"depends_on": {"db": {"condition": "service_started"}}}
PROVIDER = {"provider": {"type": "managed-db"}}
HOOKED = {"pre_start": [mounting("seed:/data", "/scratch")]}


def mounts_of(host: Host, service: str) -> list[str]:
    return [f"{mount.source}:{mount.path}" for mount in ServiceData(host.world.stored, service).mounts]


def lines_of_job(host: Host) -> list[str]:
    return [
        line.partition("#")[0].strip() for line in host.texts.override.partition("jobs:\n")[2].splitlines()
    ]


# -- jobs


def test_a_job_loses_its_dependencies_on_other_hosts_and_runs_anywhere_without_data():
    h1, h2 = hosts({}, db={}, web={}, migrate=MANUAL | NEEDS_DB | mounting("./sql:/sql:ro", "/tmp"))
    h1.move("db")
    assert h2.move("web")[0] == "get the images of web"
    assert (lines_of_job(h1), lines_of_job(h2)) == ([], ["migrate:", "depends_on: !reset null"])
    assert h1.world.stored.service_named("migrate").mode is Mode.OPTIONAL
    assert h2.move() == []


@pytest.mark.parametrize(
    "job",
    [
        NIGHTLY,
        MANUAL | mounting("dumps:/dumps"),
        MANUAL | mounting("orders:/data:ro"),
        MANUAL | mounting("./uploads/new:/new:ro"),
        MANUAL | {"volumes_from": ["db"]},
    ],
)
def test_a_job_with_a_schedule_or_data_has_no_trigger_on_another_host(job):
    h1, h2 = hosts({}, db=mounting("orders:/data", "./uploads:/uploads"), web={}, job=job)
    h2.move("web")
    assert h1.world.stored.service_named("job").mode is Mode.JOB
    assert lines_of_job(h1) == []
    assert lines_of_job(h2) == [
        "job:",
        "profiles: !override [plait-elsewhere]",
        "triggers: !override {manual: false}",
    ]


@pytest.mark.parametrize("without_agent", [(), ("h1", "h2")])
def test_a_schedule_follows_its_job_and_returns_by_a_move_back(without_agent):
    h1, h2, _ = World(config_of(db={}, report=NIGHTLY), without_agent=without_agent).hosts.values()
    h1.up("db")
    h1.move()
    assert h1.schedules == {"report"}
    h1.move("report", choice=Choice.REMOVE, is_only=True)
    assert h2.move("report", choice=Choice.ADD, is_only=True)[-1] == "schedule report"
    assert (h1.schedules, h2.schedules) == (set(), {"report"})
    h2.take(h2.plan_undo().steps)
    h1.take(h1.plan_undo().steps)
    assert (h1.schedules, h2.schedules) == ({"report"}, set())


def test_a_move_ends_a_schedule_that_a_call_without_its_file_has_registered():
    _, h2 = hosts({}, db={}, web={}, report=NIGHTLY)
    h2.move("web")
    h2.schedules |= {"report", "renamed"}
    h2.move()
    assert (h2.schedules, h2.move()) == (set(), [])


def test_a_move_removes_the_ended_runs_of_other_hosts_schedules_and_spares_manual_ones():
    def run(job, status, project="shop"):
        one = Instance(job, 1, "", "no", status, project=project).inspected()
        return replace(one, config=replace(one.config, labels=one.labels | {"com.docker.job.id": "j"}))

    _, h2 = hosts({}, web={}, report=NIGHTLY, own=NIGHTLY, migrate=MANUAL, seed=MANUAL)
    h2.move("web", "own")
    h2.schedules |= {"report", "migrate"}
    runs = [run(job, "exited") for job in ("report", "own", "seed")]
    runs += run("migrate", "running"), run("gone", "running"), run("report", "exited", "blog")
    project = dataclasses.replace(h2.project(), containers=[*h2.project().containers, *runs])
    assert h2.plan(project=project).steps[:2] == [steps.Unschedule(["report"]), steps.Remove(runs[:1])]


def test_a_first_move_keeps_the_jobs_and_providers_that_it_does_not_remove():
    h1, *_ = World(config_of(db={}, web={}, report=NIGHTLY, queue=PROVIDER)).hosts.values()
    h1.up("db", "web")
    h1.move("web", choice=Choice.REMOVE)
    assert h1.world.stored.services_of("h1") == {"db", "report", "queue"}


@pytest.mark.parametrize("more", [NIGHTLY, MANUAL | {"profiles": ["tools"]}, PROVIDER])
def test_a_first_move_adds_nothing_by_naming_a_job_or_a_provider(more):
    h1, *_ = World(config_of(db={}, web={}, backup=more, other=more)).hosts.values()
    h1.up("db", "web")
    h1.move("db", "backup")
    assert (h1.running(), h1.world.stored.services_of("h1")) == (["db"], {"db", "backup"})
    with pytest.raises(Invalid, match="this list adds other, and would stop db"):
        h1.plan("other")


def test_a_first_move_gives_no_host_to_a_job_that_needs_none():
    h1, *_ = World(config_of(db={}, web={}, migrate=MANUAL)).hosts.values()
    h1.up("db")
    h1.move("web", choice=Choice.ADD, is_only=True)
    assert h1.world.stored.services_of("h1") == {"db", "web"}


@pytest.mark.parametrize("db", [{}, DB])
def test_a_move_back_registers_no_schedule_that_another_host_has(db):
    h1, h2 = hosts({"orders": FILES}, db=db, report=NIGHTLY)
    h1.move("report", choice=Choice.REMOVE)
    h2.move("report")
    h1.take((plan := h1.plan_undo()).steps)
    assert (h1.schedules, h2.schedules) == (set(), {"report"})
    assert "the project still runs on h2" in plan.warnings[0]


@pytest.mark.parametrize("more", [{}, {"profiles": ["backup"]}])
def test_a_schedule_ends_when_its_job_leaves_the_files(more):
    h1, _ = hosts({}, db={}, report=NIGHTLY | more)
    h1.move("report", choice=Choice.ADD)
    h1.up("db")
    assert h1.schedules == {"report"}
    h1.world.config = config_of(db={})
    h1.move()
    assert h1.schedules == set()


def test_a_job_moves_only_with_a_copy_of_its_data():
    h1, h2 = hosts({"dumps": FILES}, db={}, backup=NIGHTLY | mounting("dumps:/dumps", "/tmp"))
    assert mounts_of(h1, "backup") == ["dumps:/dumps"]
    with refused("'backup' stays on h1, and would get a separate copy"):
        h2.plan("backup")
    h1.take((plan := h1.plan("backup", choice=Choice.REMOVE)).steps)
    with refused("'dumps:/dumps' is empty here"):
        pasted(h2, plan.warnings[-1])
    h2.disk["dumps"] = FILES
    pasted(h2, plan.warnings[-1])
    assert (h2.schedules, ServiceData(h2.world.stored, "backup").hosts) == ({"backup"}, ["h2"])


def test_a_job_in_an_inactive_profile_gets_no_host_without_its_data():
    h1, h2 = hosts(
        {"dumps": FILES}, db={}, backup=MANUAL | {"profiles": ["tools"]} | mounting("dumps:/dumps")
    )
    h1.move("backup", choice=Choice.ADD)
    with refused("'backup' stays on h1"):
        h2.plan(choice=Choice.ALL)


def test_a_backup_stays_beside_the_volume_that_it_reads():
    h1, h2 = hosts({"orders": FILES}, db=DB, backup=NIGHTLY | mounting("orders:/data:ro"))
    with refused("'backup' shares orders with 'db', which would leave this host"):
        h1.plan("db", choice=Choice.REMOVE)
    with refused("'backup' shares orders with 'db', which belongs to h1"):
        h2.plan("backup")


def test_a_first_move_records_the_files_that_a_job_without_a_host_has_written():
    config = config_of(web={}, renew=MANUAL | mounting("./certs:/certs", "state:/state"))
    h1, h2, h3 = World(config, has_data=True).hosts.values()
    h3.check_out({"/shop/certs": TEXT})
    h1.up("web")
    h1.disk["/shop/certs"] = FILES
    h3.move("web")
    h3.disk["/shop/certs"] = replace(TEXT, digest="pulled")
    assert h3.move() == []
    h1.move("web")
    assert ServiceData(h1.world.stored, "renew").hosts == ["h1"]
    with refused("'./certs:/certs' is empty here"):
        h2.plan("renew")


def test_a_job_s_record_ends_with_its_last_mount():
    h1, _ = hosts({"dumps": EMPTY}, db={}, backup=NIGHTLY | mounting("dumps:/dumps"))
    h1.world.config = config_of(db={}, backup=NIGHTLY)
    h1.move()
    assert mounts_of(h1, "backup") == []


def test_fetching_images_registers_no_job_and_mounts_nothing_for_a_hook():
    lines = images_file(config_of(db=HOOKED, backup=NIGHTLY), {}).splitlines()
    assert lines[-2:] == ['    pre_start: !override [{"image": "shop-db"}]', "jobs: !reset null"]


def test_a_schedule_is_registered_beside_a_service_for_each_volume_even_if_the_move_spares_it():
    h1, _ = hosts({}, app={}, db=DB, web={}, backup=NIGHTLY | mounting("orders:/data:ro"))
    h1.up("db", db=2)
    last = h1.plan("web", choice=Choice.ADD, is_only=True).steps[-1]
    assert last == steps.Schedule(["backup"], ["app", "db"], {"app": 1, "db": 2})


@pytest.mark.parametrize(
    ("kind", "used"),
    [("secret", [{"source": "key"}]), ("config", [{"source": "key"}]), ("model", {"key": None})],
)
def test_a_schedule_keeps_its_secrets_configs_and_models(kind, used):
    h1, h2 = hosts({}, app={}, db={f"{kind}s": used}, backup=NIGHTLY | {f"{kind}s": used})
    assert h1.plan().steps[-1].services == ["app", "db"]
    h2.compose_version = (5, 8, 1)
    with pytest.raises(Invalid, match=f"gives job 'backup' the {kind} 'key' only beside"):
        h2.plan("app", "backup")


def test_a_pruning_compose_gets_no_job_or_hook_apart_from_the_services_of_its_volume():
    db = DB | {"labels": {"plait.no-data": "orders"}}
    h1, h2 = hosts({}, db=db, web={"pre_start": [DB]}, app={}, backup=NIGHTLY | DB)
    h2.plan("app", "backup")
    h1.compose_version = h2.compose_version = (5, 8, 1)
    with pytest.raises(Invalid, match=r"gives job 'backup' the volume 'orders' only beside.*one of db"):
        h2.plan("app", "backup")
    with pytest.raises(Invalid, match="gives a hook of 'web' the volume 'orders'"):
        h1.plan("web", choice=Choice.ADD, is_only=True)
    h1.plan()


def test_a_network_that_compose_has_pruned_is_no_network_of_its_job():
    h1, _ = hosts({}, db={}, probe=MANUAL | {"networks": {"tools": None}})
    assert h1.world.stored.service_named("probe").networks == ()


def test_only_a_changed_job_is_registered_again(monkeypatch):
    def up():
        for job in sorted(changed):
            raise Invalid(f'job "{job}" has changed: run `docker compose down` to remove it')

    changed = {"a", "b"}
    schedules.ignoring_changed(up)
    monkeypatch.setattr(
        Compose, "run", lambda self, *_: changed.difference_update(json.loads(self.stdin)["jobs"])
    )
    schedules.replacing_changed(Compose(("compose",), Path()), config_of(), up)
    assert changed == set()
    changed.add("a")
    monkeypatch.setattr(Compose, "run", lambda *_: "")
    with pytest.raises(Invalid, match="has changed"):
        schedules.replacing_changed(Compose(("compose",), Path()), config_of(), up)


# -- hooks


@pytest.mark.parametrize("own", [{}, DB])
def test_a_service_moves_only_with_a_copy_of_its_hook_s_volume(own):
    h1, h2 = hosts({"orders": FILES, "seed": TEXT}, web={}, db=own | HOOKED)
    h2.disk["orders"] = FILES
    assert mounts_of(h1, "db")[-1] == "seed:pre_start/data"
    assert h1.move() == []
    h1.move("db", choice=Choice.REMOVE)
    with refused("'seed:pre_start/data' is empty here.*'plait.no-data: \"?pre_start/data"):
        h2.plan("db")
    h2.disk["seed"] = TEXT
    assert "start db" in h2.move("db")


@pytest.mark.parametrize("entry", ["pre_start/data", "/data", "seed"])
def test_a_label_declares_a_hook_s_volume(entry):
    h1, _ = hosts({"seed": TEXT}, db=HOOKED | {"labels": {"plait.no-data": entry}})
    assert (mounts_of(h1, "db"), h1.plan().warnings[:-1]) == ([], [])


def test_a_path_in_the_label_means_the_service_s_mount_before_its_hook_s():
    h1, _ = hosts({}, db=DB | HOOKED | {"labels": {"plait.no-data": "/data"}})
    assert mounts_of(h1, "db") == ["seed:pre_start/data"]


def test_a_hook_gets_no_empty_volume_in_place_of_its_data():
    h1, _ = hosts({"seed": TEXT}, db=HOOKED)
    h1.world.config = config_of(db={"pre_start": [mounting("other:/data")]})
    with refused("has its data at 'pre_start/data' in seed"):
        h1.plan()


def test_each_source_of_a_service_and_its_hooks_is_one_writable_mount():
    hooks = [mounting("a:/x", "b:/y", "c:/z"), mounting("c:/z", "d:/z")]
    mounts = config_of(db=mounting("a:/a", "b:/b:ro") | {"pre_start": hooks}).services["db"].mounts
    assert [mount.target for mount in mounts] == ["/a", "/b", "pre_start/y", "pre_start/z", "pre_start.1/z"]


def test_a_hook_ties_its_service_to_the_one_whose_volumes_it_has():
    h1, *_ = World(config_of(db={}, web={"pre_start": [{"volumes_from": ["db:ro"]}]})).hosts.values()
    with pytest.raises(Invalid, match="'web' needs 'db' on its own host, by its hook's volumes_from"):
        h1.plan("web")


# -- providers


def test_a_provider_needs_no_image_and_no_container():
    h1, *_ = World(config_of(db=PROVIDER, app=NEEDS_DB)).hosts.values()
    assert h1.move()[0] == "get the images of app"
    assert h1.world.stored.service_named("db").mode is Mode.OPTIONAL


def test_a_dependent_runs_only_beside_its_provider():
    h1, h2 = hosts({}, db=PROVIDER, app=NEEDS_DB)
    for host, named, choice in ((h2, "app", Choice.ADD), (h1, "db", Choice.REMOVE)):
        with pytest.raises(Invalid, match="'app' gets its variables from the provider 'db' only on its own"):
            host.plan(named, choice=choice)
    assert any("the provider of 'db' also runs on h1" in line for line in h2.plan("app", "db").warnings)
    assert steps.with_providers(h1.project(), ["app"]) == ["app", "db"]


@pytest.mark.parametrize("leaving", [["app"], ["app", "db"]])
def test_the_command_for_the_next_host_names_the_provider(leaving):
    h1, h2 = hosts({}, db=PROVIDER, app=NEEDS_DB, web={})
    h1.take((plan := h1.plan(*leaving, choice=Choice.REMOVE)).steps)
    pasted(h2, next(line for line in plan.warnings if "have no host" in line))
    assert h2.world.stored.services_of("h2") == {"app", "db"}


def test_the_command_before_a_move_back_names_the_provider():
    disk = {"orders": FILES, "pages": FILES}
    h1, h2 = hosts(disk, db=PROVIDER, app=NEEDS_DB | DB, wiki=mounting("pages:/pages"))
    h1.move("wiki", choice=Choice.REMOVE)
    h2.disk["pages"] = FILES
    h2.move("wiki")
    h1.move("app", "db", choice=Choice.REMOVE)
    with pytest.raises(Invalid, match="first run") as raised:
        h2.plan_undo()
    h2.disk["orders"] = FILES
    pasted(h2, raised.value)
    assert h2.running() == ["app", "wiki"]


def test_an_optional_provider_in_an_inactive_profile_refuses_no_split():
    optional = {"depends_on": {"db": {"condition": "service_started", "required": False}}}
    h1, *_ = World(config_of(db=PROVIDER | {"profiles": ["dev"]}, app=optional)).hosts.values()
    assert "start app" in h1.move("app")
    assert steps.with_providers(h1.project(), ["app"]) == ["app"]

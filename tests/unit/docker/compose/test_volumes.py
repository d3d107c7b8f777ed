"""Data belongs to a volume or folder, and its owners declare what it is."""

import dataclasses
import string
from random import Random

import pytest
import yaml
from msgspec.structs import replace
from tests.unit.docker.compose.world import (
    EMPTY,
    FILES,
    TEXT,
    World,
    config_of,
    hosts,
    mounting,
    pasted,
    refused,
)

from plait.docker.compose import declarations, grants, steps
from plait.docker.compose.client import Volume
from plait.docker.compose.request import Choice
from plait.model.checks import Invalid
from plait.model.cluster.membership import Admission
from plait.model.compose.applications import Machine
from plait.model.compose.service_data import ServiceData
from plait.model.compose.volumes import separate_copies, taken_over, without_service

ADD, REMOVE = {"choice": Choice.ADD}, {"choice": Choice.REMOVE}
DB, POSTGRES = mounting("./data:/data"), {"db": ["/data"]}
LOGS, OLDER = mounting("./logs:/logs"), replace(FILES, digest="older")


def no_data(text: str) -> dict:
    return {"labels": {"plait.no-data": text}}


def in_status(world: World) -> list[tuple]:
    runs_on = {
        name: [h.name for h in world.hosts.values() if name in h.running()] for name in world.config.services
    }
    return [tuple(copies) for copies in separate_copies(world.stored, runs_on)]


# -- further copies


@pytest.mark.parametrize("copy", [None, OLDER, FILES])
@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("volumes", [POSTGRES, {}])
def test_a_further_copy_is_refused_and_the_printed_commands_move_it(copy, is_running, volumes):
    h1, h2 = hosts({"/shop/data": FILES}, image_volumes=volumes, db=DB, web={})
    h1.move()
    h2.disk["/shop/data"] = copy
    if is_running:
        h2.up("db")
    with refused("stays on h1, and would get .* copy here.*'plait.no-data: /data'") as raised:
        h2.plan("db", **ADD)
    assert str(raised.value).endswith("first run 'plait docker move --remove db --only' on h1")
    printed = pasted(h1, raised.value).warnings[-1]
    h2.disk |= h1.disk
    pasted(h2, printed)
    assert (h1.running(), h2.running()) == (["web"], ["db"])


def test_a_record_without_volumes_guards_the_data_too():
    h1, h2 = hosts({"/shop/data": FILES}, image_volumes=POSTGRES, db=DB)
    h1.world.stored = replace(h1.world.stored, volumes=())
    with refused("first run 'plait docker move --remove db --only' on h1"):
        h2.plan("db")
    h2.disk |= h1.disk
    for starts in (True, False):
        with refused("would get a separate copy"):
            h2.plan("db", starts=starts)


@pytest.mark.parametrize("volumes", [{"web": ["/conf"]}, {}])
def test_a_replica_of_the_checkout_starts_until_the_service_has_written_there(volumes):
    h1, h2 = hosts({}, checkout={"/shop/conf": FILES}, image_volumes=volumes, web=mounting("./conf:/conf"))
    assert (h2.plan("web").here, h2.plan("web").warnings) == (["web"], [])
    h2.check_out({"/shop/conf": OLDER})
    with refused("a separate copy"):
        h2.plan("web")
    h1.check_out({"/shop/conf": OLDER})  # The user's edit is no service's.
    h1.watch()
    assert h2.plan("web").here == ["web"]
    h1.disk["/shop/conf"] = FILES
    h1.watch()
    for older in ({}, dict(h1.disk)):  # A recreated container is newer than the files that it has written.
        h1.check_out(older)
        h1.watch()
        for h2.disk["/shop/conf"] in (FILES, OLDER):
            with refused("a separate copy"):
                h2.plan("web")


def test_the_files_of_a_host_without_an_agent_may_have_changed():
    h1, h2, _ = World(config_of(web=LOGS), without_agent=["h1"], has_data=True).hosts.values()
    for host in (h1, h2):
        host.check_out({"/shop/logs": FILES})
    h1.move("web")
    with refused("a separate copy"):
        h2.plan("web")


def test_an_idle_database_does_not_pass_for_a_checkout_on_its_next_host():
    h1, h2, h3 = World(config_of(db=DB, web={}), has_data=True).hosts.values()
    h1.has_agent = False  # Nothing has watched it there.
    h1.move("db", "web")
    h1.disk["/shop/data"] = FILES
    h1.move("db", **REMOVE)
    for host in (h2, h3):
        host.check_out({"/shop/data": FILES})  # A copy keeps the old dates.
    h2.move("db")
    with refused("a separate copy"):
        h3.plan("db")


def test_another_service_gets_no_further_copy_of_a_shared_volume():
    h1, h2 = hosts({"/shop/data": FILES}, image_volumes=POSTGRES | {"twin": ["/data"]}, db=DB)
    h1.world.config = config_of(db=DB, twin=DB, backup=DB)
    with refused("'backup' would get a separate copy"):
        h2.plan("backup")
    with refused("'twin' would get a separate copy of a volume that stays on h1") as raised:
        h2.plan("twin")
    assert str(raised.value).endswith("run 'plait docker move --add twin --only' on h1")
    h2.move("backup", accepted=["backup"])  # Its empty folder is no copy of the database.
    with refused("'twin' shares ./data with 'db', which belongs to h1"):
        h2.plan("twin", **ADD)
    h2.move("twin", **ADD, accepted=["twin"])
    assert (h2.running(), in_status(h1.world), h2.plan().here) == (["backup", "twin"], [], ["backup", "twin"])


def test_the_word_before_the_first_deployment_lasts():
    h1, h2, _ = World(config_of(db=DB), has_data=True).hosts.values()
    h1.move("db", starts=False)
    h2.move("db", starts=False, accepted=["db"])
    for host in (h1, h2):
        host.move("db")
    assert (h1.running(), h2.running(), in_status(h1.world)) == (["db"], ["db"], [])


def test_copies_that_run_already_deploy_and_are_in_the_status_until_they_are_accepted():
    h1, h2, h3 = World(config_of(app=LOGS), has_data=True).hosts.values()
    for host in (h1, h2):
        host.move("app", starts=False)
    for host in (h1, h2):
        host.up("app")
    assert (h2.plan().here, in_status(h1.world)) == (["app"], [(("app",), ("h1", "h2"), ["./logs"])])
    assert h1.move(accepted=["app"], is_only=True) == ["place app on h1"]
    assert in_status(h1.world) == []
    with refused("would get a separate copy"):
        h3.plan("app")


def test_replicas_of_a_checkout_are_in_the_status_while_a_service_has_made_them_differ():
    h1, h2 = hosts({}, checkout={"/shop/logs": TEXT}, app=LOGS)
    h2.move("app")

    def is_reported() -> bool:
        h1.watch(), h2.watch()
        return bool(in_status(h1.world))

    assert not is_reported()
    h1.check_out({"/shop/logs": FILES})  # A deployment has reached only one host so far.
    assert not is_reported()
    h1.disk["/shop/logs"] = OLDER
    assert is_reported()
    h2.disk["/shop/logs"] = OLDER  # The user has edited both in place.
    assert not is_reported()


def test_the_word_for_a_handover_accepts_no_later_second_copy():
    h1, h2 = hosts({"/shop/logs": FILES}, app=LOGS)
    h1.move("app", **REMOVE)
    h2.move("app", accepted=["app"])
    (h3 := h1.world.hosts["h3"]).disk["/shop/logs"] = OLDER
    with refused("stays on h2, and would get a separate copy"):
        h3.plan("app")


def test_remote_storage_is_no_separate_data():
    h1, h2 = hosts(
        {"logs": replace(EMPTY, is_remote=True)}, app=mounting("logs:/logs"), web=mounting("logs:/a")
    )
    h2.disk |= h1.disk
    h2.move("app")
    assert (h2.running(), in_status(h1.world), h1.plan("app").here) == (["app"], [], ["app"])


def test_sockets_and_volumes_in_memory_are_no_data():
    h1, h2 = hosts({}, app=LOGS)
    assert (
        h2.move("app", project=dataclasses.replace(h2.project(), volatile={"/shop/logs"}))[-1] == "start app"
    )
    assert in_status(h1.world) == []


def test_the_refusal_of_a_replica_has_one_line_and_its_option_is_accepted():
    h1, h2 = hosts({"/shop/logs": FILES}, app=LOGS)
    with refused("would get a separate copy") as raised:
        h2.plan("app", **ADD, accepted=["app:/logs"])
    (line,) = raised.value.lines
    assert ("add '--accept-data app'" in line, "--accept-data" in str(raised.value)) == (True, False)
    h2.move("app", **ADD, accepted=["app"])
    assert (h1.running(), h2.running(), in_status(h1.world)) == (["app"], ["app"], [])


# -- the label


@pytest.mark.parametrize(
    "text", ["/logs", " /logs/ ,", "./logs", "logs", "./logs:/logs", "/tmp /logs", "/tmp\n/logs\n"]
)
def test_a_declared_folder_needs_no_copy_and_no_word_for_any_of_its_services(text):
    h1, h2 = hosts({"/shop/logs": FILES}, app=LOGS, worker=LOGS, web={})
    world, h3 = h1.world, h1.world.hosts["h3"]
    world.config = config_of(app=LOGS | no_data(text), worker=LOGS, web={})
    h3.disk["/shop/logs"] = OLDER
    for host, named in (
        (h2, ["app"]),
        (h1, ["app", "web"]),
        (h2, ["app", "worker"]),
        (h2, ["app"]),
        (h3, ["worker"]),
    ):
        host.take((plan := host.plan(*named)).steps)
        assert [line for line in plan.warnings if "no host" not in line and "'/tmp'" not in line] == []
    assert (world.stored.data_copies, in_status(world)) == ((), [])
    for host in (h3, h2):
        host.take(host.plan_undo().steps)
    assert h1.plan_undo().here == ["app", "web", "worker"]


def test_the_guard_returns_when_the_label_goes():
    h1, h2 = hosts({"/shop/logs": FILES}, app=LOGS | no_data("/logs"))
    h1.world.config = config_of(app=LOGS)
    h1.move()
    with refused("would get a separate copy"):
        h2.plan("app")


def test_only_its_own_label_declares_an_images_volume():
    services = {"db": DB, "backup": DB | no_data("/data"), "cache": no_data("/dump")}
    h1, h2 = hosts({"/shop/data": FILES}, image_volumes=POSTGRES | {"cache": ["/dump"]}, **services)
    with refused("would get a separate copy"):
        h2.plan("db")
    assert h1.world.stored.volume_named("cache:/dump").is_no_data
    h1.world.config = config_of(**services | {"db": DB | no_data("/data")})
    assert h2.plan("db").here == ["db"]


def test_no_label_of_another_service_declares_the_data_of_an_image_that_no_move_has_seen():
    h1, h2 = hosts({"/shop/data": FILES}, db=DB)
    h1.move("db", **REMOVE)
    h1.world.stored, h1.world.config = (
        replace(h1.world.stored, volumes=()),
        config_of(db=DB, backup=DB | no_data("/data")),
    )
    h2.move("backup", accepted=["backup"])
    with refused("is empty here"):
        h2.plan("db", **ADD)


def test_one_command_takes_all_refused_services_from_their_host():
    _, h2 = hosts({}, image_volumes=POSTGRES | {"cache": ["/logs"]}, db=DB, cache=LOGS)
    with refused("first run 'plait docker move --remove cache db --only' on h1"):
        h2.plan("db", "cache")


def test_a_volume_is_declared_by_its_key_and_a_wrong_entry_is_named():
    h1, _ = hosts({}, app=mounting("logs:/logs", "./a:/a:ro") | no_data("logs,/a,/lgos,true"))
    h1.world.config = replace(h1.world.config, volumes={"logs": Volume("shop_logs")})
    plan = h1.plan()
    assert plan.placed.volume_named("shop_logs").is_no_data
    assert [line for line in plan.warnings if "label" in line] == [
        f"service 'app' has no mount {entry!r} for its label plait.no-data: choose from /a, /logs"
        for entry in ("/lgos", "true")
    ]


@pytest.mark.parametrize("seed", range(20))
def test_the_offered_line_keeps_the_declared_paths_and_is_read_back(seed):
    random = Random(seed)
    old, new = ("/" + "".join(random.choices(string.ascii_letters + "#'\"$ ü*{-", k=6)) + "x" for _ in "ab")
    project = hosts({}, app=no_data(old.replace("$", "$$")))[0].project()
    written = yaml.safe_load(declarations.label_line(project, "app", [new]))["plait.no-data"]
    assert declarations.entries(written.replace("$$", "$")) == [old, new]
    assert "" not in declarations.entries("".join(random.choices(" ,:/.\na", k=12)))


def test_a_confined_host_declares_nothing():
    h1, _ = hosts({}, app=LOGS)
    h1.world.config = config_of(app=LOGS | no_data("/logs"))
    member = Admission(
        host="h1", address="192.0.2.1", expires_at=1, public_key="0" * 64, permit="0" * 64, signed_by="0" * 64
    )
    with pytest.raises(Invalid, match=r"can't declare that '\./logs' is no data"):
        grants.check_move(member, h1.world.stored, h1.plan().placed)


# -- a folder that passes to another service


@pytest.mark.parametrize("has_own_data", [False, True])
def test_a_folder_keeps_its_guard_when_it_passes_to_another_service(has_own_data):
    h1, h2 = hosts({"/shop/data": FILES}, db=DB)
    world = h1.world
    if has_own_data:
        world.config = config_of(db=DB, store=LOGS)
        h2.move("store")
    world.config = config_of(db={}, store=mounting("./data:/rows", "./logs:/logs"), other=mounting("./a:/a"))
    with refused("'store' has the volumes of 'db', which still runs on h1") as raised:
        h2.plan("store", **ADD)
    pasted(h1, raised.value)
    h2.disk["/shop/data"] = OLDER
    with refused("to let h1 measure its copy") as raised:
        h2.plan("store", **ADD)
    pasted(h1, raised.value)
    for h2.disk["/shop/data"] in (None, OLDER):
        with refused("the data of service 'store' is on h1, and './data:/rows'"):
            h2.plan("store", **ADD)
    assert "other" in h2.plan("other", **ADD, is_only=True).here
    h2.disk["/shop/data"] = FILES
    assert "take over the data of store from h1" in h2.move("store", **ADD)
    h2.disk["/shop/data"] = OLDER
    h2.move("store", **REMOVE)
    world.config = config_of(db=DB)
    with refused("the data of service 'db' is on h2, and './data:/data' has other files"):
        h1.plan()


@pytest.mark.parametrize("backup_on", ["h1", "h2"])
def test_a_folder_that_passes_on_is_guarded_although_another_service_shares_it(backup_on):
    h1, h2 = hosts({"/shop/data": FILES}, db=DB)
    h1.world.config = config_of(db=DB, backup=DB)
    h1.world.hosts[backup_on].move("backup", **ADD, accepted=["backup"])
    h1.world.config = config_of(db={}, store=DB, backup=DB)
    h1.move()
    with refused("the data of service 'store' is on h1, and './data:/data' is empty"):
        h2.plan("store", **ADD)
    forgotten = dataclasses.replace(h2.cluster(), stored=without_service(h1.world.stored, "db"))
    assert (
        "store" in h2.plan("store", **ADD, cluster=forgotten, accepted=["store"] * (backup_on == "h1")).here
    )
    h2.disk |= h1.disk
    h2.move("store", **ADD, accepted=["store:/data"])
    assert ("db" in h1.plan().here, "store" in h2.plan().here) == (True, True)


def test_a_confined_host_changes_only_the_copies_that_it_may():
    h1, _ = hosts({}, db=mounting("./data:/data", "./logs:/logs"))
    stored = h1.world.stored.with_host("h1", ()).with_host("h2", ["db"])
    data = ServiceData(stored, "db")
    taken = taken_over(data, Machine("h2", ""), data.mounts[:1], now=1, term=0, is_confined=True)
    assert (taken.application.volumes, taken.copies[0]) == (
        stored.volumes,
        replace(data.copies[0], is_outdated=True),
    )


def test_the_record_of_an_unused_folder_ends_with_its_files():
    h1, _ = hosts({"/shop/data": FILES}, db=DB)
    h1.world.config = config_of(db={})
    h1.move(accepted=["db:/data"])
    h1.move()
    assert (h1.world.stored.volume_named("./data").holders[0].contents, h1.move()) == (FILES, [])
    del h1.disk["/shop/data"]
    h1.move()
    assert h1.world.stored.volumes == ()


def test_a_move_back_finds_the_folder_that_a_new_service_takes():
    h1, _ = hosts({"/shop/data": FILES, "/shop/logs": FILES}, db=DB, app=LOGS)
    h1.world.config = config_of(db={}, app=LOGS, store=DB)
    h1.move()
    assert h1.plan_undo().here == ["app", "db", "store"]


def test_an_anonymous_volume_that_the_files_replace_is_refused():
    h1, _ = hosts({}, db=mounting("/data"))
    h1.disk[volume := h1.instances[0].volume] = FILES
    assert f"in the volume {volume}" in str(h1.plan("db", **REMOVE).warnings)
    h1.world.config = config_of(db=DB)
    with refused(f"its data at '/data' in {volume}, but the files now give it /shop/data"):
        h1.plan()


def test_a_label_that_services_share_needs_the_mount_in_one_of_them():
    h1, _ = hosts({}, app=LOGS | no_data("./logs"), cron=no_data("./logs"))
    assert h1.plan().warnings == []


def test_a_service_that_takes_a_folder_begins_no_copy_on_its_other_hosts():
    h1, h2 = hosts({"/shop/data": FILES}, db=DB)
    world = h1.world
    world.config = config_of(db={}, store=DB)
    h1.move()
    world.stored = world.stored.with_host("h1", ["db", "store"]).with_host("h2", ["store"])
    h1.move()
    with refused("would get a separate copy"):
        h2.plan()


def test_recorded_contents_end_when_another_service_takes_the_folder():
    h1, h2 = hosts({"/shop/data": FILES}, db=DB)
    h1.move("db", **REMOVE)
    h2.disk |= h1.disk
    h1.world.config = config_of(db={}, store=DB)
    h1.move("store")
    h1.disk["/shop/data"] = OLDER
    h1.move("store", **REMOVE)
    h1.world.config = config_of(db=DB)
    with refused("can't be compared"):
        h2.plan("db")


def test_a_forgotten_service_takes_only_its_own_copies_along():
    h1, h2 = hosts({"/shop/data": FILES}, db=DB)
    h1.world.config = config_of(db=DB, backup=DB)
    h2.move("backup", accepted=["backup"])
    rest = without_service(h1.world.stored, "db")
    assert [holder.host for holder in rest.volume_named("./data").holders] == ["h2"]


# -- a handover does only what it names


def tickets():
    waits = {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}}
    jobs = {"migrate": {"depends_on": {"db": {}}}, "seed": waits | {"restart": ""}, "stamp": {"restart": ""}}
    h1, h2 = hosts({}, db={}, cache={}, app=waits, **jobs)
    for job in h1.of(jobs):
        job.status = "exited"
    return h1, h2


def test_a_move_skips_only_the_jobs_whose_dependency_it_takes_away():
    h1, h2 = tickets()
    assert "migrate" in h1.plan("cache", **REMOVE).steps[-1].services
    plan = h1.plan("db", **REMOVE)
    assert [line.split()[1] for line in plan.warnings if "not run again" in line] == ["'migrate'", "'seed'"]
    h1.take(plan.steps)
    assert h1.running() == ["app", "cache", "stamp"]
    h1, _ = tickets()
    h1.world.stored = h1.world.stored.with_host("h1", {*h1.world.config.services} - {"db"})
    assert "migrate" not in h1.plan().steps[-1].services
    h1, h2 = tickets()
    h2.move("db")
    assert "migrate" in h1.plan("db", **REMOVE).steps[-1].services


def test_with_only_a_move_touches_no_other_service():
    h1, _ = tickets()
    h1.world.stored = h1.world.stored.with_host("h1", {*h1.world.config.services} - {"cache"})
    changed = dataclasses.replace(h1.project(), hashes={})
    assert h1.move("db", **REMOVE, is_only=True, project=changed)[2:] == ["stop db", "remove shop-db-1"]
    assert h1.move("db", **ADD, is_only=True)[2:] == ["start db"]
    assert h1.move("app", **ADD, is_only=True, project=changed)[-1] == "start app"
    assert h1.running() == ["app", "cache", "db"]


def test_with_only_a_list_of_services_is_put_in_force_also_after_their_placement():
    h1, h2 = hosts({}, web={}, app={})
    h2.move("web")
    h1.world.stored = h1.world.stored.with_host("h1", ["web"]).with_host("h2", ["web", "app"])
    assert (h2.move("web", "app", is_only=True)[-1], h1.move("web", is_only=True)[-2]) == (
        "start app",
        "stop app",
    )


def test_with_only_another_services_missing_data_refuses_nothing():
    h1, h2 = hosts({"/shop/data": FILES}, db=DB, web={})
    h2.move("web")
    h1.world.stored = h1.world.stored.with_host("h1", ()).with_host("h2", ["db", "web"])
    with refused("still runs on h1"):
        h2.plan("web", **REMOVE)
    assert "stop web" in h2.move("web", **REMOVE, is_only=True)


def test_with_only_a_first_move_judges_the_containers_that_it_places():
    h1, h2 = hosts({"/shop/data": FILES}, db=DB, web={})
    h1.move("db", **REMOVE)
    h2.up("db")
    with refused("the data of service 'db' is on h1"):
        h2.plan("web", **ADD, is_only=True)


def test_compose_gets_the_service_that_builds_a_shared_image_and_keeps_all_containers():
    app, worker = {"image": "tickets:1", "build": {"context": "app"}}, {"image": "tickets:1"}
    h1, _, _ = World(config_of(app=app, worker=worker, db={"scale": 2})).hosts.values()
    h1.up("db", db=3)
    fetch = h1.plan("worker", "db").steps[0]
    assert isinstance(fetch, steps.FetchImages)
    assert fetch.services == ["app", "worker"]
    assert [line.split()[-1] for line in fetch.override.splitlines() if "scale:" in line] == ["0", "0", "3"]


def test_with_only_no_service_starts_on_a_folder_that_another_has_until_its_deployment():
    h1, _ = hosts({"/shop/data": FILES}, db=DB)
    h1.world.config = config_of(db={}, store=DB)
    with pytest.raises(Invalid, match="which shop-db-1 still uses") as raised:
        h1.plan("store", **ADD, is_only=True)
    pasted(h1, raised.value)
    assert h1.move("store", **ADD, is_only=True)[-1] == "start store"

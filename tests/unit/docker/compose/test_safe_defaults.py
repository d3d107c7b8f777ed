"""A move takes no step against its own evidence: on one host, for shared volumes, namesakes and lists."""

import dataclasses
import re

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

from plait.docker.compose.findings import DataRefusal
from plait.docker.compose.request import Choice
from plait.model.checks import Invalid
from plait.model.compose.service_data import ServiceData
from plait.model.compose.volumes import with_holders

ADD, REMOVE = {"choice": Choice.ADD}, {"choice": Choice.REMOVE}
DB, CUT = mounting("orders:/data"), replace(FILES, size_bytes=1000, files=1, digest="cut")


# -- another host


def test_a_cut_copy_is_refused_and_no_remedy_writes_over_the_whole_one():
    h1, h2 = hosts({"orders": FILES}, db=DB)
    h1.move("db", **REMOVE)
    h2.disk["orders"] = CUT
    with refused("here 1,000 bytes in 1 file.*on h1 4,096 bytes") as raised:
        h2.plan("db")
    with refused("has other files"):
        pasted(h2, raised.value)
    h2.move("db", accepted=["db:/data"])
    h2.move("db", **REMOVE)
    with refused("set these aside .* or add '--accept-data db:/data' if they are right"):
        h1.plan("db")


def test_a_single_text_file_that_its_service_has_changed_is_data():
    h1, h2 = hosts(
        {"/shop/db.json": FILES}, checkout={"/shop/db.json": TEXT}, app=mounting("./db.json:/db.json")
    )
    assert "'./db.json:/db.json'" in str(h1.plan("app", **REMOVE).warnings)
    h1.move("app", **REMOVE)
    with refused("has other files"):
        h2.plan("app")
    h2.disk |= h1.disk
    assert "start app" in h2.move("app")


def test_a_cut_copy_is_refused_although_the_files_now_mount_it_read_only():
    h1, h2 = hosts({"orders": FILES}, db=DB)
    h1.move("db", **REMOVE)
    h1.world.config, h2.disk["orders"] = config_of(db=mounting("orders:/data:ro")), CUT
    with refused("has other files"):
        h2.plan("db")


def test_files_count_as_changed_again_once_their_service_returns_to_a_host_without_an_agent():
    h1, h2, _ = World(config_of(app=mounting("./a:/a")), without_agent=["h1"], has_data=True).hosts.values()
    for host in (h1, h2):
        host.check_out({"/shop/a": TEXT})
    h1.move("app")
    project = h1.project()
    h1.take((planned := h1.plan("app", **REMOVE).steps)[:-1])
    (left,) = planned[-1].departures
    h1.world.stored = (
        left._replace(watched={}).record(project)(ServiceData(h1.world.stored, "app")).application
    )
    assert h2.plan("app").here == ["app"]
    h1.move("app", **ADD)
    with refused("a separate copy"):
        h2.plan("app")


def test_a_live_holder_measures_a_copy_that_it_has_not_recorded():
    h1, h2 = hosts({"orders": FILES}, db=DB)
    h1.instances.clear()
    h1.world.stored = h1.world.stored.with_host("h1", ()).with_host("h2", ["db"])
    h2.disk |= h1.disk
    with refused("to let h1 measure its copy") as raised:
        h2.plan()
    pasted(h1, raised.value)
    assert "start db" in h2.move()


def test_remote_storage_does_not_replace_a_local_copy():
    h1, h2 = hosts({"orders": FILES}, db=DB)
    h1.move("db", **REMOVE)
    h2.disk["orders"] = replace(EMPTY, is_remote=True)
    with refused("can't be compared"):
        h2.plan("db")


# -- one host

SWITCHES = [
    ("/home/admin/pgdata", "/root/pgdata", "as under sudo"),
    ("orders", "orders2", "of an edit"),
    ("/shop/data", "orders", "of an edit"),
]


@pytest.mark.parametrize(("former", "new", "cause"), SWITCHES)
@pytest.mark.parametrize("has_container", [True, False])
@pytest.mark.parametrize("files", [None, EMPTY, CUT])
def test_another_source_is_refused_before_anything_stops(former, new, cause, has_container, files):
    h1, _ = hosts({former: FILES, new: files}, db=mounting(f"{former}:/data"))
    h1.instances = h1.instances[:has_container]
    h1.world.config = config_of(db=mounting(f"{new}:/data"))
    for starts in (True, False):
        with refused(f"in {former}, but the files now give it {new} .*{cause}.*'--accept-data db:/data'"):
            h1.plan(starts=starts)
    assert h1.plan(accepted=["db:/data"]).here == ["db"]
    h1.disk[new] = FILES
    assert h1.plan().here == ["db"]


@pytest.mark.parametrize("files", [None, EMPTY])
def test_a_deleted_or_empty_source_may_be_replaced(files):
    h1, _ = hosts({"orders": files}, db=DB)
    h1.world.config = config_of(db=mounting("new:/data"))
    assert h1.plan().here == ["db"]


def test_a_service_that_writes_while_it_stops_does_not_start_on_the_earlier_copy():
    h1, _ = hosts({"orders": FILES, "new": FILES}, db=DB)
    h1.world.config = config_of(db=mounting("new:/data"))
    planned = h1.plan().steps
    assert list(map(str, planned[-3:])) == ["stop db", "compare new with orders", "start db"]
    h1.disk["orders"] = CUT
    with pytest.raises(Invalid, match="orders has changed meanwhile"):
        h1.take(planned)
    assert h1.running() == []


def test_an_unchanged_file_may_be_replaced_by_another_but_not_by_none():
    h1, _ = hosts({}, checkout={"/shop/a.conf": TEXT}, web=mounting("./a.conf:/conf"))
    h1.world.config = config_of(web=mounting("./b.conf:/conf"))
    with refused("now give it /shop/b.conf"):
        h1.plan()
    h1.check_out({"/shop/b.conf": FILES})
    assert h1.plan().here == ["web"]


def test_a_checkout_in_another_folder_does_not_start_without_the_data_of_the_former():
    h1, _ = hosts({"/old/data": FILES}, db=mounting("./data:/data"))
    h1.instances.clear()
    h1.moved["shop"] = replace(h1.moved["shop"], folder="/old")
    with refused("in /old/data, but the files now give it /shop/data .*the project is in another folder"):
        h1.plan()


@pytest.mark.parametrize("db", [{}, mounting("/data"), mounting("new:/data:ro")])
@pytest.mark.parametrize("volumes", [{"db": ["/data"]}, {}])
def test_a_mount_that_the_files_have_lost_is_refused(db, volumes):
    h1, _ = hosts({"orders": FILES}, image_volumes=volumes, db=DB)
    h1.world.config = config_of(db=db)
    with refused("now give it (no named volume|new)"):
        h1.plan()


def test_a_declared_mount_and_a_file_of_the_checkout_may_be_dropped():
    web = mounting("logs:/logs", "./a.conf:/conf") | {"labels": {"plait.no-data": "/logs"}}
    h1, _ = hosts({"logs": FILES}, checkout={"/shop/a.conf": TEXT}, web=web)
    h1.world.config = config_of(web={})
    assert h1.plan().here == ["web"]


def test_files_that_only_seem_unchanged_are_not_replaced_by_those_of_another_home():
    h1, _ = hosts({"/root/db": CUT}, checkout={"/home/admin/db": FILES}, db=mounting("/home/admin/db:/data"))
    h1.world.config = config_of(db=mounting("/root/db:/data"))
    with refused("as under sudo"):
        h1.plan()


def test_a_move_without_a_start_leaves_no_old_container_beside_a_copy():
    h1, _ = hosts({"orders": FILES, "new": FILES}, db=DB)
    h1.world.config = config_of(db=mounting("new:/data"))
    with refused("goes on with a copy") as raised:
        h1.plan(starts=False)
    pasted(h1, raised.value)
    assert h1.plan(starts=False).here == ["db"]


def test_neither_a_move_back_nor_a_move_after_the_end_starts_on_another_home():
    h1, _ = hosts({"/home/admin/db": FILES}, db=mounting("/home/admin/db:/data"))
    h1.instances.clear()
    h1.world.config = config_of(db=mounting("/root/db:/data"))
    with pytest.raises(Invalid, match="as under sudo"):
        h1.plan_undo()
    h1.world.stored = with_holders(h1.world.stored.with_services(()))
    with refused("as under sudo"):
        h1.plan()


# -- shared volumes

SHARING = {"app": mounting("uploads:/uploads"), "web": mounting("uploads:/srv:ro")}


@pytest.mark.parametrize(("stays", "leaves"), [("app", "web"), ("web", "app")])
def test_no_host_parts_services_that_share_a_volume(stays, leaves):
    h1, h2 = hosts({"uploads": FILES}, **SHARING)
    with refused(
        f"{stays!r} shares uploads with {leaves!r}, which would leave.*'plait.no-data: /uploads'"
    ) as raised:
        h1.plan(stays)
    with refused("'web' shares uploads with 'app', which belongs to h1"):
        h2.plan("web")
    h1.move(stays, accepted=re.findall("--accept-data ([^']*)", raised.value.lines[0]))
    assert h1.running() == [stays]


def test_a_reader_stays_with_its_writers_data():
    h1, h2 = hosts({"uploads": FILES}, **SHARING)
    h1.move("app", "web", **REMOVE)
    with refused("'app', which has left it on h1"):
        h2.plan("web")
    h1.move("web")
    h2.disk |= h1.disk
    with refused("'app' shares uploads with 'web', which belongs to h1"):
        h2.plan("app", "web")


def test_a_folder_inside_a_written_one_ties_its_reader_unless_it_is_unchanged():
    files = {"app": mounting("./data:/data"), "web": mounting("./data/uploads:/srv:ro")}
    h1, h2 = hosts({"/shop/data": FILES, "/shop/data/uploads": FILES}, **files)
    for host, name in ((h1, "app"), (h2, "web")):
        with refused("shares ./data/uploads"):
            host.plan(name)
    for host in (h1, h2):
        host.check_out({"/shop/data/uploads": TEXT})
    assert (h1.plan("app").here, h2.plan("web").here) == (["app"], ["web"])


def test_services_that_are_apart_deploy_as_before():
    h1, h2 = hosts({"uploads": FILES}, **SHARING)
    h1.move("app", accepted=["app:/uploads"])
    h2.move("web", accepted=["web:/srv"])
    for _ in range(2):
        assert (h1.plan().here, h2.plan().here) == (["app"], ["web"])
        h2.instances.clear()


def test_services_that_share_the_checkouts_files_are_parted():
    h1, h2 = hosts(
        {}, checkout={"/shop/src": FILES}, api=mounting("./src:/app"), worker=mounting("./src:/app")
    )
    h1.move("api")
    assert "start worker" in h2.move("worker")


def test_services_that_share_a_volume_arrive_one_after_the_other():
    h1, h2 = hosts({"orders": FILES}, db=DB, worker=DB)
    h1.move("db", "worker", **REMOVE)
    h2.disk |= h1.disk
    h2.move("db")
    h2.disk["orders"] = CUT  # It has written since.
    assert "start db, worker" in h2.move("worker", **ADD)


def test_a_service_that_has_never_run_needs_the_copy_of_the_volume_that_it_shares():
    h1, h2 = hosts({"orders": FILES}, db=DB)
    h1.move("db", **REMOVE)
    h1.world.config = config_of(db=DB, backup=DB)
    with refused("'orders:/data' is empty here"):
        h2.plan("backup")
    h2.disk |= h1.disk
    assert h2.plan("backup", "db").here == ["backup", "db"]


def test_an_untidy_project_is_split_scaled_and_joined_after_one_refusal():
    services = {
        "postgres": DB,
        "wiki": mounting("./sqlite:/db", "./logs:/var/log/wiki"),
        "api": mounting("./logs:/logs", "./api.conf:/etc/api.conf"),
        "web": mounting("./nginx.conf:/etc/nginx.conf", "cache:/cache"),
    }
    written = dict.fromkeys(("orders", "/shop/sqlite", "/shop/logs", "cache"), FILES)
    h1, h2 = hosts(written, checkout={"/shop/api.conf": TEXT, "/shop/nginx.conf": TEXT}, **services)
    with pytest.raises(DataRefusal) as raised:
        h1.plan("postgres", "wiki", "web")
    (others,) = raised.value.other_paths
    text = "\n".join((*raised.value.lines, others))
    assert "plait.no-data:" not in others
    for name, label in re.findall(r"give '(\w+)' the label '(.*)'", text):
        services[name] = services[name] | {"labels": yaml.safe_load(label)}
    services["web"] = services["web"] | {"labels": {"plait.no-data": re.search(r"web \((/cache)", others)[1]}}
    assert all(mount["target"] in text for service in services.values() for mount in service["volumes"])
    h1.world.config = config_of(**services)
    pasted(h2, h1.take((plan := h1.plan("postgres", "wiki", "web")).steps) and plan.warnings[-1])
    h2.move("web", **ADD), h1.move("api", **ADD), h1.move(), h2.move()
    assert (len(h1.running()), h2.running()) == (4, ["api", "web"])
    for host in (h2, h1):
        host.take(host.plan_undo().steps)
    assert (len(h1.running()), h2.running()) == (4, [])


# -- namesakes, lists and the move back


@pytest.mark.parametrize("db", [{}, DB])
def test_a_first_move_joins_no_namesake_unasked(db):
    h1, h2 = hosts({"orders": FILES}, app={}, db=db)
    h2.up("app", "db")
    with pytest.raises(Invalid, match=r"has run here by itself.*{plait\.project: shop-h2}") as raised:
        h2.plan()
    if db:
        with refused("would get a separate copy"):
            pasted(h2, raised.value)
    else:
        assert pasted(h2, raised.value).here == ["app", "db"]
    assert h1.running() == ["app", "db"]


def test_a_list_that_adds_a_service_stops_none_that_has_no_other_host():
    h1, h2 = hosts({}, postgres={}, web={})
    h1.world.config = config_of(postgres={}, web={}, mailer={})
    with pytest.raises(Invalid, match="adds mailer, and would stop postgres, web") as raised:
        h1.plan("mailer")
    assert h1.plan("web").here == ["web"]
    placed = h1.world.stored.with_host("h2", ["web"])
    assert h1.plan("postgres", "mailer", cluster=dataclasses.replace(h1.cluster(), stored=placed)).here
    pasted(h1, raised.value)
    assert (h1.running(), h2.running()) == (["mailer", "postgres", "web"], [])


@pytest.mark.parametrize("db", [{}, DB])
def test_a_move_back_starts_nothing_while_another_host_runs_the_project(db):
    h1, h2 = hosts({"orders": FILES}, db=db, worker={})
    h1.move("db")
    h2.move("worker")
    h1.take((plan := h1.plan_undo()).steps)
    assert "still runs on h2" in str(plan.warnings)
    assert (h1.running(), h2.running()) == (["db"] if db else [], ["worker"])
    h2.take(h2.plan_undo().steps)
    assert (h1.running(), h2.running()) == ((["db"], []) if db else ([], ["db", "worker"]))


@pytest.mark.parametrize("is_equal", [True, False])
def test_a_move_back_takes_a_replicas_edited_file_for_data_only_if_it_differs(is_equal):
    h1, h2 = hosts({"orders": FILES}, checkout={"/shop/a.conf": TEXT}, db=DB, api=mounting("./a.conf:/a"))
    h2.move("api")
    for host, files in ((h1, FILES), (h2, FILES if is_equal else CUT)):
        host.disk["/shop/a.conf"] = files
        host.watch()
    if is_equal:
        assert (h2.take(h2.plan_undo().steps) and h2.running(), h1.plan_undo().here) == ([], ["api", "db"])
    else:
        with pytest.raises(Invalid, match="has the data of api, but not that of db"):
            h2.plan_undo()


def test_a_move_back_takes_no_other_version_of_the_checkout_for_data():
    h1, h2 = hosts({"orders": FILES}, checkout={"/shop/a.conf": TEXT}, db=DB, web=mounting("./a.conf:/a"))
    h1.move("db")
    h2.move("web")
    h2.check_out({"/shop/a.conf": FILES})
    h2.take(h2.plan_undo().steps)
    assert h1.plan_undo().here == ["db", "web"]

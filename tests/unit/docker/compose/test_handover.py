"""A move starts a service on a new machine only with its data, or with the user's word."""

import dataclasses
import json
import os
import shutil
from functools import partial

import pytest
from msgspec.structs import replace
from tests.unit.docker.compose.world import EMPTY, FILES, TEXT, World, config_of, hosts, mounting, refused

from plait.docker.compose.client import Volume
from plait.docker.compose.contents import read_contents
from plait.docker.compose.request import Choice
from plait.model.checks import Invalid
from plait.model.compose.applications import DataCopy
from plait.model.compose.watched_files import Disk
from plait.net.docker.engine import DockerEngine
from plait.net.http.unix_http import HttpError

ON_H1 = DataCopy(service="db", host="h1", machine_id="", paths=("/data",))
MOUNT = {"type": "volume", "source": "data", "target": "/data/"}
TAKEN = "take over the data of db from h1"
SEPARATE = "begin a separate copy of db beside h1"


@pytest.fixture
def world() -> World:
    """h1 runs db, and has its data."""
    world = World(config_of(app={}, db={"volumes": [MOUNT]}))
    world.hosts["h1"].move("app", "db")
    world.stored = replace(world.stored, data_copies=(ON_H1,))
    return world


def place_on_h2(world: World) -> None:
    world.stored = world.stored.with_host("h1", ["app"]).with_host("h2", ["db"])


def plan(world: World, content=EMPTY, *, on="h2", down=(), **more) -> list[str]:
    host = world.hosts[on]
    project = dataclasses.replace(host.project(), disk=Disk(lambda _: content))
    cluster = dataclasses.replace(host.cluster(), down=down)
    return list(map(str, host.plan("db", project=project, cluster=cluster, **more).steps))


@pytest.mark.parametrize("copies", [(ON_H1,), ()])
def test_no_word_starts_a_service_that_runs_on_a_live_former_host(world, copies):
    place_on_h2(world)
    world.stored = replace(world.stored, data_copies=copies)
    with refused("still runs on h1"):
        plan(world, FILES, accepted=["db"])
    with refused("can't be compared.*add '--copied' only if"):
        plan(world, FILES, down=["h1"])
    assert TAKEN in plan(world, FILES, down=["h1"], has_copied=True)


@pytest.mark.parametrize("starts", [True, False])
def test_empty_volumes_need_the_word(world, starts):
    world.hosts["h1"].move("app")
    with refused("is on h1, and 'data:/data' is empty here"):
        plan(world, starts=starts)
    assert TAKEN in plan(world, starts=starts, accepted=["db"])
    with pytest.raises(Invalid, match="'app', which does not belong to h2"):
        plan(world, accepted=["app"])


@pytest.mark.parametrize("files", [FILES, TEXT])
@pytest.mark.parametrize("past", ["none", "a container", "an outdated copy"])
def test_files_that_cannot_be_compared_need_the_word(world, past, files):
    world.hosts["h1"].move("app")
    if past == "a container":
        world.hosts["h2"].up("db")
    elif past == "an outdated copy":
        world.stored = replace(world.stored, data_copies=(ON_H1, replace(ON_H1, host="h2", is_outdated=True)))
    with refused("can't be compared"):
        plan(world, files)
    assert TAKEN in plan(world, files, has_copied=True)


@pytest.mark.parametrize("former_id", ["other", ""])
def test_a_reinstalled_host_needs_its_data_also_with_the_id_of_a_disk_image(world, former_id):
    assert TAKEN not in plan(world, on="h1")
    world.stored = replace(world.stored, data_copies=(replace(ON_H1, machine_id=former_id),))
    world.hosts["h1"].instances, world.hosts["h1"].moved = [], {}
    with refused("the machine that was h1 before"):
        plan(world, on="h1")
    assert "start db" in plan(world, FILES, on="h1", has_copied=True)


def test_a_further_copy_is_placed_before_it_joins_and_needs_the_word_beside_a_dead_host(world):
    world.hosts["h2"].up("db")
    with refused("would get a separate copy"):
        plan(world)
    steps = plan(world, accepted=["db"])
    assert steps.index("place db on h2") < steps.index("join network shop_default")
    with refused("plait application place shop db h2"):
        plan(world, down=["h1"])
    assert TAKEN not in plan(world, down=["h1"], accepted=["db"])


def test_a_container_that_was_cut_off_restarts_when_it_gets_the_data_back(world):
    world.stored = replace(world.stored, data_copies=(replace(ON_H1, host="h2"),))
    steps = plan(world, on="h1", accepted=["db"])
    assert (steps[0], steps[-1]) == ("stop db", "start db")


def test_a_move_back_starts_no_service_whose_data_has_not_followed_it(world):
    world.hosts["h2"].move("app")
    world.stored = world.stored.with_host("h2", ["db"])
    assert world.hosts["h2"].plan_undo().here == []
    place_on_h2(world)
    assert world.hosts["h2"].plan_undo().here == []
    world.stored = replace(world.stored.with_host("h1", ()), data_copies=(replace(ON_H1, host="h2"),))
    assert world.hosts["h1"].plan_undo().here == []


async def test_only_files_are_content(tmp_path):
    for file in ("copied/base/1", "checkout/logs/.gitkeep", "nginx.conf", "shop/README", "a.db"):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).write_text("SQLite\0" if file == "a.db" else "text")

    async def docker(method, target):
        if target != "/volumes/shop_data":
            raise HttpError(404, "no such volume")
        yield json.dumps({"Driver": "local", "Mountpoint": f"{tmp_path}/copied", "Options": None}).encode()

    volumes = {"data": Volume("shop_data"), "new": Volume("new"), "nfs": Volume("nfs", "", {"type": "nfs"})}
    read = partial(read_contents, replace(config_of(), volumes=volumes), engine=DockerEngine(docker))
    os.utime(tmp_path / "copied/base/1", (0, 1_800_000_000))
    assert str(await read("shop_data")) == "4 bytes in 1 file, changed 2027-01-15 08:00:00 UTC"
    assert [await read(location) for location in ("new", "", f"{tmp_path}/absent")] == [None] * 3
    assert (await read("nfs")).is_remote
    bound = {name: await read(f"{tmp_path}/{name}") for name in ("copied", "checkout", "nginx.conf", "a.db")}
    assert [name for name in bound if bound[name].digest and bound[name].files] == [
        "copied",
        "nginx.conf",
        "a.db",
    ]
    assert [name for name in bound if bound[name].is_empty] == ["checkout"]


async def test_a_volume_on_a_device_is_data_that_cannot_be_compared(tmp_path):
    os.mkfifo(tmp_path / "sdb1")

    async def docker(method, target):
        options = {"type": "ext4", "device": f"{tmp_path}/sdb1"}
        yield json.dumps({"Driver": "local", "Mountpoint": str(tmp_path), "Options": options}).encode()

    disk = await read_contents(config_of(), "orders", DockerEngine(docker))
    h1, h2 = hosts({"orders": disk}, db=mounting("orders:/data"))
    h1.move("db", choice=Choice.REMOVE)
    with refused("is empty here.*on h1 files that can't be read"):
        h2.plan("db")
    h2.disk["orders"] = disk
    with refused("can't be compared"):
        h2.plan("db")
    assert "start db" in h2.move("db", has_copied=True)


@pytest.mark.parametrize("size_bytes", [10, 17 << 20])
async def test_only_a_copy_has_the_same_digest(tmp_path, size_bytes):
    async def is_copy() -> bool:
        a, b = [await read_contents(config_of(), f"{tmp_path}/{name}", None) for name in "ab"]
        return a.digest == b.digest

    (tmp_path / "a").mkdir()
    (tmp_path / "a/link").symlink_to("nowhere")
    (tmp_path / "a/rows").write_bytes(bytes(size_bytes))
    os.utime(tmp_path / "a/rows", (0, 1))
    rows = shutil.copytree(tmp_path / "a", tmp_path / "b", symlinks=True) / "rows"
    assert await is_copy()
    rows.touch()
    assert await is_copy() == (size_bytes == 10)
    rows.write_bytes(size_bytes * b"x")
    assert not await is_copy()


async def test_a_partly_read_folder_has_no_digest(tmp_path, monkeypatch):
    """With a digest it could count as an exact copy, although the unread files differ."""

    def listdir(path, real=os.listdir):  # Root can read a folder of any mode.
        if path == f"{tmp_path}/private":
            raise PermissionError(path)
        return real(path)

    (tmp_path / "private").mkdir()
    for name in ("rows", "private/rows"):
        (tmp_path / name).write_bytes(b"\0")
    whole = await read_contents(config_of(), str(tmp_path), None)
    assert (whole.files, whole.is_partial, bool(whole.digest)) == (2, False, True)
    monkeypatch.setattr(os, "listdir", listdir)
    partly = await read_contents(config_of(), str(tmp_path), None)
    assert (partly.files, partly.is_partial, partly.digest) == (1, True, "")


def test_files_in_the_projects_folder_and_anonymous_volumes_need_the_word(world):
    world.hosts["h1"].move("app")
    world.config = config_of(app={}, db=mounting("./data:/data"))
    with refused("'./data:/data' can't be compared.*'plait.no-data: /data'"):
        plan(world, FILES)
    world.config = config_of(app={}, db={"volumes": [MOUNT]})
    world.stored = replace(world.stored, data_copies=(replace(ON_H1, paths=("/config", "/data")),))
    for content, says in ((EMPTY, "'data:/data' is empty"), (FILES, "no volume for '/config'")):
        with refused(says):
            plan(world, content)


@pytest.mark.parametrize("choice", [Choice.ADD, Choice.ALL, Choice.AS_BEFORE])
def test_an_empty_second_copy_needs_the_word_however_it_is_placed(world, choice):
    if choice is Choice.AS_BEFORE:
        world.stored = world.stored.with_host("h2", ["db"])
    move = partial(world.hosts["h2"].plan, *(["db"] if choice is Choice.ADD else []), choice=choice)
    with refused("stays on h1, and would get a separate copy"):
        move()
    assert SEPARATE in map(str, move(accepted=["db"]).steps)


@pytest.mark.parametrize("copies", [(replace(ON_H1, first_hosts=("h2",)),), ()])
def test_a_host_of_the_first_deployment_needs_the_word_once_another_has_data(world, copies):
    world.stored = replace(world.stored.with_host("h2", ["db"]), data_copies=copies)
    with refused("would get a separate copy"):
        plan(world)
    assert "start db" in plan(world, accepted=["db"])


def test_the_refusal_of_an_outdated_second_copy_names_the_host_that_stays(world):
    world.stored = replace(world.stored, data_copies=(ON_H1, replace(ON_H1, host="h2", is_outdated=True)))
    with refused("stays on h1, and would get a separate copy"):
        plan(world, FILES)
    with refused(r"h1, which is down.*\n.*'plait application place shop db h2'"):
        plan(world, FILES, down=["h1"])
    place_on_h2(world)
    with refused("can't be compared"):
        plan(world, FILES, down=["h1"])
    assert TAKEN in plan(world, FILES, down=["h1"], accepted=["db"])


def test_an_unrecorded_further_copy_needs_the_word_whether_or_not_it_runs(world):
    world.stored = world.stored.with_host("h2", ["db"])
    world.hosts["h2"].up("db")
    with refused("would get a separate copy"):
        plan(world)
    world.hosts["h2"].instances[0].status = "exited"
    with refused("would get a separate copy"):
        plan(world, FILES)
    world.config = config_of(app={}, db={})
    assert SEPARATE not in plan(world)


def test_files_without_the_service_keep_the_record_of_its_data(world):
    world.hosts["h1"].move("app")
    world.config = config_of(app={})
    world.hosts["h1"].move()
    assert world.stored.data_copies == (ON_H1,)


def test_a_plain_move_removes_the_superseded_copy_of_a_host_without_other_services(world):
    h1, h2 = world.hosts["h1"], world.hosts["h2"]
    h1.move("db")
    world.stored = world.stored.with_host("h1", ()).with_host("h2", ["db"])
    world.stored = replace(
        world.stored, data_copies=(replace(ON_H1, is_outdated=True), replace(ON_H1, host="h2"))
    )
    h2.up("db")
    h2.move()
    h1.move()
    assert (h1.running(), world.stored.hosts) == ([], {"h2"})

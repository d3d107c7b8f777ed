"""A move starts a service on a new machine only with its data, or with the user's word."""

import dataclasses
import json
from functools import partial

import pytest
from msgspec.structs import replace
from tests.unit.docker.compose.world import World, config_of

from plait.docker.compose import reading
from plait.docker.compose.client import Volume
from plait.docker.compose.facts import Content
from plait.docker.compose.placing import Choice
from plait.intent import InUse
from plait.model.applications import DataCopy
from plait.model.checks import Invalid
from plait.net.docker.engine import DockerEngine
from plait.net.unix_http import HttpError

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


def plan(world: World, content=Content.EMPTY, *, on="h2", down=(), **more) -> list[str]:
    host = world.hosts[on]
    project = dataclasses.replace(host.project(), contents={("db", "/data"): content})
    cluster = dataclasses.replace(host.cluster(), down=down)
    return list(map(str, host.plan("db", project=project, cluster=cluster, **more).steps))


@pytest.mark.parametrize("copies", [(ON_H1,), ()])
def test_no_word_starts_a_service_that_runs_on_a_live_former_host(world, copies):
    place_on_h2(world)
    world.stored = replace(world.stored, data_copies=copies)
    with pytest.raises(InUse, match="still runs on h1"):
        plan(world, Content.FILES, accepted=["db"])
    assert TAKEN in plan(world, Content.FILES, down=["h1"])


@pytest.mark.parametrize("starts", [True, False])
def test_empty_volumes_need_the_word(world, starts):
    world.hosts["h1"].move("app")
    with pytest.raises(Invalid, match="is on h1, and '/data' is empty here"):
        plan(world, starts=starts)
    assert TAKEN in plan(world, starts=starts, accepted=["db"])
    with pytest.raises(Invalid, match="'app', which does not belong to h2"):
        plan(world, accepted=["app"])


@pytest.mark.parametrize("has_container", [True, False])
def test_files_that_may_be_the_hosts_own_need_the_word(world, has_container):
    world.hosts["h1"].move("app")
    if has_container:
        world.hosts["h2"].up("db")
    else:
        world.stored = replace(world.stored, data_copies=(ON_H1, replace(ON_H1, host="h2", is_outdated=True)))
    with pytest.raises(Invalid, match="older or separate copy"):
        plan(world, Content.FILES)
    assert TAKEN in plan(world, Content.PROVIDED)


@pytest.mark.parametrize("former_id", ["other", ""])
def test_a_reinstalled_host_needs_its_data_also_with_the_id_of_a_disk_image(world, former_id):
    assert TAKEN not in plan(world, on="h1")
    world.stored = replace(world.stored, data_copies=(replace(ON_H1, machine_id=former_id),))
    world.hosts["h1"].instances, world.hosts["h1"].moved = [], {}
    with pytest.raises(Invalid, match="the machine that was h1 before"):
        plan(world, on="h1")
    assert "start db" in plan(world, Content.FILES, on="h1")


def test_a_further_copy_is_placed_before_it_joins_and_needs_the_word_beside_a_dead_host(world):
    world.hosts["h2"].up("db")
    steps = plan(world)
    assert steps.index("place db on h2") < steps.index("join network shop_default")
    with pytest.raises(Invalid, match="plait application place shop db h2"):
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


async def test_only_files_are_content(world, tmp_path, monkeypatch):
    monkeypatch.setattr("plait.model.service_data._OF_THE_SYSTEM", ())  # The folder may be in /dev/shm.
    for file in ("copied/base/1", "checkout/logs/.gitkeep", "nginx.conf", "shop/README", "a.db"):
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).write_text("SQLite\0" if file == "a.db" else "text")

    async def docker(method, target):
        if target != "/volumes/shop_data":
            raise HttpError(404, "no such volume")
        yield json.dumps({"Driver": "local", "Mountpoint": f"{tmp_path}/copied", "Options": None}).encode()

    volumes = {"data": Volume("shop_data"), "new": Volume("new"), "nfs": Volume("nfs", "", {"type": "nfs"})}
    mounts = [{"type": "volume", "source": key, "target": f"/{key}"} for key in (*volumes, "")]
    bound = ("copied", "checkout", "nginx.conf", "absent", "shop", "a.db")
    mounts += ({"type": "bind", "source": f"{tmp_path}/{name}", "target": f"/{name}/"} for name in bound)
    config = replace(config_of(db={"volumes": mounts}), volumes=volumes)
    contents = await reading.read_contents(
        config, tmp_path / "shop", world.hosts["h2"].cluster(), DockerEngine(docker)
    )
    assert {path: content for (_, path), content in contents.items() if content is not Content.EMPTY} == {
        "/data": Content.FILES,
        "/copied": Content.FILES,
        "/a.db": Content.FILES,
        "/shop": Content.IN_PROJECT,
        "/nfs": Content.PROVIDED,
        "/nginx.conf": Content.PROVIDED,
    }


def test_files_in_the_projects_folder_and_anonymous_volumes_need_the_word(world):
    world.hosts["h1"].move("app")
    with pytest.raises(Invalid, match="older or separate copy"):
        plan(world, Content.IN_PROJECT)
    world.stored = replace(world.stored, data_copies=(replace(ON_H1, paths=("/config", "/data")),))
    for content, says in ((Content.EMPTY, "'/data' is empty"), (Content.FILES, "no volume for '/config'")):
        with pytest.raises(Invalid, match=says):
            plan(world, content)


@pytest.mark.parametrize("choice", [Choice.ADD, Choice.ALL, Choice.AS_BEFORE])
def test_an_empty_second_copy_needs_the_word_however_it_is_placed(world, choice):
    if choice is Choice.AS_BEFORE:
        world.stored = world.stored.with_host("h2", ["db"])
    move = partial(world.hosts["h2"].plan, *(["db"] if choice is Choice.ADD else []), choice=choice)
    with pytest.raises(Invalid, match="stays on h1, and would get an empty copy"):
        move()
    assert SEPARATE in map(str, move(accepted=["db"]).steps)


@pytest.mark.parametrize("copies", [(replace(ON_H1, first_hosts=("h2",)),), ()])
def test_only_the_hosts_of_the_first_deployment_begin_empty_without_the_word(world, copies):
    world.stored = replace(world.stored, data_copies=())
    with pytest.raises(Invalid, match="would get an empty copy"):
        plan(world)
    world.stored = replace(world.stored.with_host("h2", ["db"]), data_copies=copies)
    assert "start db" in plan(world)


def test_the_refusal_of_an_outdated_second_copy_names_the_host_that_stays(world):
    assert SEPARATE in plan(world, Content.FILES)
    world.stored = replace(world.stored, data_copies=(ON_H1, replace(ON_H1, host="h2", is_outdated=True)))
    with pytest.raises(Invalid, match="stays on h1, and would get an outdated copy"):
        plan(world, Content.FILES)
    with pytest.raises(Invalid, match=r"h1, which is down.*'plait application place shop db h2'"):
        plan(world, Content.FILES, down=["h1"])
    place_on_h2(world)
    with pytest.raises(Invalid, match="older or separate copy"):
        plan(world, Content.FILES, down=["h1"])
    assert TAKEN in plan(world, Content.FILES, down=["h1"], accepted=["db"])


def test_a_further_copy_that_runs_is_recorded_and_a_stopped_one_needs_the_word(world):
    world.stored = world.stored.with_host("h2", ["db"])
    world.hosts["h2"].up("db")
    assert SEPARATE in plan(world)
    world.hosts["h2"].instances[0].status = "exited"
    with pytest.raises(Invalid, match="would get an outdated copy"):
        plan(world, Content.FILES)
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

"""`plait docker mounts` applies the data rule of a move to the files alone."""

from typing import Any

import pytest
from msgspec import structs
from tests.unit.docker.compose.world import FILES, World, config_of, mounting

from plait.docker.compose.client import Config, Volume
from plait.docker.compose.mount_list import listed_mounts, measured_mounts
from plait.docker.compose.request import Choice


def kinds(config: Config, **image_volumes: list[str]) -> dict[str, str]:
    """Return the kind of each SERVICE:PATH, with its path on a host that has no agent."""
    world = World(config, without_agent=["h1"])
    world.image_volumes, world.hosts["h1"].images = image_volumes, {*image_volumes}
    mounts = listed_mounts(world.hosts["h1"].project())
    return {f"{mount.service}:{mount.path}": f"{mount.kind} {mount.host_path}".strip() for mount in mounts}


def labelled(label: str, *mounts: str) -> dict[str, Any]:
    return mounting(*mounts) | {"labels": {"plait.no-data": label}}


def test_writable_mounts_are_data_also_by_a_volume_that_binds_a_folder() -> None:
    app = mounting("./db:/db", "./site:/site:ro", "bound:/bound", "plain:/plain", "/run/docker.sock:/docker")
    volumes = {
        "bound": Volume("shop_bound", driver_opts={"device": "/shop/a$$/"}),
        "plain": Volume("shop_plain"),
    }
    assert kinds(structs.replace(config_of(app=app), volumes=volumes)) == {
        "app:/db": "data /shop/db",
        "app:/site": "read-only /shop/site",
        "app:/bound": "data /shop/a$",
        "app:/plain": "data",
    }


@pytest.mark.parametrize("label", ["/logs", "./logs", "./logs:/logs"])
def test_one_service_s_label_declares_a_path_for_all(label: str) -> None:
    config = config_of(app=labelled(label, "./logs:/logs"), other=mounting("./logs:/l"))
    assert kinds(config) == {"app:/logs": "no-data /shop/logs", "other:/l": "no-data /shop/logs"}


def test_another_service_s_label_does_not_declare_an_image_s_volume() -> None:
    config = config_of(backup=labelled("/db", "./db:/db"), db=mounting("./db:/data"))
    assert set(kinds(config, db=["/data"]).values()) == {"data /shop/db"}


def test_a_job_a_hook_and_an_inactive_profile_have_data() -> None:
    job = mounting("./a:/a") | {"triggers": {"manual": True}}
    config = config_of(
        job=job, web={"pre_start": [mounting("./b:/b")]}, tool=mounting("./c:/c") | {"profiles": ["x"]}
    )
    assert sorted(kinds(config).values()) == ["data /shop/a", "data /shop/b", "data /shop/c"]


@pytest.mark.parametrize(("label", "data"), [("/a", "seed"), ("pre_start/a", "logs"), ("./seed", "logs")])
def test_the_label_tells_a_hook_s_mount_from_its_service_s(label: str, data: str) -> None:
    config = config_of(web=labelled(label, "./logs:/a") | {"pre_start": [mounting("./seed:/a")]})
    assert [kind for kind in kinds(config).values() if kind.startswith("data")] == [f"data /shop/{data}"]


def measured(world: World, host: str) -> dict[str, tuple[Any, ...]]:
    """Return the kind, the folder, the number of files and the holders of each path of db."""
    own = world.hosts[host]
    rows = measured_mounts(own.project(), own.cluster(), ["db"], "/volumes/{}".format)
    return {row["path"]: (row["kind"], row["host_path"], row["files"], *row["data_on"]) for row in rows}


def test_the_host_with_the_data_measures_what_its_service_has_used_also_after_the_stop() -> None:
    db = labelled("/logs", "./old:/data", "./logs:/logs", "rows:/rows")
    world = World(config_of(db=db, app=mounting("./app:/app")), has_data=True)
    world.hosts["h1"].disk |= dict.fromkeys(("/shop/old", "/shop/logs", "rows"), FILES)
    world.hosts["h1"].move()
    world.config = config_of(db=labelled("/logs", "./new:/data", "./logs:/logs", "rows:/rows"), app={})
    expected = {
        "/data": ("data", "/shop/old", 3, "h1"),
        "/logs": ("no-data", "/shop/logs", 0),
        "/rows": ("data", "/volumes/rows", 3, "h1"),
    }
    assert measured(world, "h1") == expected
    world.hosts["h1"].move("db", choice=Choice.REMOVE, is_only=True)
    assert measured(world, "h1") == expected
    assert measured(world, "h2") == expected | {
        "/data": ("data", "/shop/new", 0),
        "/rows": ("data", "/volumes/rows", 0, "h1"),
    }


def test_only_its_container_shows_an_anonymous_volume() -> None:
    world = World(config_of(db=mounting("/data")), has_data=True)
    world.hosts["h1"].move()
    [container] = world.hosts["h1"].instances
    world.hosts["h1"].disk[container.volume] = FILES
    assert measured(world, "h1") == {"/data": ("data", f"/volumes/{container.volume}", 3, "h1")}
    assert measured(world, "h2") == {"/data": ("data", "", 0, "h1")}

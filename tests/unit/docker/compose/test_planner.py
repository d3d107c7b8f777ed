"""The conditions under which a move stops, removes or starts a container, and those of a move back."""

from dataclasses import replace

import msgspec
import pytest
from tests.unit.docker.compose.world import ANONYMOUS, NAMED, NETWORK, Instance, World, config_of, mounting

from plait.docker.compose.client import Network
from plait.docker.compose.planner import network_needs
from plait.docker.compose.request import Choice
from plait.model.checks import Invalid
from plait.model.cluster.membership import Admission
from plait.net.docker.objects import Image


def shop(*, db=NAMED, without_agent=(), **more):
    """Return two hosts. The project runs on the bridge of the first."""
    world = World(config_of(db=db, web={}, **more), without_agent=without_agent)
    world.hosts["h1"].up("db", "web", *more)
    return world.hosts["h1"], world.hosts["h2"]


def split(**settings):
    h1, h2 = shop(**settings)
    h1.move("db")
    h2.move("web")
    return h1, h2


def test_a_first_move_adopts_and_places_before_it_stops_anything():
    h1, _ = shop()
    plan = h1.plan("db")
    assert (plan.here, plan.elsewhere) == (["db"], ["web"])
    assert h1.take(plan.steps) == [
        "begin compose.plait.yaml",
        "adopt network shop_default",
        "place db on h1",
        "guard project shop",
        "write compose.plait.yaml",
        "stop web",
        "remove shop-web-1",
        "finish compose.plait.yaml",
    ]


LABELLED = {
    "labels": {"plait.service": "api:80", "plait.health": "http:/$$a", "plait.no-data": "/a", "b": "c"}
}
LABELLED |= mounting("./a:/a")


def test_a_host_without_containers_gets_the_labels_only_with_its_guard():
    h1, h2 = shop(api=LABELLED)
    h1.image_labels = h2.image_labels = "refuse"
    h1.move("db", "api")
    assert "note the labels of project shop" not in h2.move("web")
    assert h2.moved["shop"].labels == h1.moved["shop"].labels != {}


@pytest.mark.parametrize("option", ["notice", "refuse"])
def test_the_agent_gets_the_labels_of_the_files_once_and_before_it_can_refuse_them(option):
    h1, _ = shop(api=LABELLED)
    h1.image_labels, h1.instances[0].status = option, "exited"
    taken = h1.move()
    noted = {"api": {"plait.service": "api:80", "plait.health": "http:/$a"}}
    assert h1.moved["shop"].labels == noted
    is_noted_first = taken[1:3] == ["note the labels of project shop", "adopt network shop_default"]
    assert is_noted_first == (option == "refuse")
    h1.move()
    assert h1.move() == []
    h1.world.config = config_of(db=NAMED, web={}, api=mounting("./a:/a"))
    assert h1.move()[1:] == ["guard project shop", "start api, db, web"]
    assert h1.moved["shop"].labels == {}


@pytest.mark.parametrize(
    ("option", "api", "named", "is_refused"),
    [
        ("refuse", {}, (), True),
        ("refuse", {"network_mode": "service:web", "networks": {}}, (), True),
        ("refuse", {"network_mode": "host", "networks": {}}, (), False),
        ("refuse", {"labels": {"plait.service": "api:80"}}, (), False),
        ("refuse", {}, ("web",), False),
        ("notice", {}, (), False),
    ],
)
def test_a_deployment_keeps_a_container_whose_new_image_would_be_refused(option, api, named, is_refused):
    h1 = World(config_of(web={}, api=api)).hosts["h1"]
    h1.image_labels = option
    h1.move()
    shown = {"Id": "new", "Config": {"Labels": {"plait.service": "api:80", "plait.no-data": "/a"}}}
    project = replace(h1.project(), images=h1.project().images | {"api": msgspec.convert(shown, Image)})
    if is_refused:
        with pytest.raises(Invalid, match=r"service 'api': image 'shop-api' sets the label 'plait\.service'"):
            h1.plan(*named, project=project)
    else:
        h1.plan(*named, project=project)


@pytest.mark.parametrize(
    ("given", "is_refused"),
    [
        ({}, False),
        ({"traefik.enable": "true"}, True),
        ({"traefik.enable": "true", "traefik.port": "80"}, False),
    ],
)
def test_a_deployment_keeps_a_container_whose_new_image_would_cost_its_routes(given, is_refused):
    h1 = World(config_of(api={"labels": given})).hosts["h1"]
    h1.image_labels = "refuse"
    h1.move()
    assert h1.moved["shop"].labels.get("api", {}) == given
    image = msgspec.convert({"Id": "new", "Config": {"Labels": {"traefik.port": "80"}}}, Image)
    project = replace(h1.project(), images={"api": image})
    if is_refused:
        with pytest.raises(Invalid, match=r"sets the label 'traefik\.port'"):
            h1.plan(project=project)
    else:
        h1.plan(project=project)


def test_a_move_of_only_one_service_keeps_the_noted_labels_of_the_others():
    def labelled(port: int) -> dict:
        return {name: {"labels": {"plait.service": f"{name}:{port}"}} for name in ("api", "web")}

    h1 = World(config_of(**labelled(80))).hosts["h1"]
    h1.move()
    h1.world.config = config_of(**labelled(81))
    h1.move("api", choice=Choice.ADD, is_only=True)
    assert h1.moved["shop"].labels == {"api": {"plait.service": "api:81"}, "web": {"plait.service": "web:80"}}
    assert h1.move("api", choice=Choice.ADD, is_only=True) == []


def test_a_second_database_leaves_after_the_pulls_and_before_its_network_joins():
    h1, h2 = shop()
    h1.move("db")
    h2.up("db")
    assert h2.move("web")[:4] == [
        "get the images of web",
        "stop db",
        "remove shop-db-1",
        "join network shop_default",
    ]


def test_an_anonymous_volume_keeps_its_container_which_restarts_only_after_its_return():
    h1, _ = shop(db=ANONYMOUS)
    (db,) = h1.of(["db"])
    h1.move("web")
    assert (h1.of(["db"]), db.status, db.policy) == ([db], "exited", "no")
    h1.move("web", choice=Choice.REMOVE)
    assert h1.move("web", choice=Choice.REMOVE) == []
    h1.texts = h1.texts.without_plait()
    h1.move("db")
    assert (db.status, db.policy) == ("running", "always")


def test_a_first_move_spares_a_stopped_service_and_the_next_one_deploys():
    h1, _ = shop(new={})
    h1.of(["db"])[0].status = "exited"
    h1.instances.pop()
    start = h1.plan().steps[-2]
    assert (start.services, start.deploys, start.with_dependencies) == (["new"], False, False)
    h1.move()
    (start,) = h1.plan().steps
    assert (start.services, start.deploys) == (["db", "new", "web"], True)


@pytest.mark.parametrize(("starts", "running"), [(True, ["db", "web"]), (False, [])])
def test_a_first_move_starts_a_project_of_which_nothing_runs(starts, running):
    h1, _ = shop()
    for instance in h1.instances:
        instance.status = "exited"
    h1.move(starts=starts)
    assert h1.running() == running


@pytest.mark.parametrize(
    "change",
    [
        {"hashes": {}},
        {"hashes": {"db": "other"}},
        {"images": {"db": Image(id="newer")}},
        {"config": config_of(db=NAMED | {"scale": 2}, web={})},
        {"config": config_of(db=NAMED | {"pull_policy": "always"}, web={})},
        {"config": config_of(db=NAMED | {"environment": {"KEY": "new"}}, web={})},
    ],
)
def test_a_later_move_deploys_unless_nothing_has_changed(change):
    h1, _ = split()
    assert h1.move() == []
    assert h1.move(project=replace(h1.project(), **change)) == ["start db"]


@pytest.mark.parametrize(("in_files", "scale"), [(1, 2), (0, 1)])
@pytest.mark.parametrize("without_agent", [[], ["h1"]])
def test_a_first_move_starts_a_stopped_project_with_a_command_s_scale(in_files, scale, without_agent):
    h1, _ = shop(db=ANONYMOUS | {"scale": in_files}, without_agent=without_agent)
    h1.up("db", db=scale)
    for instance in h1.instances:
        instance.status = "exited"
    h1.move()
    assert h1.running().count("db") == scale


def test_a_first_move_hides_a_scaled_dependency_from_compose():
    h1, _ = shop(new={"depends_on": {"db": {}}})
    h1.instances.pop()
    assert h1.plan().steps[-2].with_dependencies
    h1.up("db", db=2)
    assert not h1.plan().steps[-2].with_dependencies


def test_a_repeated_first_move_applies_corrected_files_only_to_the_services_that_it_starts():
    h1, _ = shop(new={})
    h1.instances.pop()
    h1.take(h1.plan().steps[:-1])
    h1.of(["new"])[0].status = "exited"
    start, _ = h1.plan().steps
    assert (start.services, start.deploys, start.with_dependencies) == (["new"], True, False)
    assert h1.texts.first_starts("h2") is None


def test_the_containers_of_a_renamed_network_are_recreated_or_named():
    h1, _ = split()
    project = h1.project()
    project.config.networks["default"] = Network("renamed")
    assert list(map(str, h1.plan(project=project).steps[-2:])) == ["recreate db", "start db"]
    assert "--force-recreate db" in h1.plan(project=project, starts=False).warnings[-1]


def test_a_new_host_starts_no_copy_that_nobody_has_named():
    h1, h2 = shop()
    h1.move("db")
    h2.texts = h1.texts
    with pytest.raises(Invalid, match="'db' runs on h1"):
        h2.plan()
    h1.instances.clear()
    with pytest.raises(Invalid, match="'db' belongs to h1"):
        h2.plan()
    assert h2.plan("db").here == ["db"]


def test_a_host_that_is_down_keeps_its_services_and_is_named():
    _, h2 = split()
    plan = h2.plan(cluster=replace(h2.cluster(), down={"h1"}))
    assert (plan.steps, plan.warnings) == ([], ["host h1 is down, with its services db"])


def test_each_check_refuses_the_whole_move():
    h1, _ = shop(guest={"network_mode": "service:web", "labels": {"plait.groups": "absent"}})
    for says, named, facts in (
        ("has no service 'wep'", ["wep"], {}),
        ("needs 'web' on its own host", ["guest"], {}),
        ("would open", [], {"obstacles": [Invalid("a port would open")]}),
        ("no such group", [], {"cluster": replace(h1.cluster(), missing_groups={"absent": "no such group"})}),
    ):
        with pytest.raises(Invalid, match=says):
            h1.plan(*named, **facts)


def test_a_confined_host_places_nothing():
    _, h2 = split()
    digests = dict.fromkeys(("public_key", "permit", "signed_by"), "ab" * 32)
    confined = replace(
        h2.cluster(), confined=Admission(host="h2", address="192.0.2.2", expires_at=1, **digests)
    )
    with pytest.raises(Invalid, match="can't place service 'db'"):
        h2.plan("db", "web", cluster=confined)
    h2.world.config = config_of(db=NAMED, web={"restart": "no"})
    assert h2.move(cluster=confined) == []
    assert h2.move()[0] == "place web on h2"


def test_an_external_bridge_stays_if_the_project_has_a_network_of_its_own():
    h1, _ = shop()
    config = h1.world.config
    config.networks["default"] = Network(NETWORK, external=True)
    assert network_needs(h1.project()).external == [NETWORK]
    config.networks["own"], config.services["db"].networks["own"] = Network("own"), None
    assert network_needs(h1.project()).external == []


# -- without an agent


@pytest.mark.parametrize(
    ("change", "says"),
    [
        ({"images": {"db": Image(id="newer")}}, "another image"),
        ({"config": config_of(db={"ports": [{"target": 80}]}, web={})}, "publish 80/tcp at 0.0.0.0"),
        ({"config": config_of(db=NAMED | {"environment": {"KEY": "new"}}, web={})}, "another value of KEY"),
        ({"config": config_of(db={})}, "shop-web-1 is in network shop_default, but is no service"),
    ],
)
def test_a_container_is_recreated_only_as_it_is(change, says):
    h1, _ = shop(without_agent=["h1"])
    with pytest.raises(Invalid, match=says):
        h1.plan(project=replace(h1.project(), **change))


@pytest.mark.parametrize("done", range(9))
@pytest.mark.parametrize("starts", [True, False])
def test_a_recreation_keeps_a_command_s_scale_and_a_running_profile_over_an_interruption(done, starts):
    h1, _ = shop(db=ANONYMOUS, debug={"profiles": ["debug"]}, without_agent=["h1"])
    h1.up("db", db=2)
    h1.take(h1.plan(starts=starts).steps[:done])
    h1.move(starts=starts)
    assert (h1.running(), h1.driver) == (["db", "db", "debug", "web"], "plait")


def test_a_change_of_a_network_that_compose_would_ignore_is_refused():
    h1, _ = split(without_agent=["h1"])
    project = h1.project()
    project.config.networks["default"] = Network(NETWORK, internal=True)
    with pytest.raises(Invalid, match=r"change network 'shop_default' \(internal\)"):
        h1.plan(project=project)


# -- the move back


@pytest.mark.parametrize("has_store", [True, False])
def test_a_move_back_starts_no_empty_database(has_store):
    h1, h2 = split()
    for host in (h2, h1):
        host.take(host.plan_undo(has_store=has_store).steps)
    assert (h1.running(), h2.instances, h1.driver) == (["db", "web"][: 1 + has_store], [], "bridge")
    assert "is not moved" in str(h1.plan_undo().failure)


def test_a_move_back_is_refused_if_two_hosts_have_data():
    h1, _ = split(files=mounting("uploads:/uploads"))
    with pytest.raises(Invalid, match="has the data of db, but not that of files"):
        h1.plan_undo()


def test_a_move_back_is_refused_by_an_obstacle_or_a_stranger_or_another_variable():
    h1, h2 = split(without_agent=["h1"])
    with pytest.raises(Invalid, match="is taken"):
        h2.plan_undo(obstacles=[Invalid("the subnet is taken")])
    h1.world.config = config_of(db={"environment": {"KEY": "new"}}, web={})
    with pytest.raises(Invalid, match="another value of KEY"):
        h1.plan_undo()
    h1.instances.append(Instance("cron", 1, "", "", project="blog"))
    with pytest.raises(Invalid, match="blog-cron-1 is in network"):
        h1.plan_undo()

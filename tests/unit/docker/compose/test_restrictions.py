"""A move starts no service without its restrictions: not after a rename, and not with an old Compose."""

from dataclasses import replace

import pytest

from plait.docker.compose.request import Choice
from plait.model.checks import Invalid
from plait.model.security.policy import Group

from .world import BLANK, FILES, NAMED, config_of, hosts

GROUP = Group(id="g", name="closed", containers=("shop/db",))
REFUSAL = "service 'db' leaves the files, and the new service 'postgres' lacks its restrictions"


def move(host, *named, groups=(GROUP,), **more):
    cluster = replace(host.cluster(), groups=groups)
    return host.move(*named, choice=Choice.ADD if named else None, cluster=cluster, **more)


def edit(host, **services) -> None:
    host.world.config = config_of(**services)


@pytest.mark.parametrize("has_agent", [True, False])
@pytest.mark.parametrize("removes_orphans", [True, False])
def test_a_rename_is_refused_on_each_host_until_a_group_names_the_new_service(has_agent, removes_orphans):
    h1, h2 = hosts({}, web={}, db={})
    h2.has_agent = has_agent
    h2.move("web")
    edit(h1, web={}, postgres={})
    for host, named in ((h2, ()), (h2, ("postgres",)), (h1, ()), (h1, ("postgres",))):
        with pytest.raises(Invalid, match=REFUSAL):
            move(host, *named, removes_orphans=removes_orphans)
    both = Group(id="g", name="closed", containers=("shop/db", "shop/postgres"))
    move(h1, "postgres", groups=[both], removes_orphans=True)
    assert "postgres" in h1.running()


def test_a_rename_is_refused_after_the_service_has_left_its_host() -> None:
    h1, _ = hosts({"data": FILES}, web={}, db=NAMED)
    h1.move("db", choice=Choice.REMOVE)
    edit(h1, web={}, postgres=NAMED)
    with pytest.raises(Invalid, match=REFUSAL):
        move(h1, "postgres")


def test_a_first_move_takes_an_orphan_for_a_service_that_leaves() -> None:
    _, h2 = hosts({}, web={})
    h2.world.stored = BLANK
    h2.world.hosts.pop("h1")
    edit(h2, web={}, db={})
    h2.up("web", "db")
    edit(h2, web={})
    h2.plan(cluster=replace(h2.cluster(), groups=[GROUP]))
    edit(h2, web={}, postgres={})
    with pytest.raises(Invalid, match=REFUSAL):
        move(h2)


@pytest.mark.parametrize(("label", "value"), [("plait.groups", "a,b"), ("plait.domains", "example.com:443")])
def test_a_label_counts_if_it_is_lost_and_does_not_replace_a_group_if_it_is_kept(label, value) -> None:
    labelled = {"labels": {label: value}}
    h1, _ = hosts({}, web={}, db=labelled)
    edit(h1, web={}, postgres={})
    with pytest.raises(Invalid, match=f"{REFUSAL}.* give it the label {label}={value};"):
        move(h1, groups=())
    edit(h1, web={}, postgres=labelled)
    with pytest.raises(Invalid, match=f"{REFUSAL}.* run 'plait group set closed"):
        move(h1)
    move(h1, "postgres", groups=(), removes_orphans=True)
    assert h1.running() == ["postgres", "web"]


@pytest.mark.parametrize(
    "services",
    [
        {"web": {}, "db": {}, "new": {}},
        {"web": {}},
        {"www": {}, "db": {}},
        {"web": {}, "new": {"labels": {"plait.groups": "own"}}},
        {"web": {}, "new": {"networks": {}, "network_mode": "service:web"}},
    ],
    ids=["added", "removed", "open one renamed", "own group", "no port"],
)
def test_other_edits_pass(services) -> None:
    h1, _ = hosts({}, web={}, db={})
    edit(h1, **services)
    move(h1, *services, removes_orphans=True)
    assert h1.running() == sorted(services)


def test_a_service_that_left_earlier_does_not_stop_a_new_one_although_its_data_is_guarded() -> None:
    h1, _ = hosts({"data": FILES}, web={}, db=NAMED)
    edit(h1, web={})
    move(h1, removes_orphans=True)
    assert h1.world.stored.service_named("db")
    edit(h1, web={}, new={})
    move(h1, "new")
    assert h1.running() == ["new", "web"]


@pytest.mark.parametrize(
    ("version", "labels", "is_refused"),
    [
        ((2, 26, 1), {}, True),
        ((2, 27, 0), {"plait.groups": "other"}, True),
        ((2, 26, 1), {"plait.groups": "db"}, False),
        ((2, 27, 1), {}, False),
        ((), {}, False),
    ],
)
def test_a_group_in_driver_opts_is_refused_if_compose_would_drop_it(version, labels, is_refused) -> None:
    h1, h2 = hosts({}, web={})
    edit(h1, web={}, db={"networks": {"default": {"driver_opts": {"plait.groups": "db"}}}, "labels": labels})
    h2.plan("web", project=replace(h2.project(), compose_version=version))
    project = replace(h1.project(), compose_version=version)
    if is_refused:
        with pytest.raises(Invalid, match=r"without security group 'db', because Compose 2\.2.* label plait"):
            h1.plan("web", "db", project=project)
    else:
        assert h1.plan("web", "db", project=project).steps


def test_a_restriction_of_a_container_s_name_counts_unless_the_new_service_keeps_that_name() -> None:
    by_name = Group(id="g", name="closed", added=("shop-db-1@h1",))
    h1, _ = hosts({}, web={}, db={})
    edit(h1, web={}, postgres={})
    with pytest.raises(Invalid, match=f"{REFUSAL}.* member add closed container:shop/postgres@h1'"):
        move(h1, "postgres", groups=[by_name])
    edit(h1, web={}, postgres={"container_name": "shop-db-1"})
    move(h1, "postgres", groups=[by_name], removes_orphans=True)
    assert h1.running() == ["postgres", "web"]


def test_a_rename_needs_all_restrictions_and_takes_wider_ones() -> None:
    h1, _ = hosts({}, web={}, db={})
    edit(h1, web={}, postgres={})
    both = Group(id="g", name="closed", containers=("shop/postgres",), added=("shop/db@h1",))
    with pytest.raises(
        Invalid, match=f"{REFUSAL}.* run 'plait port set container:shop/postgres --disabled';"
    ):
        move(h1, groups=[both, Group(id="o", name="o", selector="shop/db", disables=True)])
    move(h1, "postgres", groups=[both], removes_orphans=True)


def test_no_command_is_offered_without_a_clear_match() -> None:
    def groups(db=(), log=(), own=()):
        named = {"db": ("db", *db), "log": ("log", *log), "own": own}
        return [Group(id=id, name=id, containers=tuple(f"shop/{n}" for n in named[id])) for id in named]

    h1, _ = hosts({}, web={}, db={}, log={})
    edit(h1, web={}, one={}, two={})
    both = r"'db', 'log' leave the files while 'one', 'two' arrive: .*'log' \(in group log\)"
    for given in (groups(), groups(db=["one", "two"]), groups(db=["one"], own=["one", "two"])):
        with pytest.raises(Invalid, match=both) as refusal:
            move(h1, groups=given)
        assert "run 'plait" not in str(refusal.value)
    with pytest.raises(Invalid, match="to leave 'two' open"):
        move(h1, groups=groups(db=["one"], log=["one"]))
    for given in (groups(db=["two"], log=["one"]), groups(own=["one", "two"])):
        h1.plan("web", "one", "two", cluster=replace(h1.cluster(), groups=given), removes_orphans=True)

"""Moves of projects with logs, configuration and renamed services. The tests paste the printed commands."""

import dataclasses
import re
from contextlib import suppress
from random import Random

import pytest
from msgspec.structs import replace
from tests.support.tiers import sized
from tests.unit.docker.compose.world import (
    EMPTY,
    FILES,
    TEXT,
    Host,
    config_of,
    hosts,
    mounting,
    pasted,
    refused,
)

from plait.docker.compose import steps
from plait.docker.compose.request import Choice
from plait.model.checks import Invalid
from plait.model.compose.service_data import ServiceData

DB, CONF = mounting("orders:/data"), {"/shop/a.conf": TEXT}


def leave(host: Host, *services: str) -> list[str]:
    """Return the warnings about data, and then the one with the command."""
    host.take((plan := host.plan(*services, choice=Choice.REMOVE)).steps)
    return [line for line in plan.warnings if "stays on this host" in line or "plait docker move" in line]


def test_empty_mounts_and_unchanged_files_need_neither_a_copy_nor_a_word():
    h1, h2 = hosts({}, checkout=CONF, db=DB, app=mounting("./logs:/logs", "./a.conf:/a.conf"))
    h2.disk.clear()
    assert leave(h1, "app") == ["some services have no host: run 'plait docker move --add app --only' on one"]
    with refused("'./a.conf:/a.conf' is empty here"):
        h2.plan("app")
    h2.disk["/shop/a.conf"] = TEXT
    assert "start app" in h2.move("app")


def test_a_service_with_only_an_unchanged_file_is_deployed_elsewhere_while_it_runs():
    h1, h2 = hosts({}, checkout=CONF, app=mounting("./a.conf:/a.conf"))
    h1.world.stored = h1.world.stored.with_host("h1", ())
    assert "start app" in h2.move("app")


def test_the_first_host_lists_all_paths_with_a_command_that_works_after_the_copy():
    disk = {"orders": FILES, "/shop/init": FILES, "/shop/config": FILES}
    db = mounting("orders:/data", "./init:/init")
    h1, h2 = hosts(disk, web={}, db=db, app=mounting("./config:/config"), cache=mounting("/dump"))
    *paths, command = leave(h1, "app", "cache", "db")
    listed = [re.search("in '(.*?)'", line)[1] for line in paths]
    assert listed == ["./config:/config", "/dump", "orders:/data", "./init:/init"]
    assert command.endswith("add '--accept-data cache:/dump' to leave the anonymous volumes behind")
    with refused("'orders:/data' is empty here") as raised:
        pasted(h2, command)
    assert len(raised.value.lines) == 3
    h2.disk |= disk | {"orders": replace(FILES, size_bytes=7, digest="b")}
    with refused("here 7 bytes in 3 files, .*; on h1 4,096 bytes .* 2027-01-15"):
        pasted(h2, command)
    h2.disk |= disk
    *_, taken = (step.handover for step in pasted(h2, command).steps if isinstance(step, steps.TakeData))
    assert re.fullmatch("/data: here 4,096 bytes in 3 files, .*; on h1 4,096 bytes .*", taken.evidence[0])
    h1.disk |= h2.disk
    pasted(h1, leave(h2, "app", "cache", "db")[-1])
    assert h1.running() == ["app", "cache", "db", "web"]


@pytest.mark.parametrize("early", [None, EMPTY, TEXT, replace(FILES, digest="older")])
@pytest.mark.parametrize("source", ["/shop/pgdata", "orders"])
def test_no_printed_command_starts_a_database_before_its_copy(source, early):
    h1, h2 = hosts({source: FILES}, db=mounting(f"{source}:/data"))
    if source == "orders":  # It returns to a host that has had it before.
        h2.disk |= h1.disk
        pasted(h2, leave(h1, "db")[-1])
        h1, h2 = h2, h1
    h2.disk[source], command = early, leave(h1, "db")[-1]
    for _ in range(2):
        with refused("copy .*, or add '--accept-data db:/data'") as raised:
            pasted(h2, command)
        command = raised.value
    assert [h2.plan("db", accepted=[word]).here for word in ("db", "db:/data")] == [["db"], ["db"]]
    h2.disk[source] = FILES
    assert pasted(h2, command).here == ["db"]


def test_a_volume_without_a_name_is_not_given_up_silently():
    h1, h2 = hosts({}, db=mounting("/data"))
    h1.disk[volume := h1.instances[0].volume] = FILES
    with refused("the files name no volume"):
        pasted(h2, leave(h1, "db")[-1])
    for mount in ("/data", f"{volume}:/data"):
        h1.world.config = config_of(postgres=mounting(mount))
        warnings = str(h1.plan("postgres", removes_orphans=True).warnings)
        assert (f"mount the external volume {volume}" in warnings) == (mount == "/data")


def test_the_evidence_has_the_anonymous_volume_that_a_returning_service_would_use():
    h1, h2 = hosts({}, db=mounting("/data"))
    h1.disk[h1.instances[0].volume] = FILES
    leave(h1, "db")
    h2.move("db", accepted=["db"])
    h2.disk[h2.instances[0].volume] = replace(FILES, size_bytes=7, digest="b")
    with refused("here 4,096 bytes .* on h2 7 bytes"):
        pasted(h1, leave(h2, "db")[-1])


def test_one_refusal_has_all_services_and_a_word_accepts_only_its_path():
    disk = dict.fromkeys(("/shop/a", "/shop/b", "/shop/c"))  # Their contents are unknown.
    h1, h2 = hosts(disk, web={}, app=mounting("./a:/a", "./b:/a/b"), worker=mounting("./c:/a"))
    leave(h1, "app", "worker")
    h2.disk = dict.fromkeys(disk, FILES)
    with refused("'./b:/a/b'.*\n.*'./c:/a'") as raised:
        h2.plan("app", "worker", accepted=["app:/a/"])
    assert "no effect on '/typo'" in str(h2.plan("app", accepted=["app", "app:/typo"]).warnings)
    h1.disk |= h2.disk
    pasted(h1, raised.value)
    assert h2.plan("app", "worker").here == ["app", "worker"]


def test_the_command_of_a_refusal_accepts_no_empty_volume():
    h1, h2 = hosts({"orders": None}, db=DB)
    leave(h1, "db")
    h2.up("db")
    with refused("is empty here") as raised:
        h2.plan("db")
    with refused("is empty here"):
        pasted(h2, raised.value)
    h2.disk["orders"] = FILES
    with refused("only if the files here are complete") as raised:
        h2.plan("db", cluster=dataclasses.replace(h2.cluster(), down=["h1"]))
    assert ("--copied" in str(raised.value), h2.plan("db", has_copied=True).here) == (False, ["db"])


def test_no_word_for_a_copy_overrules_the_former_hosts_record():
    h1, h2 = hosts({"/shop/data": FILES}, db=mounting("./data:/data"))
    leave(h1, "db")
    h2.disk["/shop/data"] = replace(FILES, digest="older")
    with refused("has other files or dates"):
        h2.plan("db", has_copied=True)


def test_the_word_for_a_path_begins_no_second_copy():
    _, h2 = hosts({"orders": FILES}, db=DB)
    with refused("would get a separate copy"):
        h2.plan("db", accepted=["db:/data"])


def test_a_mount_that_has_become_read_only_needs_no_word():
    h1, h2 = hosts({"/shop/init": FILES}, db=mounting("./init:/init"))
    leave(h1, "db")
    h1.world.config, h2.disk = config_of(db=mounting("./init:/init:ro")), h1.disk
    assert "start db" in h2.move("db")


def test_a_mount_that_was_empty_counts_as_data_once_its_service_is_placed_there_again():
    h1, h2 = hosts({}, db=DB)
    leave(h1, "db")
    h1.move("db", starts=False)
    h1.world.stored = h1.world.stored.with_host("h1", ())
    with refused("on h1 not recorded"):
        h2.plan("db")


def test_an_interrupted_move_records_the_data_of_removed_containers():
    h1, _ = hosts({}, web={}, db=DB)
    planned = h1.plan("web").steps
    h1.take(planned[: list(map(str, planned)).index("record the data of db")])
    assert "record the data of db" in h1.move("web")
    assert (ServiceData(h1.world.stored, "db").mounts[0].contents, h1.move("web")) == (EMPTY, [])


@pytest.mark.parametrize("logs", [EMPTY, FILES])
def test_a_move_back_has_the_same_definition_of_data(logs):
    h1, h2 = hosts({"orders": FILES}, checkout=CONF, db=DB, web=mounting("./a.conf:/a", "./logs:/logs"))
    pasted(h2, leave(h1, "web")[-1])
    h2.disk["/shop/logs"] = logs
    if logs is FILES:
        with pytest.raises(Invalid, match=r"not that of web \('./logs:/logs'\)") as raised:
            h1.plan_undo()
        h1.disk["/shop/logs"] = logs
        pasted(h1, pasted(h2, raised.value).warnings[-1])
    for host in (h2, h1):
        host.take(host.plan_undo().steps)
    assert (h1.running(), h2.running()) == (["db", "web"], [])


def test_a_profiles_service_without_a_host_may_start_anywhere():
    debug = {"profiles": ["debug"]}
    h1, _ = hosts(
        {}, web={}, db={}, adminer=debug | {"depends_on": {"db": {}}}, tap=debug | {"pid": "service:db"}
    )
    override = h1.plan("web").override
    assert "  adminer:\n    depends_on: !reset null\n  tap:\n    profiles:" in override


# -- renames


@pytest.mark.parametrize("has_sources", [True, False])
def test_a_renamed_service_starts_neither_beside_its_orphan_nor_empty(has_sources):
    h1, h2 = hosts({"orders": FILES}, app={}, db=DB)
    world = h1.world
    world.config = config_of(app={}, postgres=DB)
    if not has_sources:  # As version 0.3 has written it.
        world.stored = replace(world.stored, data_copies=(replace(world.stored.data_copies[0], mounts=()),))
    with refused("'db', which still runs on h1.*\n.*is empty here"):
        h2.plan("postgres")
    assert "orphan containers shop-db-1" in str(h1.plan().warnings)
    with pytest.raises(Invalid, match="orphan container shop-db-1 still uses") as raised:
        h1.plan("postgres", choice=Choice.ADD)
    pasted(h1, raised.value)
    assert h1.running() == [service.name for service in world.stored.services] == ["app", "postgres"]
    assert ServiceData(world.stored, "postgres").hosts == ["h1"]


def test_a_move_back_starts_no_successor_beside_its_orphan():
    h1, _ = hosts({"orders": FILES}, db=DB)
    h1.world.config = config_of(postgres=DB)
    h1.move()
    with pytest.raises(Invalid, match="shop-db-1 still uses"):
        h1.plan_undo()


def test_a_dead_hosts_copy_is_superseded_under_its_former_name():
    h1, h2 = hosts({"orders": FILES}, db=DB)
    h1.world.config, h2.disk = config_of(postgres=DB), h1.disk
    plan = h2.plan("postgres", cluster=dataclasses.replace(h2.cluster(), down=["h1"]), has_copied=True)
    h1.instances.clear()
    h2.take(plan.steps)
    assert ServiceData(h1.world.stored, "db").is_superseded(h1.project().machine("h1"))


def test_services_that_share_a_volume_on_purpose_move_and_deploy():
    h1, h2 = hosts({"orders": FILES}, db=DB, old=DB)
    h1.world.config = config_of(db=DB, old=DB, backup=DB)
    assert "start backup" in h2.move("backup", accepted=["backup"])
    h1.world.config = config_of(db=DB, backup=DB)
    h1.move()
    assert (h1.running(), h2.move()[-1:], h2.running()) == (["db", "old"], ["start backup"], ["backup"])


def test_a_volume_at_another_path_is_named():
    h1, _ = hosts({"orders": FILES}, db=DB)
    h1.world.config = config_of(db=mounting("orders:/var"))
    assert "but its data was at '/data'" in " ".join(h1.plan().warnings)


def test_the_command_of_a_refusal_accepts_no_copy_of_a_service_that_still_runs():
    h1, h2 = hosts({"/shop/data": FILES}, db=mounting("./data:/data"))
    h2.disk["/shop/data"] = replace(FILES, digest="older")
    h1.world.stored = h1.world.stored.with_host("h1", ())
    with refused("still runs on h1") as raised:
        h2.plan("db")
    assert "--accept-data" not in str(raised.value)


def test_the_first_host_of_a_move_back_names_the_files_that_stay():
    h1, h2 = hosts({"orders": FILES}, db=DB, cache=mounting("/dump"))
    leave(h1, "cache")
    h2.move("cache", accepted=["cache"])
    h2.disk[h2.instances[0].volume] = FILES
    h2.world.config = config_of(db=DB, cache={})  # Only its image declares the volume.
    assert "the files of service 'cache' in '/dump' stay on this host" in h2.plan_undo().warnings


@pytest.mark.parametrize("seed", range(sized(1000, quick=30)))
def test_plans_with_renames_start_no_second_empty_or_older_copy_without_a_word(seed):
    random, newest = Random(seed), FILES
    world = hosts({"orders": newest}, app={}, db=DB)[0].world
    everyone, files = list(world.hosts.values()), dict.fromkeys(world.hosts, ("db", "/data"))

    def databases() -> list[Host]:
        return [host for host in everyone for service in host.running() if service != "app"]

    for _ in range(25):
        host = random.choice(everyone)
        if random.random() < 0.3:  # Some hosts get new files.
            renamed = random.choice(["db", "pg", "sql"]), random.choice(["/data", "/var/data"])
            files |= dict.fromkeys(random.sample(sorted(files), random.randint(1, 3)), renamed)
        name, path = files[host.name]
        world.config = config_of(app={}, **{name: mounting(f"orders:{path}")})
        for instance in host.instances if random.random() < 0.2 else ():
            instance.status = "exited"
        choice = random.choice(list(Choice))
        named = () if choice in (Choice.ALL, Choice.AS_BEFORE) else random.choice([["app"], [name], [name]])
        # Beside a placed host, a copy of the files is the user's wish for a second database.
        is_free = not databases() and not ServiceData(world.stored, name).service.hosts
        copies = is_free and choice is Choice.ADD and name in named and random.random() < 0.7
        if copies:
            host.disk["orders"] = newest
        with suppress(Invalid):
            words = [f"{name}:{path}"] if copies else []
            plan = host.plan(*named, choice=choice, accepted=words, removes_orphans=random.random() < 0.5)
            print(host.name, name, choice, named, *plan.steps, sep="; ")
            host.take(plan.steps if copies or random.random() < 0.8 else plan.steps[: random.randrange(6)])
        assert [host.disk["orders"] for host in databases()] in ([], [newest])
        for host in databases():
            host.disk["orders"] = newest = replace(newest, digest=f"{newest.digest}+")

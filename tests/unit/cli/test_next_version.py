"""Rules follow an application's versions: services that don't run, remedies by group, and recent drops."""

import dataclasses
import re
import shlex
import time

import pytest
from msgspec.structs import replace
from tests.unit.docker.compose.world import config_of, hosts

from plait.diagnose.status import overview
from plait.docker.compose.reading import read_cluster
from plait.features.suggest.edges import Kind, Member, Node
from plait.features.suggest.recorder import record
from plait.features.suggest.recording import Endpoint, merged
from plait.features.suggest.records import MAX_OF_SENDER, RECENT_S, REPORT, Drop, DropEnd, HostDrops, latest
from plait.features.suggest.rules import Suggestion
from plait.features.suggest.states import CONNECTION_DROPPED
from plait.intent import Intent
from plait.model.checks import Invalid
from plait.model.codec import encode
from plait.model.compose.applications import Mode
from plait.model.health.accepted_problems import object_of
from plait.store import keys
from plait.store.api import Put

from .living import say_up
from .test_containers import ask, on_store, shop, start, world

__all__ = ["shop", "world"]


@pytest.fixture
def closed(shop):
    for service in ("api", "sql"):
        ask(shop, f"group create shop-{service} --isolated --egress deny --container shop/{service}")
    on_store(shop, lambda store: Intent(store).applications.place("shop", "migrate", ["h1"], mode=Mode.JOB))
    return shop


@pytest.mark.parametrize(
    ("sender", "receiver"),
    [("api", "sql"), ("migrate", "sql"), ("sql", "migrate"), ("web", "api")],
)
@pytest.mark.ci
def test_a_pasted_remedy_opens_one_port_also_for_the_next_container(closed, sender, receiver) -> None:
    question = f"why shop/{sender} shop/{receiver}"
    answer = ask(closed, f"{question}:5432")
    assert any("shop/migrate does not run" in note for note in answer["notes"]) == ("migrate" in question)
    commands = answer["way_out"].split("'")[1].split(" && ")
    assert len(commands) == 2
    for command in commands:
        assert "--cidr" not in command
        closed.ok(*shlex.split(command)[1:])
    assert ask(closed, f"{question}:5432")["passes"]
    assert not ask(closed, f"{question}:22")["passes"]


def test_a_remedy_names_a_container_outside_compose_and_not_its_address(closed) -> None:
    start(closed, "visitor", "visitor", "inner")
    ask(closed, "disconnect visitor shop/api")
    assert "--group visitor'" in ask(closed, "why visitor shop/sql:5432")["way_out"]
    for command in ask(closed, "why visitor shop/sql:5432")["way_out"].split("'")[1].split(" && "):
        closed.ok(*shlex.split(command)[1:])
    assert ask(closed, "why visitor shop/sql:5432")["passes"]
    (address,) = ask(closed, "port show visitor")["addresses"]
    ask(closed, "port delete visitor")
    ask(closed, f"port create heir --network inner --address {address} --host h1")
    say_up(closed, "heir")
    assert "'shop-sql' denies" in ask(closed, "why heir shop/sql:5432")["reason"]


def renaming(plait):
    """Return a host whose files have renamed sql to postgres, and its move."""
    h1, _ = hosts({}, api={}, sql={})
    h1.world.config = config_of(api={}, postgres={})

    def move():
        read = on_store(plait, lambda store: read_cluster(h1.project(), "h1", Intent(store)))
        cluster = dataclasses.replace(read, stored=h1.world.stored, runs_on={})
        h1.move("api", "postgres", cluster=cluster, removes_orphans=True)

    return h1, move


def rename(plait, choice: int) -> None:
    """The move must be refused, and pass after one of the commands that it prints."""
    h1, move = renaming(plait)
    with pytest.raises(Invalid, match="'sql' leaves the files") as refusal:
        move()
    for command in re.findall("run '(.*?)'", str(refusal.value))[choice].split(" && "):
        answer = plait(*shlex.split(command)[1:])
        assert answer.code == 0, (command, answer.err)
    move()
    assert h1.running() == ["api", "postgres"]


@pytest.mark.parametrize(("choice", "group"), [(0, "shop-sql"), (1, "shop-postgres")])
def test_each_command_of_a_refused_rename_lets_the_move_pass(closed, choice, group) -> None:
    rename(closed, choice)
    assert "shop/postgres" in ask(closed, f"group show {group}")["containers"]
    assert "shop/sql" in ask(closed, "group show shop-sql")["containers"]


@pytest.mark.parametrize(
    ("command", "carried"),
    [
        ("group member add closed shop/sql", "shop/postgres"),
        ("group member add closed shop-sql-1@h1", "shop/postgres@h1"),
        ("disconnect shop/api shop/sql", "shop/postgres"),
        ("port set shop/sql --disabled", "shop/postgres"),
        ("qos set port shop-sql-1 --egress 10mbit/2mbit --dscp 8", "shop/postgres"),
    ],
)
def test_a_rename_carries_over_what_a_command_has_restricted(shop, command: str, carried: str) -> None:
    ask(shop, "group create closed")
    ask(shop, command)
    (before,) = [row["restriction"] for row in ask(shop, "restrictions") if "sql" in row["container"]]
    rename(shop, 0)
    assert (carried, before) in [(row["container"], row["restriction"]) for row in ask(shop, "restrictions")]


def test_a_service_that_was_only_connected_leaves_without_a_refusal(shop) -> None:
    ask(shop, "connect shop/api shop/sql")
    h1, move = renaming(shop)
    move()
    assert h1.running() == ["api", "postgres"]


def test_a_new_service_that_was_only_connected_is_refused_as_one_without_restrictions(closed) -> None:
    start(closed, "shop-postgres-1", "shop/postgres", "inner")
    ask(closed, "connect shop/api shop/postgres")
    rename(closed, 0)


@pytest.mark.parametrize("peer", ["cli", "cli2"])
def test_the_commands_of_one_refusal_carry_over_the_restrictions_of_several_renames(shop, peer: str) -> None:
    names = "dis", "dwn", "egr", "fil", "grp"
    for name in ("cli", *names):
        start(shop, f"shop-{name}-1", f"shop/{name}", "inner")
    ask(shop, "disconnect shop/dis shop/cli")
    ask(shop, "port set shop/dwn --disabled")
    ask(shop, "group create quiet --egress deny")
    ask(shop, "group member add quiet shop/egr")
    ask(shop, "group create closed --isolated --container shop/fil --container shop/grp")
    h1, _ = hosts({}, **{name: {} for name in ("cli", *names)})
    renamed = {name: {} for name in (peer, *(f"{name}2" for name in names))}
    h1.world.config = config_of(**renamed)

    def move():
        read = on_store(shop, lambda store: read_cluster(h1.project(), "h1", Intent(store)))
        cluster = dataclasses.replace(read, stored=h1.world.stored, runs_on={})
        h1.move(*renamed, cluster=cluster, removes_orphans=True)

    with pytest.raises(
        Invalid, match=r"'dis', 'dwn', 'egr', 'fil', 'grp' leave .*'grp2' .* guess"
    ) as refusal:
        move()
    for command in " && ".join(re.findall("run '(.*?)'", str(refusal.value))).split(" && "):
        shop.ok(*shlex.split(command)[1:])
    move()
    listed = {(row["container"], row["restriction"]) for row in ask(shop, "restrictions")}
    assert {row for row in listed if row[0] in {f"shop/{name}2" for name in names}} == {
        *(("shop/dis2", f"disconnected from shop/{name}") for name in ("cli", peer)),
        ("shop/dwn2", "disabled"),
        ("shop/egr2", "in group quiet"),
    }
    assert ask(shop, "group show closed")["containers"] == ["shop/fil", "shop/fil2", "shop/grp", "shop/grp2"]


@pytest.mark.ci
def test_a_remedy_does_not_reuse_the_name_of_a_group_that_the_service_has_left(closed) -> None:
    ask(closed, "group set shop-sql --no-containers")
    commands = ask(closed, "why shop/api shop/sql:5432")["way_out"].split("'")[1].split(" && ")
    for command in commands:
        closed.ok(*shlex.split(command)[1:])
    assert ask(closed, "why shop/api shop/sql:5432")["passes"]
    assert not ask(closed, "group show shop-sql")["containers"]


@pytest.mark.ci
def test_a_service_that_does_not_run_is_judged_towards_the_outside(closed) -> None:
    assert ask(closed, "why shop/migrate pay.example.net:443")["passes"]
    ask(closed, "group create jobs --isolated --egress deny --container shop/migrate --container shop/cron")
    for service in ("migrate", "cron"):
        assert "'jobs' restricts DNS" in ask(closed, f"why shop/{service} pay.example.net:443")["reason"]
    assert "for all members of jobs" in ask(closed, "why shop/cron shop/sql:1")["way_out"]
    assert "there is no container 'shop/typo'" in closed("why", "shop/typo", "shop/sql").err


def test_services_without_a_common_network_are_not_told_to_open_an_internal_one(closed) -> None:
    answer = ask(closed, "why shop/web shop/sql:5432")
    assert (
        answer["reason"] == "they share no network: add inner to 'networks:' of shop/web in its Compose file"
    )
    assert answer["way_out"] is None


def drop_of(sender: str, number: int, last: float, network: str = "n") -> Drop:
    source, destination = DropEnd(sender, network, "10.9.0.77"), DropEnd("shop/sql", network, "10.9.0.78")
    return Drop(
        project="default", source=source, destination=destination, protocol="tcp", number=number, last=last
    )


@pytest.mark.ci
def test_drops_show_until_their_suggested_rules_are_applied(closed, tmp_path) -> None:
    network, now = ask(closed, "network show inner")["id"], time.time()
    ask(closed, "rule add shop-sql --protocol tcp --port 9 --cidr 10.9.0.0/24")
    before = ask(closed, "status")
    ages = (
        ("shop/migrate", 5432, 0),
        ("shop/api", 5432, 1),
        ("shop/migrate", 9, 2),
        ("shop/api", 22, RECENT_S),
    )
    drops = tuple(drop_of(sender, number, now - age_s, network) for sender, number, age_s in ages)
    closed.put(Put(REPORT.key("h1"), encode(HostDrops(host="h1", drops=drops))))
    status = ask(closed, "status")
    assert status["problems"] == before["problems"]
    assert [notice.split(": ")[3] for notice in status["notices"]] == [
        "shop/migrate -> shop/sql tcp 5432",
        "shop/api -> shop/sql tcp 5432",
    ]
    assert status["notices"][0] in closed("status").out
    (file := tmp_path / "more.yaml").write_text(closed("suggest", "--drops", "--compose=shop").out)
    assert "shop/web" not in file.read_text()
    closed.ok("apply", "-f", str(file))
    file.write_text(closed("suggest", "--drops").out)  # The next file lacks these rules.
    closed.ok("apply", "-f", str(file))
    assert ask(closed, "status")["notices"] == []
    for question in (
        "migrate shop/sql:5432",
        "api shop/sql:5432",
        "migrate shop/sql:9",
        "migrate a.example:1",
    ):
        assert ask(closed, f"why shop/{question}")["passes"]
    for question in ("api shop/sql:22", "api a.example:1", "sql shop/migrate:1"):
        assert not ask(closed, f"why shop/{question}")["passes"]
    assert "groups: {}" in closed("suggest", "--drops").out


@pytest.mark.ci
def test_the_drops_of_an_application_are_no_notices_after_its_end(closed) -> None:
    drop = drop_of("shop/api", 22, time.time(), ask(closed, "network show inner")["id"])
    closed.put(Put(REPORT.key("h1"), encode(HostDrops(host="h1", drops=(drop,)))))
    for port in ask(closed, "port list"):
        if "shop-" in port["name"]:
            on_store(closed, lambda store, id=port["id"]: Intent(store).ports.delete(id))
    assert "suggest --drops" in closed("status").out
    assert closed("application", "end", "shop").code == 0
    assert "suggest --drops" not in closed("status").out


@pytest.mark.ci
def test_a_drop_is_news_unless_a_deny_rule_or_an_expectation_intends_it(closed, tmp_path) -> None:
    def news(*expectations: str, options: tuple[str, ...] = ()) -> set[str]:
        if expectations or options:
            text = closed.ok("export").out + f"expect: [{', '.join(expectations)}]\n"
            (file := tmp_path / "expect.yaml").write_text(text)
            closed.ok("apply", "-f", str(file), *options)
        notices = on_store(closed, overview).coded_notices
        assert len([notice for notice in notices if notice.code == CONNECTION_DROPPED.code]) == len(drops)
        return {object_of(notice).removeprefix("shop:") for notice in notices if notice.is_news}

    network = ask(closed, "network show inner")["id"]
    attempts = ("shop/api", 22), ("shop/api", 23), ("shop/api", 5432), ("shop/web", 22)
    drops = tuple(drop_of(sender, number, time.time(), network) for sender, number in attempts)
    closed.put(Put(REPORT.key("h1"), encode(HostDrops(host="h1", drops=drops))))
    ssh, database, of_web = "api,sql:22/tcp", "api,sql:5432/tcp", "web,sql:22/tcp"
    assert news() == {ssh, "api,sql:23/tcp", database, of_web}
    ask(closed, "rule add shop-sql --protocol tcp --port 23 --deny")
    assert news() == {ssh, database, of_web}
    assert news('{from: "group:shop-api", never: ["shop/sql:22", "shop/sql:5432/udp"]}') == {database, of_web}
    assert news("{from: shop/web, never: 10.9.0.0/24}") == {database}, "another file keeps its expectations"
    before = closed.stored()
    assert (news("{from: shop/web, never: 10.9.0.0/24}"), closed.stored()) == ({database}, before)
    assert news('{from: "group:shop-api", never: "shop/sql:5000-6000"}') == {ssh}
    assert news(options=("--prune", "--yes")) == {ssh, database, of_web}
    assert keys.expected("default") not in closed.stored()


def test_a_port_scan_displaces_no_drop_of_another_service() -> None:
    job, scan = (
        drop_of("shop/migrate", 5432, 0),
        [drop_of("shop/web", number, number) for number in range(1, 99)],
    )
    assert latest([job, *scan], 100) == (*scan[::-1][:MAX_OF_SENDER], job)


def test_suggest_names_a_service_until_it_has_seen_it(closed) -> None:
    parts = []
    on_store(closed, lambda store: record(Intent(store), 0, parts.append))
    unseen = [
        note for note in Suggestion(merged(parts)).notes() if "shop/" in note and "not closed" not in note
    ]
    assert [note.split()[:3] for note in unseen] == [["not", "seen:", "shop/migrate"]]
    job = Endpoint(Member(node=Node(Kind.CONTAINER, "shop/migrate")), "inner")
    assert unseen[0] not in Suggestion(merged([replace(parts[0], endpoints=[job]), *parts])).notes()

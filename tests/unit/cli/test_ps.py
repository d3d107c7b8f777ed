"""`plait ps`, from the records of agents."""

import random
import re
import time
from contextlib import suppress
from zipfile import ZipFile

import pytest
from tests.support.listed_containers import CONTROLS, container, silent, stored, with_agent

from plait.model.cluster.grants import Confinement, NetworkGrant
from plait.model.codec import encode
from plait.model.engines.container_records import SENDS_LOGS, End, PortRange, joined_ranges
from plait.model.entities import SAFE_DEFAULTS, LiveHost, Port
from plait.model.routing.external import Publication
from plait.model.security.policy import Protocol
from plait.operations.lists import OwnFilter
from plait.operations.operation import UsageError
from plait.operations.project import container_filters
from plait.store import keys
from plait.store.api import Put

NOW = int(time.time())
HOUR_AGO = NOW - 3600
WEB = {"image": "nginx", "image_id": "abc123abc123", "started_at": HOUR_AGO, "networks": ("shop_front",)}
SHOP = (
    container(
        "shop-web-1", **WEB, created_at=1, health="healthy", published=(PortRange("tcp", 80, 1, 8080),)
    ),
    container("shop-web-1", "h2", **WEB, created_at=2, health="unhealthy", restarts=3),
    container(
        "shop-db-1",
        state="exited",
        exit_code=137,
        created_at=3,
        started_at=4,
        finished_at=NOW - 3 * 86400,
        image="postgres:16",
        volumes=("/data", "shop_rows"),
        published=(PortRange("tcp", 5432, 1, 5432),),
    ),
    container("wiki-app-1", project="", created_at=4, exposed=(PortRange("udp", 50, 10),)),
    container("task", "h2", service="api", state="created", created_at=5),
)


@pytest.fixture
def shop(plait):
    plait.put(*with_agent("h1"), *with_agent("h2"), *stored(*SHOP))
    return plait


def listed(plait, *options):
    return [f"{row['name']}@{row['host']}" for row in plait("ps", "-o", "json", *options).json]


def cells(answer):
    head, *lines = (re.split("  +", line) for line in answer.out.splitlines())
    return [dict(zip(head, line, strict=True)) for line in lines]


def test_the_table_has_stopped_containers_and_those_outside_of_plaits_networks(shop):
    shown = ("HOST", "NAME", "SERVICE", "STATE", "RESTARTS", "IMAGE", "PORTS")
    rows = cells(shop.ok("ps", "-a"))
    assert [[row[head] for head in shown] for row in rows] == [
        ["h2", "shop-web-1", "web", "running (unhealthy)", "3", "nginx", "-"],
        ["h1", "shop-db-1", "db", "exited (137)", "0", "postgres:16", "-"],
        ["h1", "shop-web-1", "web", "running (healthy)", "0", "nginx", "8080->80/tcp"],
        ["h1", "wiki-app-1", "app", "running", "0", "-", "-"],
        ["h2", "task", "api", "created", "0", "-", "-"],
    ]
    assert rows[1]["SINCE"] == "3 d ago"
    assert not {"DIFFERS", "AS OF"} & rows[0].keys()


@pytest.mark.parametrize(
    ("filters", "names"),
    [
        ("status=exited", "shop-db-1@h1"),
        ("status=exited status=created", "shop-db-1@h1 task@h2"),
        ("status!=running host=h2", "task@h2"),
        ("name=web health=unhealthy", "shop-web-1@h2"),
        ("name=^/?", None),
        ("name=^w.*1$|as", "wiki-app-1@h1 task@h2"),
        ("name=^app", ""),
        ("health=none application=shop", "shop-db-1@h1"),
        ("exited=137", "shop-db-1@h1"),
        ("exited=0", ""),
        ("ancestor=docker.io/library/nginx:latest", "shop-web-1@h2 shop-web-1@h1"),
        ("ancestor=sha256:abc123 host=h1", "shop-web-1@h1"),
        ("ancestor=postgres", ""),
        ("before=shop-web-1@h2", "shop-web-1@h1"),
        ("since=wiki-app-1", "task@h2"),
        ("since=shop-web-1", None),
        (f"id={SHOP[2].id[:5]}", "shop-db-1@h1"),
        ("volume=shop_rows", "shop-db-1@h1"),
        ("network=shop_front restarts=3", "shop-web-1@h2"),
        ("publish=8000-9000", "shop-web-1@h1"),
        ("publish=5432", ""),
        ("expose=59/udp publish=8080", "shop-web-1@h1 wiki-app-1@h1"),
        ("expose=60/udp expose=59", ""),
        ("is-task=true", "task@h2"),
        ("label=com.docker.compose.project=shop label=com.docker.compose.service=db", "shop-db-1@h1"),
        ("label=com.docker.compose.service host=h2", "shop-web-1@h2"),
        ("label=traefik.enable", None),
        ("status=up", None),
        ("exited=one", None),
        ("publish=90-80", None),
        ("colour=red", None),
    ],
)
def test_filters_select_as_dockers_do(shop, refused, filters, names):
    options = [f"--filter={text}" for text in filters.split()]
    if names is None:
        refused("ps", *options, code=2, says=filters.partition("=")[0])
    else:
        assert listed(shop, *options) == names.split()


def test_any_value_of_a_filter_selects_or_is_refused():
    chance, alphabet = random.Random(0), "^$.*|\\[]()/-=:@ 019٣awtcp\0"
    for _ in range(3000):
        value = "".join(chance.choices(alphabet, k=chance.randrange(7)))
        with suppress(UsageError):
            own = OwnFilter(chance.choice(container_filters.NAMES), False, value)
            assert set(container_filters.selected(SHOP, [own])) <= set(SHOP)


def test_a_name_matches_as_its_regular_expression_does():
    chance = random.Random(0)
    for _ in range(500):
        inner = "".join(chance.choices(["s", "w", "b", "-", "1", ".", ".*", r"\."], k=chance.randrange(4)))
        pattern = chance.choice(("", "^")) + inner + chance.choice(("", "$", "|as"))
        expected = [record for record in SHOP if re.search(pattern, record.name)]
        assert container_filters.selected(SHOP, [OwnFilter("name", False, pattern)]) == expected, pattern


def test_replicas_that_differ_are_numbered_also_if_a_filter_hides_the_others(plait):
    old, new = {"image_id": "1", "configuration": "aa"}, {"image_id": "2", "configuration": "bb"}
    plait.put(
        *with_agent("h1"),
        *with_agent("h2"),
        *stored(
            container("shop-app-1", **old, created_at=2),
            container("shop-app-2", **old | {"configuration": "bb"}, created_at=3),
            container("shop-app-1", "h2", **new, created_at=1),
            container("shop-db-1", **old),
            container("shop-db-2", **new, state="exited"),
            container("shop-db-3", **new, is_one_off=True),
            container("shop-db-4", **new, project="other"),
            container("wiki-app-1", **old, project=""),
            container("wiki-app-1", "h2", **new, project=""),
        ),
    )
    rows = plait.ok("ps", "-A", "-o", "json").json
    assert {(row["name"], row["host"]): row["differs"] for row in rows if row["differs"]} == {
        ("shop-app-1", "h2"): {"image": 1, "configuration": 1},
        ("shop-app-1", "h1"): {"image": 2, "configuration": 2},
        ("shop-app-2", "h1"): {"image": 2, "configuration": 1},
    }
    assert cells(plait.ok("ps", "-f", "name=app-2"))[0]["DIFFERS"] == "image 2, configuration 1"


def test_failing_rows_come_first_with_their_last_end_also_while_they_run(plait):
    killed = container("z", last_end=End(NOW - 7200, 137, is_out_of_memory=True), is_failing=True)
    others = (
        container("a"),
        container("b", last_end=End(NOW - 7200, 139)),
        container("c", last_end=End(NOW - 7200)),
    )
    plait.put(*with_agent("h1"), *stored(killed, *others))
    assert [(row["NAME"], row["STATE"], row["LAST END"]) for row in cells(plait.ok("ps"))] == [
        ("z", "running (failing)", "out of memory, 2 h ago"),
        ("a", "running", "-"),
        ("b", "running", "exit code 139, SIGSEGV, 2 h ago"),
        ("c", "running", "exit code unknown, 2 h ago"),
    ]
    (row,) = plait.ok("ps", "-o", "json", "-f", "is_failing=true").json
    facts = {"reason": "out of memory", "exit_code": 137, "signal": "SIGKILL", "is_out_of_memory": True}
    assert row["last_end"] == {"at": time.strftime("%FT%TZ", time.gmtime(NOW - 7200)), **facts}


def test_rows_of_a_silent_host_or_docker_say_how_old_they_are(plait):
    records = container("a"), container("b", "h2"), container("c", "h3"), container("d", "h4", unseen_since=1)
    plait.put(*with_agent("h1"), *silent("h2", NOW - 3 * 3600), *silent("h3", None), *with_agent("h4"))
    plait.put(*stored(*records))
    answer = plait("ps")
    assert [row["AS OF"] for row in cells(answer)] == ["-", "3 h ago", "unknown", f"{NOW // 86400} d ago"]
    assert "(h2, h3) may be outdated, because no agent" in answer.err
    assert "(h4) may be outdated, because no Docker" in answer.err
    assert [row["is_current"] for row in plait("ps", "-o", "json").json] == [True, False, False, False]


def test_a_deleted_host_leaves_no_records(plait):
    plait.put(*silent("h1", NOW), *silent("h10", NOW), *stored(container("a"), kept := container("a", "h10")))
    assert plait("host", "delete", "h1").code == 0
    left = [key for key in plait.stored() if key.startswith(keys.CONTAINER_RECORDS)]
    assert left == [keys.container("h10", kept.id)]


def test_a_host_speaks_only_of_itself_and_a_confined_one_only_in_its_projects(plait):
    confinement = Confinement(host="h2", networks={"n": NetworkGrant(project="shop")})
    claimed = container("claimed", "h1", project="shop")
    plait.put(
        *with_agent("h1"),
        *with_agent("h2"),
        *with_agent("h3"),
        Put(keys.confined("h2"), encode(confinement)),
        *stored(container("own", "h2", project="shop"), container("foreign", "h2", project="bank")),
        *(Put(keys.container(host, claimed.id), encode(claimed)) for host in ("h2", "h3")),
        Put(keys.container("h3", "broken"), b"\xff"),
    )
    rows = plait.ok("ps", "-A", "-o", "json").json
    assert {row["name"]: row["project"] for row in rows} == {"own": "shop", "foreign": ""}


def test_another_project_is_listed_only_on_request(shop):
    shop.put(*stored(container("vault", project="bank")))
    assert "vault@h1" not in listed(shop)
    assert listed(shop, "--project", "bank") == ["vault@h1"]
    assert len(listed(shop, "-A")) == len(SHOP) + 1


def test_control_characters_stay_text(plait):
    plait.put(
        *with_agent("h1"), *stored(container(CONTROLS, image=CONTROLS, service=CONTROLS, state=CONTROLS))
    )
    for form in ("table", "wide", "json", "yaml", "name"):
        out = plait.ok("ps", "-o", form).out
        assert out.replace("\n", "").isprintable()
    assert plait.ok("ps").out.count(r"a\x1b[2J\x1b]0;title\x07\u202e\nb") == 4


def test_ports_that_plait_has_chosen_or_a_label_publishes_are_shown(plait):
    def publication(number, target, **fields):
        fields |= {"id": f"p{number}", "name": f"p{number}", "network": "n", "protocol": Protocol.TCP}
        record = Publication(**fields, number=number, target_port=target, port="own", port_network="n")
        return Put(keys.publication(record.id), encode(record))

    published = PortRange("tcp", 80), PortRange("udp", 53, 2, 5353, "::1")
    plait.put(*with_agent("h1"), *stored(container("a", published=published, ports=("own",))))
    plait.put(publication(32768, 80), publication(8443, 443, listen=("127.0.0.1",), host="h1"))
    assert plait.ok("ps", "-o", "json").json[0]["ports"] == [
        *("32768->80/tcp", "127.0.0.1:8443->443/tcp", "[::1]:5353-5354->53-54/udp")
    ]


@pytest.mark.parametrize(("foreign", "shown"), [((), []), (("docker_gwbridge",), ["8093->80/tcp"])])
def test_a_port_that_neither_plait_nor_docker_publishes_is_left_out(plait, foreign, shown):
    port = Port(id="own", name="a", network="n", mac="02:00:00:00:00:01", host="h1", foreign_networks=foreign)
    record = container("a", published=(PortRange("tcp", 80, 1, 8093),), ports=(port.id,))
    plait.put(*with_agent("h1"), *stored(record), Put(keys.bound("h1", port.id), encode(port)))
    assert plait.ok("ps", "-o", "json").json[0]["ports"] == shown


def test_an_application_given_as_the_project_gets_the_command_that_lists_it(shop):
    refused = shop("ps", "-p", "shop")
    _, *words = re.findall("'(plait [^']+)'", refused.err)[-1].split()
    assert (refused.code, len(listed(shop, *words[1:]))) == (1, 3)
    assert "plait project list" in shop("ps", "-p", "typo").err
    shop.ok("-p", "shop", "network", "create", "web")
    assert shop("ps", "-p", "shop").code == 0


def test_a_range_of_ports_is_one_entry():
    ports = [PortRange("tcp", number, 1, 1000 + number) for number in (*range(7000, 8000), 9000)]
    assert joined_ranges(ports * 2) == (PortRange("tcp", 7000, 1000, 8000), PortRange("tcp", 9000, 1, 10000))


def test_no_dump_export_or_bundle_has_a_record(shop, tmp_path):
    assert shop("store", "dump", str(tmp_path / "dump")).code == 0
    assert shop("bundle", str(tmp_path / "case.zip")).code == 0
    with ZipFile(tmp_path / "case.zip") as archive:
        bundle = b"".join(map(archive.read, archive.namelist()))
    assert "a bundle has no containers" in shop("--store", f"bundle:{tmp_path}/case.zip", "ps").err
    for content in ((tmp_path / "dump").read_bytes(), bundle, shop.ok("export").out.encode()):
        assert b"postgres:16" not in content
    assert shop.audit() == []


def problems(plait) -> dict[str, str]:
    rows = plait("problem", "list", "-o", "json").json
    return {row["object"]: row["text"] for row in rows if row["code"] == "container-failing"}


def upgraded(host: str, *abilities: str) -> Put:
    live = LiveHost(name=host, vtep="192.0.2.1", abilities=(SAFE_DEFAULTS, *abilities))
    return Put(keys.host(host), encode(live))


def test_a_failing_container_of_no_service_is_a_problem_once_all_hosts_are_upgraded(plait):
    failing = {"is_failing": True, "last_end": End(60, 9)}
    run = {"state": "exited", "is_one_off": True, **failing}
    records = (
        container("mailer", "h2", **failing),
        container("shop-dump-2", "h2", **run, finished_at=2),
        container("shop-dump-1", "h2", **run, finished_at=1),
        container("shop-api-1", "h2", **failing),
        container("outdated", "h2", **failing, unseen_since=1),
        container("well", "h2", last_end=End(60, 9)),
    )
    plait.put(*with_agent("h1"), *with_agent("h2"), *stored(*records))
    plait.put(upgraded("h2", SENDS_LOGS))
    assert problems(plait) == {}
    plait.put(upgraded("h1"))
    assert problems(plait) == {
        "mailer:h2": "container mailer: it keeps restarting on h2 (exit code 9, at 1970-01-01T00:01:00Z): "
        "see 'plait logs mailer@h2', or 'docker logs mailer' there, and fix or remove it",
        "shop/dump:h2": "container shop/dump: its hook or job 'shop-dump-2' has failed on h2 "
        "(exit code 9, at 1970-01-01T00:01:00Z): "
        "see 'plait logs shop-dump-2@h2', or 'docker logs shop-dump-2' there, and fix or remove it",
    }
    plait.put(upgraded("h2"))
    step = "; for 'plait logs', set remote_logs = true in /etc/plait/plait.toml on h2 and restart its agent"
    assert problems(plait)["mailer:h2"].endswith(step)
    assert step in " ".join(plait("status").out.split())


@pytest.mark.parametrize(
    ("image", "shown"),
    [
        ("sha256:" + "0123456789abcdef" * 4, "0123456789ab"),
        ("nginx:1@sha256:" + "a" * 64, "nginx:1"),
        ("sha256:1.0", "sha256:1.0"),
    ],
)
def test_the_table_shortens_an_image_as_docker_does(plait, image, shown):
    plait.put(*with_agent("h1"), *stored(container("web", image=image)))
    assert [row["IMAGE"] for row in cells(plait.ok("ps"))] == [shown]

"""The two promises: this version reads all that any release wrote, and keeps the last one's names and inputs.

Each folder here is a release, recorded by `record.py`. Never edit one to make a test pass: see `breaks.py`.
"""

import gzip
import json
import os
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
from tests.releases import rest
from tests.releases.answers import READING, answer_of, changes, fields_of, without_chance
from tests.releases.inputs import write_files
from tests.releases.readings import reading, unpacked
from tests.releases.replay import LAST_RELEASE, check
from tests.releases.running import restore_store
from tests.releases.surface import signature_types, surface
from tests.unit.cli.conftest import Cli

from plait import intent
from plait.agent.engine import Engine
from plait.agent.options import config, last_valid
from plait.agent.state_cache import from_disk
from plait.agent.state_cache_journal import DiskView
from plait.api.resources import RESOURCES
from plait.apps.floating_relay import is_first_relay, relay_flows, relayed_floating_ip, relaying_routers
from plait.compile import compile_all
from plait.model import codec
from plait.model.compose.applications import Application
from plait.model.compose.service_data import ServiceData
from plait.model.engines.container_records import ContainerRecord, PortRange
from plait.model.entities import LiveHost, Port
from plait.model.routing.external import FloatingAddress
from plait.model.routing.uplinks import is_answering
from plait.model.security.expected_drops import ExpectedDrops
from plait.model.view.lens import Lens
from plait.model.view.records import Change, Uplinks
from plait.store import keys
from plait.store.api import Delete, Put

RELEASES = sorted(each.parent for each in Path(__file__).parent.glob("*/store.db.gz"))

NEED_AN_AGENT = ("flows", "trace", "observe", "events", "gossip", "bgp", "cluster status", "host keys")
NEED_AN_AGENT += ("suggest", "traffic")
OF_NEWER_KINDS = (
    "device show",
    "device config",
    "http show",
    "network foreign",
    "application",
    "problem history",
    "ps",
)
"""No release has objects for these commands in `store.db.gz`."""


@pytest.fixture(params=RELEASES, ids=lambda each: each.name)
def release(request: pytest.FixtureRequest) -> Path:
    return request.param


def releases_with(file: str) -> pytest.MarkDecorator:
    found = [each for each in RELEASES if (each / file).exists()]
    assert found
    return pytest.mark.parametrize("release", found, ids=lambda each: each.name)


def releases_named(*commits: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("release", [Path(__file__).parent / name for name in commits], ids=commits)


last_release = releases_named(LAST_RELEASE.name)


def lines_of(file: Path) -> list[Any]:
    return [json.loads(line) for line in file.read_text().splitlines()]


def changed_answers(plait: Cli, answers: Mapping[str, Any]) -> Iterator[str]:
    for line, was in answers.items():
        yield from changes(was, plait.ok(*line.split(), "-o", "json").json, f"{line}: ")


def changed_readings(name: str, release: Path) -> list[str]:
    was = json.loads((release / "readings.json").read_text())[name]
    assert was
    return list(changes(was, reading(name, release), ""))


@pytest.fixture
def plait(
    release: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Cli:
    """This version's command on a copy of the release's store."""
    cli = Cli(tmp_path / "plait.db", capsys)
    cli.file.write_bytes(gzip.decompress((release / "store.db.gz").read_bytes()))
    (tmp_path / "plait.toml").touch()
    monkeypatch.setenv("PLAIT_STORE", cli.url)
    monkeypatch.setenv("PLAIT_CONFIG", str(tmp_path / "plait.toml"))
    monkeypatch.setenv("PLAIT_SOCKET", str(tmp_path / "no-agent.sock"))
    return cli


def test_every_command_flag_route_option_label_fault_code_and_python_name_is_there() -> None:
    offered = set((LAST_RELEASE / "surface.txt").read_text().splitlines())
    check("surface", sorted(offered - set(surface())))


def test_plait_intent_exports_every_type_of_its_signatures() -> None:
    exported = {getattr(intent, name) for name in intent.__all__}
    assert signature_types() - exported == set(), "add them to intent/__init__.py"


@last_release
def test_its_command_lines_and_manifests_give_the_same_answers(
    release: Path, plait: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_files(json.loads((release / "files.json").read_text()), tmp_path)
    monkeypatch.chdir(tmp_path)
    faults: list[str] = []
    for line, was in lines_of(release / "commands.jsonl"):
        now = plait(*line.split())
        faults += [f"{line}: {now.err}"] if now.code else changes(was, answer_of(line, now.out), f"{line}: ")
    check("commands", faults)
    assert plait.audit() == []


@last_release
@pytest.mark.usefixtures("plait")
def test_its_requests_get_the_same_answers(release: Path) -> None:
    faults: list[str] = []
    with rest.serving(os.environ) as send:
        for request, *was in lines_of(release / "requests.jsonl"):
            method, path, body = request
            name = f"{method} {path} {json.dumps(body)}: "
            faults += changes(was, without_chance(list(send(*request))), name)
    check("requests", faults)


@releases_with("export.yaml")
def test_its_dump_and_its_export_restore_the_same_project(release: Path, plait: Cli, tmp_path: Path) -> None:
    loaded, applied = (f"--store=sqlite://{tmp_path}/{name}.db" for name in ("loaded", "applied"))
    (tmp_path / "dump").write_bytes(gzip.decompress((release / "dump.gz").read_bytes()))
    export = (release / "export.yaml").read_text()
    if release.name == "0c95a5a4":  # It exported rules for everything bare, so they need the upgrade step.
        export = export.replace("- {}", "- protocol: any")
        for name in ("world", "all"):
            export = export.replace(f"- name: {name}\n", f"- {{name: {name}, protocol: any}}\n")
    (tmp_path / "export.yaml").write_text(export)
    for line in (
        f"store load {tmp_path}/dump {loaded}",
        f"audit {loaded}",
        f"diff --prune -f {tmp_path}/export.yaml {loaded}",
        *(f"host create {host} {applied}" for host in ("h1", "h2")),
        f"apply -f {tmp_path}/export.yaml {applied}",
    ):
        answer = plait(*line.split())
        assert answer.code == 0, (line, answer.out, answer.err)
    assert plait.ok("export", applied).out == plait.ok("export", loaded).out


@releases_with("traffic.json")
def test_its_traffic_recording_gives_rules_and_judges_files(
    release: Path, plait: Cli, tmp_path: Path
) -> None:
    traffic = f"--traffic={release}/traffic.json"
    assert "5432" in plait("suggest", traffic).out
    (tmp_path / "closed.yaml").write_text("groups: {servers: {rules: []}}")
    answer = plait("diff", "--prune-lists", f"--file={tmp_path}/closed.yaml", traffic, "-o", "json")
    assert (answer.code, len(answer.json["cut"])) == (4, 1)


def test_reading_commands_answer_with_every_field_and_object_that_they_had(release: Path, plait: Cli) -> None:
    missing: list[str] = []
    for line, was in json.loads((release / "answers.json").read_text()).items():
        answer = plait(*line.split(), "-o", "json")
        assert answer.code == was["code"], (line, answer.out, answer.err)
        missing += (f"{line}: {field}" for field in {*was["fields"].split()} - {*fields_of(answer.json)})
        as_text = plait(*line.split())
        assert as_text.code == was["code"], (line, as_text.err)
    check("answers", sorted(missing), release)


def test_reading_commands_that_the_release_lacked_read_its_store(release: Path, plait: Cli) -> None:
    had = json.loads((release / "answers.json").read_text())
    for line in READING:
        if line not in had and (" show " not in line):
            plait.ok(*line.split(), "-o", "json")


def test_audit_finds_no_fault_in_the_store(plait: Cli) -> None:
    assert plait.ok("audit", "-o", "json").json == []


def test_audit_finds_a_copy_that_differs_from_its_record(plait: Cli) -> None:
    key, item = next(each for each in plait.stored().items() if each[0].startswith(keys.BOUND))
    plait.put(Put(key, json.dumps(json.loads(item.value) | {"mac": "02:00:00:00:00:99"}).encode()))
    (fault,) = plait.audit()
    assert fault.startswith(f"{key} is ")


def test_an_export_of_the_store_differs_in_nothing_from_it(plait: Cli, tmp_path: Path) -> None:
    (tmp_path / "project.yaml").write_text(plait.ok("export").out)
    answer = plait("diff", "-f", str(tmp_path / "project.yaml"))
    assert answer.code == 0, answer.out + answer.err


def test_its_port_has_an_interface_for_libvirt(plait: Cli) -> None:
    mac = plait.ok("port", "show", "web-1", "-o", "json").json["mac"]
    assert f"<mac address='{mac}'/>" in plait.ok("port", "libvirt", "web-1").out


def test_a_dump_of_the_store_loads_without_a_fault(plait: Cli, tmp_path: Path) -> None:
    other = f"--store=sqlite://{tmp_path}/other.db"
    assert plait("store", "dump", str(tmp_path / "dump")).code == 0
    assert plait("store", "load", str(tmp_path / "dump"), other).code == 0
    assert plait.ok("audit", "-o", "json", other).json == []
    assert len(plait.ok("port", "list", "-o", "json", other).json) == 7


def test_the_store_has_no_fault_after_this_version_changed_it(plait: Cli) -> None:
    for line in (
        "router set edge --title Edge",
        "router unset-gateway branch",
        "port set web-1 --title Web",
        "port delete db-1",
        "rule remove servers ssh",
        "service delete shop",
    ):
        assert plait(*line.split()).code == 0, line
    assert plait.audit() == []


@releases_with("readings.json")
@pytest.mark.parametrize("name", ["replica", "standby_copy", "join_tokens", "moved_folder"])
def test_its_files_and_tokens_are_read_as_it_read_them(release: Path, name: str) -> None:
    assert changed_readings(name, release) == []


@releases_with("readings.json")
def test_its_containers_labels_and_networks_options_are_read_as_it_read_them(release: Path) -> None:
    check("labels", changed_readings("container_labels", release), release)
    check("options", changed_readings("network_options", release), release)


def test_its_example_of_a_plugin_yields_the_same_rules() -> None:
    check("plugin", changed_readings("plugin", LAST_RELEASE))


@releases_with("cluster/standby.gz")
def test_its_standby_copy_loads_as_a_dump(release: Path, plait: Cli, tmp_path: Path) -> None:
    other = f"--store=sqlite://{tmp_path}/other.db"
    assert plait("store", "load", str(unpacked(release / "cluster/standby.gz", tmp_path)), other).code == 0
    assert plait.ok("network", "list", "-q", other).out == "web\n"
    assert plait.ok("audit", "-o", "json", other).json == []


@releases_with("host/store.json.gz")
def test_its_store_with_containers_has_no_fault(release: Path, plait: Cli) -> None:
    plait.file.unlink()
    restore_store(release, plait)
    assert plait.audit() == []
    assert plait.ok("http", "list", "-q").out == "shop.example.com\n"
    assert plait.ok("why", "shop/api", "shop/db", "--port=80", "-o", "json").json["passes"]
    assert not plait("why", "shop/api", "shop/db", "--port=22", "-o", "json").json["passes"]


@releases_with("host/answers.json")
def test_its_records_of_running_hosts_give_the_same_answers(release: Path, plait: Cli) -> None:
    plait.file.unlink()
    restore_store(release, plait)
    answers = json.loads((release / "host/answers.json").read_text())
    check("host answers", changed_answers(plait, answers), release)


@releases_named("edbaf66a", "65159631", "1aa4a6bc")
def test_its_accepted_problem_stays_accepted(release: Path, plait: Cli) -> None:
    plait.file.unlink()
    restore_store(release, plait)
    rows = plait.ok("problem", "list", "-o", "json").json
    assert [(row["code"], row["object"]) for row in rows if row["reason"] == "spare"] == [("host-dead", "h2")]


@releases_with("host/maintenance.json")
def test_its_maintenance_covers_the_problems_of_its_host_until_it_ends(
    release: Path, plait: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    plait.file.unlink()
    restore_store(release, plait)
    recorded = json.loads((release / "host/maintenance.json").read_text())

    def states(line: str) -> list[str]:
        rows = plait.ok(*line.split(), "-o", "json").json
        return [row["state"] for row in rows if row["object"] in ("h1", "host:h1")]

    monkeypatch.setattr(time, "time", lambda: recorded["at"])
    assert (states("maintenance list"), states("problem list")) == (["active"], ["accepted"])
    # A problem's text is for people, so a later version may reword it.
    answers = {
        line: [{field: value for field, value in row.items() if field != "text"} for row in rows]
        for line, rows in recorded["answers"].items()
    }
    check("maintenance answers", changed_answers(plait, answers), release)
    monkeypatch.setattr(time, "time", lambda: recorded["at"] + 2 * 3600)
    assert (states("maintenance list"), states("problem list")) == (["ended"], ["error"])


@releases_named("65159631")
def test_its_records_of_data_keep_their_volumes_and_sizes(release: Path, plait: Cli) -> None:
    plait.file.unlink()
    restore_store(release, plait)
    stored = (item.value for key, item in plait.stored().items() if key.startswith(keys.APPLICATIONS))
    applications = (codec.decode(Application, value) for value in stored)
    data = {application.name: ServiceData(application, "db") for application in applications}
    volumes = {name: [(mount.source, mount.path) for mount in db.mounts] for name, db in data.items()}
    assert volumes == {
        "books": [("books_rows", "/data")],
        "ledger": [("ledger_rows", "/data")],
        "shop": [("", "/data")],
    }
    (left_behind,) = data["ledger"].mounts
    assert str(left_behind.contents) == "4 bytes in 1 file, changed 2027-01-04 09:29:17 UTC"
    assert left_behind.contents.digest == "a7e5d38c"


@releases_named("1aa4a6bc")
def test_its_records_of_volumes_keep_their_holders_and_the_users_word(release: Path, plait: Cli) -> None:
    plait.file.unlink()
    restore_store(release, plait)
    stored = (item.value for key, item in plait.stored().items() if key.startswith(keys.APPLICATIONS))
    volumes = {volume.name: volume for value in stored for volume in codec.decode(Application, value).volumes}
    assert {name: [holder.host for holder in volume.current] for name, volume in volumes.items()} == {
        "db:/data": ["h1"],
        "books_rows": ["h1"],
        "ledger_rows": ["h2"],
        "wiki_pages": ["h1", "h2"],
        "./app.conf": ["h1", "h2"],
        "./static": ["h1", "h2"],
        "wiki_logs": [],
    }
    assert [holder.host for holder in volumes["books_rows"].holders if holder.is_outdated] == ["h2"]
    assert [name for name, volume in volumes.items() if volume.is_no_data] == ["wiki_logs"]
    assert volumes["wiki_pages"].accepted == ("app@h1", "app@h2")
    left_behind = volumes["ledger_rows"].holders[0].contents
    assert (left_behind.files, left_behind.size_bytes, left_behind.digest) == (1, 4, "a7e5d38c")


@releases_named("1aa4a6bc")
def test_its_records_of_containers_keep_their_services_ports_and_mounts(release: Path, plait: Cli) -> None:
    plait.file.unlink()
    restore_store(release, plait)
    stored = (item.value for key, item in plait.stored().items() if key.startswith(keys.CONTAINER_RECORDS))
    records = (codec.decode(ContainerRecord, value) for value in stored)
    containers = {f"{record.name}@{record.host}": record for record in records}
    assert len(containers) == 12
    assert sorted(plait.ok("ps", "-q").out.split()) == sorted(containers)
    web, wiki = containers["shop-web-1@h1"], containers["wiki-app-1@h2"]
    assert (web.application, web.service, web.published) == ("shop", "web", (PortRange("tcp", 80, 1, 8080),))
    assert {"wiki_pages", "/data"} <= {*wiki.volumes}


@releases_named("1aa4a6bc")
def test_its_expected_drop_stays_expected(release: Path, plait: Cli) -> None:
    plait.file.unlink()
    restore_store(release, plait)
    (drop,) = codec.decode(ExpectedDrops, plait.stored()[keys.expected("default")].value).drops
    assert (drop.source.name, drop.destination.name, drop.ports) == ("shop/api", "shop/db", (22, 22))


@releases_with("cluster/options.json")
def test_its_options_and_their_last_valid_copy_turn_the_kernels_fast_path_on(
    release: Path, tmp_path: Path
) -> None:
    files = json.loads((release / "cluster/options.json").read_text())
    # The copy has the values by the path of their file.
    write_files({name: text.replace("/etc/plait", str(tmp_path)) for name, text in files.items()}, tmp_path)
    file = tmp_path / "plait.toml"
    assert config.load(file=file, environment={}).has_kernel_fast_path
    file.write_text("misspelt = true")
    loaded = last_valid.load_or_last_valid({}, file=file, environment={"STATE_DIRECTORY": str(tmp_path)})
    assert "misspelt" in str(loaded.refusal)
    assert loaded.config.has_kernel_fast_path


@releases_with("relay/store.json.gz")
def test_its_relayed_floating_ip_is_served_while_the_gateway_host_lives(release: Path, plait: Cli) -> None:
    plait.file.unlink()
    restore_store(release, plait, part="relay")

    def floating_faults() -> list[str]:
        problems = plait("status", "-o", "json").json["problems"]
        return [problem["code"] for problem in problems if problem["kind"] == "floating"]

    assert plait.audit() == []
    answers = json.loads((release / "relay/answers.json").read_text())
    check("relay answers", changed_answers(plait, answers), release)
    assert floating_faults() == []
    plait.put(Delete(keys.host("h1")))
    assert floating_faults() == ["floating-unserved"]


@releases_with("relay/h1.gz")
def test_the_state_cache_of_its_gateway_host_compiles_to_a_relay(release: Path, tmp_path: Path) -> None:
    engine = _restored_engine(release / "relay/h1.gz", tmp_path, host="h1")
    # An agent reads its uplink ports from the switch, not from the cache.
    engine.change([Change(Uplinks, "", Uplinks(ofports=(("out", 9),), physicals=("out",)))])
    lens, (floating,) = Lens(engine.view), engine.view.all(FloatingAddress)
    relayed = relayed_floating_ip(lens, floating.id)
    assert relayed is not None
    assert relayed.host.name == "h2"
    assert is_first_relay(lens, relayed)
    assert is_answering(engine.view.get(LiveHost, "h1"), relayed.external)
    flows = {flow.key for flow in relay_flows(lens, floating.id)}
    assert flows
    assert flows <= set(compile_all(engine.view).flows)


@releases_with("relay/h2.gz")
def test_the_state_cache_of_its_host_without_an_uplink_selects_a_relay(release: Path, tmp_path: Path) -> None:
    view = _restored_engine(release / "relay/h2.gz", tmp_path, host="h2").view
    lens, (floating,) = Lens(view), view.all(FloatingAddress)
    routers = relaying_routers(lens, floating, lens.network(floating.network))
    assert [router.name for router in routers] == ["edge"]


@releases_with("host/view.gz")
def test_the_state_cache_of_its_host_with_containers_compiles(release: Path, tmp_path: Path) -> None:
    workloads = {port.workload for port in _compiled_ports(release / "host/view.gz", tmp_path)}
    assert workloads >= {"shop/web", "shop/api", "shop/db", "late"}


def test_the_last_view_opens_whole_and_compiles(release: Path, tmp_path: Path) -> None:
    assert {port.name for port in _compiled_ports(release / "view.gz", tmp_path)} == {"web-1", "db-1"}


def _compiled_ports(file: Path, scratch: Path) -> list[Port]:
    engine = _restored_engine(file, scratch, host="h1")
    assert len(compile_all(engine.view).flows) > 100
    return list(engine.view.all(Port))


def _restored_engine(file: Path, scratch: Path, *, host: str) -> Engine:
    disk = DiskView(unpacked(file, scratch))
    records = disk.load()
    disk.close()
    changes = list(from_disk(records))
    assert len(changes) == len(records.keys() - {"known-store/"})
    engine = Engine(host)
    engine.change(changes)
    return engine


def test_every_reading_command_of_the_api_is_tried_here() -> None:
    reading = {each.command for each in RESOURCES if each.is_safe}
    tried = (*READING, "export", "diff", "port libvirt")
    untried = {each for each in reading if not any(f"{line} ".startswith(f"{each} ") for line in tried)}
    assert {each for each in untried if not each.startswith((*NEED_AN_AGENT, *OF_NEWER_KINDS))} == set()

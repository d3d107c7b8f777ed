"""The two promises: this version reads all that a release wrote, and keeps its names and its inputs.

Each folder here is a release, recorded by `record.py`. Never edit one to make a test pass.
"""

import gzip
import json
import os
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest
from tests.releases import rest
from tests.releases.answers import READING, answer_of, changes, fields_of, without_chance
from tests.releases.inputs import write_files
from tests.releases.readings import READERS, reading, unpacked
from tests.releases.running import restore_store
from tests.releases.surface import fields_of_type, signature_types, surface
from tests.unit.cli.conftest import Cli

from plait import intent
from plait.agent.engine import Engine
from plait.agent.state_cache import from_disk
from plait.agent.state_cache_journal import DiskView
from plait.api.resources import RESOURCES
from plait.compile import compile_all
from plait.model.entities import Port
from plait.store import keys
from plait.store.api import Put

RELEASES = sorted(each.parent for each in Path(__file__).parent.glob("*/surface.txt"))

NEED_AN_AGENT = ("flows", "trace", "observe", "events", "gossip", "bgp", "cluster status", "host keys")
NEED_AN_AGENT += ("suggest", "traffic")
OF_NEWER_KINDS = (
    "device show",
    "device config",
    "http show",
    "network foreign",
    "application",
    "problem history",
)
"""No release has objects for these commands in `store.db.gz`."""


@pytest.fixture(params=RELEASES, ids=lambda each: each.name)
def release(request: pytest.FixtureRequest) -> Path:
    return request.param


def releases_with(file: str) -> pytest.MarkDecorator:
    found = [each for each in RELEASES if (each / file).exists()]
    assert found
    return pytest.mark.parametrize("release", found, ids=lambda each: each.name)


def lines_of(file: Path) -> list[Any]:
    return [json.loads(line) for line in file.read_text().splitlines()]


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


def test_every_command_flag_route_option_label_fault_code_and_python_name_is_there(release: Path) -> None:
    offered = set((release / "surface.txt").read_text().splitlines())
    assert sorted(offered - set(surface())) == []


def test_every_type_of_its_signatures_imports_with_its_fields(release: Path) -> None:
    present = signature_types()
    for module, name, *fields in map(str.split, (release / "types.txt").read_text().splitlines()):
        kind = getattr(import_module(module), name)
        assert kind in present
        assert set(fields) - {*fields_of_type(kind), *dir(kind)} == set(), name


def test_plait_intent_exports_every_type_of_its_signatures() -> None:
    exported = {getattr(intent, name) for name in intent.__all__}
    assert signature_types() - exported == set(), "add them to intent/__init__.py"


def test_its_command_lines_and_manifests_give_the_same_answers(
    release: Path, plait: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_files(json.loads((release / "files.json").read_text()), tmp_path)
    monkeypatch.chdir(tmp_path)
    faults: list[str] = []
    for line, was in lines_of(release / "commands.jsonl"):
        now = plait(*line.split())
        faults += [f"{line}: {now.err}"] if now.code else changes(was, answer_of(line, now.out), f"{line}: ")
    assert not faults, "\n".join(faults)
    assert plait.audit() == []


@releases_with("requests.jsonl")
@pytest.mark.usefixtures("plait")
def test_its_requests_get_the_same_answers(release: Path) -> None:
    faults: list[str] = []
    with rest.serving(os.environ) as send:
        for request, *was in lines_of(release / "requests.jsonl"):
            faults += changes(was, without_chance(list(send(*request))), f"{request}: ")
    assert not faults, "\n".join(faults)


@releases_with("export.yaml")
def test_its_dump_and_its_export_restore_the_same_project(release: Path, plait: Cli, tmp_path: Path) -> None:
    loaded, applied = (f"--store=sqlite://{tmp_path}/{name}.db" for name in ("loaded", "applied"))
    (tmp_path / "dump").write_bytes(gzip.decompress((release / "dump.gz").read_bytes()))
    for line in (
        f"store load {tmp_path}/dump {loaded}",
        f"audit {loaded}",
        f"diff --prune -f {release}/export.yaml {loaded}",
        *(f"host create {host} {applied}" for host in ("h1", "h2")),
        f"apply -f {release}/export.yaml {applied}",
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
    for line, was in json.loads((release / "answers.json").read_text()).items():
        answer = plait(*line.split(), "-o", "json")
        assert answer.code == was["code"], (line, answer.out, answer.err)
        assert sorted(set(was["fields"].split()) - set(fields_of(answer.json))) == [], line
        as_text = plait(*line.split())
        assert as_text.code == was["code"], (line, as_text.err)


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
@pytest.mark.parametrize("name", READERS)
def test_its_files_tokens_labels_and_plugin_are_read_as_it_read_them(release: Path, name: str) -> None:
    was = json.loads((release / "readings.json").read_text())[name]
    assert was
    assert list(changes(was, reading(name, release), name)) == []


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
    for line, was in json.loads((release / "host/answers.json").read_text()).items():
        assert list(changes(was, plait.ok(*line.split(), "-o", "json").json, line)) == []


@pytest.mark.parametrize("release", [Path(__file__).parent / "edbaf66a"], ids=lambda each: each.name)
def test_its_accepted_problem_stays_accepted(release: Path, plait: Cli) -> None:
    plait.file.unlink()
    restore_store(release, plait)
    rows = plait.ok("problem", "list", "-o", "json").json
    assert [(row["code"], row["object"]) for row in rows if row["reason"] == "spare"] == [("host-dead", "h2")]


@releases_with("host/view.gz")
def test_the_state_cache_of_its_host_with_containers_compiles(release: Path, tmp_path: Path) -> None:
    workloads = {port.workload for port in _compiled_ports(release / "host/view.gz", tmp_path)}
    assert workloads >= {"shop/web", "shop/api", "shop/db", "late"}


def test_the_last_view_opens_whole_and_compiles(release: Path, tmp_path: Path) -> None:
    assert {port.name for port in _compiled_ports(release / "view.gz", tmp_path)} == {"web-1", "db-1"}


def _compiled_ports(file: Path, scratch: Path) -> list[Port]:
    disk = DiskView(unpacked(file, scratch))
    records = disk.load()
    disk.close()
    changes = list(from_disk(records))
    assert len(changes) == len(records.keys() - {"known-store/"})
    engine = Engine("h1")
    engine.change(changes)
    assert len(compile_all(engine.view).flows) > 100
    return list(engine.view.all(Port))


def test_every_reading_command_of_the_api_is_tried_here() -> None:
    reading = {each.command for each in RESOURCES if each.is_safe}
    tried = (*READING, "export", "diff", "port libvirt")
    untried = {each for each in reading if not any(f"{line} ".startswith(f"{each} ") for line in tried)}
    assert {each for each in untried if not each.startswith((*NEED_AN_AGENT, *OF_NEWER_KINDS))} == set()

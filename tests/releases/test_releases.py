"""The two promises: this version reads all that a release wrote, and keeps every name that it offered.

Each folder here is a release, recorded by `record.py`. Never edit one to make a test pass.
"""

import gzip
import json
from pathlib import Path

import pytest
from tests.releases.answers import READING, fields_of
from tests.releases.surface import surface
from tests.unit.cli.conftest import Cli

from plait.agent.engine import Engine
from plait.agent.state_cache import from_disk
from plait.agent.state_cache_journal import DiskView
from plait.api.resources import RESOURCES
from plait.compile import compile_all
from plait.model.entities import Port
from plait.store import keys
from plait.store.api import Put

RELEASES = sorted(each.parent for each in Path(__file__).parent.glob("*/surface.txt"))
pytestmark = pytest.mark.parametrize("release", RELEASES, ids=lambda each: each.name)

NEED_AN_AGENT = ("flows", "trace", "observe", "events", "gossip", "bgp", "cluster status", "host keys")
NEED_AN_AGENT += ("suggest", "traffic")
OF_NEWER_KINDS = ("device show", "device config", "http show")
"""No release has objects for these commands yet."""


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


def test_every_command_flag_route_and_python_name_is_still_there(release: Path) -> None:
    offered = set((release / "surface.txt").read_text().splitlines())
    assert sorted(offered - set(surface())) == []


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


def test_the_last_view_opens_whole_and_compiles(release: Path, tmp_path: Path) -> None:
    (tmp_path / "view").write_bytes(gzip.decompress((release / "view.gz").read_bytes()))
    disk = DiskView(tmp_path / "view")
    records = disk.load()
    disk.close()
    changes = list(from_disk(records))
    assert len(changes) == len(records.keys() - {"known-store/"})
    engine = Engine("h1")
    engine.change(changes)
    assert {port.name for port in engine.view.all(Port)} == {"web-1", "db-1"}
    compiled = compile_all(engine.view)
    assert len(compiled.flows) > 100


@pytest.mark.usefixtures("release")
def test_every_reading_command_of_the_api_is_tried_here() -> None:
    reading = {each.command for each in RESOURCES if each.is_safe}
    tried = (*READING, "export", "diff")
    untried = {each for each in reading if not any(f"{line} ".startswith(f"{each} ") for line in tried)}
    assert {each for each in untried if not each.startswith((*NEED_AN_AGENT, *OF_NEWER_KINDS))} == set()

"""Every format has a number, its reader ignores unknown fields, and the last release can read it."""

import json
import os
import re
import subprocess
import sys
from functools import cache
from pathlib import Path

import msgspec
import pytest
from structlog.testing import capture_logs
from tests.earlier import unpack
from tests.releases.answers import changes
from tests.releases.formats import FORMATS, Format
from tests.releases.replay import LAST_RELEASE

from plait.model.messages import PlaitError

ROOT = Path(__file__).parents[2]
written = cache(Format.written)
each_format = pytest.mark.parametrize("format", FORMATS, ids=lambda each: each.name)


@each_format
def test_a_reader_ignores_unknown_fields(format: Format) -> None:
    with capture_logs() as logged:
        plain = format.reading(written(format))
    assert plain
    assert not logged
    assert format.reading(format.extended(written(format))) == plain


@each_format
def test_a_reader_answers_a_higher_number_with_upgrade(format: Format) -> None:
    """A reader that must not stop the agent logs the answer."""
    data = format.renumbered(written(format))
    with capture_logs() as logged:
        try:
            answer = format.reading(data)
        except (PlaitError, OSError) as error:
            answer = str(error)
    assert re.search(r"has (format|schema) \d+.*: upgrade", f"{answer} {logged}")


def test_the_last_release_reads_all_that_this_version_writes(tmp_path: Path) -> None:
    files = {each.name: written(each) for each in FORMATS if each.is_released}
    env = os.environ | {"PYTHONPATH": f"{unpack(LAST_RELEASE.name, tmp_path)}{os.pathsep}{ROOT}"}
    command = [sys.executable, "-m", "tests.releases.formats"]
    then = json.loads(subprocess.check_output(command, env=env, input=msgspec.json.encode(files)))
    now = {each.name: each.reading(files[each.name]) for each in FORMATS if each.is_released}
    assert then.keys() == now.keys()
    assert list(changes(then, now, "")) == []


def test_every_reader_of_a_json_file_checks_its_number_and_is_listed() -> None:
    package = ROOT / "src/plait"
    sources = {
        ".".join(path.relative_to(package).with_suffix("").parts): path.read_text()
        for path in package.rglob("*.py")
        if package / "lab" not in path.parents  # A lab does not outlive its version.
    }
    unchecked = re.compile(r"msgspec\.json\.decode\([^=]*\b(read_bytes|read_text|read_secret)\(")
    # Docker's files have no number of Plait's.
    of_engines = ["controller.docker.saved_containers", "net.docker.saved"]
    readers = [name for name, text in sources.items() if unchecked.search(text)]
    assert sorted(readers) == of_engines, "use formats.decode"
    checking = {name for name, text in sources.items() if re.search(r"\bformats\.(check|decode)", text)}
    assert checking - {each.module for each in FORMATS} == set(), "add its format to formats.py"

"""The quick tier leaves out slow tests, and only tests that are marked flaky are retried."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
HEAD = """
import pytest
from tests.support.tiers import FinalFailure, flaky, sized
"""
SIZES = """
@pytest.mark.parametrize("seed", range(sized(10)))
def test_seeded(seed): ...

@pytest.mark.slow
def test_long(): ...
"""
RETRIES = """
runs = {"marked": 0, "unmarked": 0}

@flaky("a reason")
def test_marked():
    runs["marked"] += 1
    assert runs["marked"] == 2

def test_unmarked():
    runs["unmarked"] += 1
    assert runs["unmarked"] == 2
"""
FAULT_AT_THE_END = """
faults = [FinalFailure("something was left")]

@pytest.fixture(scope="session", autouse=True)
def check():
    yield
    if faults:
        raise faults.pop()

@pytest.fixture
def untidy():
    yield
    if faults:
        raise OSError

@flaky("a reason")
def test_last({fixture}): ...
"""
SKIPS = """
@pytest.fixture
def server():
    pytest.skip("etcd not found")

def test_by_fixture(server): ...

@pytest.mark.skipif(True, reason="Compose is missing: make setup")
def test_by_mark(): ...

def test_by_call():
    pytest.skip("needs root")

def test_of_another_kernel():
    pytest.skip("this kernel has no WireGuard")

@pytest.mark.xfail
def test_known_fault():
    assert False
"""


def output_of(folder: Path, tests: str, *options: str) -> str:
    (folder / "test_some.py").write_text(HEAD + tests)
    plugins = ("-p", "tests.support.tiers", "-p", "tests.support.skips", "-p", "pytest_rerunfailures")
    command = [sys.executable, "-m", "pytest", "-rfER", *plugins, *options]
    env = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True, check=False).stdout


@pytest.mark.ci
def test_slow_tests_and_most_seeds_run_only_with_the_option(tmp_path: Path) -> None:
    assert "= 2 passed, 1 deselected" in output_of(tmp_path, SIZES)
    assert "= 11 passed" in output_of(tmp_path, SIZES, "--slow", "-p", "xdist.plugin", "-n", "1")


@pytest.mark.ci
def test_a_slow_test_runs_if_the_command_line_names_it(tmp_path: Path) -> None:
    assert "= 1 passed in" in output_of(tmp_path, SIZES, "test_some.py::test_long")


@pytest.mark.ci
def test_a_missing_program_fails_a_strict_run(tmp_path: Path) -> None:
    assert "= 4 skipped, 1 xfailed in" in output_of(tmp_path, SKIPS)
    assert "= 1 failed, 1 skipped, 1 xfailed, 2 errors in" in output_of(tmp_path, SKIPS, "--strict-skips")
    assert "= 1 error in" in output_of(tmp_path, "pytest.importorskip('absent')", "--strict-skips")


@pytest.mark.ci
def test_only_a_marked_test_is_retried_and_the_summary_lists_it(tmp_path: Path) -> None:
    output = output_of(tmp_path, RETRIES)
    assert " 1 failed, 1 passed, 1 rerun in " in output
    assert "RERUN test_some.py::test_marked" in output
    assert "FAILED test_some.py::test_unmarked" in output


@pytest.mark.parametrize("fixture", ["", "untidy"])
@pytest.mark.ci
def test_a_retry_hides_no_failure_of_a_shared_fixture(tmp_path: Path, fixture: str) -> None:
    assert " 1 passed, 1 error in " in output_of(tmp_path, FAULT_AT_THE_END.format(fixture=fixture))

"""The runner of other programs."""

import os
from pathlib import Path

import pytest

from plait.net.processes import programs


def test_a_program_that_hangs_is_killed_and_named() -> None:
    with pytest.raises(TimeoutError) as raised:
        programs.run("sleep", "3600", timeout_s=0.05)
    assert (raised.value.filename, raised.value.strerror) == ("sleep", "timed out after 0.05 seconds")


def test_a_failure_is_a_result_even_if_its_output_is_no_text(tmp_path: Path) -> None:
    script = r"cat; pwd; printf 'first\n last \377\n\n' >&2; exit 3"
    done = programs.run("sh", "-c", script, stdin="in ", cwd=tmp_path)
    assert (done.returncode, done.stdout, done.last_error) == (3, f"in {tmp_path}\n", "last \ufffd")


def test_a_launched_process_has_its_own_session() -> None:
    with programs.launch("sleep", "3600") as child:
        session = os.getsid(child.pid)
        child.kill()
    assert session == child.pid

"""The example driver is installed as a package of its own, and passes the suite that ships with Plait.

`make ci` runs a part of the suite, `make databases` all of it.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from plait.lab.host import plait_command

from .chosen import CHOSEN

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).parents[2] / "examples" / "store-driver"


def test_an_installed_driver_is_found_and_passes_the_shipped_suite(tmp_path):
    site, url = tmp_path / "site", f"folder://{tmp_path}"

    def run(*command, code=0):
        env = {**os.environ, "PYTHONPATH": str(site)}
        done = subprocess.run(command, env=env, cwd=tmp_path, capture_output=True, text=True)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    offline = ("--no-index", "--no-deps", "--no-build-isolation")
    run(sys.executable, "-m", "pip", "install", *offline, "--target", site, EXAMPLE)
    suite = (sys.executable, "-m", "plait.store.contract", url)
    assert " passed" in run(*suite, *(() if CHOSEN else ("-k", "test_watches")))
    run(plait_command(), "network", "create", "web", "--store", url)
    assert "name an empty one" in run(*suite, code=1)
    assert "other drivers: folder, nats" in run(plait_command(), "status", "--store", "fodler:///", code=1)
    (site / "plait_folder.py").unlink()
    assert "install it again" in run(plait_command(), "status", "--store", url, code=1)

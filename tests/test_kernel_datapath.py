"""The essentials on Open vSwitch's kernel datapath, on machines whose own kernel lacks it."""

import os
import subprocess
from pathlib import Path

import pytest

from plait.net.netlink import has_kernel_datapath

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[1]
TESTS = ("tests/lab/test_essentials.py", "tests/lab/test_kernel_datapath.py")
CANT = 77
"""The exit code of `scripts/kernel` where it can't run."""


def test_the_essentials_hold_on_the_kernel_datapath() -> None:
    if has_kernel_datapath():
        pytest.skip("all labs are on the kernel's datapath here")
    if os.geteuid() != 0:
        pytest.skip("needs root to mount a file system")
    done = subprocess.run([ROOT / "scripts/kernel", *TESTS], capture_output=True, text=True, check=False)
    if done.returncode == CANT:
        pytest.skip(f"no kernel with the datapath: {done.stderr.strip().splitlines()[-1]}")
    assert done.returncode == 0, done.stdout + done.stderr

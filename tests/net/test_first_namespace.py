"""The agent's unit makes /run/netns a mount point before its sandbox exists."""

import re
import subprocess
from pathlib import Path

import pytest

from plait.lab.errors import missing_privileges

UNIT = Path(__file__).parents[2] / "packaging/plait-agent.service"


@pytest.mark.skipif(bool(missing_privileges()), reason=missing_privileges())
def test_the_folder_of_namespaces_is_mounted_after_a_boot_and_stays_empty():
    (command,) = re.findall(r"(?m)^ExecStartPre=-\+(.*)", UNIT.read_text())
    script = f"mount -t tmpfs tmpfs /run; unshare --mount {command}; mountpoint -q /run/netns; ls /run/netns"
    assert subprocess.check_output(["unshare", "--pid", "--fork", "--mount-proc", "sh", "-ec", script]) == b""

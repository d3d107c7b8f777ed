"""The command finds the system's programs under any PATH."""

import subprocess
import sys

import pytest

_SHOW = """
import os
from plait.cli import main
main.run = lambda args: print(os.environ["PATH"])
main.main()
"""


@pytest.mark.parametrize(
    ("given", "used"),
    [
        ("/opt/bin:/usr/bin", "/opt/bin:/usr/bin:/usr/local/sbin:/usr/sbin:/sbin"),
        ("/sbin:/usr/sbin:/usr/local/sbin:/bin", "/sbin:/usr/sbin:/usr/local/sbin:/bin"),
        ("", "/bin:/usr/bin:/usr/local/sbin:/usr/sbin:/sbin"),
    ],
)
def test_the_folders_of_system_programs_follow_the_user_s(given: str, used: str) -> None:
    assert (
        subprocess.check_output([sys.executable, "-c", _SHOW], env={"PATH": given}, text=True) == f"{used}\n"
    )

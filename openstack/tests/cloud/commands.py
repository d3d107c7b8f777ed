"""The command `openstack`, as people use it."""

import os
import subprocess
from collections.abc import Mapping, Sequence

from plait.lab.errors import CommandError
from tests.cloud.api_server import BIN


def run_commands(commands: Sequence[str], env: Mapping[str, str]) -> str:
    """Run commands like `network create web`; `env` names the cloud. Raises CommandError if one fails.

    One process runs them all, since it takes seconds to start.
    """
    ended = subprocess.run(
        [BIN / "openstack"],
        input="\n".join(commands),
        env={**os.environ, **env, "PYTHONWARNINGS": "ignore"},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    # At the end of its input it fails, whatever came before.
    if ended.stderr or "is not an openstack command" in ended.stdout:
        raise CommandError(f"openstack: {ended.stderr or ended.stdout}", ended.returncode)
    return ended.stdout

"""Runs a benchmark in the machine of `emulated`."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any


def run(script: str, suite: str, *, memory: str) -> Iterator[Any]:
    """Yield the lists that `script --inside` prints as lines of JSON. It also gets this process's options."""
    # The emulated machine would take minutes to compile these.
    subprocess.run([sys.executable, "-m", "compileall", "-q", "src", "bench", "tests/lab/load"], check=True)
    command = Path(__file__).with_name("emulated"), suite, sys.executable, script, *sys.argv[1:], "--inside"
    environment = os.environ | {"MEMORY": memory}
    with subprocess.Popen(
        command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True
    ) as machine:
        for line in machine.stdout or ():
            if line.startswith('["'):
                yield json.loads(line)
            else:
                print(line, end="", file=sys.stderr)
    if machine.returncode:
        sys.exit(f"the machine with {suite} has failed")

"""`plait api` as a child process, for tests and benchmarks."""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from plait.lab.errors import LabError
from plait.lab.waiting import wait_until
from plait.runtime import own_modules

_PATIENCE_S = 120


@dataclass(frozen=True, slots=True)
class ApiServer:
    """A running server. `folder` has `api.sock`, `api.crt`, `audit.log` and `server.log`."""

    url: str
    folder: Path
    process: "subprocess.Popen[bytes]"


@contextmanager
def api_server(
    store_url: str, folder: Path, *options: str, namespace: str | None = None
) -> Iterator[ApiServer]:
    """Serve a store at a free port of loopback inside the block. Raises LabError.

    Each of `options` is one word, like `--rate=1`, and replaces an earlier one of its name. `namespace`: the
    network namespace to run in.
    """
    log = folder / "server.log"
    usual = ["--listen=127.0.0.1:0", f"--store={store_url}", f"--state-dir={folder}"]
    usual += [f"--unix={folder}/api.sock", f"--socket={folder}/agent.sock"]
    chosen = {each.partition("=")[0]: each for each in (*usual, *options)}
    command = [sys.executable, "-m", "plait.cli.main", "api", *chosen.values()]
    command[:0] = ("ip", "netns", "exec", namespace) if namespace else ()
    with log.open("wb") as file:
        process = subprocess.Popen(command, stderr=file, env=own_modules.environment())

    def url() -> str:
        if process.poll() is not None:
            raise LabError(log.read_text())
        return "".join(re.findall(r"url=(\S+) ", log.read_text()))

    try:
        yield ApiServer(wait_until(url, "the API", timeout_s=_PATIENCE_S), folder, process)
    finally:
        process.terminate()
        try:
            process.wait(_PATIENCE_S)
        finally:
            process.kill()

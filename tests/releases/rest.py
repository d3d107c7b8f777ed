"""Requests to the `plait api` of any version, by its unix socket."""

import json
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from tempfile import TemporaryDirectory
from typing import Any

from plait.lab.waiting import wait_until

_PATIENCE_S = 120


@contextmanager
def serving(env: Mapping[str, str]) -> Iterator[Callable[[str, str, Any], tuple[int, Any]]]:
    """Yield a function that returns the status and the answer for a method, a path and a body."""

    def listens() -> bool:
        assert server.poll() is None
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(unix) == 0

    def send(method: str, path: str, body: Any) -> tuple[int, Any]:
        with closing(HTTPConnection("localhost")) as http:
            http.sock = socket.socket(socket.AF_UNIX)
            http.sock.settimeout(_PATIENCE_S)
            http.sock.connect(unix)
            text = None if body is None else json.dumps(body)
            http.request(method, path, text, {"Content-Type": "application/json"})
            response = http.getresponse()
            return response.status, json.load(response)

    with TemporaryDirectory() as folder:
        unix = f"{folder}/api.sock"
        command = [sys.executable, "-m", "plait.cli.main", "api", f"--unix={unix}", f"--state-dir={folder}"]
        with subprocess.Popen(command, env=env) as server:
            try:
                wait_until(listens, "the API", timeout_s=_PATIENCE_S)
                yield send
            finally:
                server.terminate()

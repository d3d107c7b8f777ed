"""The headers that a backend gets from a real Caddy with Plait's configuration, on a namespace's loopback."""

import json
import os
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import product
from pathlib import Path
from threading import Thread

import pytest
from tests.net.conftest import run, wait_for
from tests.support.privileges import skip_unless_privileged

from plait.features.https import caddyfile
from plait.features.https.proxy import caddy_config
from plait.features.https.proxy.caddy_config import Configuration, OwnCertificate, Route, Target
from plait.features.https.settings import ProxySettings
from plait.net.devices.namespaces import inside

HOST, NAME = f"headers-{os.getpid()}", "shop.example.com"
CLIENT, CDN, LIE = "127.0.0.2", "127.0.0.3", "192.0.2.66"
TRUE = {
    "x-forwarded-for": [CLIENT],
    "x-forwarded-host": [NAME],
    "x-forwarded-proto": ["https"],
    "x-real-ip": [CLIENT],
}
SPELLINGS = [
    "Forwarded",
    *(
        f"X{first}{second}{gap}{third}"
        for second, third in (name.title().split("-")[1:] for name in TRUE)
        for first, gap in product("-_", repeat=2)
    ),
]
Ask = Callable[..., dict[str, list[str]]]
"""Takes options of curl, and returns the headers that name a client, as an application of CGI reads them."""


class Echo(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(self.headers.items()).encode())

    def do_POST(self) -> None:
        self.do_GET()

    def log_message(self, *_: object) -> None:
        pass


def listens() -> bool:
    with inside(HOST, socket.socket) as probe:
        return probe.connect_ex(("127.0.0.1", 443)) == 0


def _ask(*options: str, client: str = CLIENT) -> dict[str, list[str]]:
    where = f"--resolve {NAME}:443:127.0.0.1 --interface {client} --noproxy * https://{NAME}/".split()
    seen: dict[str, list[str]] = {}
    for name, value in json.loads(run("ip", "netns", "exec", HOST, "curl", "-fsSk", *options, *where)):
        seen.setdefault(name.lower().replace("_", "-"), []).append(value)
    return {name: values for name, values in seen.items() if name.startswith(("x-", "forwarded"))}


@pytest.fixture(scope="module")
def ask(tmp_path_factory: pytest.TempPathFactory, make_tls) -> Iterator[Ask]:
    skip_unless_privileged()
    if shutil.which("caddy") is None:
        pytest.skip("not installed: caddy (scripts/setup https)")
    folder, files = tmp_path_factory.mktemp("caddy"), make_tls(NAME)
    pems = (Path(each).read_text() for each in (files.certificate, files.private_key))
    is_current = (caddyfile.installed_version() or (2, 6)) >= (2, 8)
    configuration = Configuration(
        ProxySettings(run_dir=str(folder), trusted_proxies=(f"{CDN}/32",)),
        {NAME: Route(Target("127.0.0.1", 8000))},
        [OwnCertificate("own", frozenset({NAME}), *pems)],
        (caddy_config.STREAMS_OUTLIVE_RELOAD, caddy_config.FINDS_CLIENTS) if is_current else (),
    )
    (folder / "caddy.json").write_text(json.dumps(configuration.json()))
    with ExitStack() as stack:
        run("ip", "netns", "add", HOST)
        stack.callback(run, "ip", "netns", "del", HOST)
        run("ip", "-n", HOST, "link", "set", "lo", "up")
        backend = stack.enter_context(inside(HOST, partial(ThreadingHTTPServer, ("127.0.0.1", 8000), Echo)))
        Thread(target=backend.serve_forever, args=(0.05,)).start()
        stack.callback(backend.shutdown)
        command = "ip", "netns", "exec", HOST, "caddy", "run", "--config", folder / "caddy.json"
        environment = {"PATH": os.environ["PATH"], "HOME": str(folder)}
        stack.callback(stack.enter_context(subprocess.Popen(command, env=environment)).kill)
        wait_for(listens, "Caddy's start")
        yield _ask


REQUESTS = ["--http1.1", "--http2", "--http1.1 --data a", "--http2 --data a"]


@pytest.mark.parametrize("kind", REQUESTS)
def test_no_spelling_of_a_forged_header_reaches_the_backend(ask: Ask, kind: str) -> None:
    """Each one comes alone, because any of them makes the proxy delete all."""
    for name in SPELLINGS:
        assert ask(*kind.split(), f"-H{name.swapcase()}: {LIE}") == TRUE, name


@pytest.mark.parametrize("kind", REQUESTS[:2])
@pytest.mark.parametrize("name", ["Forwarded", "x_forwarded_for", "X-REAL-IP", "X_Real-Ip"])
def test_empty_and_repeated_forged_headers_are_removed(ask: Ask, kind: str, name: str) -> None:
    empty, filled = f"-H{name};", f"-H{name}: {LIE}"
    for headers in ([empty], [empty, filled], [filled, filled.lower().replace("-h", "-H", 1)]):
        assert ask(kind, *headers) == TRUE, headers


@pytest.mark.parametrize(
    "values",
    [
        ["X-Real-IP"],
        ["keep-alive", "x-real-ip"],
        ["keep-alive,\tX-REAL-ip ,x-real-ip"],
        ["x-real-x-real-ipip"],
        [", ".join(SPELLINGS)],
    ],
)
def test_the_header_connection_removes_none_of_the_proxy_s_headers(ask: Ask, values: list[str]) -> None:
    assert ask("--http1.1", f"-HX-Real-IP: {LIE}", *(f"-HConnection: {each}" for each in values)) == TRUE


def test_other_headers_pass_unless_connection_lists_them(ask: Ask) -> None:
    headers = "X-Token: 1", "X-Hop: 1", "Connection: X-Real-IP, X-Hop", f"Forwarded: for={LIE}"
    assert ask("--http1.1", *(f"-H{each}" for each in headers)) == TRUE | {"x-token": ["1"]}


def test_a_trusted_proxy_is_believed_only_in_the_usual_spelling(ask: Ask) -> None:
    forged = (f"-H{name}: {LIE}" for name in ("X_Forwarded_For", "X-Real-IP", "Forwarded"))
    seen = ask("-HX-Forwarded-For: 192.0.2.7", *forged, client=CDN)
    assert seen["x-forwarded-for"] == [f"192.0.2.7, {CDN}"]
    assert LIE not in str(seen)

"""The instructions that counting a site's answers adds to a request.

    bench/run site-counters [--runs 5] [--suite bookworm]

It runs in QEMU, like `instructions`, with a proxy's namespace, Caddy with Plait's configuration, and nginx.
There is no switch, so the counters' share is higher than on a host. Runs with and without the chain that
counts take turns. Caddy's garbage collector varies by more than the counters cost, so wrk also asks the
backend without Caddy, which shows their cost exactly.
"""

import argparse
import json
import os
import platform
import re
import socket
import subprocess
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from tests.support.proxy_namespace import PUBLIC, TARGET, WIRING, Namespaces, proxy_namespaces

from frame import emulator
from frame.counting import FRAME
from frame.record import Record
from plait.features.https.proxy import namespace
from plait.features.https.proxy.caddy_config import Configuration, OwnCertificate, Route
from plait.features.https.settings import ProxySettings
from plait.lab.errors import require
from plait.lab.waiting import wait_until
from plait.net.devices.namespaces import inside, run

NAME = "page.example.com"
_NGINX = """daemon off; master_process off; pid {0}/nginx.pid; events {{}}
http {{ access_log off; keepalive_requests 1000000; server {{ listen 80; return 200 "{1}"; }} }}"""


def serve(names: Namespaces, folder: Path, stack: ExitStack) -> None:
    chain, key, nginx, caddy = (folder / name for name in ("chain", "key", "nginx.conf", "caddy.json"))
    request = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={NAME}".split()
    run("openssl", *request, f"-addext=subjectAltName=DNS:{NAME}", f"-out={chain}", f"-keyout={key}")
    certificate = OwnCertificate("own", frozenset({NAME}), chain.read_text(), key.read_text())
    configuration = Configuration(ProxySettings(run_dir=str(folder)), {NAME: Route(TARGET)}, [certificate])
    caddy.write_text(json.dumps(configuration.json()))
    nginx.write_text(_NGINX.format(folder, "x" * 600))
    for name, port, command in (
        (names.backend, 80, ("nginx", "-e", "stderr", "-c", nginx)),
        (names.proxy, 443, ("env", f"HOME={folder}", "caddy", "run", "--config", caddy)),
    ):
        stack.callback(inside(name, partial(subprocess.Popen, command)).kill)
        wait_until(partial(listens, name, port), f"port {port} is open", timeout_s=300, every_s=0.5)


def listens(name: str, port: int) -> bool:
    with inside(name, socket.socket) as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def per_request(client: str, url: str, address: str, requests: int) -> float:
    variables = {"ADDRESS": address, "METHOD": "GET", "REQUESTS": str(requests), "RUNS": "1"}
    command = ["wrk", "-t1", "-c4", "-d120", f"-s{FRAME / 'visits.lua'}", url]
    output = inside(client, partial(subprocess.check_output, command, env=os.environ | variables, text=True))
    return float(re.findall(r"window\t\d+\t(\d+)", output)[0]) / requests


def measure(runs: int) -> None:
    """Print a line of JSON for each load. It runs in the emulated machine."""
    with proxy_namespaces("counters") as names, ExitStack() as stack:
        serve(names, Path(stack.enter_context(tempfile.TemporaryDirectory())), stack)
        visitor, direct = f"https://{NAME}/", f"http://{NAME}:{TARGET.port}/"
        loads = {
            "a page without Caddy": (names.proxy, direct, TARGET.alias, 1000),
            "a page by HTTPS": (names.visitor, visitor, PUBLIC, 500),
        }
        for what, load in loads.items():
            counted, uncounted = [], []
            for _ in range(runs):
                namespace.apply(names.proxy, WIRING)
                counted.append(per_request(*load))
                inside(names.proxy, partial(run, "nft", "delete chain inet plait-proxy answers"))
                uncounted.append(per_request(*load))
            print(json.dumps([platform.release(), what, uncounted, counted]), flush=True)
        assert inside(names.proxy, namespace.answers)[TARGET].others > 1000 * runs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--suite", default="bookworm", help="a release of Debian")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        measure(options.runs)
        return
    require("qemu-system-x86_64", "wrk", "caddy", "nginx", "openssl")
    record = Record("site-counters")
    for kernel, what, uncounted, counted in emulator.run(__file__, options.suite, memory="1G"):
        record.add(what, uncounted, who="without counters", at=kernel, unit="instructions")
        record.add(what, counted, at=kernel, unit="instructions")


if __name__ == "__main__":
    main()

"""The web UI in Chromium, and the cost of clients that follow events.

    bench/run page [--hosts 50] [--endpoints 300] [--clients 200] [--seconds 30] [--runs 10] [--store etcd]

"Usable" counts from the start of navigation, with an empty cache, TLS and signing in, to the end of the frame
that has the map. A change counts from before its commit to the end of the frame that shows it, while all
clients follow. The traffic view gets 500 samples a second, the most that an observation delivers, and all
are new flows. Server, store and browser are real and share the machine; the hosts are only records.
"""

import argparse
import shutil
import ssl
import tempfile
import time
from contextlib import ExitStack, closing
from http.client import HTTPResponse, HTTPSConnection
from itertools import cycle, islice
from pathlib import Path

from playwright.sync_api import Browser, Page, sync_playwright
from tests.support import scenery
from tests.support.daemons.api import ApiServer, api_server
from tests.support.daemons.etcd import EtcdServer
from tests.support.reports import Reporter

from frame.meters import cpu_s, memory_mb
from frame.record import Record
from plait.api.access.tokens import Caller, Role, create
from plait.lab.frontend import Frontend
from plait.model.entities import Port, PortState
from plait.model.health.observation import Sample
from plait.store.open import open_store

CHANGES = (PortState.ERROR, PortState.UP) * 2
STOPWATCH = """
window.watch = (selector) => {
    window.drawn = new Promise((resolve) => new MutationObserver((_, observer) => {
        if (!document.querySelector(selector)) return;
        observer.disconnect();
        requestAnimationFrame(() => setTimeout(() => resolve(Date.now())));
    }).observe(document, {subtree: true, childList: true, attributes: true}));
};
watch(".endpoint");
"""
"""`drawn` is the time after the first frame that has an element."""


def new_token(frontend: Frontend, name: str) -> str:
    return frontend.run(lambda intent: create(intent.store, Caller(name, Role.READER, None)))[1]


def follower(server: ApiServer, token: str) -> HTTPResponse:
    tls = ssl.create_default_context(cafile=server.folder / "api.crt")
    connection = HTTPSConnection(server.url.removeprefix("https://"), context=tls, timeout=60)
    connection.request("GET", "/api/v1/events", headers={"Authorization": f"Bearer {token}"})
    stream = connection.getresponse()
    assert stream.status == 200, stream.read()
    return stream


def opened(browser: Browser, url: str) -> tuple[Page, float]:
    """Return a page in a new profile, and the milliseconds until it was usable."""
    page = browser.new_page(viewport={"width": 1440, "height": 900}, ignore_https_errors=True)
    page.add_init_script(STOPWATCH)
    # The browser is still busy with its new window, which is no part of loading a page.
    time.sleep(2)
    page.goto(url)
    return page, page.evaluate("async () => await drawn - performance.timeOrigin")


def change_ms(page: Page, frontend: Frontend, port: Port, state: PortState) -> float:
    has_error = ":has([data-state=error])"
    page.evaluate("watch", f".map{has_error}" if state is PortState.ERROR else f".map:not({has_error})")
    began_ms = 1000 * time.time()
    frontend.run(lambda intent: scenery.report(intent.store, [port], state))
    return page.evaluate("drawn") - began_ms


def page_cpu_ms(page: Page) -> float:
    """Return the CPU time of the page's process so far."""
    session = page.context.new_cdp_session(page)
    session.send("Performance.enable")
    metrics = session.send("Performance.getMetrics")["metrics"]
    return next(1000 * each["value"] for each in metrics if each["name"] == "ProcessTime")


def watch_traffic(page: Page, frontend: Frontend, seconds: int) -> tuple[float, float]:
    """Return the page's CPU in percent of a core under a port scan, and its heap in MB afterwards."""
    hosts = frontend.run(lambda intent: Reporter(intent.store, "shop").read())

    def report(samples: list[Sample]) -> None:
        frontend.run(lambda _: hosts.report(samples))

    page.evaluate("location.hash = 'view=traffic&project=shop'")
    while not page.locator(".status", has_text="Watching").count():
        report([])
        time.sleep(0.2)
    before_ms, began, numbers = page_cpu_ms(page), time.monotonic(), cycle(range(1, 65536))
    for second in range(1, seconds + 1):
        scan = [hosts.sample(f"drop web-1 db-1 tcp {each} ingress db") for each in islice(numbers, 500)]
        report(scan)
        time.sleep(max(0, began + second - time.monotonic()))
    percent = (page_cpu_ms(page) - before_ms) / (time.monotonic() - began) / 10
    session = page.context.new_cdp_session(page)
    session.send("HeapProfiler.collectGarbage")
    return percent, session.send("Runtime.getHeapUsage")["usedSize"] / 1e6


def measure(options: argparse.Namespace, frontend: Frontend, server: ApiServer, port: Port) -> None:
    record, pid = Record("page"), server.process.pid
    at = f"{options.endpoints:,} endpoints, {options.hosts} hosts, {options.clients} clients, {options.store}"
    tokens = [new_token(frontend, f"clients-{first}") for first in range(0, options.clients, 100)]
    streams = [follower(server, tokens[number // 100]) for number in range(options.clients)]
    before_s = cpu_s(pid)
    time.sleep(options.seconds)
    percent = 100 * (cpu_s(pid) - before_s) / options.seconds
    record.add("server's CPU at rest", [percent], at=at, unit="% core")
    record.add("server's memory", [memory_mb(pid)], at=at, unit="MB")

    url = f"{server.url}/#token={new_token(frontend, 'browser')}"
    usable, shown, loading, changing = [], [], [], []
    with sync_playwright() as playwright:
        offline = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=[offline])
        for _ in range(options.runs):
            page, took_ms = opened(browser, url)
            usable.append(took_ms)
            loading.append(page_cpu_ms(page))
            shown += [change_ms(page, frontend, port, state) for state in CHANGES]
            changing.append((page_cpu_ms(page) - loading[-1]) / len(CHANGES))
            page.close()
        busy_percent, heap_mb = watch_traffic(opened(browser, url)[0], frontend, options.seconds)
    server.process.terminate()
    for stream in streams:
        assert stream.read().count(b"event: changes\n") == len(shown), "a client has missed a change"
    record.add("page usable", usable, at=at)
    record.add("change shown", shown, at=at)
    record.add("page's CPU until usable", loading, at=at)
    record.add("page's CPU for a change", changing, at=at)
    record.add("page's CPU for 500 flows a second", [busy_percent], at=at, unit="% core")
    record.add("page's heap after these flows", [heap_mb], at=at, unit="MB")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    for name, default in {"hosts": 50, "endpoints": 300, "clients": 200, "seconds": 30, "runs": 10}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--store", choices=("etcd", "sqlite"), default="etcd")
    options = parser.parse_args()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="plait-page-")))
        url = f"sqlite://{folder}/store.db"
        if options.store == "etcd":
            etcd = EtcdServer(folder)
            etcd.start()
            stack.callback(etcd.kill)
            url = etcd.url
        frontend = stack.enter_context(closing(Frontend(lambda: open_store(url))))
        ports = frontend.run(
            lambda intent: scenery.build(intent.store, hosts=options.hosts, endpoints=options.endpoints)
        )
        measure(options, frontend, stack.enter_context(api_server(url, folder)), ports[0])


if __name__ == "__main__":
    main()

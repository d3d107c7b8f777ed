"""The usual first mistakes with a site. With `-s`, each prints the time until the status names it."""

import json
import time

import pytest
from tests.lab.host_uplink.conftest import plait
from tests.lab.host_uplink.servers import is_free, serving
from tests.lab.https.stage import Stage

from plait.features.https.proxy.caddy import failures
from plait.features.https.settings import ProxySettings
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow


def remedy_in_status(stage: Stage, code: str) -> str:
    """Wait for a fault, and return its remedy as the command prints it."""
    began = time.monotonic()
    wait_until(
        lambda: any(problem.code == code for problem in stage.verdict()), code, timeout_s=60, every_s=0.2
    )
    print(f"{code}: named after {time.monotonic() - began:.1f} s")
    printed = plait(stage.lab.host("h2"), "status", "-o", "json", status=3)
    return next(problem["remedy"] for problem in json.loads(printed)["problems"] if problem["code"] == code)


@pytest.mark.parametrize(
    ("labels", "code", "remedy"),
    [
        ("plait.http={}:3000", "site-backend-silent", "name the port"),
        ("plait.http=unknown.{}", "certificate-failed", "DNS records"),
        ("plait.http=http://{}", "site-scheme-http", "leave it out"),
        ("plait.http=https://{}:8443", "site-scheme-https", "plait.http.backend=https"),
        ("plait.http={} plait.groups=shut", "site-denied", "allow group plait-proxy"),
    ],
)
def test_status_names_a_mistake_in_the_labels(lab, stage: Stage, labels: str, code: str, remedy: str) -> None:
    name, network = stage.name(), stage.network()
    stage.unknown_names.add(f"unknown.{name}")
    if "shut" in labels:
        plait(lab.host("h1"), "group", "create", "shut", "--isolated")
    stage.run(network, "app", *labels.format(name).split())
    assert remedy in remedy_in_status(stage, code)
    if code == "certificate-failed":
        for proxy in stage.proxies.values():
            log = proxy.folder / "orders.log"
            wait_until(
                lambda log=log: log.exists() and f"[unknown.{name}] Obtain" in log.read_text(),
                "the order has ended",
            )
            reason = failures(ProxySettings(run_dir=str(proxy.folder)))[f"unknown.{name}"]
            assert "could not resolve" in reason.lower(), log.read_text()


def test_the_set_up_names_a_taken_port_80_and_its_remedy_works(stage: Stage) -> None:
    proxy = stage.proxies["h2"]
    proxy.remove()
    try:
        wait_until(lambda: is_free(proxy.host.namespace, 80), "the port is free")
        with serving(proxy.host.namespace, "nginx", 80):
            began = time.monotonic()
            assert "--http-port" in plait(proxy.host, "proxy", "setup", *proxy.options, status=1)
            print(f"port 80: named after {time.monotonic() - began:.1f} s")
            proxy.set_up("--http-port=8000")
            assert stage.browser.request(stage.name(), stage.h2, port=8000).status == 404
    finally:
        proxy.set_up("--http-port=80")

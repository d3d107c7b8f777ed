"""Certificates that last half a minute, and a dead host among three proxies. The tests follow each other."""

import asyncio
import signal
from collections.abc import Iterator
from functools import partial

import pytest
from tests.lab.conftest import lab_name
from tests.lab.host_uplink.conftest import plait
from tests.support.daemons.caddy import Browser, LabProxy
from tests.support.daemons.pebble import Pebble

from plait.diagnose.status import overview
from plait.features.https.proxy.caddy import _call
from plait.features.https.settings import ProxySettings
from plait.lab import netns
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until

pytestmark = pytest.mark.slow

LIFETIME_S = 30


class Proxies:
    """A service without backends: a proxy needs none to present its certificate."""

    def __init__(self, lab: Lab, ca: Pebble) -> None:
        self.lab, self.ca, self._browser = lab, ca, Browser(lab, ca)
        self.each = [LabProxy(host, ca) for host in lab.hosts.values()]
        for proxy in self.each:
            proxy.set_up()
        lab.network("web", "10.0.0.0/24")
        plait(lab.host("h2"), "service", "create", "shop", "--network=web", "--port=80")

    def serve(self, name: str, *, challenged_at: str) -> None:
        self.ca.records[name] = self.lab.host(challenged_at).address
        plait(self.lab.host("h2"), "http", "create", name, "--service=shop")

    def serial(self, name: str, host: str) -> str | None:
        """Return the number of the certificate that a host presents, if it is valid."""
        try:
            with self._browser.connect(name, self.lab.host(host).address) as secure:
                return secure.getpeercert()["serialNumber"]
        except OSError:
            return None

    def reports(self, text: str) -> bool:
        seen = self.lab.frontend.run(lambda intent: overview(intent.store))
        return any(text in f"{each.kind} {each.name}: {each.text}" for each in seen.verdict)


@pytest.fixture(scope="module")
def proxies() -> Iterator[Proxies]:
    with Lab.up(lab_name(), hosts=3, provider=True, cluster=True) as lab:
        lab.start_agents(dns_upstreams=FAR_V4)
        with Pebble(lab).running(lifetime_s=LIFETIME_S) as ca:
            yield Proxies(lab, ca)


def test_an_overdue_certificate_is_reported_and_every_proxy_renews_its_own(proxies: Proxies) -> None:
    """Caddy looks for due certificates every ten minutes. The agent would undo a shorter interval."""
    name, lab, wait = "renewed.example.com", proxies.lab, partial(wait_until, timeout_s=60, every_s=0.5)
    overdue = f"{name} is valid only until"
    proxies.serve(name, challenged_at="h1")
    wait(lambda: proxies.reports(overdue), "the certificate is overdue")
    for proxy in proxies.each:
        proxy.host.kill_agent(signal.SIGTERM)
        settings = ProxySettings(run_dir=str(proxy.folder))
        asyncio.run(_call(settings, "POST", "/config/apps/tls/automation/renew_interval", b'"1s"'))
    seen = {host: set() for host in lab.hosts}

    def are_renewed() -> bool:
        for host, serials in seen.items():
            serials.update(filter(None, [proxies.serial(name, host)]))
        return all(len(each) >= 3 for each in seen.values())

    wait_until(are_renewed, "each proxy has presented three certificates", timeout_s=120, every_s=0.5)
    assert proxies.ca.failed_challenges() == 0
    lab.start_agents(dns_upstreams=FAR_V4)
    plait(lab.host("h2"), "http", "delete", name)


def test_a_dead_host_fails_only_the_challenges_that_the_dns_sends_there(proxies: Proxies) -> None:
    lab, name, stale = proxies.lab, "moved.example.com", "stale.example.com"
    plait(lab.host("h2"), "backend", "add", "shop", lab.endpoint("deaf", network="web", host="h1").name)
    proxies.serve("deaf.example.com", challenged_at="h2")
    wait_until(
        partial(proxies.reports, "h2: deaf.example.com answers 502"), "the port is blamed", timeout_s=40
    )
    for host in lab.hosts:
        wait_until(partial(proxies.serial, "deaf.example.com", host), "it has its certificate", timeout_s=40)
    lab.host("h1").kill_agent()
    netns.ip_batch(["link set h1 down"], namespace=lab.settings.fabric)
    proxies.serve(name, challenged_at="h2")
    wait_until(lambda: proxies.serial(name, "h3"), "h2 has passed h3's challenge on", timeout_s=40)
    assert proxies.ca.failed_challenges() == 0
    proxies.serve(stale, challenged_at="h1")
    for text in ("proxy h1: its host is lost", f"host h2: {stale} has no certificate ("):
        wait_until(partial(proxies.reports, text), f"status has {text!r}", timeout_s=90, every_s=1)
    assert not proxies.reports("proxy h2")
    wait_until(lambda: not proxies.reports("answers 502"), "the port of a dead host's backend is not blamed")

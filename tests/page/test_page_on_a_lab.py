"""The page on real hosts, with real packets, by TLS."""

import os
import shlex
import signal
import subprocess

import pytest
from playwright.sync_api import expect
from tests.lab.observe.conftest import do, send
from tests.support.daemons.api import api_server

from plait.api.access import tokens
from plait.lab.errors import LabError, require
from plait.lab.host import plait_command
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4
from plait.lab.waiting import wait_until
from plait.model.security.policy import Direction, Protocol

pytestmark = pytest.mark.lab

WORLD = """
network create office-app --subnet 10.7.0.0/24
network create office --physical out
subnet create 203.0.113.0/24 --network office --gateway 203.0.113.1
router create edge
router interface add edge --network office-app
router set-gateway edge office
group create front
group create vault
"""


@pytest.fixture(scope="module")
def lab():
    """The lab needs the thread's event loop, so it starts before the browser."""
    try:
        require()
    except LabError as error:
        pytest.skip(str(error))
    with Lab.up(f"t{os.getpid()}-page", hosts=2, outside=True) as lab:
        lab.start_agents()
        do(lab, *WORLD.strip().splitlines())
        yield lab


def test_an_operator_allows_a_dropped_edge_with_the_command_of_the_traffic_view(lab, visit):
    front = lab.endpoint("front-1", network="office-app", host="h1", groups=("front",))
    vault = lab.endpoint("vault-1", network="office-app", host="h2", groups=("vault",))
    front.exec("ip", "route", "replace", "default", "via", "10.7.0.1")
    lab.frontend.run(lambda intent: intent.floating.create("office", address="203.0.113.80", port="front-1"))
    reader = tokens.Caller("viewer", tokens.Role.READER, "default")
    _, token = lab.frontend.run(lambda intent: tokens.create(intent.store, reader))
    with api_server(lab.settings.store_url, lab.directory) as server:
        page = visit(server, token=token, view="traffic")
        expect(page.locator(".status")).to_contain_text("2 hosts")

        def shown(label, cause):
            edge = page.locator(".graph").get_by_label(label)
            wait_until(lambda: (cause(), edge.count())[1], f"the graph has {label}", timeout_s=60)
            return edge

        shown(f"front to {FAR_V4}, allowed: udp 123", lambda: send(front, FAR_V4, 123))
        shown("203.0.113.80 to front, dropped: icmp", lambda: lab.outside.ping("203.0.113.80", count=1))
        shown("front to vault, dropped: udp 8200", lambda: send(front, vault.v4, 8200)).click()
        expect(page.locator(".cause")).to_contain_text("ingress default of group 'vault'")
        _, *words = shlex.split(page.get_by_label("command", exact=True).inner_text())
        subprocess.run([plait_command(), "--store", lab.settings.store_url, *words], check=True)
        allowed = shown("front to vault, allowed: udp 8200", lambda: send(front, vault.v4, 8200))
        expect(page.locator("aside")).to_contain_text("Allowed since")
        allowed.click()
        expect(page.locator(".cause")).to_contain_text("allow udp 8200 from group front")


@pytest.mark.slow
def test_an_operator_sees_a_drop_asks_why_and_sees_a_new_rule_work(lab, visit):
    lab.network("shop", "10.0.0.0/24")
    lab.frontend.run(lambda intent: intent.groups.create("db"))
    guest = tokens.Caller("guest", tokens.Role.READER, "default")
    _, token = lab.frontend.run(lambda intent: tokens.create(intent.store, guest))
    with api_server(lab.settings.store_url, lab.directory) as server:
        page = visit(server, token=token)
        web = lab.endpoint("web-1", network="shop", host="h1")
        db = lab.endpoint("db-1", network="shop", host="h2", groups=("db",))
        page.get_by_label("db-1, up").click()
        traffic = page.get_by_label("Live traffic")

        def ping_until(verdict):
            flow = traffic.locator(f"[data-verdict={verdict}]", has_text="web-1 → db-1 icmp")
            flow = flow.filter(has_text="group 'db'")
            wait_until(
                lambda: (web.reaches(db.v4), flow.count())[1], f"a ping is shown: {verdict}", timeout_s=60
            )
            return flow

        ping_until("drop").get_by_text("Why?").click()
        expect(traffic.locator("summary")).to_contain_text("dropped")
        expect(page.locator(".stopped")).to_contain_text("default of db")

        lab.frontend.run(
            lambda intent: intent.rules.add("db", Direction.INGRESS, name="ping", protocol=Protocol.ICMP)
        )
        expect(ping_until("allow")).to_contain_text("rule 'ping'")
        expect(page.locator(".answer h2")).to_have_text("Yes")
        expect(page.get_by_label("Who may reach it")).to_contain_text("web-1")

        lab.host("h2").kill_agent(signal.SIGTERM)
        expect(page.locator("aside dl")).to_contain_text("the agent of host 'h2' does not run")

"""The page on real hosts, with real packets, by TLS."""

import os
import signal

import pytest
from playwright.sync_api import expect
from tests.support.daemons.api import api_server

from plait.api.access import tokens
from plait.lab.errors import LabError, require
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.policy import Direction, Protocol

pytestmark = [pytest.mark.lab, pytest.mark.slow]


@pytest.fixture(scope="module")
def lab():
    """The lab needs the thread's event loop, so it starts before the browser."""
    try:
        require()
    except LabError as error:
        pytest.skip(str(error))
    with Lab.up(f"t{os.getpid()}-page", hosts=2) as lab:
        lab.start_agents()
        yield lab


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

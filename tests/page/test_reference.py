"""The web UI beside the reference application, with a visitor and a laptop.

With the variable SCREENSHOTS=docs, the test writes the pictures of the README and the manual.
"""

import os
from contextlib import suppress

import pytest
from playwright.sync_api import expect
from tests.lab.devices.laptop import Laptop
from tests.lab.reference.shop import HOST_NAME, PAYMENT_NAME, Shop, rented_servers
from tests.page.sites import confusions
from tests.support.daemons.api import api_server

from plait.lab.errors import CommandError
from plait.lab.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.slow]

RULES = """
groups:
  admins: {}
  cache:
    containers: [shop/cache]
    rules: [{name: redis, protocol: tcp, port: 6379, group: app}]
  app:
    containers: [shop/api, shop/worker]
    rules: [{name: http, protocol: tcp, port: 8000, cidr: 10.0.0.0/8}]
"""


@pytest.fixture(scope="module")
def shop():
    """The lab needs the thread's event loop, so it starts before the browser."""
    with rented_servers() as servers:
        (file := servers.lab.directory / "rules.yaml").write_text(RULES)
        servers.plait("apply", f"--file={file}")
        (shop := Shop(servers)).up()
        yield shop


def photograph(page, name, height=900):
    if folder := os.environ.get("SCREENSHOTS"):
        page.mouse.move(0, 0)
        page.screenshot(path=f"{folder}/{name}.png", clip={"x": 0, "y": 0, "width": 1440, "height": height})


def test_each_view_has_the_users_names_and_each_line_can_be_followed(shop, visit):
    servers, lab = shop.servers, shop.servers.lab
    networks = "--network=shop_back", "--other-network=shop_front"
    ana = Laptop(lab).up(servers.plait("device", "add", "ana", *networks, "--group=admins"))
    token = servers.plait("api", "token", "create", "me", "--role=reader", "--all-projects").strip()
    servers.browser.soon(HOST_NAME, lab.host("h1").address)
    with api_server(lab.settings.store_url, lab.directory) as server:
        page = visit(server, token=token)
        main = page.locator("main")
        services = main.get_by_label("shop", exact=True).locator("td:first-child")
        expect(services).to_have_text(["api", "cache", "db", "web", "worker"])
        site, device = (main.get_by_label(card).locator("td") for card in ("Sites", "Devices"))
        expect(site).to_contain_text([HOST_NAME, "shop-web-1", "everybody", "ok", "20"])
        expect(device).to_contain_text(["ana", "admins", "shop_front", "connected"])
        photograph(page, "web-ui", 616)

        page.keyboard.press("1")
        expect(main.locator("tr.network")).to_contain_text(["shop_back", HOST_NAME])
        plumbing = "docker-", "proxy-h1", "shop_example_com"
        assert not any(each in main.inner_text() for each in plumbing)
        photograph(page, "web-ui-map", 320)
        main.get_by_text("Show Plait's own").click()
        for each in plumbing:
            expect(main).to_contain_text(each)
        main.get_by_text("Hide Plait's own").click()

        page.keyboard.press("6")
        expect(page.locator(".status")).to_contain_text("2 hosts")
        edges = (
            f"{HOST_NAME} to shop/web, allowed",
            f"shop/worker to {PAYMENT_NAME}, allowed",
            "shop/api to shop/cache, allowed",
            "ana to shop/db, allowed",
            "ana to shop/cache, dropped",
        )

        def has_all_edges():
            shop.buy("tea", port=443)
            for target in ("db/5432", "cache/6379"):
                with suppress(CommandError):
                    ana.run(f"timeout 1 bash -c ': </dev/tcp/{target}'")
            return all(page.locator(".graph").get_by_label(edge).count() for edge in edges)

        wait_until(has_all_edges, "the graph has all edges", timeout_s=60)
        page.get_by_role("button", name="Tidy").click()
        photograph(page, "web-ui-traffic")
        assert set(page.locator(".box.in b").all_inner_texts()) == {HOST_NAME, "8080/tcp", "ana"}
        assert not any(each in main.inner_text() for each in (*plumbing, "×2"))
        assert confusions(page) == []
        page.goto("about:blank")

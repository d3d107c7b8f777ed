"""The manual's web site in Chromium, as a reader who comes from Docker, uncloud or Cilium uses it."""

import re
import subprocess
import sys
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from urllib.parse import quote_plus, urlsplit

import pytest
from playwright.sync_api import expect

ROOT = Path(__file__).parents[2]
SEARCHES = {
    "zero downtime": "how-to/deploy",
    "high availability": "how-to/cluster",
    "service discovery": "how-to/service-discovery",
    "overlay network": "tutorial/two-servers",
    "quick start": "tutorial/two-servers",
    "docker compose": "how-to/compose",
    "rolling update": "how-to/deploy",
    "reverse proxy": "how-to/https",
    "let's encrypt": "how-to/https",
    "network policy": "how-to/security-groups",
    "default deny": "how-to/suggest",
    "split brain": "reference/recovery",
    "disaster recovery": "how-to/backup",
    "health check": "how-to/load-balancer",
    "sticky sessions": "how-to/load-balancer",
    "publish ports": "how-to/host-uplink",
    "flow logs": "how-to/observe",
    "encryption": "how-to/encryption",
    "vpn": "how-to/devices",
    "alerts": "how-to/notifications",
    "bandwidth": "how-to/rate-limits",
    "uninstall": "how-to/uninstall",
    "load balancer": "how-to/load-balancer",
    "floating ip": "how-to/external-networks",
    "security group": "how-to/security-groups",
    "nat": "how-to/host-uplink",
    "firewall": "reference/firewall",
    "backup": "how-to/backup",
    "mtu": "how-to/mtu",
    "troubleshooting": "how-to/troubleshooting",
    "container logs": "how-to/troubleshooting",
    "audit mode": "how-to/suggest",
    "l7 policy": "how-to/security-groups",
    "docker swarm": "how-to/swarm",
    "nodeport": "how-to/kubernetes",
    "live migration": "how-to/libvirt",
    "openstack": "how-to/openstack",
    "evpn": "how-to/evpn",
    "openflow controller": "how-to/controllers",
}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The URL of a fresh build, which a broken link fails."""
    build = tmp_path_factory.mktemp("manual")
    subprocess.run([sys.executable, ROOT / "packaging/docs_site.py", build], check=True)
    handler = partial(SimpleHTTPRequestHandler, directory=build / "site")
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


@pytest.fixture(scope="module")
def search(tab, site):
    """A function that types a phrase, and returns the URLs of the first three results."""
    tab.page.goto(site)
    tab.page.locator(".md-search__button").click()

    def first_three(phrase):
        field, results = tab.page.get_by_role("combobox"), tab.page.get_by_role("option")
        # The former results stay until the new ones are found, and their links get the new phrase at once.
        field.fill("")
        expect(results).to_have_count(0)
        field.fill(phrase)
        expect(results.first).to_have_attribute("href", re.compile(re.escape(f"?h={quote_plus(phrase)}")))
        return [urlsplit(url) for url in results.evaluate_all("links => links.map(link => link.href)")[:3]]

    return first_three


@pytest.mark.parametrize(("phrase", "page"), SEARCHES.items())
def test_a_search_has_the_right_page_among_its_first_three_results(search, phrase, page):
    assert page in [url.path.strip("/") for url in search(phrase)]


@pytest.mark.parametrize("code", ["host-dead", "certificate-expires", "disk-low"])
def test_a_search_for_a_fault_code_finds_its_heading(search, code):
    assert ("/reference/faults/", code) in [(url.path, url.fragment) for url in search(code)]


def test_the_menu_of_the_guide_fits_the_screen_of_a_small_laptop(browser, site):
    page = browser.new_page(viewport={"width": 1366, "height": 768})
    page.goto(site)
    entries = page.locator(".md-sidebar--primary a.md-nav__link:visible")
    expect(entries.last).to_have_text("Uninstall")
    expect(entries.last).to_be_in_viewport(ratio=1)

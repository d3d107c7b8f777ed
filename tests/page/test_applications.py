"""The cards of applications that only their hosts report, and those of sites."""

from contextlib import closing

import pytest
from playwright.sync_api import expect
from tests.page.sites import MARKUP, Site, overflows
from tests.support.listed_containers import container, stored, with_agent

from plait.features.https.model import PROXY_NETWORK, PROXY_PROJECT, ProxyReport
from plait.features.https.records import REPORT
from plait.intent import Intent, PortSpec
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.model.codec import encode
from plait.model.engines.container_records import End
from plait.model.entities import SAFE_DEFAULTS, LiveHost
from plait.store import keys
from plait.store.api import Put

RECORDS = (
    container("wiki-app-1", project="shop", configuration="aa"),
    container("wiki-app-2", "h2", project="shop", configuration="bb"),
    container(MARKUP, project="shop", application="wiki", service="redis", state="exited", exit_code=1),
    container("other-db-1", project="other"),
    container("bridged-db-1", project=""),
)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("page")
    with closing(Site(f"sqlite://{folder}/store.db", folder)) as site:
        site.call(lambda store: store.commit([], [*with_agent("h1"), *with_agent("h2"), *stored(*RECORDS)]))
        hosts = [LiveHost(name=name, vtep="192.0.2.1", abilities=(SAFE_DEFAULTS,)) for name in ("h1", "h2")]
        site.call(lambda store: store.commit([], [Put(keys.host(host.name), encode(host)) for host in hosts]))
        yield site


@pytest.mark.parametrize("width", [1440, 390])
def test_a_stopped_service_stays_in_its_table_and_replicas_that_differ_show(site, tab, visit, width):
    tab.page.set_viewport_size({"width": width, "height": 800})
    page = visit(site.server, token=site.new_token(f"shopper{width}", "shop"), view="applications")
    expect(page.locator("main h2")).to_have_text(["wiki"])
    card = page.get_by_label("wiki")
    expect(card.locator("small")).to_contain_text("2 containers · 1 stopped")
    expect(card.locator("[data-head=Service]")).to_have_text(["app", "redis"])
    expect(card.locator("[data-head=Containers]")).to_contain_text(
        ["replicas differ in configuration", f"stopped: {MARKUP}@h1"]
    )
    expect(page.locator("main img")).to_have_count(0)
    assert not any(overflows(page, part) for part in ("html", "[aria-label=wiki]"))


def test_a_crash_loop_outside_of_compose_is_a_problem_and_comes_first(site, visit):
    loop = container("loop", project="shop", is_failing=True, last_end=End(1, 9))
    site.call(lambda store: store.commit([], stored(loop)))
    page = visit(site.server, token=site.token, view="applications")
    expect(page.locator(".problems li", has_text="Container")).to_contain_text(
        "keeps restarting on h1 (exit code 9"
    )
    first = page.locator("main [data-head=Service]").first
    expect(first).to_have_text("loop")
    expect(first.get_by_label("error")).to_be_visible()


def test_a_failing_site_comes_first_with_its_share_of_errors_and_a_link_to_its_logs(site, visit):
    percents = {"a.example.com": 0, "b.example.com": 98}

    async def build(store):
        proxies, shop = Intent(store, project=PROXY_PROJECT), Intent(store, project="shop")
        await proxies.networks.create(PROXY_NETWORK, subnets=["198.19.95.0/28"])
        await proxies.ports.create(PortSpec(name="h1", network=PROXY_NETWORK, host="h1"))
        await shop.networks.create("web", subnets=["10.0.0.0/24"])
        place = {"host": "h1", "device": "eth0", "namespace": "/run/netns/app"}
        await shop.ports.create(PortSpec(name="app", network="web", workload="wiki/app", **place))
        await shop.services.create(ServiceSpec(name="wiki", network="web", ports=(parse_port("80"),)))
        await shop.backends.add("wiki", "app")
        for name in percents:
            await shop.http_routes.create(name, service="wiki")
        report = ProxyReport(
            host="h1", faults=dict.fromkeys(percents, ""), failing=("b.example.com",), error_percents=percents
        )
        await store.commit([], [Put(REPORT.key("h1"), encode(report))])

    site.call(build)
    page = visit(site.server, token=site.token, view="applications")
    sites = page.get_by_label("Sites")
    expect(sites.locator("[data-head=State]")).to_have_text(["failing", "ok"])
    expect(sites.locator("[data-head='Recent 5xx']")).to_have_text(["98 %", "0 %"])
    expect(page.locator("aside")).to_contain_text("Site shop/b.example.com")
    link = page.locator("aside").get_by_role("link", name="plait logs wiki")
    expect(link).to_have_attribute("href", "#view=logs&logs=wiki&in=shop")

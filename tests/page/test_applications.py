"""The card of an application that only its hosts report."""

from contextlib import closing

import pytest
from playwright.sync_api import expect
from tests.page.sites import MARKUP, Site, overflows
from tests.support.listed_containers import container, stored, with_agent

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

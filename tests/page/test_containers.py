"""The table of containers, on a desk and on a phone."""

import time
from contextlib import closing

import pytest
from playwright.sync_api import expect
from tests.page.sites import MARKUP, Site, overflows
from tests.support.listed_containers import CONTROLS, container, silent, stored, with_agent

from plait.api.access import tokens
from plait.model.engines.container_records import End, PortRange

NOW = int(time.time())
APP = {"project": "shop", "image": "shop-app:1", "started_at": NOW - 3 * 86400}
RECORDS = (
    container("shop-app-1", **APP, configuration="aa", published=(PortRange("tcp", 80, 1, 8080),)),
    container("shop-app-2", "h2", **APP, configuration="bb", health="healthy"),
    container(MARKUP, project="shop", image=MARKUP + CONTROLS, service=CONTROLS),
    container("wiki-db-1", project="", state="exited", exit_code=137, finished_at=NOW, restarts=4),
)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("page")
    with closing(Site(f"sqlite://{folder}/store.db", folder)) as site:
        writes = [*with_agent("h1"), *silent("h2", NOW - 5 * 86400), *stored(*RECORDS)]
        site.call(lambda store: store.commit([], writes))
        site.token = site.call(tokens.create, tokens.Caller("admin", tokens.Role.ADMIN, None))[1]
        yield site


@pytest.mark.parametrize("width", [1440, 390])
def test_an_admin_sees_all_containers_and_their_names_stay_text(site, tab, visit, width):
    tab.page.set_viewport_size({"width": width, "height": 800})
    page = visit(site.server, token=site.token, view="containers")
    shop, outside = page.get_by_label("Project shop"), page.get_by_label("Outside of Plait's networks")
    expect(shop.locator("[data-head=Name]")).to_have_text(["shop-app-1", "shop-app-2", MARKUP])
    expect(shop.locator("[data-head=Image]").last).to_have_text(
        MARKUP + r"a\u{1b}[2J\u{1b}]0;title\u{7}\u{202e}\u{a}b"
    )
    expect(page.locator("main img")).to_have_count(0)
    first, second = shop.locator("tbody tr").all()[:2]
    for text in ("configuration 1", "3 d ago", "8080->80/tcp"):
        expect(first).to_contain_text(text)
    for text in ("configuration 2", "running (healthy)", "as of 5 d ago"):
        expect(second).to_contain_text(text)
    expect(page.locator("main")).to_contain_text("(h2) may be outdated")
    expect(outside.locator("[data-head=State]")).to_have_text("exited (137)")
    assert not any(overflows(page, part) for part in ("html", "[aria-label='Project shop']"))

    page.locator("#search").fill("h1 exited")
    expect(page.locator("[data-head=Name]")).to_have_text(["wiki-db-1"])


def test_the_table_stays_while_the_api_is_stopped(site, visit):
    page = visit(site.server, token=site.token, view="containers")
    expect(rows := page.locator("tbody tr")).to_have_count(4)
    with site.without_server():
        expect(page.locator("main [role=alert]")).to_contain_text("does not answer")
        assert rows.count() == 4
    expect(page.locator("main [role=alert]")).to_have_count(0)


def test_a_failing_container_comes_first_with_its_last_end_although_it_runs(site, visit):
    crowd = [container(f"crowd-web-{number}", project="a") for number in range(36)]
    crowd += [container(f"zoo-web-{number}", project="zoo") for number in range(36)]
    crowd.append(container("zoo-worker-1", project="zoo", is_failing=True, last_end=End(NOW - 3600, 9)))
    site.call(lambda store: store.commit([], stored(*crowd)))
    first = visit(site.server, token=site.token, view="containers").locator("tbody tr").first
    expect(first.locator("[data-head=Name]")).to_have_text("zoo-worker-1")
    expect(first.locator("[data-head=State]")).to_have_text("running (failing)")
    expect(first.get_by_label("error")).to_be_visible()
    expect(first.locator("[data-head='Last end']")).to_contain_text("exit code 9")


def test_a_projects_token_sees_its_containers_and_their_changes(site, visit):
    page = visit(site.server, token=site.new_token("shopper", "shop"), view="containers")
    expect(page.locator("header .tag")).to_have_text("project shop")
    expect(page.locator("[data-head=Name]")).to_have_text(["shop-app-1", "shop-app-2", MARKUP])
    ended = container("shop-app-1", **APP, state="exited")
    site.call(lambda store: store.commit([], stored(ended)))
    expect(page.locator("[data-head=State]").first).to_have_text("exited (0)")

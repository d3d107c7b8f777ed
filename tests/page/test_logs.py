"""The logs of containers in a real browser, from hosts on loopback."""

from contextlib import closing

import pytest
from playwright.sync_api import expect
from tests.page.sites import MARKUP, Site, overflows
from tests.support.log_hosts import ERR, log_hosts

from plait.api.access import tokens
from plait.lab.waiting import wait_until

API = {"application": "shop", "service": "api", "state": "running"}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """h1 sends its logs, and h2 does not."""
    folder = tmp_path_factory.mktemp("page")
    url = f"sqlite://{folder}/store.db"
    with closing(Site(url, folder)) as site, log_hosts(url, h1=True, h2=False) as site.hosts:
        site.member = site.call(tokens.create, tokens.Caller("ana", tokens.Role.MEMBER, "shop"))[1]
        yield site


@pytest.fixture
def add(site, browser):
    return lambda name, host="h1", **fields: site.hosts.call(getattr(site.hosts, host).add(name, **fields))


def test_the_table_leads_to_logs_that_stay_text_and_follow_new_lines(site, add, visit):
    api = add("shop-api-1", **API).say(f"{MARKUP}\n".encode(), b"<script>alert(1)</script> 'plait x'\r\n")
    api.say("\x1b[31m\u202e\x00".encode() + b"\xff\tend\n", stream=ERR)
    add("shop-api-1", "h2", **API)
    page = visit(site.server, token=site.member, view="containers")
    page.get_by_role("link", name="shop-api-1").first.click()
    texts = [MARKUP, "<script>alert(1)</script> 'plait x'", "\\x1b[31m\\u202e\\x00\\xff\tend"]
    expect(page.locator(".log samp")).to_have_count(3)
    assert page.locator(".log samp").all_text_contents() == texts
    expect(page.locator(".log samp *")).to_have_count(0)
    api.say(b"later\n")
    expect(page.locator(".log samp").last).to_have_text("later")

    page.get_by_role("link", name="Containers").click()
    wait_until(lambda: not site.hosts.h1.open_logs, "Docker's log is closed", timeout_s=60)
    page.get_by_role("link", name="shop/api").first.click()
    expect(page.get_by_role("alert")).to_contain_text(
        "host 'h2' does not send its containers' logs: set remote"
    )
    expect(page.locator(".log b")).to_have_text(["shop-api-1@h1"] * 4)
    page.get_by_label("Last").fill("1")
    page.get_by_role("button", name="Show").click()
    expect(page.locator(".log samp")).to_have_text(["later"])


def test_a_long_log_and_an_endless_line_are_cut_also_on_a_phone(site, add, visit):
    add("loud").say(
        *(b"line %d\n" % number for number in range(5000)), *[b"x" * 16384] * 200, b"\n", b"last\n"
    )
    page = visit(site.server, token=site.member, view="logs", logs="loud", tail="all")
    expect(page.locator("main > p")).to_have_text(
        "2,000 lines · earlier lines are left out · the log has ended"
    )
    assert page.locator(".log samp").all_text_contents()[-3:] == ["line 4999", "x" * 10_000 + " …", "last"]
    expect(page.locator(".log samp").last).to_be_in_viewport()
    page.get_by_label("Search").fill("line 4999")
    expect(page.locator(".log samp")).to_have_count(1)
    page.get_by_label("Search").fill("xxx")
    size = page.viewport_size
    page.set_viewport_size({"width": 360, "height": 740})
    expect(page.locator(".log samp")).to_contain_text("xxx")
    assert [overflows(page, box) for box in ("main", ".log")] == [False, False]
    page.set_viewport_size(size)


def test_a_reader_is_told_why_it_gets_no_log(site, add, visit):
    add("db").say(b"secret\n")
    page = visit(site.server, token=site.token, view="logs", logs="db", **{"in": "shop"})
    expect(page.get_by_role("alert")).to_contain_text("may only read")
    expect(page.locator(".log")).to_have_count(0)

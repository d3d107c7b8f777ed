"""The logs of containers in a real browser, over TLS, from hosts on loopback."""

import signal
from contextlib import closing

import pytest
from playwright.sync_api import expect
from tests.page.conftest import Tab
from tests.page.firefox import firefox
from tests.page.sites import MARKUP, Site, on_a_phone, overflows, set_hidden
from tests.support.log_hosts import ERR, OUT, log_hosts

from plait.api.access import tokens
from plait.intent import Intent
from plait.lab.waiting import wait_until
from plait.model.codec import encode
from plait.model.entities import Health
from plait.model.health.fault_kinds import SERVICE_FAILED
from plait.store import keys
from plait.store.api import Delete, Put

API = {"application": "shop", "service": "api", "state": "running"}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """h1 sends its logs, and h2 does not."""
    folder = tmp_path_factory.mktemp("page")
    url = f"sqlite://{folder}/store.db"
    with closing(Site(url, folder, has_tls=True)) as site, log_hosts(url, h1=True, h2=False) as site.hosts:
        site.member = site.call(tokens.create, tokens.Caller("ana", tokens.Role.MEMBER, "shop"))[1]
        site.admin = site.call(tokens.create, tokens.Caller("root", tokens.Role.ADMIN, None))[1]
        assert site.server.url.startswith("https://")
        yield site


@pytest.fixture(scope="module")
def tab(browser):
    """The browser's time zone is not the server's."""
    return Tab(browser, timezone_id="Asia/Kathmandu")


@pytest.fixture
def show(site, visit):
    return lambda name, **address: visit(site.server, token=site.member, view="logs", logs=name, **address)


def texts(page):
    return expect(page.locator(".log samp"))


def summary(page):
    return expect(page.locator("main > footer"))


def numbered(count):
    return [b"line %d\n" % number for number in range(count)]


@pytest.fixture
def add(site, browser):
    return lambda name, host="h1", **fields: site.hosts.call(getattr(site.hosts, host).add(name, **fields))


def test_the_table_leads_to_logs_that_stay_text_and_follow_new_lines(site, add, visit):
    api = add("shop-api-1", **API).say(f"{MARKUP}\n".encode(), b"<script>alert(1)</script> 'plait x'\r\n")
    api.say("\x1b[31m\u202e\x00".encode() + b"\xff\tend\n", stream=ERR)
    add("shop-api-1", "h2", **API)
    page = visit(site.server, token=site.member, view="containers")
    page.get_by_role("link", name="shop-api-1").first.click()
    wanted = [MARKUP, "<script>alert(1)</script> 'plait x'", "\\x1b[31m\\u202e\\x00\\xff\tend"]
    expect(page.locator(".log samp")).to_have_count(3)
    assert page.locator(".log samp").all_text_contents() == wanted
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


def test_a_long_log_and_an_endless_line_are_cut_also_on_a_phone(add, show):
    add("loud").say(*numbered(2500), *[b"x" * 16384] * 200, b"\n", b"last\n")
    page = show("loud")
    summary(page).to_have_text("1,801 lines · following · earlier lines are left out: load more")
    assert page.locator(".log samp").all_text_contents()[-3:] == ["line 2499", "x" * 10_000 + " …", "last"]
    expect(page.locator(".log samp").last).to_be_in_viewport()
    page.get_by_label("Search").fill("xxx")
    with on_a_phone(page):
        texts(page).to_contain_text(["xxx"])
        assert [overflows(page, box) for box in ("main", ".log")] == [False, False]
        page.get_by_label("Search").fill("line 24")
        expect(page.get_by_text("line 2499")).to_be_in_viewport(ratio=1)


def test_a_filter_matches_only_the_text_and_stays_with_the_log(add, show):
    add("shop-db-1", application="shop", service="db").say(b"ready\n", b"DB is full\n")
    for name in ("shop-db-1", "shop/db"):
        texts(page := show(name)).to_have_count(2)
        page.get_by_label("Search").fill("db")
        texts(page).to_have_text(["DB is full"])
    page.get_by_role("link", name="Containers").click()
    expect(page.get_by_label("Search")).to_have_value("")


def test_a_filter_finds_the_first_line_or_offers_the_lines_that_are_left_out(add, show):
    add("exact").say(*numbered(2000))
    summary(page := show("exact", filter="line 0")).to_have_text("1 of 2,000 lines · following")
    add("longer").say(*numbered(2001))
    page = show("longer", filter="line 0", since="1h")
    summary(page).to_contain_text("0 of 2,000 lines · following · earlier lines are left out")
    page.get_by_role("button", name="load more").click()
    summary(page).to_have_text("1 of 2,001 lines · following")
    texts(page).to_have_text(["line 0"])


def test_a_log_goes_on_when_its_container_restarts_and_show_loads_it_again(site, add, show):
    crashing = add("crashing").say(b"run 1\n")
    texts(page := show("crashing")).to_have_text(["run 1"])
    site.hosts.call(site.hosts.h1.change(crashing.say(b"run 2\n"), restarts=1))
    texts(page).to_have_text(["run 1", "run 2"])
    del crashing.messages[0]
    page.get_by_role("button", name="Show").click()
    texts(page).to_have_text(["run 2"])


def test_a_log_keeps_each_line_once_through_a_restart_of_the_api(site, add, show):
    steady = add("steady", state="running").say(b"before\n").say(b"warning\n", stream=ERR)
    texts(page := show("steady")).to_have_count(2)
    with site.without_server():
        summary(page).to_have_text("2 lines · trying again")
        steady.say(b"meanwhile\n")
    texts(page).to_have_text(["before", "warning", "meanwhile"])
    summary(page).to_have_text("3 lines · following")
    expect(page.get_by_role("alert")).to_have_count(0)


@pytest.mark.slow
def test_a_silent_server_counts_as_an_outage(site, add, browser):
    add("quiet", state="running").say(b"before\n")
    with closing((tab := Tab(browser)).page) as page:
        page.clock.install()
        texts(tab.visit(site.server, token=site.member, view="logs", logs="quiet")).to_have_count(1)
        site.server.process.send_signal(signal.SIGSTOP)
        try:
            page.clock.fast_forward(41_000)
            summary(page).to_have_text("1 line · trying again")
            expect(page.get_by_role("status")).to_have_text("Not connected")
        finally:
            site.server.process.send_signal(signal.SIGCONT)
        summary(page).to_have_text("1 line · following")


def test_a_hidden_tab_keeps_its_lines_and_gets_those_that_it_has_missed(site, add, show):
    busy = add("busy", state="running").say(*numbered(601))
    texts(page := show("busy", since="1h")).to_have_count(601)
    set_hidden(page, True)
    wait_until(lambda: not site.hosts.h1.open_logs, "Docker's log is closed", timeout_s=60)
    del busy.messages[:300]  # Docker has rotated its file.
    busy.say(b"missed\n")
    with page.expect_request(lambda request: "/logs" in request.url) as resumed:
        set_hidden(page, False)
    assert "since=1h" not in resumed.value.url
    summary(page).to_have_text("602 lines · following")


def test_since_takes_a_shown_time_and_does_not_carry_over_to_another_container(add, show):
    old = add("old")
    old.messages += [((1_700_000_000 + 60 * at) * 10**9, OUT, b"minute %d\n" % at) for at in range(3)]
    page = show("old")
    expect(shown := page.locator(".log time").nth(1)).to_have_text("2023-11-15 03:59:20")
    page.get_by_label("Since").fill(shown.inner_text())
    page.keyboard.press("Enter")
    texts(page).to_have_text(["minute 1", "minute 2"])
    for since, count in {"2023-11-15": "3 lines", "2023-11-14T22:15:20Z": "1 line", "1m": "0 lines"}.items():
        page.get_by_label("Since").fill(since)
        page.keyboard.press("Enter")
        summary(page).to_have_text(f"{count} · following")
    page.get_by_role("link", name="Containers").click()
    page.get_by_role("link", name="old", exact=True).click()
    texts(page).to_have_count(3)


def test_the_error_of_a_stopped_agent_ends_when_its_lines_return(site, add, show):
    add("mail-smtp-1", application="mail", service="smtp").say(b"back\n")
    site.call(lambda store: store.commit([], [Delete(keys.health("h1"))]))
    try:
        page = show("mail/smtp")
        expect(page.get_by_role("alert")).to_contain_text("the agent on host 'h1' is not running")
    finally:
        site.call(lambda store: store.commit([], [Put(keys.health("h1"), encode(Health(host="h1")))]))
    texts(page).to_have_text(["back"])
    expect(page.get_by_role("alert")).to_have_count(0)


def test_the_project_in_the_header_holds_for_an_open_log(site, add, visit):
    for project, service in ("shop", "one"), ("other", "two"):
        site.call(lambda store, project=project: Intent(store, project=project).networks.create("web"))
        add(f"twin-{service}", application="twin", service=service, project=project).say(
            f"{project}\n".encode()
        )
    page = visit(site.server, token=site.admin, view="logs", logs="twin", **{"in": "other"})
    texts(page).to_have_text(["other"])
    page.get_by_label("Project", exact=True).select_option("shop")
    texts(page).to_have_text(["shop"])


@pytest.mark.parametrize(("address", "says"), [({}, "no container"), ({"since": "2027-13-45"}, "not a time")])
def test_a_typo_gets_its_error_and_no_advice_to_try_again(show, address, says):
    page = show("typo", **address)
    expect(page.get_by_role("alert")).to_contain_text(says)
    summary(page).to_have_text("")


def test_several_names_share_one_log(add, show):
    for name in ("left", "right"):
        add(name).say(f"of {name}\n".encode())
    texts(show("left right")).to_have_text(["of left", "of right"])


def test_a_failing_health_check_shows_its_output_as_text(add, show):
    add("sick", state="running").check(f"{MARKUP}\n\x1b[2Jrefused\n")
    checks = show("sick").get_by_label("Health checks")
    expect(checks.locator("h3")).to_have_text(
        "The health check of sick@h1 failed at 2027-01-02 19:08:37 (exit code 1)"
    )
    assert checks.locator("samp").inner_text() == f"{MARKUP}\n\\x1b[2Jrefused"


def test_a_problem_links_to_the_log_that_it_names(site, add, visit):
    add("blog-web-1").say(b"no such table\n")
    fault = SERVICE_FAILED(
        service="web", host="h1", container="blog-web-1", reason="x", options=" --project shop"
    )
    for problems in (fault.of("application", "blog", "shop"),), ():
        health = Put(keys.health("h1"), encode(Health(host="h1", problems=problems)))
        site.call(lambda store, health=health: store.commit([], [health]))
        if problems:
            page = visit(site.server, token=site.admin, view="events")
            page.locator("aside").get_by_role("link", name="plait logs blog-web-1@h1").click()
    texts(page).to_have_text(["no such table"])


@pytest.mark.slow
def test_firefox_signs_in_draws_each_view_and_follows_a_log(site, add, tmp_path):
    cron = add("cron", state="running").say(b"first\n")
    site.shop(lambda shop: shop.networks.create("office"))
    with firefox(tmp_path) as fox:
        fox.call("Navigate", url=site.server.url)
        fox.type("#token", f"{site.member}\n")
        views = {
            "applications": "No containers|Compose project",
            "map": "office",
            "endpoints": "No endpoints",
            "rules": "No security groups",
            "why": "Which rule decides",
            "events": "Nothing has changed",
            "traffic": "host",
            "containers": "cron",
        }
        for view, text in views.items():
            fox.click(f"nav a[href*='view={view}']")
            fox.wait_for(".workspace", text)
        fox.click("main a[href*='logs=cron']")
        fox.wait_for(".log", r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\s*first")
        with site.without_server():
            fox.wait_for("main > footer", "trying again")
            cron.say(b"second\n")
        fox.wait_for("main > footer", "2 lines · following")
        fox.type("[name=since]", "2200-01-01 10:00:00\n")
        fox.wait_for("main > footer", "0 lines · following")


def test_a_reader_is_told_why_it_gets_no_log(site, add, visit):
    add("db").say(b"secret\n")
    page = visit(site.server, token=site.token, view="logs", logs="db", **{"in": "shop"})
    expect(page.get_by_role("alert")).to_contain_text("may only read")
    expect(page.locator(".log")).to_have_count(0)

"""The page with 300 endpoints on 50 hosts, served by `plait api`. Each test leaves them as it found them."""

import re
from contextlib import closing

import pytest
from msgspec.structs import replace
from playwright.sync_api import expect
from tests.page.sites import MARKUP, Site, on_a_phone, overflows, set_hidden
from tests.support import scenery
from tests.support.daemons.etcd import EtcdServer

from plait.api.access import tokens
from plait.intent import PortSpec
from plait.intent.external.publishing import PortNumber
from plait.intent.policy.connections import PairPolicy
from plait.intent.restrictions import NamedRestrictions
from plait.intent.targets import Target
from plait.model.codec import decode, encode
from plait.model.entities import Health, LiveHost, PortState
from plait.model.health.accepted_problems import Acceptance, AcceptedProblems, object_of
from plait.model.health.fault_kinds import SERVICE_UNHEALTHY, STALE_NAT
from plait.model.routing.border import BorderReport, ForeignMac
from plait.model.security.policy import Action, Direction
from plait.model.security.restrictions import Selector
from plait.store import keys
from plait.store.api import Delete, Put


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("page")
    with closing(Site(f"sqlite://{folder}/store.db", folder)) as site:
        site.call(scenery.build, hosts=50, endpoints=300)
        # The host of web-2 has no address outside.
        site.shop(lambda shop: shop.floating.create("default/office", address="203.0.113.81", port="web-2"))
        yield site


@pytest.fixture
def show(site, visit):
    return lambda **address: visit(site.server, **{"token": site.token, **address})


def verdict(page):
    return expect(page.locator("[role=status]"))


def test_the_map_shows_all_endpoints_and_hosts_without_scrolling_sideways(show):
    page = show()
    expect(page.locator(".endpoint")).to_have_count(300)
    expect(page.locator(".host")).to_have_text([f"h{number}" for number in range(1, 51)])
    verdict(page).to_have_text("All is well")
    assert not overflows(page, ".scrolls")
    page.get_by_label("Networks by").select_option("rack")
    expect(page.locator(".host")).to_have_count(5)
    page.locator(".host").first.click()
    expect(page.locator("aside dd").first.locator("a")).to_have_count(10)


def test_the_page_follows_changes_and_lists_them(show, site):
    page = show()
    port = site.shop(lambda shop: shop.ports.create(PortSpec(name="new", network="web", host="h1")))
    page.get_by_label("new, silent").click()
    site.call(scenery.report, [port], PortState.UP)
    expect(page.get_by_label("new, up")).to_be_visible()
    site.shop(lambda shop: shop.ports.delete("new"))
    expect(page.locator("aside h2")).to_have_text("Not found")
    page.keyboard.press("5")
    changes = page.locator("tr", has_text="shop/new").locator("td:nth-child(2)")
    expect(changes).to_have_text(["port deleted", "port changed", "port created"])


def test_an_application_shows_a_service_that_runs_nowhere(show, site):
    site.shop(lambda shop: shop.applications.place("pad", "mailer", ["h2"]))
    page = show(view="applications")
    cells = page.locator("main").get_by_label("pad").locator("td")
    expect(cells).to_have_text(["mailer", "", "", "h2", "nowhere", "", ""])
    expect(page.locator(".problems")).to_contain_text("of its services runs")
    site.shop(lambda shop: shop.applications.delete("pad"))
    verdict(page).to_have_text("All is well")


def test_an_unhealthy_service_is_marked_and_accepted_problems_leave_all_well(show, site):
    def commit(*writes):
        site.call(lambda store: store.commit([], writes))

    key = keys.health("h2")
    before = site.call(lambda store: store.get([key])).items[key].value
    unhealthy = SERVICE_UNHEALTHY(service="db", host="h2", container="c", options="").of(
        "application", "pad", "shop"
    )
    problems = unhealthy, STALE_NAT(error="busy").of("host", "h2")
    site.shop(lambda shop: shop.applications.place("pad", "db", ["h2"]))
    commit(Put(key, encode(Health(host="h2", problems=problems))))
    page = show(view="applications")
    expect(page.locator("main").get_by_title("fails its health check on h2")).to_be_visible()
    accepted = (Acceptance(code=found.code, object=object_of(found), reason=MARKUP) for found in problems)
    commit(Put(keys.ACCEPTED_PROBLEMS, encode(AcceptedProblems(acceptances=tuple(accepted)))))
    verdict(page).to_have_text("All is well")
    expect(page.locator("aside p", has_text="Accepted: stale-nat-connections of h2")).to_contain_text(MARKUP)
    commit(Put(key, before), Delete(keys.ACCEPTED_PROBLEMS))
    site.shop(lambda shop: shop.applications.delete("pad"))


def test_a_problem_of_the_whole_cluster_is_listed(show, site):
    key = keys.host("h2")
    before = site.call(lambda store: store.get([key])).items[key].value
    older = replace(decode(LiveHost, before), version="0.4.0")
    site.call(lambda store: store.commit([], [Put(key, encode(older))]))
    page = show()
    expect(page.locator(".problems h3")).to_have_text(["The cluster"])
    expect(page.locator(".problems")).to_contain_text("can't work beside host h2 (0.4.0)")
    site.call(lambda store: store.commit([], [Put(key, before)]))
    verdict(page).to_have_text("All is well")


def test_a_dead_host_is_one_problem_and_a_state_filters_its_endpoints(show, site):
    page = show(view="endpoints")
    site.call(scenery.stop_host, 17)
    expect(page.locator(".problems h3")).to_have_text(["Host h17 is dead"])
    page.locator(".states button", has_text="unknown").click()
    expect(page.locator("tbody tr", has_not_text="h17")).to_have_count(0)
    expect(page.locator("tbody tr").first).to_contain_text("unknown")
    site.call(scenery.start_host, 17)
    verdict(page).to_have_text("All is well")


@pytest.mark.slow
def test_the_keyboard_searches_moves_selects_and_clears(show):
    page = show()
    found, focus = page.locator(".endpoint[data-dim=false]"), page.locator(":focus")
    page.keyboard.press("/")
    page.keyboard.insert_text("SHOP db-2")
    expect(found).to_have_count(11)
    page.keyboard.press("ArrowDown")
    expect(found.first).to_be_focused()
    left = focus.bounding_box()["x"]
    page.keyboard.press("ArrowRight")
    assert focus.bounding_box()["x"] > left
    name = focus.get_attribute("aria-label").removesuffix(", up")
    page.keyboard.press("Enter")
    expect(page.locator("aside h2")).to_have_text(name)
    page.reload()
    expect(page.locator("aside h2")).to_have_text(name)
    page.keyboard.press("Escape")
    page.keyboard.press("Escape")
    expect(found).to_have_count(300)


@pytest.mark.slow
def test_enter_in_the_search_shows_an_object_of_any_kind(show):
    page = show(view="events", project="shop")
    facts = {
        "10.1.0.2": "203.0.113.80",
        "h3": "rack=rack-1",
        "edge": "default/office",
        "orders": "app-2 alive",
    }
    for text, fact in (facts | {"db": "10.3.0.0/16"}).items():
        page.locator("#search").fill(text)
        page.keyboard.press("Enter")
        expect(page.locator("aside dl")).to_contain_text(fact)


@pytest.mark.slow
def test_a_dead_backend_marks_its_service_with_the_problem_of_the_verdict(show, site):
    page = show()
    with site.failing("app-1"):
        expect(page.locator(".problems h3")).to_have_text(["1 endpoint is not up", "Service shop/orders"])
        expect(page.locator(".problems")).to_contain_text("1 of 2 backends dead")
        page.locator(".tag", has=page.get_by_label("degraded"), has_text="service orders").click()
        expect(page.locator("aside a", has_text="app-1").get_by_label("dead")).to_be_visible()
    verdict(page).to_have_text("All is well")


@pytest.mark.slow
def test_a_network_lists_its_foreign_endpoints(show, site):
    web = site.shop(lambda shop: shop.networks.get("web")).id
    machine = ForeignMac(web, "02:aa:00:00:00:01", "192.0.2.50", ("10.1.9.9",))
    report = Put(keys.foreign(web, "h1"), encode(BorderReport(segment=web, host="h1", macs=(machine,))))
    site.call(lambda store: store.commit([], [report]))
    page = show(token=site.new_token("bordering", "shop"))
    page.get_by_label("web-1, up").click()
    page.locator("aside dl div", has_text="Network").get_by_role("link", name="web", exact=True).click()
    expect(page.locator("aside")).to_contain_text("10.1.9.9 behind 192.0.2.50")


def test_a_floating_address_is_drawn_and_found(show):
    page = show(q="203.0.113.80")
    expect(page.locator(".endpoint[data-dim=false]")).to_have_attribute("aria-label", "web-1, up")
    page.locator(".network .tag[data-dim=false]", has_text="203.0.113.80 → web-1").click()
    expect(page.locator("aside h2")).to_have_text("web-1")


def test_the_map_shows_the_name_beside_a_title(show, site):
    async def entitle(shop, title):
        await shop.networks.set("mail", title=title)
        await shop.routers.set("edge", title=title)
        await shop.ports.set("web-1", title=title)

    site.shop(lambda shop: entitle(shop, "Post office"))
    page = show()
    expect(page.locator(".network .label", has_text="Post office")).to_contain_text("mail")
    expect(page.locator(".router .label", has_text="Post office")).to_contain_text("edge")
    expect(page.locator(".endpoint[title*='Post office']")).to_have_attribute("title", re.compile("web-1"))
    site.shop(lambda shop: entitle(shop, ""))


def test_why_finds_the_published_port_of_a_service(show, site):
    site.shop(
        lambda shop: shop.published.publish(PortNumber(8080, 80), network="default/office", service="orders")
    )
    found = show(q="8080/tcp").locator(".network .tag[data-dim=false]")
    expect(found.filter(has_text="8080/tcp")).to_have_text("8080/tcp → orders")
    expect(ask(show, "198.51.100.7 orders").locator(".way").first).to_contain_text("203.0.113.2")
    site.shop(lambda shop: shop.published.unpublish("8080/tcp"))


def test_rules_stand_in_the_order_in_which_they_decide(show):
    page = show(view="rules", q="5432")
    expect(page.locator(".policy td:last-child")).to_have_text(
        ["no-ssh", "members", "sql", "default", "default"]
    )
    page.locator(".policy h2 a").click()
    expect(page.locator("aside")).to_contain_text("allow tcp 5432 from group app")


@pytest.mark.slow
def test_rules_show_the_prefixes_of_address_groups_and_the_policies_of_single_ports(show, site):
    page = show(view="rules", q="mail-9")
    site.shop(lambda shop: shop.address_groups.create("relays", ["192.0.2.0/24"]))
    site.shop(lambda shop: shop.rules.add("mail", Direction.EGRESS, name="relay", address_group="relays"))
    site.shop(lambda shop: shop.connections.connect("web-9", "mail-9"))
    expect(page.locator("main")).to_contain_text("addresses relays 192.0.2.0/24")
    expect(page.locator(".policy", has_text="shop/mail-9")).to_contain_text("port web-9")
    site.shop(lambda shop: shop.connections.forget("web-9", "mail-9"))
    site.shop(lambda shop: shop.rules.remove("mail", "relay"))
    site.shop(lambda shop: shop.address_groups.delete("relays"))


@pytest.mark.slow
def test_rules_show_the_pair_policies_of_a_container_that_does_not_run(show, site):
    page, stopped = show(view="rules", q="batch/job"), Target(Selector("batch/job"), ())
    mail = site.shop(lambda shop: shop.groups.get("mail"))
    site.shop(lambda shop: NamedRestrictions(shop).store_pair(stopped, mail, PairPolicy.DISCONNECT))
    expect(page.locator(".policy", has_text="containers with this name")).to_contain_text("group mail")
    expect(page.locator("main")).to_contain_text("container batch/job")
    site.shop(lambda shop: NamedRestrictions(shop).set_pair(stopped, mail, None))


def test_an_endpoint_shows_who_may_reach_it(show, site):
    page = show(view="events", select=f"port:{site.port('db-1').id}")
    grant = page.get_by_label("Who may reach it").locator("li", has_text="rule sql of db")
    expect(grant).to_contain_text("tcp 5432")
    expect(page.locator("li", has_text="rule members of db").locator("b")).to_have_text(
        "everything but tcp 22"
    )
    grant.locator(".more").click()
    expect(grant.locator("a")).to_have_text([f"app-{number}" for number in range(1, 25)])


def ask(show, question):
    return show(view="why", **dict(zip(("from", "to", "port"), question.split(), strict=False)))


def expect_way(page, drawn):
    """`drawn` has the names of all steps; "!" stands before the one that stops the packet."""
    expect(page.locator(".way b")).to_have_text(drawn.replace("!", "").split())
    expect(page.locator(".stopped b")).to_have_text(re.findall(r"!(\S+)", drawn))
    expect(page.locator(".unreached b")).to_have_text(drawn.partition("!")[2].split()[1:])
    expect(page.locator(".answer h2")).to_have_text("No" if "!" in drawn else "Yes")


@pytest.mark.parametrize(
    ("question", "drawn"),
    [
        ("app-1 db-1 5432", "app-1 allowed edge allowed db-1"),
        ("10.3.0.3 shop/db-1 22", "db-2 allowed direct !denied db-1"),
        ("jobs-1 shop/db-1", "jobs-1 allowed !edge 10.3.0.2"),
        ("web-1 10.3.9.9", "web-1 allowed edge !10.3.9.9"),
        ("web-1 198.51.100.7 443", "web-1 allowed edge office 198.51.100.7"),
        ("198.51.100.7 203.0.113.80 22", "198.51.100.7 203.0.113.80 !denied web-1"),
        ("198.51.100.7 web-1 443", "198.51.100.7 203.0.113.80 allowed web-1"),
        ("web-2 198.51.100.7 443", "web-2 allowed edge !office 198.51.100.7"),
        ("198.51.100.7 web-2 22", "198.51.100.7 !203.0.113.81 denied web-2"),
        ("web-1 orders 81", "web-1 !orders"),
        (
            "web-1 orders 80",
            "web-1 orders allowed edge allowed app-1 web-1 orders allowed edge allowed app-2",
        ),
    ],
)
@pytest.mark.slow
def test_why_draws_the_way_up_to_the_step_that_stops_it(show, question, drawn):
    expect_way(ask(show, question), drawn)


def test_why_names_the_deciding_rule_and_follows_changes(show, site):
    page = show(view="why")
    for field, text in {"from": "web-2", "to": "mail-1", "port": "25"}.items():
        page.locator(f"[name={field}]").fill(text)
    page.keyboard.press("Enter")
    expect(page.locator(".stopped")).to_contain_text("default of mail")
    expect(page.locator(".answer code").first).to_have_text(
        re.compile("plait rule add mail .* --project shop")
    )
    site.shop(lambda shop: shop.rules.add("mail", Direction.INGRESS, name="open"))
    expect(page.locator(".decides td").first).to_have_text("open")
    site.shop(
        lambda shop: shop.groups.create("mute", stateful=False, ingress=Action.ALLOW, egress=Action.DENY)
    )
    site.shop(lambda shop: shop.ports.set("mail-1", groups=("mute",)))
    expect_way(page, "web-2 allowed edge allowed mail-1 mail-1 !denied edge web-2")
    site.shop(lambda shop: shop.ports.set("mail-1", groups=("mail",)))
    site.shop(lambda shop: shop.groups.delete("mute"))
    site.shop(lambda shop: shop.rules.remove("mail", "open"))
    with site.failing("web-2"):
        expect_way(page, "!web-2 allowed edge denied mail-1")


@pytest.mark.slow
def test_a_bad_question_gets_the_refusal_of_the_command(show):
    for question, refusal in {"web-1 nobody": "no port 'nobody'", "web-1 db-1 99999": "99999"}.items():
        expect(ask(show, question).locator(".failure")).to_contain_text(refusal)


def test_text_of_users_and_of_the_address_stays_text(show, site):
    site.shop(lambda shop: shop.ports.set("mail-2", title=MARKUP))
    with site.failing("mail-2", MARKUP):
        page = show(view="endpoints", q=MARKUP, select=f"port:{site.port('mail-2').id}")
        expect(page.locator("main bdi")).to_have_text(MARKUP)
        expect(page.locator("dl").get_by_text(MARKUP, exact=True)).to_have_count(2)
    site.shop(lambda shop: shop.ports.set("mail-2", title=""))
    for text in (MARKUP, "__proto__"):
        page = show(**dict.fromkeys(("view", "select", "by", "state", "sort", "q"), text))
        expect(page.locator(".host")).to_have_text([f"no {text}"])


def test_a_token_of_one_project_shows_only_that_until_it_is_deleted(show, site):
    page = show(token=site.new_token("guest", "ci"), project="shop", select="host:h1")
    expect(page.locator(".network .label a")).to_have_text(["runners"])
    expect(page.locator("aside")).not_to_contain_text("198.18.")
    site.call(tokens.delete, "guest")
    expect(page.locator(".sign-in")).to_contain_text("the session has ended")


@pytest.mark.slow
def test_signing_in_leaves_the_token_nowhere_that_scripts_read(show, site):
    page = show(view="events")
    page.get_by_text("Sign out").click()
    expect(page.locator("#token")).to_be_focused()
    page.reload()
    for token, shown in {
        "   ": "copy it again",
        "wrong": "is unknown",
        "tö ken": "copy it again",
        f" {site.token} ": "All is well",
    }.items():
        page.locator("#token").fill(token)
        page.keyboard.press("Enter")
        expect(page.locator("body")).to_contain_text(shown)
    assert site.token not in page.evaluate(
        "JSON.stringify([location, document.cookie, localStorage, sessionStorage])"
    )


@pytest.mark.slow
def test_the_theme_follows_the_system_until_it_is_switched(show):
    page, light = show(view="events"), ("background-color", "rgb(255, 255, 255)")
    page.emulate_media(color_scheme="dark")
    expect(page.locator("header")).not_to_have_css(*light)
    page.get_by_label("Dark or light").click()
    page.reload()
    expect(page.locator("header")).to_have_css(*light)


@pytest.mark.slow
def test_states_differ_in_shape(show):
    marks = show(view="events").locator(".states .mark")
    shape = "s => [s.clipPath, s.borderRadius, s.backgroundImage === 'none'].join()"
    assert len(set(marks.evaluate_all(f"marks => marks.map(m => getComputedStyle(m)).map({shape})"))) == 5


@pytest.mark.slow
def test_no_view_is_wider_than_a_phone(show):
    page = ask(show, "web-1 db-1 22")
    size = page.viewport_size
    page.set_viewport_size({"width": 360, "height": 740})
    for key, part in {"4": ".way", "3": ".policy", "2": ".sort", "1": ".map"}.items():
        page.keyboard.press(key)
        expect(page.locator(part).first).to_be_visible()
        assert not overflows(page, "html")
    page.set_viewport_size(size)


def test_rules_break_no_word_on_a_phone(show):
    page = show(view="rules", q="analytics")
    lines = """cell => {
        const range = new Range();
        range.selectNodeContents(cell);
        return range.getClientRects().length;
    }"""
    with on_a_phone(page):
        assert page.get_by_text("everything", exact=True).first.evaluate(lines) == 1
        assert not overflows(page, ".policy >> nth=0")


def test_an_earlier_verdict_does_not_count_while_a_new_one_fails(show):
    verdict(page := show(view="events")).to_have_text("All is well")
    with page.route("**/problems", lambda route: route.fulfill(status=503)):
        verdict(page).to_have_text("No verdict")
        expect(page.locator("aside h2")).to_have_text("New problems are not visible")
    page.reload()


def test_events_warn_that_no_history_is_kept(show):
    history = show(view="events").locator(".history")
    expect(history).to_contain_text("no agent has kept a history yet")
    expect(history).not_to_contain_text("none is recorded")


@pytest.mark.slow
def test_a_hidden_tab_closes_its_stream_and_catches_up_later(show, site):
    page = show(view="events")
    with site.failing("mail-3"):
        verdict(page).to_have_text("1 problem")
        with page.expect_event("requestfailed", lambda request: "/events" in request.url):
            set_hidden(page, True)
    set_hidden(page, False)
    verdict(page).to_have_text("All is well")


@pytest.mark.slow
def test_an_empty_page_fills_and_outlasts_its_store_and_its_server(visit, tmp_path_factory, request):
    folder = tmp_path_factory.mktemp("page")
    etcd = EtcdServer(folder)
    etcd.start()
    request.addfinalizer(etcd.kill)
    with closing(Site(etcd.url, folder)) as site:
        page = visit(site.server, token=site.token)
        networks = expect(page.locator(".network .label a"))
        expect(page.locator(".empty")).to_contain_text("plait network create")
        site.shop(lambda shop: shop.networks.create("first"))
        networks.to_have_text(["first"])

        with site.without_server():
            verdict(page).to_have_text("Not connected")
            site.shop(lambda shop: shop.networks.create("second"))
        verdict(page).to_have_text("No hosts yet")

        # The next server lacks the event, and sends `reset`.
        set_hidden(page, True)
        with site.without_server():
            site.shop(lambda shop: shop.networks.create("third"))
        set_hidden(page, False)
        networks.to_have_count(3)

        etcd.kill()
        verdict(page).to_have_text("The store is unavailable")
        networks.to_have_text(["first", "second", "third"])
        etcd.start()
        verdict(page).to_have_text("No hosts yet")


@pytest.mark.slow
def test_a_crowd_shares_columns_and_is_counted(visit, tmp_path_factory):
    folder = tmp_path_factory.mktemp("page")
    with closing(Site(f"sqlite://{folder}/store.db", folder)) as site:
        site.call(scenery.build, hosts=100, endpoints=2000)
        page = visit(site.server, token=site.token)
        expect(page.locator(".host").first).to_have_text("h1 – h2")
        assert sum(map(int, page.locator(".endpoint").all_inner_texts())) == 2000
        with site.failing("db-200"):
            page.locator(".endpoint[data-state=error]").click()
            expect(page.locator("aside dd").last.locator("a").first).to_have_text("db-200")


@pytest.mark.slow
def test_a_project_sees_its_entrances_on_the_map_without_their_external_network(show, site):
    page = show(token=site.new_token("shopper", "shop"))
    expect(page.locator(".network", has_text="10.1.0.0/16").locator(".tag")).to_have_text(
        ["203.0.113.80 → web-1", "203.0.113.81 → web-2"]
    )
    expect(page.locator(".endpoint[data-exposed=true]")).to_have_count(2)
    expect(page.get_by_label("web-1, up")).to_have_attribute("title", re.compile("open at 203.0.113.80"))


def test_a_port_on_loopback_is_shown_with_its_address(show):
    rows = [{"published": "9090/tcp", "listen": listen} for listen in (["127.0.0.1", "::1"], ["0.0.0.0"], [])]
    script = """async (rows) => {
        const main = document.querySelector("script[type=module]").src;
        return rows.map((await import(new URL("data/cluster.js", main))).entranceOf);
    }"""
    assert show().evaluate(script, rows) == ["127.0.0.1:9090/tcp, [::1]:9090/tcp", "9090/tcp", "9090/tcp"]

"""The traffic view with 300 endpoints on 50 hosts. The server is real, and the hosts are only records."""

import re
from contextlib import closing

import pytest
import yaml
from msgspec.structs import replace
from playwright.sync_api import expect
from tests.page.sites import MARKUP, Site, confusions, overflows, set_hidden
from tests.support import scenery
from tests.support.reports import Reporter

from plait.api.access import tokens
from plait.intent import Intent, PortSpec
from plait.intent.external.publishing import PortNumber
from plait.lab.waiting import wait_until
from plait.store import keys

pytestmark = pytest.mark.slow

SQL = "allow app-1 db-1 tcp 5432 ingress db sql"
HTTP = "allow web-1 app-1 tcp 8080 ingress app http"
SMTP = "drop web-2 mail-1 tcp 25 ingress mail"
SSH = "drop app-2 db-2 tcp 22 ingress db no-ssh"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("traffic")
    with closing(Site(f"sqlite://{folder}/store.db", folder)) as site:
        site.call(scenery.build, hosts=50, endpoints=300)
        yield site


class View:
    """The traffic view of a project, whose hosts have answered."""

    def __init__(self, site, page, project):
        self.page = page
        self._site = site
        self.hosts = site.call(lambda store: Reporter(store, project).read())
        self.status, self.aside = page.locator(".status"), page.locator("aside")
        self.rows = page.locator(".flows tbody tr")
        self.await_hosts()

    def await_hosts(self):
        wait_until(lambda: self.send() or "Watching" in self.status.inner_text(), "an answer", timeout_s=60)

    def send(self, *samples, **options):
        made = [self.hosts.sample(each) if isinstance(each, str) else each for each in samples]
        self._site.call(lambda _: self.hosts.report(made, **options))

    def edge(self, label):
        return self.page.locator(".graph").get_by_label(label)

    def places(self):
        place = "box => [box.title, [box.offsetLeft, box.offsetTop, box.offsetWidth, box.offsetHeight]]"
        return dict(self.page.locator(".box").evaluate_all(f"boxes => boxes.map({place})"))

    def settle(self):
        """Wait until the graph has been on the screen for longer than it may rearrange itself."""
        seconds = int(re.search(r"(\d+) s", self.status.inner_text())[1])
        expect(self.status).to_contain_text(re.compile(rf" ({'|'.join(map(str, range(seconds + 4, 60)))}) s"))


def observations(site):
    return len(site.call(lambda store: store.snapshot(keys.OBSERVATIONS)).items)


@pytest.fixture
def watch(site, visit, tab):
    def watch(project="shop", **address):
        page = visit(site.server, **{"token": site.token, "view": "traffic", "project": project, **address})
        return View(site, page, project)

    yield watch
    tab.page.goto("about:blank")
    wait_until(lambda: not observations(site), "the observation ends with its tab", timeout_s=60)


def test_flows_fold_into_boxes_and_a_drop_differs_in_shape(watch):
    view = watch()
    named = view.hosts.sample("allow app-3 198.51.100.7 tcp 443 egress app", domain="api.example.com")
    replicas = (f"allow app-{each} db-{each} tcp 5432 ingress db sql" for each in range(1, 31))
    view.send(*replicas, named, SMTP, "allow 192.0.2.9 web-1 tcp 443 ingress web https")
    expect(view.rows).to_have_count(33)
    assert set(view.places()) == {"203.0.113.80", "web", "app", "db", "mail", "api.example.com"}
    expect(view.edge("app to db, allowed: 5432")).to_have_attribute("title", re.compile("30 connections"))
    expect(view.edge("203.0.113.80 to web, allowed: 443")).to_be_visible()
    expect(view.edge("web to mail, dropped: 25").locator(".mark.drop")).to_be_visible()
    expect(view.page.locator(".box[title=app]")).to_contain_text("×38 · orders")
    expect(view.page.locator(".line.drop")).not_to_have_css("stroke-dasharray", "none")
    expect(view.page.locator(".line.allow").first).to_have_css("stroke-dasharray", "none")


def test_lines_to_one_box_stay_apart_and_no_label_covers_another_line(watch):
    view = watch()
    view.send(
        SQL, HTTP, SMTP, SSH, "allow mail-1 db-1 tcp 5432 ingress db", "drop web-1 db-1 tcp 5432 ingress db"
    )
    expect(view.rows).to_have_count(6)
    assert confusions(view.page) == []


def test_a_connection_counts_once_and_only_if_its_receiver_allows_it(watch):
    view = watch()
    view.send(
        "allow web-2 mail-1 tcp 25 egress web out", SMTP, "allow app-1 db-1 tcp 5432 egress app out", SQL
    )
    expect(view.status).to_contain_text("1 connection · 1 drop")
    expect(view.edge("web to mail, allowed")).to_have_count(0)
    view.edge("app to db").click()
    expect(view.aside.locator(".cause")).to_contain_text(["egress rule 'out'", "ingress rule 'sql'"])


def test_a_published_port_is_drawn_before_it_has_traffic(watch, site):
    number = PortNumber(8080, 80)
    site.shop(lambda shop: shop.published.publish(number, network="default/office", service="orders"))
    view = watch()
    expect(view.page.locator(".line.idle")).to_have_count(2)
    view.page.locator(".box", has_text="8080/tcp").click()
    expect(view.aside.locator("dd a")).to_have_text(["app-1", "app-2"])
    view.send("drop 192.0.2.9 app-2 tcp 8080 ingress app")
    expect(view.edge("8080/tcp to app, dropped")).to_be_visible()
    site.shop(lambda shop: shop.published.unpublish("8080/tcp"))


def test_one_click_shows_the_deciding_rule_and_the_view_outlasts_a_visit_to_it(watch):
    view = watch()
    view.send(SQL, SMTP)
    view.edge("app to db").click()
    expect(view.aside.locator(".cause")).to_contain_text("allow tcp 5432 from group app")
    expect(view.rows).to_have_count(1)
    view.aside.get_by_text("rule 'sql'").click()
    expect(view.page.locator(".policy [aria-current=true] td").last).to_have_text("sql")
    view.send(HTTP)
    view.page.go_back()
    expect(view.edge("web to app")).to_be_attached()
    view.edge("web to mail").click()
    view.aside.get_by_text("default of group").click()
    expect(view.page.locator(".policy:has([aria-current=true]) h2")).to_have_text("mail")


def test_a_drop_offers_its_rule_as_a_command_and_as_yaml_until_it_passes(watch, site):
    view = watch()
    view.page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    view.send(SMTP)
    view.edge("web to mail, dropped").click()
    view.page.get_by_label("Copy the command").click()
    expect(view.aside).to_contain_text("Copied")
    assert view.page.evaluate("navigator.clipboard.readText()") == (
        "plait -p shop rule add mail --ingress --name from-web-tcp-25 --protocol tcp --port 25 --group web"
    )
    (rule,) = yaml.safe_load(view.aside.get_by_label("YAML", exact=True).inner_text())["groups"]["mail"][
        "rules"
    ]
    assert (rule["port"], rule["group"]) == (25, "web")
    expect(view.aside).to_contain_text("Your token may only read")

    view.send("allow web-3 mail-1 tcp 25 ingress mail other")
    expect(view.edge("web to mail, allowed")).to_be_attached()
    expect(view.edge("web to mail, dropped")).to_be_visible()
    view.send("allow web-2 mail-1 tcp 25 ingress mail smtp")
    expect(view.aside).to_contain_text("Allowed since")
    expect(view.page.locator(".line.drop, .snippet")).to_have_count(0)

    member = site.call(tokens.create, tokens.Caller("member", tokens.Role.MEMBER, "shop"))[1]
    view = watch(token=member)
    view.send(SMTP)
    view.edge("web to mail, dropped").click()
    expect(view.aside).to_contain_text("To allow it")
    expect(view.aside).not_to_contain_text("may only read")


def test_filters_narrow_the_table_and_the_graph(watch):
    view = watch()
    view.send(SQL, HTTP, SMTP, SSH, "drop web-3 db-1 udp 2222 ingress db")
    expect(view.rows).to_have_count(5)
    senders = view.rows.locator("td:nth-child(3)")
    for label, text, found in (
        ("From", "WEB -web-2", ["web-3", "web-1"]),
        ("To", "mail, app", ["web-2", "web-1"]),
        ("Port or protocol", "22", ["app-2"]),
        ("Port or protocol", "20-25/tcp", ["app-2", "web-2"]),
        ("Search", "no-ssh", ["app-2"]),
    ):
        view.page.get_by_label(label, exact=True).fill(text)
        expect(senders).to_have_text(found)
        expect(view.page.locator(".line")).to_have_count(len(found))
        view.page.keyboard.press("Escape")
    view.page.get_by_role("button", name="Dropped").click()
    view.page.get_by_role("button", name="From").click()
    expect(senders).to_have_text(["app-2", "web-2", "web-3"])
    view.page.get_by_label("From", exact=True).fill("nobody")
    view.page.get_by_text("Show everything").click()
    expect(view.rows).to_have_count(5)


def test_the_table_sorts_if_it_is_drawn_between_the_click_and_the_new_address(watch):
    view = watch()
    view.send(SSH, SMTP)
    senders = view.rows.locator("td:nth-child(3)")
    expect(senders).to_have_text(["web-2", "app-2"])
    view.page.get_by_role("button", name="From").evaluate(
        """(button) => {
            button.closest(".flows").dispatchEvent(new PointerEvent("pointerenter"));
            button.click();
        }"""
    )
    expect(senders).to_have_text(["app-2", "web-2"])


def test_arriving_traffic_moves_no_box_and_no_row_under_the_pointer(watch):
    view = watch()
    view.send(SQL)
    expect(view.rows).to_have_count(1)
    view.settle()
    before = view.places()
    view.rows.first.hover()
    outside = "allow web-1 198.51.100.7 tcp 443 egress web"
    names = [view.hosts.sample(outside, domain=f"cdn-{each}.example.com") for each in range(40)]
    refused = view.hosts.sample("drop web-1 10.1.0.1 udp 53 name_refused web", domain="late.example")
    view.send(HTTP, SMTP, "allow db-1 web-1 tcp 80 ingress web", *names, refused)
    expect(view.page.locator(".flows > p")).to_contain_text("44 more")
    expect(view.rows).to_have_count(1)
    after = view.places()
    assert before.items() <= after.items()
    assert len({tuple(each) for each in after.values()}) == len(after)
    assert {"28 more", "late.example"} <= set(after)
    view.page.mouse.move(0, 0)
    expect(view.rows).to_have_count(45)
    view.page.get_by_label("To", exact=True).fill("cdn-39")
    expect(view.page.locator(".box.out")).to_contain_text(["cdn-39.example.com"])


def test_pause_freezes_the_screen_and_loses_nothing_and_clear_forgets(watch):
    view = watch()
    view.send(SQL)
    expect(view.rows).to_have_count(1)
    view.page.get_by_role("button", name="Pause").click()
    view.send(HTTP)
    view.page.wait_for_timeout(2500)
    expect(view.rows).to_have_count(1)
    view.page.get_by_role("button", name="Resume").click()
    expect(view.rows).to_have_count(2)
    view.page.get_by_role("button", name="Clear").click()
    expect(view.page.locator(".empty")).to_contain_text("No traffic so far")


def test_a_port_scan_fills_bounded_memory_and_displaces_only_itself(watch):
    view = watch()
    view.send(SQL, SMTP)
    for first in range(1, 12_000, 1000):
        view.send(*(f"drop mail-1 db-1 tcp {port} ingress db" for port in range(first, first + 1000)))
    expect(view.page.locator(".flows")).to_contain_text("tcp 12000")
    kept, forgotten = (
        int(re.search(rf"([\d,]+) flows{rest}", view.page.locator("main").inner_text())[1].replace(",", ""))
        for rest in (",", " forgotten")
    )
    assert kept <= 5000
    assert kept + forgotten == 12_002
    assert int(view.edge("mail to db").get_attribute("aria-label").rpartition("+")[2]) < 2000
    assert view.page.locator("main *").count() < 1500
    view.page.get_by_label("From", exact=True).fill("-mail")
    expect(view.rows).to_have_count(2)


def test_silent_hosts_missed_samples_and_a_lost_server_are_said(watch, site):
    site.call(scenery.stop_host, 17)
    view = watch()
    view.send(*(f"drop web-1 db-1 tcp {port} ingress db" for port in range(1, 11)), unsampled=1200)
    missing = view.page.get_by_label("Missing")
    expect(missing.locator("b")).to_have_text(
        ["Nothing from h17", "1,200 drops not sampled", "Only samples from h1"]
    )
    expect(missing).to_contain_text("its agent is not running")
    site.call(scenery.start_host, 17)
    site.stop_server()
    expect(view.status).to_contain_text("Not watching")
    expect(view.rows).to_have_count(10)
    site.start_server(site.server.url.replace("http://", "--listen="))
    view.await_hosts()
    view.send(SQL, unsampled=34)
    expect(view.rows).to_have_count(11)
    expect(view.status).to_contain_text("1,234 drops not sampled")


def test_a_hidden_tab_keeps_watching_until_another_tab_begins(watch, site):
    view = watch()
    set_hidden(view.page, True)
    view.send(SQL)
    set_hidden(view.page, False)
    expect(view.rows).to_have_count(1)
    set_hidden(view.page, True)
    view.page.evaluate("new BroadcastChannel('traffic').postMessage(null)")
    wait_until(lambda: not observations(site), "the hidden tab yields", timeout_s=60)


def test_a_token_of_one_project_sees_no_traffic_of_another(watch, site):
    token = site.new_token("runner", "ci")
    view = watch("ci", token=token)
    shop = site.call(lambda store: Reporter(store, "shop").read())
    theirs = shop.sample(SQL).source
    ours = view.hosts.sample(f"drop {theirs.address} runners-1 tcp 22 ingress runners")
    view.send(replace(ours, source=theirs))
    expect(view.rows.locator("td:nth-child(3)")).to_have_text([theirs.address])
    assert set(view.places()) == {theirs.address, "runners"}
    assert view.page.evaluate("fetch('api/v1/projects/shop/traffic').then(answer => answer.status)") == 403
    view.page.evaluate("location.hash = 'view=traffic&project=shop'")
    expect(view.page.locator(".graph")).to_contain_text("Project ci")


def test_nothing_is_observed_before_a_project_is_chosen(watch, visit, site):
    page = visit(site.server, token=site.token, view="traffic")
    expect(page.locator(".empty a")).to_have_count(3)
    assert observations(site) == 0
    page.get_by_text("analytics ·").click()
    expect(View(site, page, "analytics").page.locator(".empty")).to_contain_text("project analytics")


def test_names_from_the_wire_and_from_the_address_stay_text(watch):
    view = watch()
    view.send(view.hosts.sample("drop web-1 10.1.0.1 udp 53 name_refused web", domain=MARKUP))
    view.page.locator(".edge.drop").click()
    for place in (".box.out bdi", "aside h2 bdi >> nth=1", ".flows td bdi >> nth=1"):
        expect(view.page.locator(place)).to_have_text(MARKUP)
    expect(view.page.locator(".snippet, main img, aside img")).to_have_count(0)
    for text in (MARKUP, "__proto__"):
        view = watch(**dict.fromkeys(("edge", "order", "pane", "verdict", "last", "rule"), text))
        view.send(SQL)
        expect(view.rows).to_have_count(1)


def test_the_keyboard_reaches_an_edge_and_its_command(watch):
    view = watch()
    view.send(SMTP)
    expect(view.rows).to_have_count(1)
    view.settle()
    keyboard = view.page.keyboard
    keyboard.press("1")
    keyboard.press("6")
    view.page.locator(".graph").focus()
    keyboard.press("ArrowRight")
    expect(view.page.locator(".box[title='203.0.113.80']")).to_be_focused()
    keyboard.press("ArrowRight")
    keyboard.press("ArrowRight")
    expect(view.edge("web to mail, dropped")).to_be_focused()
    keyboard.press("Enter")
    expect(view.aside.locator("h2")).to_have_text("web → mail")
    for _ in range(20):
        keyboard.press("Tab")
        if view.page.locator(":focus").get_attribute("aria-label") == "Copy the command":
            break
    expect(view.page.get_by_label("Copy the command")).to_be_focused()
    keyboard.press("Escape")
    expect(view.aside.locator("h2")).to_have_text("Dropped")


def test_the_view_is_not_wider_than_a_phone(watch):
    view = watch()
    size = view.page.viewport_size
    view.send(SQL, SMTP)
    expect(view.rows).to_have_count(2)
    assert not overflows(view.page, ".graph")
    view.page.set_viewport_size({"width": 360, "height": 740})
    view.aside.get_by_text("web → mail").click()
    expect(view.aside).to_contain_text("To allow it")
    assert not overflows(view.page, "html")
    view.page.set_viewport_size(size)


def test_many_endpoints_without_a_group_share_the_box_of_their_network(watch, site):
    async def create(store):
        intent = Intent(store, project="flat")
        await intent.networks.create("lan", subnets=("10.20.0.0/16",))
        await intent.ports.create_many([PortSpec(name=f"vm-{each}", network="lan") for each in range(300)])

    site.call(create)
    view = watch("flat")
    view.send(*(f"allow vm-{each} vm-{each + 1} tcp 80 no_group" for each in range(200)))
    expect(view.status).to_contain_text("200 connections")
    expect(view.page.locator(".box")).to_contain_text(["lan×300"])


def test_services_of_compose_with_one_name_show_their_projects_first(watch, site):
    async def create(store):
        intent = Intent(store, project="apps")
        await intent.networks.create("lan", subnets=("10.21.0.0/24",))
        names = [(each, number) for each in ("blog", "wiki") for number in (1, 2)]
        await intent.ports.create_many(
            [PortSpec(name=f"{app}-web-{each}", network="lan", workload=f"{app}/web") for app, each in names]
        )

    site.call(create)
    view = watch("apps")
    view.send("allow blog-web-1 wiki-web-2 tcp 80 no_group")
    expect(view.page.locator(".box b")).to_have_text(["web", "web"])
    expect(view.page.locator(".box small")).to_have_text(["blog · ×2", "wiki · ×2 · :80"])


def test_a_container_in_two_networks_counts_once_and_goes_by_its_name(watch, site, visit):
    async def create(store):
        intent = Intent(store, project="two")
        for number, network in enumerate(("front", "back")):
            await intent.networks.create(network, subnets=(f"10.22.{number}.0/24",))
        for name, network in (("api", "back"), ("api", "front"), ("web", "front")):
            alike = {"workload": f"shop/{name}", "aliases": (f"shop-{name}-1",), "namespace": f"/run/{name}"}
            await intent.ports.create(PortSpec(name=f"docker-{name}-{network}", network=network, **alike))

    site.call(create)
    view = watch("two")
    view.send("allow docker-web-front docker-api-front tcp 80 no_group")
    expect(view.page.locator(".box small")).to_have_text(["shop", "shop · :80"])
    expect(view.rows).to_contain_text(["shop-api-1"])
    page = visit(site.server, view="endpoints", project="two")
    expect(page.locator("tbody a")).to_have_text(["shop-api-1", "shop-api-1", "shop-web-1"])
    page.locator("tbody a").first.click()
    expect(view.aside).to_contain_text("Other networks")
    expect(view.aside.get_by_label("Who may reach it")).to_contain_text("docker-api-front")
    visit(site.server, view="why", project="two", to="shop-api-1", **{"from": "shop/web"})
    expect(page.locator("main")).to_contain_text("into shop-api-1")

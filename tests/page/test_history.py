"""The morning after a night with maintenance and two problems, on a desk and on a phone."""

import time
from contextlib import closing

import pytest
from msgspec.structs import replace
from playwright.sync_api import expect
from tests.page.sites import MARKUP, Site, overflows
from tests.support import scenery

from plait.features.alerts.model import Incident, JournalRecord
from plait.features.alerts.records import JOURNAL
from plait.model.codec import encode
from plait.model.compose.applications import DataCopy
from plait.model.entities import ContainerReport, Health, ServiceReport
from plait.model.health.accepted_problems import MAINTENANCE, Acceptance, AcceptedProblems
from plait.model.health.fault_kinds import HOST_DEAD, SERVICE_FAILED, SERVICE_UNHEALTHY
from plait.store import keys
from plait.store.api import Put

NIGHT = int(time.time()) - 8 * 3600


def shown(after_s):
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(NIGHT + after_s))


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("page")
    faults = (
        SERVICE_FAILED(service="web", host="h2", container="blog-web-1", reason="out of memory", options=""),
        SERVICE_UNHEALTHY(service="cache", host="h2", container="blog-cache-1", options=""),
    )
    problems = tuple(fault.of("application", "blog", "shop") for fault in faults)
    dead = HOST_DEAD(details="", alternative="").of("host", "h1")
    incidents = (
        Incident(problem=dead, started=NIGHT + 60, ended=NIGHT + 240, maintenance="host:h1"),
        Incident(problem=problems[0], started=NIGHT + 3600),
    )
    maintenance = (
        Acceptance(code=MAINTENANCE, object="host:h1", since=NIGHT, until=NIGHT + 600, reason=MARKUP),
        Acceptance(code=MAINTENANCE, object="application:shop/pad", since=NIGHT + 7200, until=NIGHT + 86400),
    )
    containers = ContainerReport(services=(ServiceReport(project="shop", application="pad", service="db"),))
    records = {
        keys.health("h2"): Health(host="h2", problems=problems, containers=containers),
        JOURNAL: JournalRecord(incidents=incidents),
        keys.ACCEPTED_PROBLEMS: AcceptedProblems(acceptances=maintenance),
    }
    copies = (DataCopy(service="db", host="h1", machine_id=""),)
    with closing(Site(f"sqlite://{folder}/store.db", folder)) as site:
        site.call(scenery.build, hosts=3, endpoints=30)
        site.shop(lambda shop: shop.applications.place("pad", "db", ["h2"]))
        site.shop(lambda shop: shop.applications.change("pad", lambda pad: replace(pad, data_copies=copies)))
        site.call(lambda store: store.commit([], [Put(key, encode(own)) for key, own in records.items()]))
        yield site


@pytest.mark.parametrize("width", [1440, 390])
def test_the_page_shows_what_happened_last_night(site, tab, visit, width):
    tab.page.set_viewport_size({"width": width, "height": 800})
    page = visit(site.server, token=site.token, view="applications")
    panel, main = page.locator("aside"), page.locator("main")
    expect(page.locator("[role=status]")).to_have_text("2 problems")
    expect(panel.get_by_text(f"since {shown(3600)}")).to_be_in_viewport()
    expect(panel).to_contain_text(f"Maintenance of application shop/pad · until {shown(86400)}")
    expect(main.get_by_title("out of memory")).to_be_visible()
    expect(main.locator("[data-head='Data on']")).to_have_text("h1")
    assert panel.bounding_box()["y"] <= main.bounding_box()["y"]
    assert not any(overflows(page, part) for part in ("html", "[aria-label^=pad]"))

    page.get_by_role("link", name="Events").click()
    history = page.locator(".history")
    expect(history.locator("[data-head=Started]")).to_have_text([shown(at) for at in (7200, 3600, 60, 0)])
    expect(history.locator("[data-head=Ended]")).to_have_text(
        ["not yet", "not yet", f"{shown(240)} (3 min)", f"{shown(600)} (10 min)"]
    )
    expect(history.locator("tbody tr")).to_contain_text(
        ["pad", "out of memory", "maintenance of host h1", MARKUP]
    )
    assert not any(overflows(page, part) for part in ("html", ".history"))


def test_a_projects_token_sees_no_history_and_no_error(site, visit):
    page = visit(site.server, token=site.new_token("shopper", "shop"), view="events")
    expect(page.locator("header .tag")).to_have_text("project shop")
    expect(page.locator("aside")).to_contain_text("out of memory")
    expect(page.locator(".history, [role=alert]")).to_have_count(0)

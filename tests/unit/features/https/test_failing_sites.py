"""When a site's errors are a problem: the judgement at a proxy, and the status of all proxies."""

from itertools import groupby

import pytest
from msgspec.structs import replace
from tests.support.listed_containers import container, stored, with_agent

from plait.diagnose.status import overview
from plait.features.https.fields import route_rows
from plait.features.https.model import PROXY_NETWORK, PROXY_PROJECT, ProxyReport
from plait.features.https.proxy.answers import Answers, SiteAnswers
from plait.features.https.proxy.caddy_config import Route, Target
from plait.features.https.records import REPORT, ROUTE
from plait.features.https.states import overviews
from plait.intent import Intent, PortSpec
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.model.codec import encode
from plait.model.entities import SAFE_DEFAULTS, LiveHost
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore

NAME, TARGET = "shop.example.com", Target("240.0.0.1", 1)


class Visits:
    """A proxy that reads its counters every 10 s. `history`: whether the site failed after each reading.

    `check`: whether the site's own path answers well; None: no check runs.
    """

    def __init__(self, *failing: str, check: bool | None = None) -> None:
        self.check = check
        self.answers, self.total, self.now = SiteAnswers(failing), Answers(7, 7), 0.0
        self.history: list[bool] = []
        self.add(10)

    def add(self, seconds: int, errors: int = 0, others: int = 0) -> "Visits":
        for _ in range(seconds // 10):
            self.total, self.now = Answers(self.total[0] + errors, self.total[1] + others), self.now + 10
            self.answers.count({NAME: Route(TARGET)}, {TARGET: self.total}, self.now)
            self.history.append(self.answers.failing == (NAME,))
            if self.check is not None and self.answers.needs_check(NAME):
                self.answers.checked(NAME, is_good=self.check)
        return self

    @property
    def phases(self) -> list[bool]:
        return [is_failing for is_failing, _ in groupby(self.history)]


ERROR, GOOD = (10, 1), (10, 0, 1)


def after(*steps: tuple[int, ...], check: bool = False) -> Visits:
    visits = Visits(check=check)
    for step in steps:
        visits.add(*step)
    return visits


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param([(7200,)], id="no visitors"),
        pytest.param([ERROR, (7200,)], id="one error"),
        pytest.param([ERROR, (600,), ERROR, (600,)], id="two errors"),
        pytest.param([ERROR, (4000,)] * 5, id="an error now and then"),
        pytest.param([ERROR, (100,), ERROR, GOOD] * 5, id="a broken page"),
        pytest.param([(600, 50, 50)], id="half the answers"),
        pytest.param([(600, 0, 99), (50, 99), (600, 0, 99)] * 3, id="deployments"),
        pytest.param([(50, 99), (600,)], id="a deployment without later visitors"),
    ],
)
def test_these_visits_are_no_failure(steps) -> None:
    assert after(*steps).phases == [False]


@pytest.mark.parametrize("steps", [[(70, 1)], [(70, 500, 5)], [ERROR, (1200,)] * 3], ids=str)
def test_errors_for_a_minute_are_a_failure(steps) -> None:
    assert after(*steps).phases == [False, True]


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param([ERROR, (30,)] * 10, id="a crawler retries a broken page"),
        pytest.param([ERROR, (600,)] * 100, id="a feed reader polls a broken page"),
        pytest.param([(10, 99), (1200,)] * 3, id="deployments between two checks"),
    ],
)
def test_these_errors_are_no_failure_while_the_check_passes(steps) -> None:
    assert after(*steps, check=True).phases == [False]


def test_many_errors_behind_a_static_page_are_a_failure() -> None:
    assert after((70, 3), check=True).phases == [False, True]


def test_a_failure_outlasts_a_quiet_night_and_stray_answers_and_ends_by_visitors() -> None:
    visits = after((70, 3), (40000,), *[GOOD, GOOD, (600,), ERROR, ERROR] * 5, check=True)
    assert visits.phases == [False, True]
    assert visits.add(30, 0, 1).phases == [False, True, False]


def test_static_files_end_a_failure_only_late_while_the_check_fails() -> None:
    visits = after((70, 1))
    assert visits.add(100, 0, 1).history[-1]
    assert not visits.add(100, 0, 1).history[-1]


def test_a_check_ends_a_failure_only_if_it_has_failed_too() -> None:
    answers = (visits := after((70, 3), check=True)).answers
    visits.check = None
    assert (answers.failing, answers.needs_check(NAME)) == ((NAME,), False)
    assert visits.add(*ERROR).answers.needs_check(NAME)
    answers.checked(NAME, is_good=False)
    assert (answers.failing, answers.needs_check(NAME)) == ((NAME,), True)
    answers.checked(NAME, is_good=True)
    assert (answers.failing, answers.needs_check(NAME)) == ((), False)


def test_failing_checks_start_no_failure() -> None:
    assert after(ERROR, (200,)).phases == [False]


def test_a_failure_outlasts_the_agent_but_not_its_site() -> None:
    visits = Visits(NAME).add(7200)
    assert visits.phases == [True]
    visits.answers.count({}, {}, visits.now)
    assert not visits.answers.failing


def test_the_share_is_recent_rounded_up_and_changes_at_most_once_a_minute() -> None:
    visits = after((600, 0, 500))
    assert visits.answers.percents == {NAME: 0}
    assert visits.add(10, 1).add(60, 0, 500).answers.percents == {NAME: 1}
    shares = [visits.add(10, errors, 50).answers.percents[NAME] for errors in range(60)]
    assert 5 < len(list(groupby(shares))) <= 11
    assert visits.add(360).answers.percents == {NAME: 0}


def test_backends_that_caddy_picks_and_new_counters_add_up() -> None:
    answers, other = SiteAnswers(), Target("240.0.0.2", 1)
    sites = {NAME: Route(TARGET, backends=(other,))}
    answers.count(sites, {TARGET: Answers(90, 90)}, 0)
    answers.count(sites, {TARGET: Answers(1, 0), other: Answers(0, 3)}, 60)
    assert answers.percents == {NAME: 25}


def samples(pattern: str, *failing: str) -> list[bool]:
    """Return the phases of a site with TLS backends. Each character is a check's answer, 3 s apart."""
    answers, history = SiteAnswers(failing), []
    for number, answer in enumerate(pattern):
        answers.sampled(NAME, 3 * number, is_good=answer == "+")
        answers.count({}, {}, 3 * number, sampled={NAME})
        history.append(answers.failing == (NAME,))
    assert answers.percents == {}
    return [is_failing for is_failing, _ in groupby(history)]


@pytest.mark.parametrize(
    ("pattern", "phases"),
    [
        pytest.param("+" + "-" * 21 + "+", [False, True, False], id="a minute of errors"),
        pytest.param(("+" + "-" * 19) * 5, [False], id="deployments"),
        pytest.param("+--" * 50, [False], id="some replicas"),
        pytest.param("-" * 100, [False], id="a path that has never worked"),
    ],
)
def test_the_checks_of_a_tls_backend_replace_its_visitors(pattern: str, phases: list[bool]) -> None:
    assert samples(pattern) == phases


def test_the_failure_of_a_tls_backend_outlasts_the_agent() -> None:
    assert samples("---+", NAME) == [True, False]


async def site_with(
    *reports: dict, abilities=(SAFE_DEFAULTS,), containers=(), store=None
) -> tuple[list, dict]:
    """Return the problems and the row of a site in the project `other`, with a proxy for each report."""
    store = store or MemoryStore()
    await store.commit([], stored(*containers))
    shared, own = Intent(store, project=PROXY_PROJECT), Intent(store, project="other")
    await shared.networks.create(PROXY_NETWORK, subnets=["198.19.95.0/28"])
    for host, report in zip(("h1", "h2"), reports, strict=False):
        await store.commit([], with_agent(host))
        live = LiveHost(name=host, vtep="192.0.2.1", abilities=abilities)
        written = ProxyReport(host=host, **{"faults": {NAME: ""}} | report)
        await store.commit([], [Put(keys.host(host), encode(live)), Put(REPORT.key(host), encode(written))])
        await shared.ports.create(PortSpec(name=host, network=PROXY_NETWORK, host=host))
    await own.networks.create("web", subnets=["10.0.0.0/24"])
    where = {"host": "h1", "device": "eth0", "namespace": "/run/netns/nginx"}
    await own.ports.create(PortSpec(name="nginx", network="web", workload="shop/nginx", **where))
    await own.services.create(ServiceSpec(name="shop", network="web", ports=(parse_port("80"),)))
    await own.backends.add("shop", "nginx")
    (row,) = await route_rows(own, [await own.http_routes.create(NAME, service="shop")])
    return [problem for problem in (await overview(store)).verdict if problem.name == NAME], row


FAILING = {"failing": (NAME,), "error_percents": {NAME: 98}}


@pytest.mark.parametrize("second", [FAILING, {"error_percents": {NAME: 0}}, {}])
async def test_a_failing_site_is_one_problem_with_any_number_of_proxies(second: dict) -> None:
    (problem,), row = await site_with(FAILING, second)
    assert problem.remedy.startswith("see 'plait logs shop --tail 50 --project other'")
    assert "remote_logs" in problem.remedy
    assert problem.causes == (("host:h1", "application:other/shop"),)
    assert (problem.code, row["state"], row["error_percent"]) == ("site-failing", "site-failing", 98)


@pytest.mark.parametrize("code", ["service-dead", "site-backend-silent"])
async def test_a_site_without_a_backend_is_no_second_problem(code: str) -> None:
    problems, row = await site_with(FAILING | {"faults": {NAME: code}})
    assert (problems, row["state"]) == ([], code)


async def test_a_failing_site_is_no_problem_during_an_upgrade() -> None:
    assert (await site_with(FAILING, abilities=()))[0] == []


async def test_a_site_that_no_proxy_counts_has_no_share() -> None:
    problems, row = await site_with({})
    assert (problems, row["state"], row["error_percent"]) == ([], "ok", None)


async def test_the_remedy_names_the_services_of_an_application_that_has_the_name_of_one() -> None:
    names = "shop-nginx-1", "shop-shop-1", "blog-db-1"
    (problem,), _ = await site_with(FAILING, containers=[container(name, project="other") for name in names])
    assert problem.remedy.startswith("see 'plait logs shop/nginx shop/shop --tail 50 --project other'")


async def test_a_failing_site_has_no_share_until_a_proxy_counts_errors_again() -> None:
    quiet = {"error_percents": {NAME: 0}}
    _, row = await site_with(FAILING | quiet, quiet)
    assert (row["state"], row["error_percent"]) == ("site-failing", None)
    assert (await site_with(quiet))[1]["error_percent"] == 0


CRASH = "its container 'shop-nginx-1' has crashed, see 'plait logs shop-nginx-1@h1 --project other'"
RELEASE = f"start one, or free the name with 'plait http release {NAME} --project other'"


@pytest.mark.parametrize(
    ("name", "fields", "remedy"),
    [
        ("shop-nginx-1", {"state": "restarting", "restarts": 1}, CRASH),
        ("shop-nginx-1", {"state": "running", "restarts": 1}, CRASH),
        ("shop-nginx-1", {"state": "exited", "is_failing": True}, CRASH),
        ("shop-nginx-1", {"state": "exited", "restarts": 5}, RELEASE),
        ("shop-nginx-1", {"state": "restarting", "restarts": 1, "project": "default"}, RELEASE),
        ("shop-nginx-1", {"state": "restarting", "restarts": 1, "unseen_since": 1}, RELEASE),
        ("shop-worker-1", {"state": "restarting", "restarts": 1}, RELEASE),
    ],
)
async def test_a_stopped_site_points_to_the_crash_of_its_own_container(name, fields, remedy) -> None:
    store = MemoryStore()
    await site_with({}, containers=[container(name, **{"project": "other"} | fields)], store=store)
    (route,) = await Intent(store, project="other").http_routes.list()
    stopped = replace(route, is_declared=True, workloads=("shop/nginx@h1",))
    (key,) = (await store.snapshot(ROUTE.prefix)).items
    await store.commit([], [Put(key, encode(stopped))])
    assert [fault.remedy for site in await overviews(store) for fault in site.problems] == [remedy]

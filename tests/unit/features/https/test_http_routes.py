"""Host names, the label, `plait http`, files, and the pure parts of the proxy."""

import asyncio
import json
import re

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st
from msgspec.structs import replace

from plait.diagnose.bundle.redaction import Redactor
from plait.diagnose.status import HostOverview, Overview
from plait.features.https import faults, label
from plait.features.https.model import PLAIN, HttpRoute, RouteOptions
from plait.features.https.nesting import all_as_served, closed_paths
from plait.features.https.paths import sites_of
from plait.features.https.proxy import caddy, proxy
from plait.features.https.proxy.addresses import dialled_ports
from plait.features.https.proxy.caddy_config import Target
from plait.features.https.proxy.reloads import LINGERS_S, ORDER_TAKES_S, Reloads
from plait.features.https.records import ROUTE
from plait.features.https.settings import ProxySettings
from plait.features.https.syntax import MAX_NAME, host_name, route_name
from plait.frontends.engines.labels import OPTIONS
from plait.intent import Intent, Taken
from plait.intent.cluster.host_states import HostState
from plait.intent.services.service_spec import ServiceSpec, parse_port
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.engines.label_needs import LabelNeed, LabelReport
from plait.model.entities import Health, Host, LiveHost
from plait.model.services import Service
from plait.store.api import Put
from plait.store.memory import MemoryStore

NAME = "shop.example.com"
LONGEST = ".".join(("a" * 63, "b" * 63, "c" * 63, "d" * 63, "example.com"))[-MAX_NAME:]


@pytest.mark.parametrize("text", [NAME, " Shop.Example.COM. ", f"https://{NAME}/", f"HTTP://{NAME}"])
def test_a_host_name_has_one_spelling(text: str) -> None:
    assert host_name(text) == NAME


def test_an_international_name_is_encoded_as_browsers_send_it() -> None:
    assert host_name("Straße.de") == "xn--strae-oqa.de"


@pytest.mark.parametrize(
    "text",
    ["", "shop", "*.example.com", "192.0.2.1", "a..com", "a_b.com", "{env.X}.com", "☃_.de", "a.com.."],
)
def test_other_texts_are_no_host_names(text: str) -> None:
    with pytest.raises(Invalid, match="host name"):
        host_name(text)


@seed(1)
@given(st.text() | st.text('aü1.-:, {}*"\n/'))
def test_a_label_yields_only_plain_names_or_is_refused(text: str) -> None:
    try:
        found = label.parse(text)
    except Invalid:
        return
    assert all(
        re.fullmatch(r"[a-z0-9.-]+(/[a-z0-9._~@+-]+)*", each) and route_name(each) == each for each in found
    )


def test_a_stored_placeholder_is_refused() -> None:
    with pytest.raises(Invalid):
        decode(HttpRoute, b'{"id":"a","service":"b","name":"{env.HOME}.example.com"}')


def test_the_port_is_the_only_exposed_one_or_80() -> None:
    assert [label.container_port(NAME, each) for each in ((), (3000,), (80, 443))] == [80, 3000, 80]
    with pytest.raises(Invalid, match=f"{NAME}:3000"):
        label.container_port(NAME, (3000, 9000))


def test_only_one_of_the_projects_that_race_for_a_name_gets_it() -> None:
    async def race() -> list[object]:
        store = MemoryStore()
        intents = [Intent(store, project=f"p{number}") for number in range(3)]
        for each in intents:
            await each.networks.create("web", subnets=["10.0.0.0/24"])
            await each.services.create(ServiceSpec(name="shop", network="web", ports=(parse_port("80"),)))
        claims = (
            each.http_routes.create(name, service="shop")
            for each, name in zip(intents, (NAME, NAME.upper(), f"{NAME}."), strict=True)
        )
        return list(await asyncio.gather(*claims, return_exceptions=True))

    assert sorted(type(each).__name__ for each in asyncio.run(race())) == ["HttpRoute", *[Taken.__name__] * 2]


def test_commands_and_files_change_a_route_and_its_service_takes_it_along(plait, refused, tmp_path) -> None:
    plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24")
    plait.ok("service", "create", "shop", "--network", "web", "--port", "81", "--port", "82")
    refused("http", "create", NAME, "--service", "shop", says="choose one of 81, 82")
    plait.ok("http", "create", NAME.upper(), "--service", "shop", "--port", "81")
    (file := tmp_path / "net.yaml").write_text(plait.ok("export").out)
    plait.ok("http", "set", f"{NAME}.", "--name", "other.example.com", "--port", "82")
    plait.ok("apply", "-f", str(file), "--prune")
    assert [(each["name"], each["port"]) for each in plait.ok("http", "list", "-o", "json").json] == [
        (NAME, 81)
    ]
    refused("service", "delete", "shop", says=NAME)
    plait.ok("service", "delete", "shop", "--force")
    assert plait.audit() == []
    assert not any("http-route" in key or "hostname" in key for key in plait.stored())


def test_a_reload_waits_only_for_changes_that_close_nothing() -> None:
    one, two = {"a.test": Target("240.0.0.1", 80)}, {"b.test": Target("240.0.0.2", 80)}
    reloads = Reloads()
    reloads.loaded(one, 0)
    assert reloads.sites(one | two, {"a.test"}, 1) == one
    assert reloads.sites(one | two, {"a.test"}, ORDER_TAKES_S) == one | two
    same_service = {"b.test": one["a.test"]}
    assert reloads.sites(same_service, {"a.test"}, 1) == same_service
    assert reloads.sites({}, set(), 2) == one
    assert reloads.sites({}, set(), 2 + LINGERS_S) == {}


def test_a_route_has_the_port_that_most_of_its_serving_containers_ask_for() -> None:
    route = HttpRoute(id="r", name=NAME, service="s", port=80).with_containers({"a": 80, "b": 81, "c": 81})
    assert [route.port_among(each) for each in ("", "a", "ab", "abc", "c")] == [80, 80, 80, 81, 81]
    rest = route.with_containers({"b": 81, "c": 81})
    assert (route.port, rest.port, rest.other_ports) == (80, 81, ())


def test_names_of_one_service_get_distinct_ports_to_dial() -> None:
    assert len(set(dialled_ports(f"{each}.test" for each in range(1000)).values())) == 1000


def test_a_label_takes_urls() -> None:
    assert label.parse(f"http://{NAME}, https://a.test:8080/") == {NAME: None, "a.test": 8080}


@pytest.mark.parametrize(
    ("text", "says"),
    [
        (f"{NAME}/cart", "without a port or a path"),
        (f"{NAME}:8080", "without a port or a path"),
        (f"{'a' * 64}.com", "a part of 64 characters"),
        (f"a{LONGEST}", f"{MAX_NAME} is the most"),
    ],
)
def test_a_refusal_names_the_fault_of_the_host_name(text: str, says: str) -> None:
    with pytest.raises(Invalid, match=says):
        host_name(text)


def test_the_longest_host_name_works_in_commands_and_files(plait, refused, tmp_path) -> None:
    plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24")
    plait.ok("service", "create", "shop", "--network", "web", "--port", "80")
    plait.ok("http", "create", LONGEST, "--service", "shop")
    refused("http", "delete", LONGEST, "--project", "other", says="there is no http route")
    (file := tmp_path / "net.yaml").write_text(plait.ok("export").out)
    plait.ok("http", "delete", LONGEST)
    plait.ok("apply", "-f", str(file))
    assert plait.ok("http", "show", LONGEST, "-o", "json").json["name"] == LONGEST
    assert plait.audit() == []


USER = f"ana:$2a$04${'x' * 53}"


@seed(2)
@given(st.sampled_from(sorted(OPTIONS)), st.text() | st.text("a1.:/%, {}$") | st.just("fe80::1%{env.A}"))
def test_an_option_has_no_placeholder_or_is_refused(option: str, text: str) -> None:
    try:
        options = label.parse_options({option: text})
    except Invalid:
        return
    assert "{" not in repr(options)


def test_the_newest_options_count_but_a_restriction_stays_while_a_container_asks_for_it() -> None:
    old, new, sticky = (
        RouteOptions(users=(USER,)),
        RouteOptions(allow=("devices",)),
        RouteOptions(sticky=True),
    )
    route = HttpRoute(id="r", name=NAME, service="s")
    for container, options in zip("abcda", (old, new, sticky, PLAIN, old), strict=True):
        route = route.with_label(container, options)
    left = ("abcd", "acd", "cd", "d")
    assert [route.with_containers(dict.fromkeys(ids)).options for ids in left] == [new, old, sticky, PLAIN]


def test_a_path_inherits_from_the_nearest_route_that_names_its_clients() -> None:
    office, login = RouteOptions(allow=("192.0.2.0/24",)), RouteOptions(users=(USER,))
    own = {"": office, "/a": PLAIN, "/a/b": login, "/a/b/c": PLAIN, "/a/bc": PLAIN, "/p/q": PLAIN}
    own["/p"] = RouteOptions(allow=("all",))
    routes = [
        HttpRoute(id="r", name=NAME + path, service="s", own_options=options, is_nested=True)
        for path, options in own.items()
    ]
    served = {route.name.removeprefix(NAME): route.options for route in all_as_served(routes)}
    assert served == own | {"/a": office, "/a/b/c": login, "/a/bc": office}
    service = Service(id="s", name="s", network="n", mac="02:00:00:00:00:01", ports=(parse_port("80"),))
    assert [site.clients for site in sites_of(routes[:2], [service])] == [office.allow] * 2


@pytest.mark.parametrize(
    ("project", "name", "confined", "is_closed"),
    [
        ("default", f"{NAME}/a/b", (), True),
        ("default", f"{NAME}/a", ("h1",), False),
        ("other", f"{NAME}/a", (), False),
        ("default", f"www.{NAME}/a", (), False),
        ("default", NAME, (), False),
    ],
)
def test_a_report_closes_only_a_path_below_a_route_of_its_project(project, name, confined, is_closed) -> None:
    route = HttpRoute(id="r", name=NAME, service="s")
    need = LabelNeed(project, "admin", "n", name, "", RouteOptions(users=(USER,)).digest)
    closed = closed_paths([route], {"h1": LabelReport(host="h1", needs=(need,))}, confined)
    assert closed == ({name: route} if is_closed else {})


def test_a_command_that_restricts_a_site_of_an_earlier_version_restricts_its_paths() -> None:
    async def restricted_paths() -> list[bool]:
        intent = Intent(MemoryStore())
        await intent.networks.create("web", subnets=["10.0.0.0/24"])
        await intent.services.create(ServiceSpec(name="shop", network="web", ports=(parse_port("80"),)))
        for name in (NAME, f"{NAME}/api"):
            route = replace(await intent.http_routes.create(name, service="shop"), is_nested=False)
            await intent.store.commit([], [Put(ROUTE.key(route.id), encode(route))])
        await intent.http_routes.set(NAME, allow=("192.0.2.0/24",))
        return [route.options.is_restricted for route in all_as_served(await intent.http_routes.list())]

    assert asyncio.run(restricted_paths()) == [True, True]


def test_paths_and_redirects_belong_to_one_project_and_outlast_an_export(plait, refused, tmp_path) -> None:
    for project in ("default", "other"):
        plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24", "--project", project)
        plait.ok("service", "create", "shop", "--network", "web", "--port", "80", "--project", project)
    create, www = ("http", "create", "--service=shop"), f"www.{NAME}"
    plait.ok(*create, f"{NAME}/API/", "--strip", "--backend=grpc")
    for words in ([NAME], [f"{NAME}/x"], ["a.test", f"--redirect={NAME}"]):
        refused(*create, *words, "--project=other", says="belongs to another project")
    plait.ok(*create, f"{NAME}.au", "--project=other")
    plait.ok(*create, NAME, f"--redirect={www}", "--allow=192.0.2.7", f"--user={USER}")
    for name in (www, f"{www}/x"):
        refused(*create, name, says="redirects to")
    refused(*create, f"{NAME}/../x", says="can't be routed")
    refused("http", "set", NAME, f"--name={NAME}/api", says="already")
    path = plait.ok("http", "show", f"{NAME}/api", "-o", "json").json
    assert (path["allow"], path["users"], path["strip"]) == (["192.0.2.7/32"], ["ana"], True)
    assert (
        USER
        not in str(Redactor(()).records({key: item.value for key, item in plait.stored().items()}))
        + plait.ok("http", "list", "-o", "json").out
    )
    (file := tmp_path / "net.yaml").write_text(exported := plait.ok("export").out)
    plait.ok("http", "delete", f"{NAME}/api")
    assert "users ana" in plait("http", "set", NAME, "--no-users", "--no-redirects", "--allow=all").err
    plait.ok("apply", "-f", str(file))
    assert USER in exported == plait.ok("export").out
    assert plait.audit() == []


def test_a_rate_limit_has_its_own_remedy(tmp_path) -> None:
    error = f"HTTP 429 {caddy.RATE_LIMITED} - too many certificates (5) already issued {'x' * 400}"
    settings = ProxySettings(run_dir=str(tmp_path))
    settings.failure_log.write_text(json.dumps({"identifier": NAME, "error": error}))
    fault = proxy._certificate_fault(NAME, None, caddy.failures(settings)[NAME], ())
    assert fault.kind.code == "certificate-rate-limited"


def test_options_take_lists_and_each_mistake_has_its_own_remedy(plait, refused) -> None:
    plait.ok("network", "create", "web", "--subnet", "10.0.0.0/24")
    plait.ok("service", "create", "shop", "--network", "web", "--port", "80")
    plait.ok(
        "http", "create", NAME, "--service=shop", "--allow=192.0.2.7, devices", "--redirect=a.test,b.test"
    )
    shown = plait.ok("http", "show", NAME, "-o", "json").json
    assert (shown["allow"], shown["redirects"]) == (["192.0.2.7/32", "devices"], ["a.test", "b.test"])
    for option, says in (
        ("--allow=,", "can't be read"),
        ("--allow=", "can't be read"),
        ("--allow=192.0.2.7/24", "did you mean 192.0.2.0/24, or only 192.0.2.7?"),
        (f"--user={USER.replace('ana', 'josé')}", "user name 'josé'"),
        (f"--user={USER.replace('$', '$$')}", "only in a Compose file"),
    ):
        refused("http", "set", NAME, option, says=says)


def test_a_name_without_dns_has_a_short_reason_and_does_not_degrade_its_host() -> None:
    url = f"http://{NAME}/.well-known/acme-challenge/{'aZ_-' * 11}"
    fault = proxy._certificate_fault(NAME, None, f'Get "{url}": could not resolve URL "{url}"', ())
    assert fault.problem == f'{NAME} has no certificate (could not resolve URL "http://{NAME}")'
    for problem, condition in ((fault, "ok"), (faults.LEFTOVERS(error=""), "degraded")):
        health = Health(host="h1", problems=(problem.of("host", "h1"),))
        state = HostState(host=Host(name="h1"), live=LiveHost(name="h1", vtep="192.0.2.1"), health=health)
        seen = Overview((HostOverview(state=state),))
        assert (seen.hosts[0].condition, seen.is_well) == (condition, False)

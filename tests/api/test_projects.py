"""A token of one project sees and changes nothing of another."""

import json
import re
from base64 import b64decode
from copy import copy

import pytest
from tests.api.client import events
from tests.api.tour import BUILD, LISTED, OUTSIDE, TOUR, Step, bring_up, build, provide

from plait.api.resources import RESOURCES
from plait.api.rest.operations import RestOperation

pytestmark = pytest.mark.xdist_group("api")

THEIRS = "secret"
"""The other project, and the beginning of all names in it."""
REFERRING = {
    "network": ("network", "networks"),
    "subnet": ("subnet", "subnets"),
    "port": ("port", "ports", "parent", "one", "other", "from", "to", "endpoint"),
    "router": ("router", "via"),
    "group": ("group", "groups", "one", "other"),
    "addresses": ("addresses", "group"),
    "service": ("service", "to"),
    "floating": ("floating", "address"),
    "published": ("published",),
    "function": ("function", "through"),
    "chain": ("chain",),
    "mirror": ("mirror",),
    "application": ("application",),
}
"""The fields and placeholders that name an object of each kind."""


def renamed(step: Step) -> Step:
    text = json.dumps([step.names, step.fields]).replace("10.0.0.", "10.66.0.").replace("8080", "8066")
    names = "|".join(["db", "far", "ssh(?!-)", *(name for _, name in LISTED)])
    return Step(step.command, *json.loads(re.sub(rf"\b({names})\b", rf"{THEIRS}-\1", text)))


@pytest.fixture(scope="module")
def owner(served):
    provide(served.client("admin"))
    client = served.client("member", THEIRS)
    build(client, map(renamed, BUILD))
    bring_up(served, THEIRS)
    return client


@pytest.fixture(scope="module")
def theirs(owner):
    return {kind: renamed(Step(f"{kind} show", name)).send(owner).json() for kind, name in LISTED}


@pytest.fixture(scope="module")
def member(served, owner):
    client = served.client("member", "shop")
    build(client)
    bring_up(served, "shop")
    return client


def leaks(text: str, theirs) -> list[str]:
    return [each for each in (THEIRS, "10.66.", *(row["id"] for row in theirs.values())) if each in text]


def with_their_objects(step: Step, theirs):
    """Yield the step with each of its references turned to the other project, in each spelling."""
    operation = RestOperation(step.resource)
    for kind, places in REFERRING.items():
        for ref in (theirs[kind]["id"], f"{THEIRS}/{theirs[kind]['name']}"):
            for place in set(places) & set(operation.placeholders):
                names = step.names.split()
                names[operation.placeholders.index(place)] = ref
                yield ref, step._replace(names=" ".join(names))
            for place in set(places) & set(operation.fields):
                value = [ref] if operation.fields[place].is_list else ref
                fresh = {"name": "fresh"} if "name" in (step.fields or {}) else {}
                yield ref, step._replace(fields={**(step.fields or {}), **fresh, place: value})


def test_every_resource_of_another_project_is_forbidden(served, member):
    intruder = copy(member)
    intruder.project = THEIRS
    before = served.records()
    assert [step for step in TOUR if renamed(step).send(intruder).status_code != 403] == []
    assert served.records() == before


def test_every_resource_of_the_cluster_is_forbidden(member):
    for resource in RESOURCES:
        fields = RestOperation(resource).fields
        if resource.is_secret or not resource.is_of_project:
            required = {
                name: ["admin"] if field.is_list else "admin"
                for name, field in fields.items()
                if field.is_required
            }
            assert Step(resource.command, "x", required).send(member).status_code == 403, resource
        elif "all_projects" in fields:
            assert Step(resource.command, "rtr", {"all_projects": True}).send(member).status_code == 403, (
                resource
            )


def test_no_reference_reaches_into_another_project(served, member, theirs):
    before = served.records()
    tried = [each for step in TOUR for each in with_their_objects(step, theirs)]
    assert len(tried) > 300
    for ref, step in tried:
        response = step.send(member)
        assert 400 <= response.status_code < 500 or response.json() == {"items": [], "next": None}, (
            step,
            response.text,
        )
        echoed = "|".join(reversed(ref.split("/")))
        assert leaks(re.sub(echoed, "", response.text), theirs) == [], (step, response.text)
    assert served.records() == before


def test_no_answer_shows_another_project(member, owner, theirs):
    answers = [step.send(member) for step in TOUR if step.resource.is_safe] + [member("GET", "/topology")]
    assert all(each.ok for each in answers)
    assert leaks("".join(each.text for each in answers), theirs) == []
    with member("GET", "/events", stream=True) as response:
        owner.ok("PATCH", f"ports/{THEIRS}-web", {"title": "changed"})
        member.ok("PATCH", "ports/web", {"title": "changed"})
        first = next(each for each in events(response) if "events" in each)
    assert [each["name"] for each in first["events"]] == ["web"]


def test_a_conflict_outside_does_not_name_the_other_project(member, theirs):
    for response in (
        member("POST", "floating", {"network": OUTSIDE, "address": theirs["floating"]["address"]}),
        member("POST", "published", {"port": "web", "number": "8066", "network": OUTSIDE}),
        member("POST", "networks", {"name": "n", "vni": theirs["network"]["vni"]}),
        member("POST", "networks", {"name": "n", "vni": theirs["router"]["vni"]}),
    ):
        assert response.status_code == 409
        assert leaks(response.text, theirs) == [], response.text


def test_a_slip_suggests_no_name_of_another_project(member):
    assert "-rtr" not in member("POST", "routers/rtr/peers", {"peer": f"{THEIRS}/{THEIRS}-rt"}).text
    assert "-net" not in member("POST", "floating", {"network": f"{THEIRS}/{THEIRS}-ne"}).text


@pytest.mark.parametrize("question", ["why", "trace"])
def test_the_way_to_another_project_is_not_explained(served, member, theirs, question):
    fields = {"from_outside": "198.51.100.1", "from": theirs["floating"]["address"]}
    assert THEIRS in served.client("admin", "shop")("GET", question, fields).text
    assert member("GET", question, fields).status_code == 403


def test_peers_see_each_other_s_router_and_no_more(served, member, owner, theirs):
    owner.ok("POST", f"routers/{THEIRS}-far/peers", {"peer": f"{THEIRS}-rtr"})
    router = f"{THEIRS}/{THEIRS}-rtr"
    assert member.ok("POST", "routers/rtr/peers", {"peer": router})["state"] == "waiting"
    member.ok("DELETE", f"routers/rtr/peers/{router}")
    member.ok("POST", "apply", {"files": [f"routers: {{rtr: {{peers: [{router}]}}}}"]})
    assert owner.ok("POST", f"routers/{THEIRS}-rtr/peers", {"peer": "shop/rtr"})["state"] == "joined"
    member.ok("POST", "routers/rtr/routes", {"prefix": "10.70.0.0/16", "via": router})
    assert f"{THEIRS}-rtr" in member("GET", "routers/rtr/peers").text
    for question in ("why", "trace"):
        assert member("GET", question, {"from": "web", "to": "10.66.0.2"}).status_code == 403
        member.ok("GET", question, {"from": "web", "to": "db-1"})
    answers = "".join(step.send(member).text for step in TOUR if step.resource.is_safe)
    assert set(re.findall(rf"{THEIRS}-\w+", answers)) == {f"{THEIRS}-rtr"}
    member.ok("DELETE", "routers/rtr/routes/10.70.0.0/16")
    member.ok("DELETE", f"routers/rtr/peers/{router}")
    owner.ok("DELETE", f"routers/{THEIRS}-rtr/peers/shop/rtr")


@pytest.mark.parametrize(
    ("project", "step"),
    [
        ("shop", Step("network create", "", {"name": "n", "physical": "wan", "vlan": 7})),
        ("shop", Step("network create", "", {"name": "n", "vni": 100})),
        ("shop", Step("network set", "net", {"import_targets": ["65000:1"]})),
        ("shop", Step("router set", "rtr", {"export_targets": ["65000:1"]})),
        ("shop", Step("router set-gateway", "far", {"network": OUTSIDE, "no_snat": True})),
        ("shop", Step("port set", "web", {"host": "h1", "device": "eth0"})),
        ("shop", Step("port create", "", {"name": "p", "network": "net", "host": "h1"})),
        ("shop", Step("function create", "", {"name": "app", "controller": "tcp:192.0.2.7"})),
        ("shop", Step("mirror set", "tap", {"collector": "gre://192.0.2.9"})),
        ("shop", Step("metadata set", "web", {"instance": "i", "tenant": "t"})),
        (
            "shop",
            Step(
                "apply",
                "",
                {"files": [{"groups": {"g": {}}, "ports": {"p": {"network": "net", "host": "h1"}}}]},
            ),
        ),
        ("provider", Step("network set", "outside", {"mtu": 1300})),
        ("provider", Step("subnet create", "", {"network": "outside", "prefix": "2001:db8::/64"})),
        ("provider", Step("port create", "", {"name": "p", "network": "outside", "port_security": False})),
    ],
)
def test_a_member_makes_no_setting_that_reaches_beyond_its_project(served, member, project, step):
    client = served.client("member", project)
    before = served.records()
    response = step.send(client)
    assert "a member may not" in response.text
    assert response.status_code == (422 if step.command == "apply" else 403)
    assert served.records() == before


def test_a_reader_changes_nothing(served, member):
    for reader in (served.client("reader", "shop"), served.client("reader", "*")):
        reader.project = "shop"
        before = served.records()
        for step in TOUR:
            assert step.send(reader).status_code == (200 if step.resource.is_safe else 403), step
        assert (
            reader("POST", "/hosts", {"name": "h9"}).status_code
            == reader("GET", "/tokens").status_code
            == 403
        )
        assert served.records() == before
    reader.ok("GET", "/status")


@pytest.mark.parametrize(
    ("role", "line", "says"),
    [
        ("member", f"-p {THEIRS} port list", "not for project"),
        ("member", f"-p shop port ls --project={THEIRS}", "not for project"),
        ("member", "port list -qA", "the whole cluster"),
        ("member", "api token create x --role member", "for admins"),
        ("reader", "trace web db-1 --live", "only read"),
        ("reader", "port rm web", "only read"),
        ("reader", "gossip keys --rotate", "for admins"),
        ("admin", "lab list", "not available through the API"),
        ("admin", "api", "not available through the API"),
        ("admin", f"metadata set web --user-data {__file__}", "was not sent"),
        ("admin", f"metadata set web --ssh-key {__file__}", "was not sent"),
        ("admin", f"apply -f {__file__}", "was not sent"),
    ],
    ids=lambda value: value.replace(__file__, "FILE"),
)
def test_a_command_line_has_the_rights_of_its_resource(served, member, role, line, says):
    assert says in served.client(role, "shop").ok("POST", "/commands", {"args": line.split()})["error"]


def test_a_command_line_can_not_choose_the_store(member):
    answer = member("POST", "/commands", {"args": ["--store=memory:", "network", "list", "-q"]})
    assert b64decode(json.loads(answer.text.split()[0])["data"]) == b"net\n"

"""The resources of a real server."""

import re
from pathlib import Path

import click
import pytest
from docgen.api_resources import document
from docgen.commands import commands
from tests.api.client import events
from tests.api.tour import OF_DEVICES, OF_PLACEMENT, SHARE, TOUR, follow, provide

from plait.api.http import MAX_BODY_BYTES
from plait.api.problems import Changed
from plait.api.resources import RESOURCES
from plait.api.rest.operations import RestOperation
from plait.api.running.stores import Precondition, versioned
from plait.cli.main import cli
from plait.intent import Intent, PortSpec
from plait.model.cluster.pool import PoolMember
from plait.model.codec import encode
from plait.store import keys
from plait.store.api import Put
from plait.store.memory import MemoryStore

pytestmark = pytest.mark.xdist_group("api")


@pytest.fixture
def member(served):
    client = served.client("member")
    client.ok("POST", "networks", {"name": "web", "subnets": ["10.0.0.0/24"], "mtu": 1400})
    return client


def test_every_operation_has_a_resource():
    operations = {command.operation for _, command in commands("", cli) if hasattr(command, "operation")}
    assert operations == {each.operation for each in RESOURCES}


def test_the_page_of_resources_is_current():
    page = Path(__file__).parents[2] / "docs/reference/api-resources.md"
    assert page.read_text() == document(), "run 'make docs'"


def test_no_resource_opens_a_file_of_the_server():
    kinds = [param.type for each in RESOURCES for param in RestOperation(each).command.params]
    assert not [each for each in kinds if isinstance(each, click.File | click.Path)]


def test_every_resource_of_a_project_answers_as_openapi_describes(served):
    assert {step.resource for step in (*TOUR, *OF_DEVICES, *OF_PLACEMENT, SHARE)} == {
        each for each in RESOURCES if each.is_of_project and not each.is_secret
    }
    admin, member = served.client("admin"), served.client("member")
    provide(admin)
    assert served.stranger().ok("GET", "/openapi.json")["paths"]
    follow(member, TOUR)
    assert member.project not in [each["name"] for each in admin.ok("GET", "/projects")["items"]]


def test_a_member_places_the_services_of_its_application(served, member):
    admin = served.client("admin")
    admin.ok("POST", "/hosts", {"name": "rented"})
    member.ok("POST", "applications", {"name": "app"})
    follow(member, OF_PLACEMENT)
    admin.ok("DELETE", "/hosts/rented")


def test_only_admins_accept_a_problem(served, member):
    admin, path = served.client("admin"), "/status/accepted"
    named = {"code": "disk-low", "object": "h9:/var/lib/plait"}
    assert member("POST", path, named).status_code == 403
    assert member("GET", "/status/history").status_code == 403
    accepted = admin.ok("POST", path, named | {"force": True, "for": "1h"})
    assert accepted["object"] == "h9:/var/lib/plait"
    assert accepted in admin.ok("GET", "/status/problems")["items"]
    assert admin.ok("GET", "/status/history")["items"] == []
    admin.ok("DELETE", path, named)


def test_only_admins_announce_maintenance(served, member):
    admin, path, named = served.client("admin"), "/status/maintenance", {"name": "application:blog"}
    assert member("POST", path, named).status_code == 403
    assert admin.ok("POST", path, named | {"for": "1h"})["object"] == "application:blog"
    admin.ok("DELETE", path, named)
    assert [row["state"] for row in admin.ok("GET", path)["items"]] == ["ended"]


def test_only_admins_switch_the_host_uplink(served, member):
    admin = served.client("admin")
    assert member("PUT", "/host-uplink", {}).status_code == 403
    assert admin.ok("PUT", "/host-uplink", {})["enabled"]
    assert member("PATCH", "/host-uplink/networks", {"routed": False}).status_code == 403
    assert not admin.ok("PATCH", "/host-uplink/networks", {"routed": False})["routed_by_default"]
    assert member("DELETE", "/host-uplink").status_code == 403
    assert member.ok("GET", "host-uplink")["enabled"]
    assert not admin.ok("DELETE", "/host-uplink")["enabled"]


def test_patch_clears_by_null_and_keeps_what_it_does_not_name(member):
    member.ok(
        "POST", "ports", {"name": "p", "network": "web", "hostname": "h", "aliases": ["a"], "title": "T"}
    )
    port = member.ok("PATCH", "ports/p", {"aliases": [], "title": None, "enabled": False})
    assert (port["hostname"], port["aliases"], port["title"], port["enabled"]) == ("h", [], None, False)
    assert member.ok("PATCH", "networks/web", {"mtu": None})["mtu"] is None


def test_a_whole_number_may_have_a_fraction_of_zero(member):
    assert member.ok("PATCH", "networks/web", {"mtu": 1300.0})["mtu"] == 1300
    assert member("PATCH", "networks/web", {"mtu": 1300.5}).status_code == 400


def test_a_stale_etag_changes_nothing(served, member):
    first = member("GET", "networks/web").headers["ETag"]
    second = member("PATCH", "networks/web", {"mtu": 1300}, headers={"If-Match": first}).headers["ETag"]
    assert first != second == member("GET", "networks/web").headers["ETag"]
    before = served.records()
    for method, fields in (("PATCH", {"mtu": 1280}), ("DELETE", {"force": True})):
        assert member(method, "networks/web", fields, headers={"If-Match": first}).status_code == 412
    assert served.records() == before
    member.ok("DELETE", "networks/web", {"force": True}, headers={"If-Match": f"{first}, {second}"})


async def test_an_etag_holds_against_a_writer_that_comes_between_check_and_commit():
    rival = Intent(MemoryStore())
    await rival.networks.create("web")
    tag = (await versioned(rival, Precondition("networks", "web", "*"))).revision
    checked = Intent(await versioned(rival, Precondition("networks", "web", f'"{tag}"')))
    await rival.networks.set("web", title="first")
    with pytest.raises(Changed):
        await checked.networks.set("web", title="second")
    assert (await rival.networks.get("web")).title == "first"


def test_pages_skip_no_row_when_earlier_ones_are_deleted(member):
    made = member.ok("POST", "ports", {"name": "p", "network": "web", "count": 12})
    pages, after = [], ""
    while after is not None:
        page = member.ok("GET", "ports", {"limit": 4, "after": after})
        pages.append([each["name"] for each in page["items"]])
        member.ok("DELETE", f"ports/{pages[-1][-1]}")
        after = page["next"]
    assert [len(each) for each in pages] == [4, 4, 4]
    assert {name for each in pages for name in each} == {each["name"] for each in made}


def test_a_watched_list_is_a_stream_of_events(member):
    with member("GET", "networks", {"watch": True}, stream=True) as response:
        states = events(response)
        assert [each["mtu"] for each in next(states)] == [1400]
        member.ok("PATCH", "networks/web", {"mtu": 1300})
        assert [each["mtu"] for each in next(states)] == [1300]


def test_only_an_admin_opens_the_border(served, member):
    admin, peer = served.client("admin"), {"addresses": ["192.0.2.50"], "as": "65000"}
    assert member("POST", "/bgp/peers", peer).status_code == 403
    admin.ok("POST", "/bgp/peers", peer)
    admin.ok("POST", "/bgp/peers", peer | {"as": 65000, "local_as": 65000})
    assert "192.0.2.50" in admin("GET", "/bgp/peers").text
    admin.ok("DELETE", "/bgp/peers/192.0.2.50")
    member.ok("POST", "networks", {"name": "closed"})
    assert SHARE.send(member).status_code == 403
    admin.project = member.project
    follow(admin, [SHARE])
    member.ok("DELETE", "networks/closed")


def test_an_error_without_an_agent_has_its_way_out(served, member):
    member.ok("POST", "groups", {"name": "counted"})
    admin = served.client("admin")
    answers = [admin("GET", path) for path in ("/flows", "/gossip/members", "/bgp/neighbors", "/bgp/routes")]
    answers += [admin("POST", "/store/acceptances", {}), member("GET", "groups/counted", {"counters": True})]
    for problem in (each.json() for each in answers):
        assert re.fullmatch(r"no agent listens at \S+", problem["problem"]), problem
        assert problem["way_out"].startswith("start it with `plait agent`")


@pytest.mark.parametrize(
    ("method", "path", "fields", "status", "title", "way_out"),
    [
        ("GET", "networks/nope", None, 404, "no network 'nope'", "plait network list"),
        ("GET", "/nope", None, 404, "'/api/v1/nope'", "openapi.json"),
        ("GET", "networks/--help", None, 422, "'--help' is not a name", "letters"),
        ("GET", "networks", {"limit": 0}, 400, "'limit' can't be 0", "1 or more"),
        ("GET", "networks", {"store": "memory:"}, 400, "no field 'store'", "sort"),
        ("PATCH", "networks/web", {"segments": []}, 422, "'segments' can't be cleared", "leave it out"),
        ("PUT", "networks", None, 405, "no PUT", "GET, POST"),
        ("POST", "networks", {"name": "web"}, 409, "network 'web'", "another name"),
        ("POST", "networks", {}, 400, "'name' is missing", "add it"),
        ("POST", "networks", [], 400, "can't be read", "one JSON object"),
        ("POST", "networks", {"name": "a", "subnet": []}, 400, "no field 'subnet'", "'subnets'"),
        ("POST", "networks", {"name": "a", "mtu": "big"}, 400, "'mtu' can't be \"big\"", "whole number"),
        ("POST", "networks", {"name": "a", "mtu": 5}, 422, "5", "576"),
        ("POST", "networks", {"name": "a" * MAX_BODY_BYTES}, 413, "16 MiB", "in parts"),
    ],
)
def test_an_error_is_a_problem_with_its_way_out(served, member, method, path, fields, status, title, way_out):
    before = served.records()
    response = member(method, path, fields)
    problem = response.json()
    assert response.headers["Content-Type"] == "application/problem+json"
    assert response.status_code == problem["status"] == status
    assert title in problem["problem"]
    assert way_out in problem["way_out"]
    assert served.records() == before


def test_a_body_is_json_with_or_without_a_byte_order_mark(member):
    body = b'\xef\xbb\xbf{"name": "g"}\r\n'
    assert member("POST", "groups", data=body, headers={"Content-Type": "text/plain"}).status_code == 415
    member.ok("POST", "groups", data=body, headers={"Content-Type": "Application/JSON; charset=utf-8"})


def test_a_path_names_all_ports_of_a_service_of_compose(served, member):
    member.ok("POST", "networks", {"name": "back", "subnets": ["10.1.0.0/24"]})
    alike = {"workload": "shop/api", "aliases": ("shop-api-1",), "namespace": "/run/netns/api"}
    specs = [PortSpec(name=f"in-{each}", network=each, **alike) for each in ("web", "back")]
    served.in_store(lambda store: Intent(store, project=member.project).ports.create_many(specs))
    assert len(member.ok("GET", "ports/shop%2Fapi/who")["ports"]) == 2
    tag = member("GET", "ports/shop-api-1").headers["ETag"]
    member.ok("PATCH", "ports/shop%2Fapi", {"enabled": False}, headers={"If-Match": tag})
    assert [member.ok("GET", f"ports/{each.name}")["enabled"] for each in specs] == [False, False]
    assert served.client("member")("GET", "ports/shop%2Fapi").status_code == 404


def test_only_an_admin_accepts_the_losses_of_a_recovery(served, member):
    assert member("POST", "/store/accepted-losses", {}).status_code == 403
    assert served.client("admin")("POST", "/store/accepted-losses", {}).json() == []


def test_only_an_admin_retires_a_controller(served, member):
    down = PoolMember(name="c1", targets=("ssl:192.0.2.1:6640", "ssl:192.0.2.1:6653"))
    served.in_store(lambda store: store.commit([], [Put(keys.pool_member("c1"), encode(down))]))
    admin = served.client("admin")
    assert member("DELETE", "/controllers/c1").status_code == 403
    assert admin("DELETE", "/controllers/c2").status_code == 404
    assert admin.ok("DELETE", "/controllers/c1")["state"] == "retired"

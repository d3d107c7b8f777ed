"""Requests: no input is dropped, fields have the names of answers, and HTTP works as its RFCs say."""

import pytest
from tests.api.client import serving
from tests.api.tour import LISTED, OUTSIDE, Step, build, provide

from plait.api.resources import RESOURCES
from plait.api.rest.operations import RestOperation

pytestmark = pytest.mark.xdist_group("api")

JSON = {"Content-Type": "application/json"}


@pytest.fixture(scope="module")
def member(served):
    provide(served.client("admin"))
    client = served.client("member")
    build(client)
    return client


@pytest.mark.parametrize(
    ("request_line", "body", "says"),
    [
        (
            "DELETE ports/web/metadata",
            '{"ssh_keys": true}',
            "into the query, which takes user_data, ssh_keys",
        ),
        ("DELETE ports/web/metadata?user_data=false", "", "nothing would be removed"),
        ("DELETE ports/web/qos?egress=false", "", "nothing would be removed"),
        ("DELETE ports/db-2?dry_run=true", "", "this request takes no fields"),
        ("DELETE networks/net?force=false&force=true", "", "'force' is given twice"),
        ("GET ports", '{"network": "net"}', "takes no body"),
        ("GET ports?limit=1&limit=2", "", "'limit' is given twice"),
        ("GET ports?order=id", "", "give 'name'"),
        ("GET /topology", '{"project": "x"}', "takes no body"),
        ("GET /events?after=1&after=2", "", "'after' is given twice"),
        ("POST /commands?project=x", '{"args": ["group", "create", "g"]}', "put 'project' into the body"),
        ("POST apply?dry_run=true", '{"files": ["groups: {g: {}}"]}', "put 'dry_run' into the body"),
        ("POST apply?dryRun=1", '{"files": ["groups: {g: {}}"]}', "put 'dry_run' into the body"),
        ("POST apply", '{"files": ["groups: {g: {}}"], "dry_run": null}', "'dry_run' can't be null"),
        ("POST apply", '{"files": [{"groups": {"g": {}}, "groups": {"h": {}}}]}', "'groups' is given twice"),
        ("POST groups/grp/rules", '{"cidr": "10.0.0.0/8", "cidr": "::/0"}', "'cidr' is given twice"),
        ("POST groups/grp/rules", '{"action": "deny", "allow": true}', "'action' and 'allow' differ"),
        ("POST groups/grp/rules", '{"group": "x", "remote_group": null}', "names the group of the rule"),
        ("POST groups/grp/rules", '{"icmp_type": 8, "icmpv6_type": 1}', "different messages"),
        ("POST groups", '{"name": "g", "id": "1", "project": "x"}', "can't set 'id', 'project'"),
        ("PATCH networks/net", '{"externl": true}', "use name, mtu"),
        ("PATCH services/svc", '{"health": {"check": "tcp", "prot": 1}}', "'health' can't have 'prot'"),
    ],
)
def test_input_that_would_be_dropped_is_refused(served, member, request_line, body, says):
    before = served.records()
    response = member(*request_line.split(), data=body, headers=JSON)
    assert response.status_code == 400
    assert says in response.json()["detail"]
    assert "leave it out" not in response.text
    assert served.records() == before


def test_the_session_ignores_a_query(member):
    assert member.ok("GET", "/session?_=1") == member.ok("GET", "/session")


def test_a_condition_that_is_not_checked_is_refused(member):
    assert member("PUT", "connections/web/db-1", {}, headers={"If-None-Match": "*"}).status_code == 412
    assert member("POST", "/commands", {"args": ["status"]}, headers={"If-Match": '"1"'}).status_code == 412


def as_file(path: str, fields: dict) -> dict:
    """Return a file with the fields of a request. A file names an object's owner by its place."""

    def without(*names: str) -> dict:
        return {name: value for name, value in fields.items() if name not in names}

    if path == "subnets":
        return {"networks": {fields["network"]: {"subnets": [without("network")]}}}
    if path.endswith("/rules"):
        return {"groups": {fields["group"]: {"rules": [without("group")]}}}
    # `external` repeats `physical`.
    return {path.replace("address-groups", "addresses"): {fields["name"]: without("name", "external")}}


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("networks", {"name": "again", "subnets": ["10.5.0.0/24"]}),
        ("subnets", {"name": "again", "prefix": "10.6.0.0/24", "network": "net", "lease": "1h"}),
        ("ports", {"name": "again", "network": "net", "groups": ["grp"]}),
        ("routers", {"name": "again"}),
        ("groups", {"name": "again", "egress": "deny"}),
        ("groups", {"name": "again", "isolated": True}),
        ("address-groups", {"name": "again", "prefixes": ["10.7.0.0/16"]}),
        ("services", {"name": "again", "network": "net", "ports": [81], "health": "http:/up", "rise": 3}),
        ("functions", {"name": "again", "probe": "2s"}),
        ("floating", {"name": "again", "network": OUTSIDE}),
        (
            "groups/grp/rules",
            {"name": "again", "allow": False, "protocol": "tcp", "port": "80-90", "family": 6},
        ),
        ("groups/grp/rules", {"name": "again", "protocol": "udp", "group": "grp", "direction": "egress"}),
        ("groups/grp/rules", {"name": "again", "direction": "egress", "domain": "*.A.example", "port": 443}),
        ("groups/grp/rules", {"name": "again", "protocol": "icmp", "icmp_type": "echo-request"}),
        ("groups/grp/rules", {"name": "again", "protocol": "icmpv6", "icmp_type": 1, "addresses": "office"}),
    ],
)
def test_an_answer_that_is_sent_back_in_a_request_or_file_is_the_same_object(member, path, fields):
    def settings(answer):
        computed = (
            "id",
            "network_id",
            "port_id",
            "project",
            "other_side",
            *(() if path == "ports" else ("mac",)),
        )
        return {name: value for name, value in answer.items() if name not in computed}

    first = settings(member.ok("POST", path, fields))
    removed = member.ok("DELETE", f"{path}/again", {"force": True} if path == "networks" else None)
    assert settings(removed[0]).items() <= first.items()
    pattern = path.replace("grp", "{group}")
    [resource] = (each for each in RESOURCES if each.method == "POST" and each.path.endswith(f"}}/{pattern}"))
    taken = {name: first[name] for name in RestOperation(resource).field_names if name in first}
    assert "rules" not in path or taken == first
    assert settings(member.ok("POST", path, taken)) == first
    assert member.ok("POST", "diff", {"files": [as_file(path, taken)]})["changes"] == []
    member.ok("DELETE", f"{path}/again", {"force": True} if path == "networks" else None)


def test_a_group_answers_whether_it_is_isolated(member):
    assert member.ok("POST", "groups", {"name": "apart", "isolated": True})["isolated"] is True
    for isolated, rules in ((False, 1), (False, 1), (True, 0), (True, 0)):
        assert member.ok("PATCH", "groups/apart", {"isolated": isolated})["isolated"] is isolated
        shown = member.ok("GET", "groups/apart")
        assert (shown["isolated"], len(shown["rules"])) == (isolated, rules)
    member.ok("POST", "groups/apart/rules", {"name": "members", "protocol": "tcp", "group": "apart"})
    assert member("PATCH", "groups/apart", {"isolated": False}).status_code == 409
    listed = {each["name"]: each["isolated"] for each in member.ok("GET", "groups")["items"]}
    assert (listed["apart"], listed["grp"]) == (True, False)
    member.ok("DELETE", "groups/apart")


def test_fields_have_the_names_and_types_of_files_and_answers(served, member):
    assert member.ok("PATCH", "ports/db-2/qos", {"dscp": 10})["dscp"] == 10
    rules = member.ok("POST", "groups/grp/rules", {"protocol": ["tcp", "udp"], "ports": [53, "80-81"]})
    assert len({(each["protocol"], each["ports"]) for each in rules}) == 4
    assert member("POST", "groups/grp/rules", {"protocol": "tcp", "ports": []}).status_code == 400
    members = [{"ingress": "db-1", "egress": "db-2"}]
    assert member.ok("PATCH", "functions/fun", {"members": members})["members"][0]["egress"] == "db-2"
    published = member.ok("GET", "published/pub")
    assert (published["number"], published["port"], published["service"]) == ("8080:80/tcp", "db-1", None)
    [route] = member.ok("GET", "routers/rtr")["routes"]
    assert (route["prefix"], route["via"]) == ("10.9.0.0/16", None)
    admin = served.client("admin", "other")
    assert admin.ok("POST", "/hosts", {"name": "h7", "labels": {"rack": "2"}})["labels"] == {"rack": "2"}
    admin.ok("POST", "routers", {"name": "r"})
    gateway = admin.ok("PUT", "routers/r/gateway", {"network": OUTSIDE, "snat": False})["gateway"]
    assert (gateway["snat"], gateway["via_hosts"]) == (False, [])


@pytest.mark.parametrize(
    ("path", "fields", "says"),
    [
        ("groups/grp/rules", {"protocol": "tcp", "port": "x"}, "for 'port'"),
        ("ports", {"name": "p", "network": "net", "wait": True}, "'wait' needs 'host'"),
        ("ports", {"name": "p", "network": "net", "addresses": [], "subnets": ["sub"]}, "'addresses' = null"),
    ],
)
def test_an_error_names_fields_instead_of_options(member, path, fields, says):
    problem = member("POST", path, fields).json()
    assert says in problem["detail"]
    assert "--" not in problem["detail"]


def test_a_command_in_an_error_keeps_its_options():
    operation = RestOperation(Step("port create").resource)
    message = "it can't wait without --host: 'plait port set p --host h' moves it"
    assert (
        operation.in_fields(message) == "it can't wait without 'host': 'plait port set p --host h' moves it"
    )


def test_schemas_have_unique_titles_without_python_modules(member):
    schemas = member.ok("GET", "/openapi.json")["components"]["schemas"]
    assert [name for name, schema in schemas.items() if schema["title"] != name] == []


def test_the_answer_of_a_deletion_names_the_network(member):
    for path, more in (("ports", {}), ("subnets", {"prefix": "10.8.0.0/24"}), ("services", {"ports": [80]})):
        member.ok("POST", path, {"name": "brief", "network": "net", **more})
        assert member.ok("DELETE", f"{path}/brief")[0]["network"] == "net"


def test_a_member_finds_the_external_networks(member):
    [network] = member.ok("GET", "networks", {"external": True})["items"]
    assert (network["name"], network["physical"], network["subnets"]) == (OUTSIDE, "wan", ["203.0.113.0/24"])
    assert member.ok("GET", f"networks/{network['id']}") == network
    assert member("PATCH", f"networks/{network['id']}", {"title": "mine"}).status_code == 404
    rows = member.ok("GET", "/topology")["rows"]
    assert [(row["kind"], row["name"]) for row in rows if row["project"] == "provider"] == [
        ("network", "outside")
    ]
    assert OUTSIDE in member("POST", "floating", {"network": "outside"}).json()["way_out"]


def test_the_pages_of_every_list_have_its_rows(member):
    for kind, _ in LISTED:
        path = Step(f"{kind} list").resource.path.rpartition("/")[2]
        rows, after = [], ""
        while after is not None:
            page = member.ok("GET", path, {"limit": 1, "after": after})
            rows, after = rows + page["items"], page["next"]
        assert rows == sorted(member.ok("GET", path)["items"], key=lambda row: row["name"]), kind


def test_problems_of_one_type_have_one_title(member):
    one, other = (member("GET", path).json() for path in ("ports/nope", "routers/none"))
    assert one["title"] == other["title"] == "Not found"
    assert one["detail"] == f"{one['problem']}: {one['way_out']}"


def test_head_answers_as_get_without_a_body(member):
    for path in ("networks/net", "networks/nope", "/topology"):
        got, head = member("GET", path), member("HEAD", path)
        assert (head.status_code, head.content) == (got.status_code, b"")
        for header in ("ETag", "Content-Type", "Content-Length"):
            assert head.headers.get(header) == got.headers.get(header)
    # Each stream must end, or the token would run out of commands.
    for path in ("/events", *["networks?watch=true"] * 40):
        assert member("HEAD", path).headers["Content-Type"].startswith("text/event-stream")
    assert member("PUT", "networks").headers["Allow"] == "GET, HEAD, POST"


def test_a_tag_that_a_proxy_has_weakened_still_guards_a_change(member):
    weak = {"If-Match": "W/" + member("GET", "routers/far").headers["ETag"]}
    member.ok("PATCH", "routers/far", {"title": "one"}, headers=weak)
    assert member("PATCH", "routers/far", {"title": "two"}, headers=weak).status_code == 412


def test_forwarded_headers_count_only_on_a_port_without_tls(served, member, tmp_path):
    def origin(server, client, forwarded_for):
        client.ok("PATCH", "groups/grp", {"title": forwarded_for}, headers={"X-Forwarded-For": forwarded_for})
        return server.audited(client)[-1]["from"]

    assert origin(served, member, "192.0.2.7") == "127.0.0.1"
    with serving(tmp_path, "--no-tls") as proxied:
        client = proxied.client("member")
        client.ok("POST", "groups", {"name": "grp"})
        assert origin(proxied, client, "198.51.100.1, 192.0.2.7") == "192.0.2.7"
        assert origin(proxied, client, "unknown") == "127.0.0.1"
        for headers, is_secure in (({"X-Forwarded-Proto": "https"}, True), ({}, False)):
            assert (
                "Secure" in client("POST", "/session", headers=headers).headers["Set-Cookie"]
            ) == is_secure


def test_a_field_without_an_effect_gets_a_warning(member):
    made = member("POST", "ports", {"name": "patient", "network": "net", "wait": False, "timeout": 30})
    assert (made.status_code, made.headers["Plait-Warning"]) == (
        201,
        "'timeout' has no effect without 'wait'",
    )
    with member("GET", "ports?limit=1&watch=true", stream=True) as stream:
        assert stream.headers["Plait-Warning"] == "'limit' has no effect with 'watch'"


def test_filtered_pages_follow_the_order_of_names_on_request(served):
    client, names, after = served.client("member"), [], ""
    client.ok("POST", "networks", {"name": "web"})
    client.ok("POST", "ports", {"name": "p", "network": "web", "count": 9})
    while after is not None:
        page = client.ok("GET", "ports", {"network": "web", "limit": 2, "order": "name", "after": after})
        names, after = names + [each["name"] for each in page["items"]], page["next"]
    assert names == [f"p-{number}" for number in range(1, 10)]


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ("groups: {g: {rules: [{name: a}, {port: 1/tcp}]}}", "write 'protocol: any' for all traffic, or"),
        ("groups: {g: {rules: [{deny: true}]}}", "write 'action: deny'"),
        ("connections: [{connect: a}]", "write 'connect: [A, B]' or 'disconnect: [A, B]'"),
    ],
)
def test_a_remedy_is_not_cut_at_a_colon_of_its_own(member, text, remedy):
    assert member("POST", "apply", {"files": [text]}).json()["way_out"].startswith(remedy)

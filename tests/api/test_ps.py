"""Each role sees its containers, by REST and by a command line."""

import json
from base64 import b64decode

import pytest
from tests.support.listed_containers import container, stored, with_agent

pytestmark = pytest.mark.xdist_group("api")


@pytest.fixture(scope="module", autouse=True)
def containers(served):
    records = (container(f"of.{project}", project=project) for project in ("", "default", "shop", "bank"))
    writes = [*with_agent("h1"), *stored(*records)]
    served.in_store(lambda store: store.commit([], writes))


def names(client, project, **fields):
    response = client("GET", f"/projects/{project}/containers", fields)
    return sorted(row["name"] for row in response.json()["items"]) if response.ok else response.status_code


@pytest.mark.parametrize("role", ["member", "reader"])
@pytest.mark.parametrize("project", ["shop", "default"])
def test_a_projects_token_sees_only_its_project(served, role, project):
    client = served.client(role, project)
    assert names(client, project) == [f"of.{project}"]
    assert names(client, "bank") == names(client, project, all_projects="true") == 403
    assert names(client, project, filter="project=") == []


def test_a_filter_does_not_show_that_another_project_has_a_container(served):
    client = served.client("member", "shop")
    hidden, missing = (client("GET", "containers", {"filter": f"since=of.{of}"}) for of in ("bank", "none"))
    assert hidden.text.replace("bank", "none") == missing.text


def test_only_admins_see_containers_without_a_project(served):
    admin, reader = served.client("admin"), served.client("reader", "*")
    assert names(admin, "default") == ["of.", "of.default"]
    assert names(admin, "shop", all_projects="true") == ["of.", "of.bank", "of.default", "of.shop"]
    assert names(reader, "default") == ["of.default"]
    assert names(reader, "shop", all_projects="true") == ["of.bank", "of.default", "of.shop"]


def test_pages_have_each_container_once(served):
    admin = served.client("admin")
    first = admin.ok("GET", "containers", {"all_projects": "true", "limit": 3})
    rest = admin.ok("GET", "containers", {"all_projects": "true", "after": first["next"]})
    assert len({row["id"] for row in first["items"] + rest["items"]}) == 4 == 3 + len(rest["items"])


def test_a_command_line_has_the_same_rights(served):
    response = served.client("member", "default")("POST", "/commands", {"args": ["ps", "--all"]})
    frames = [json.loads(line) for line in response.iter_lines() if line]
    words = b"".join(b64decode(frame.get("data", "")) for frame in frames).decode().split()
    assert [word for word in words if word.startswith("of.")] == ["of.default"]

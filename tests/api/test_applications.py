"""Applications that only their hosts report, as each role sees them."""

import pytest
from tests.support.listed_containers import container, stored, with_agent

pytestmark = pytest.mark.xdist_group("api")

PROJECTS = {"till": "shop", "vault": "bank", "bridged": ""}


@pytest.fixture(scope="module", autouse=True)
def containers(served):
    records = (container(f"{name}-db-1", project=project) for name, project in PROJECTS.items())
    served.in_store(lambda store: store.commit([], [*with_agent("h1"), *stored(*records)]))


def test_a_projects_token_sees_no_other_containers_whatever_it_places(served):
    member = served.client("member", "shop")
    assert [row["name"] for row in member.ok("GET", "applications")["items"]] == ["till"]
    assert member.ok("GET", "applications/till")["services"][0]["containers"] == ["till-db-1@h1"]
    for name in ("vault", "bridged"):
        assert member("GET", f"applications/{name}").status_code == 404
        member.ok("POST", "applications", {"name": name})
        member.ok("PUT", f"applications/{name}/services/db", {"hosts": ["h1"]})
        assert member.ok("GET", f"applications/{name}")["services"][0]["containers"] == []
        member.ok("DELETE", f"applications/{name}")


@pytest.mark.parametrize("path", ["/status", "/status/problems"])
def test_only_admins_learn_of_an_unwatched_project(served, path):
    assert "bridged" in served.client("admin")("GET", path).text
    assert "bridged" not in str(served.client("reader", "*").ok("GET", path))

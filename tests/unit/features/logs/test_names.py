"""The containers that a name means."""

import pytest

from plait.features.logs.target import Selection
from plait.intent.cluster.containers import Scope
from plait.intent.errors import IntentError
from plait.model.engines.container_records import ContainerRecord


def record(id, name, host="h1", project="default", **fields):
    application, _, service = name.rpartition("-")[0].partition("-")
    fields = {"application": application, "service": service, **fields}
    return ContainerRecord(host=host, id=id * 16, name=name, state="running", project=project, **fields)


RECORDS = [
    record("aaaa", "shop-api-1"),
    record("aaab", "shop-api-1", "h2"),
    record("cccc", "shop-api-2", "h2", project=""),
    record("dddd", "shop-api-run", is_one_off=True),
    record("eeee", "shop-db-1"),
    record("ffff", "blog-db-1"),
    record("1111", "tool"),
    record("2222", "tool", "h2", project="other"),
    record("3333", "task.1.x", application="", service="task"),
]
ADMIN = Scope("default", is_admin=True)
API = "shop-api-1@h1 shop-api-1@h2 shop-api-2@h2"


@pytest.mark.parametrize(
    ("names", "containers", "has_service"),
    [
        ("shop-db-1", "shop-db-1@h1", False),
        ("shop-api-1", "shop-api-1@h1 shop-api-1@h2", False),
        ("shop-api-1@h2", "shop-api-1@h2", False),
        ("shop-api-run", "shop-api-run@h1", False),
        ("aaab", "shop-api-1@h2", False),
        ("api", API, True),
        ("api@h1", "shop-api-1@h1", True),
        ("blog/db", "blog-db-1@h1", True),
        ("shop", f"{API} shop-db-1@h1", True),
        ("task", "task.1.x@h1", True),
        ("tool@h1 api shop-api-2", f"{API} tool@h1", True),
    ],
)
def test_a_name_means_containers(names, containers, has_service):
    selection = Selection(names.split(), RECORDS, ADMIN)
    assert [f"{source.name}@{source.host}" for source in selection.sources] == containers.split()
    assert (selection.has_service, selection.is_single) == (
        has_service,
        not has_service and " " not in containers,
    )


@pytest.mark.parametrize(
    ("name", "says"),
    [
        ("db", "'db' is a service of 2 applications (blog, shop): write APPLICATION/db"),
        ("tool@h2", "there is no container or service 'tool' on host 'h2' in project 'default'"),
        ("shop-db1", "there is no container or service 'shop-db1' in project 'default': write 'shop-db-1'"),
        ("db@h2", "there is no container or service 'db' on host 'h2'"),
        ("", "there is no container or service ''"),
        ("/", "there is no container or service '/'"),
        ("api@", "there is no container or service 'api' on host ''"),
    ],
)
def test_an_unclear_name_is_refused_with_a_remedy(name, says):
    with pytest.raises(IntentError) as refusal:
        Selection([name], RECORDS, ADMIN)
    assert str(refusal.value).startswith(says)


def test_a_member_s_service_has_only_the_containers_of_its_project():
    selection = Selection(["api", "tool"], RECORDS, Scope("default", is_admin=False))
    assert [source.id[:4] for source in selection.sources] == ["aaaa", "aaab", "1111"]


def test_only_an_admin_reads_a_container_that_projects_share():
    shared = [record("4444", "edge-proxy-1", is_shared=True)]
    assert Selection(["proxy"], shared, ADMIN).sources
    for name in ("proxy", "edge-proxy-1", "4444"):
        with pytest.raises(IntentError, match="there is no container"):
            Selection([name], shared, Scope("default", is_admin=False))


def selected(name, *more, scope=ADMIN):
    selection = Selection([name], [*RECORDS, *more], scope)
    return [f"{source.name}@{source.host}" for source in selection.sources], selection.notes


def test_a_namesake_on_another_hosts_bridge_is_left_out_unless_its_host_is_named():
    namesake = record("5555", "blog-db-1", "h2", project="")
    for name in ("blog", "blog/db"):
        containers, (note,) = selected(name, namesake)
        assert (containers, note.endswith(f"write {name}@h2 for that one")) == (["blog-db-1@h1"], True)
    assert selected("blog/db@h2", namesake) == (["blog-db-1@h2"], [])


def test_a_container_that_hides_a_service_gets_a_note():
    assert selected("api")[1] == []
    assert selected("api", record("5555", "api")) == (
        ["api@h1"],
        ["'api' is read as a container's name: write shop/api for the service"],
    )


def test_only_an_admin_learns_that_a_name_has_containers_in_another_project():
    blue, member = record("5555", "blog-web-1", project="blue"), Scope("default", is_admin=False)
    assert selected("blog", blue)[1] == ["'blog' has containers in project 'blue': add --project blue"]
    assert selected("blog", blue, scope=member)[1] == []
    for scope in (ADMIN, member):
        with pytest.raises(IntentError) as refusal:
            selected("web", blue, scope=scope)
        assert ("blue" in str(refusal.value)) == scope.is_admin


def test_a_member_gets_no_note_about_a_namesake_outside_of_its_project():
    records = record("1111", "shop-api-1"), record("2222", "shop-api-1", host="h9", project="")
    for is_admin in (True, False):
        assert bool(Selection(["api"], records, Scope("default", is_admin)).notes) == is_admin

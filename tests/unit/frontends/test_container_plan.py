"""A container's record and its networks decide about its names, groups, backends and published ports."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from plait.docker.containers.describing import _swarm_service
from plait.frontends.engines.containers import (
    Container,
    ContainerEndpoint,
    Member,
    NetworkFacts,
    common_filter,
    limits,
    plan,
    read_member,
)
from plait.frontends.engines.labels import SWARM_SERVICE
from plait.model.security.policy import Group

FACTS = NetworkFacts(
    "default", [Group(id="g1", name="jail"), Group(id="g2", name="apis", containers=("shop/api",))], ["taken"]
)


def planned(*labels, workload=None):
    """Return the plan of a container in two networks; further labels are those of guests."""
    endpoints = tuple(
        ContainerEndpoint(port=name, project="default", network=name, names=("api", "taken", "shop"))
        for name in ("front", "back")
    )
    members = tuple(read_member("api", each, {}) for each in labels)
    container = Container(id="c", members=members, endpoints=endpoints, workload=workload)
    return plan(container, {"front": FACTS, "back": FACTS})


def test_all_ports_get_the_groups_of_guests_and_those_that_name_the_container():
    ports = planned({}, {"plait.groups": "jail"}, workload="shop/api").ports
    assert [(port.groups, port.labelled) for port in ports] == [({"g1", "g2"}, {"g1"})] * 2


def test_only_the_first_port_is_published():
    assert [len(port.published) for port in planned({"plait.publish": "8080:80"}).ports] == [1, 0]


def test_a_service_has_all_ports_and_takes_its_name_and_the_published_port():
    result = planned({"plait.service": "shop:80", "plait.publish": "8080:80"})
    assert [(port.aliases, port.published) for port in result.ports] == [(("api",), ())] * 2
    assert [len(backend.endpoints) for backend in result.backends] == [2]


@pytest.mark.parametrize(
    "filter", [{"plait.groups": "missing"}, {"plait.grup": "jail"}, {"plait.groups": ""}]
)
def test_an_unknown_filter_closes_all_ports_and_serves_nothing(filter):
    result = planned({"plait.service": "shop:80"}, {"plait.publish": "8080:80"}, filter)
    assert [(port.is_closed, port.published) for port in result.ports] == [(True, ())] * 2
    assert (result.backends, len(result.problems)) == ((), 1)


def test_a_refused_label_leaves_the_groups_in_force():
    result = planned({"plait.groups": "jail", "plait.service": "shop"})
    assert [(port.is_closed, port.groups) for port in result.ports] == [(False, {"g1"})] * 2
    assert "service 'shop' can't be read" in result.problems[0]


def test_candidates_have_common_groups_only_if_all_ask_for_the_same():
    plain, jailed = read_member("a", {}, {}), read_member("b", {"plait.groups": "jail"}, {})
    free, other, api = (FACTS.restrictions("a", workload) for workload in (None, "other", "shop/api"))
    assert common_filter([(jailed, free), (jailed, other)], FACTS).groups == {"g1"}
    assert common_filter([(jailed, free), (plain, free)], FACTS) is None
    assert common_filter([], FACTS) is None
    assert common_filter([(plain, free), (plain, api)], FACTS) is None


@pytest.mark.parametrize(
    ("count", "most", "notices"),
    [
        (500, 500, []),
        (
            502,
            500,
            ["2 names (site500, site501) on other hosts, because a port has at most 500: give it fewer"],
        ),
        (17, 16, ["1 name (site16) on other hosts, because a port has at most 16: upgrade all hosts"]),
    ],
)
def test_a_container_has_all_its_aliases_or_a_notice_with_those_that_it_lacks(count, most, notices):
    names = tuple(f"site{number}" for number in range(count))
    endpoint = ContainerEndpoint(port="p", project="default", network="front", names=names)
    container = Container(id="c", members=(read_member("proxy", {}, {}),), endpoints=(endpoint,))
    result = plan(container, {"front": replace(FACTS, most_aliases=most)})
    assert result.ports[0].aliases == names[:most]
    for notice, text in zip(limits(container, result), notices, strict=True):
        assert notice.text.startswith(f"container 'proxy' lacks {text}")


def test_a_task_lists_the_same_ports_as_the_last_release_and_has_a_notice_for_the_others():
    exposed = {"80/tcp": {}, **{f"{number}/udp": {} for number in range(10_000, 10_200)}}
    task = SimpleNamespace(labels={SWARM_SERVICE: "pbx"}, config=SimpleNamespace(exposed_ports=exposed))
    service, unlisted = _swarm_service(task)
    assert {port.number for port in service.ports} == set(range(10_000, 10_128))
    container = Container(id="c", members=(Member(name="pbx.1", unlisted_ports=unlisted),))
    (notice,) = limits(container, plan(container, {}))
    assert "73 of its exposed ports" in notice.text

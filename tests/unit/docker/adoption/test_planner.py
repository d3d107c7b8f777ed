"""Plans for servers and clusters that are given as values."""

import random
from ipaddress import ip_network
from itertools import combinations

import pytest

from plait.docker.adoption.facts import Cluster, ClusterNetwork, Selection, Server
from plait.docker.adoption.project_planner import ProjectPlanner
from plait.docker.adoption.records import Member
from plait.docker.adoption.swap import with_gaps
from plait.frontends.engines.options import HOST_BINDING
from plait.model.checks import Invalid
from plait.model.engines.docker import COMPOSE_PROJECT, AddressPool, DockerNetwork, NetworkDefinition
from plait.model.entities import Network, Subnet
from plait.net.devices.links import Reached
from plait.net.docker.networks import PresentNetwork


def bridge(name, prefix="172.18.0.0/16", project="", **fields):
    labels = {COMPOSE_PROJECT: project} if project else {}
    return NetworkDefinition(
        name=name, pools=(AddressPool(prefix),) if prefix else (), labels=labels, **fields
    )


def planner(here=(), on_h1=(), *, renumber=False, **facts):
    """Return h2's planner. `on_h1`: the bridges that h1 has adopted."""
    shared = {
        b.name: ClusterNetwork(
            Network(id=b.name, name=b.name, vni=1, is_internal=b.is_internal),
            [Subnet(id=b.name, name=b.name, network=b.name, prefix=prefix) for prefix in b.prefixes],
            [DockerNetwork(host="h1", id="a" * 64, network=b.name, bridge=b)],
        )
        for b in on_h1
    }
    server = Server(host="h2", networks={b.name: PresentNetwork(b.name, b) for b in here}, **facts)
    return ProjectPlanner(server, Cluster(shared), renumber=renumber)


@pytest.mark.parametrize("has_bridge", [True, False])
@pytest.mark.parametrize(("project", "name"), [("a", "backend"), ("b", "backend-h2")])
def test_only_the_same_project_joins_a_network_by_its_name(has_bridge, project, name):
    own = bridge("backend", project=project)
    planning = planner([own] * has_bridge, [bridge("backend", project="a")])
    planning.provide(project, {"backend": own})
    assert planning.plan.networks == {"backend": name}
    assert any("separate from" in warning for warning in planning.plan.warnings) == (project == "b")


@pytest.mark.parametrize("on_h1", [[], [bridge("web", project="a")]])
@pytest.mark.parametrize("source", ["daemon.json", "the project"])
def test_a_new_network_keeps_its_ports_on_loopback(on_h1, source):
    closed, bare = (bridge("web", "", "a", options=given) for given in ({HOST_BINDING: "127.0.0.1"}, {}))
    defaults, defined = (closed, bare) if source == "daemon.json" else (bare, closed)
    planning = planner([], on_h1, defaults=defaults)
    planning.provide("a", {"web": defined})
    assert planning.plan.steps[0].adoption.wanted.options[HOST_BINDING] == "127.0.0.1"


@pytest.mark.parametrize("seed", range(40))
def test_no_networks_overlap_after_a_join_that_renumbers(seed):
    chance = random.Random(seed)
    here, on_h1 = (
        [bridge(name, f"172.{18 + n}.0.0/16") for n, name in enumerate(chance.sample("abcdef", 4))]
        for _ in range(2)
    )
    planning = planner(here, on_h1, renumber=True, ranges=["172.16.0.0/12"] * (seed % 2))
    planning.join("h1", Selection())
    planning.plan.check()
    prefixes = {b.name: b.prefixes[0] for b in here}
    for step in planning.plan.steps:
        assert (step.adoption.swap.former and step.adoption.swap.former.wanted.prefixes[0]) == prefixes.get(
            step.name
        )
        prefixes[step.name] = step.adoption.wanted.prefixes[0]
        assert not any(a.overlaps(b) for a, b in combinations(map(ip_network, prefixes.values()), 2))
    assert all(prefixes[b.name] == b.prefixes[0] for b in on_h1)
    assert not seed % 2 or all(prefix.startswith("172.") for prefix in prefixes.values())


@pytest.mark.parametrize(
    ("facts", "message"),
    [
        ({"routes": [Reached("172.18.5.0/24", "eth1", True)]}, "by eth1: run .*--renumber web' on h1"),
        ({"here": [bridge("docker_gwbridge")]}, "'docker_gwbridge'.*: run .*--renumber web' on h1"),
        ({"here": [bridge("web", is_internal=True)]}, "is internal"),
        ({"here": [bridge("web", driver="macvlan")]}, "the driver 'macvlan'"),
    ],
)
def test_a_join_is_refused_where_renumbering_does_not_help(facts, message):
    planning = planner(on_h1=[bridge("web")], renumber=True, **facts)
    planning.join("h1", Selection())
    with pytest.raises(Invalid, match=message):
        planning.plan.check()


@pytest.mark.parametrize(
    ("selection", "message"),
    [
        (Selection(("wbe",)), "no network 'wbe': choose from web"),
        (Selection(excepted=("wbe",)), "no network 'wbe'"),
        (Selection(project=""), "project '': choose from shop"),
    ],
)
def test_an_unknown_name_is_refused_with_the_known_ones(selection, message):
    with pytest.raises(Invalid, match=message):
        planner([bridge("web", project="shop")]).adopt(selection)


@pytest.mark.parametrize("prefix", ["10.0.0.0/24", "fd00::/64"])
@pytest.mark.parametrize("seed", range(10))
def test_a_bridge_s_lowest_free_addresses_are_those_of_its_members(prefix, seed):
    lowest = [str(ip_network(prefix)[index]) for index in range(2, 40)]
    used = sorted(random.Random(seed).sample(lowest, 6), key=lowest.index)
    pool = with_gaps(AddressPool(prefix), [Member(id=at, name=at, addresses=(at,)) for at in used])
    assert [at for at in lowest if at not in pool.reserved.values()][:6] == used


def test_a_high_address_reserves_no_gaps():
    assert not with_gaps(
        AddressPool("fd00::/64"), [Member(id="a", name="a", addresses=("fd00::f:0:0:1",))]
    ).reserved


def test_a_move_joins_beside_another_projects_bridge_with_a_warning():
    planning = planner([bridge("wiki", project="b")], [bridge("web", project="a")])
    planning.provide("a", {"web": bridge("web", "", "a")})
    assert ([step.action for step in planning.plan.steps], planning.plan.obstacles) == (["join"], [])
    assert "overlaps 'wiki'" in planning.plan.warnings[0]

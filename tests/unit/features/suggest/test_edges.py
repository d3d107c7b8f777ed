"""Flows become edges between nodes, and edges become rules."""

import pytest
from tests.unit.features.suggest.flows import flow, port

from plait.features.suggest.edges import (
    INTERNET,
    Edge,
    Kind,
    Node,
    allowing,
    fold,
    members_of,
    node_of,
    nodes_of,
)
from plait.model import checks

WEB, DB = Node(Kind.CONTAINER, "shop/web", "shop-web"), Node(Kind.GROUP, "db", "db")


def folded(*ports, services=None, taken=()) -> dict[str, Node]:
    members = members_of(ports, {id: id for each in ports for id in each.groups}, services or {})
    nodes = nodes_of(members.values(), taken)
    return {each.name: nodes[node_of(each)] for each in ports}


def test_ports_fold_by_compose_service_group_and_load_balancer() -> None:
    assert folded(
        port("shop-web-1", "shop/web", "all"),
        port("shop-web-2", "shop/web", "all", "plait-closed"),
        port("shop-db-1", "shop/db", "all", "db"),
        port("vm-1", None, "all", "vms"),
        port("vm-2", None, "all", "vms"),
        port("blue", "blue"),
        port("lone"),
        services={"blue": "api"},
    ) == {
        **dict.fromkeys(("shop-web-1", "shop-web-2"), WEB),
        "shop-db-1": DB,
        **dict.fromkeys(("vm-1", "vm-2"), Node(Kind.GROUP, "vms", "vms")),
        "blue": Node(Kind.SERVICE, "api", "api"),
        "lone": Node(Kind.PORT, "lone", "lone"),
    }


def test_new_groups_get_valid_names_that_no_other_group_has() -> None:
    nodes = folded(port("x", "a-b/c"), port("y", "a/b-c"), port("z", "p/" + "s" * 80), taken=["a-b-c"])
    assert [nodes[each].group for each in "xy"] == ["a-b-c-2", "a-b-c-3"]
    assert checks.is_name(nodes["z"].group)


def test_a_connection_counts_once_and_as_dropped_if_its_receiver_drops_it() -> None:
    flows = [
        flow("web", "db", 5432, direction="egress"),
        flow("web", "db", 5432),
        flow("web", "db", 22, direction="egress"),
        flow("web", "db", 22, verdict="drop", packets=3),
        flow("web", "203.0.113.1", 443, "api.example.com"),
        flow("web", "203.0.113.2", 443, "api.example.com"),
        flow("203.0.113.8", "web", 80),
        flow("2001:db8::1", "web", 80),
        flow("192.168.1.5", "web", 80),
    ]
    edges = fold(flows, {"web": WEB, "db": DB})
    assert {edge: (each.allowed, each.dropped) for edge, each in edges.items()} == {
        Edge(WEB, DB, "tcp", (5432, 5432)): (1, 0),
        Edge(WEB, DB, "tcp", (22, 22)): (0, 3),
        Edge(WEB, Node(Kind.DOMAIN, "api.example.com"), "tcp", (443, 443)): (2, 0),
        Edge(INTERNET, WEB, "tcp", (80, 80)): (2, 0),
        Edge(Node(Kind.ADDRESS, "192.168.1.5"), WEB, "tcp", (80, 80)): (1, 0),
    }


def test_an_edge_inside_needs_a_rule_at_each_end() -> None:
    assert [each.command for each in allowing(Edge(WEB, DB, "tcp", (5432, 5432)))] == [
        "plait rule add shop-web --egress --name to-db-tcp-5432 --protocol tcp --port 5432 --group db",
        "plait rule add db --ingress --name from-shop-web-tcp-5432 --protocol tcp --port 5432 "
        "--group shop-web",
    ]


@pytest.mark.parametrize(
    "edge",
    [
        Edge(WEB, Node(Kind.DOMAIN, "*.example.com"), "tcp", (443, 443)),
        Edge(WEB, Node(Kind.DOMAIN, "a.example,b.example"), "tcp", (443, 443)),
        Edge(WEB, Node(Kind.ADDRESS, "ff:ff:ff:ff:ff:ff"), "udp", (9, 9)),
        Edge(WEB, DB, "arp"),
        Edge(WEB, DB, "udp"),
    ],
)
def test_no_rule_is_suggested_that_would_allow_more_than_the_edge(edge: Edge) -> None:
    assert list(allowing(edge)) == []

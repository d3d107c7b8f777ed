"""Routers that don't lead to each other don't cost each other anything."""

import sys

from plait.model.entities import Network
from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.view.records import Change
from plait.model.view.view import View


def routed(number: int, router: str = "") -> list[Change]:
    """A network with a router, by default of its own."""
    network, router = f"n{number}", router or f"r{number}"
    interface = RouterInterface(
        router=router,
        network=network,
        subnet=f"s{number}",
        prefix=f"10.{number}.0.0/16",
        address=f"10.{number}.0.1",
        mac="02:00:00:00:00:01",
    )
    return [
        Change(Network, network, Network(id=network, name=network, vni=100 + number)),
        Change(Router, router, Router(id=router, name=router, vni=200 + number)),
        Change(RouterInterface, interface.id, interface),
    ]


def test_a_router_that_comes_or_goes_leaves_the_routes_of_others_as_they_were() -> None:
    view = View("h1")
    view.apply(change for number in (1, 2) for change in routed(number))
    routes = view.topology.routes("r1")
    assert [route.prefix for route in routes] == ["10.1.0.0/16"]
    view.apply(routed(3))
    view.apply([Change(Router, "r2", None)])
    assert view.topology.routes("r1") is routes


def test_routers_share_an_island_while_both_want_to_be_joined() -> None:
    view = View("h1")
    view.apply(change for number in (1, 2) for change in routed(number))
    view.apply([Change(Peering, "r1/r2", Peering(router="r1", peer="r2"))])
    assert view.topology.joined("n1") == {"n1"}
    view.apply([Change(Peering, "r2/r1", Peering(router="r2", peer="r1"))])
    assert view.topology.joined("n1") == view.topology.joined("n2") == {"n1", "n2"}
    assert view.topology.domain("n2", {}) == "n2"
    view.apply([Change(Peering, "r1/r2", None)])
    assert view.topology.joined("n1") == {"n1"}
    assert view.topology.joined("n2") == {"n2"}


def lines_for_one_more(networks: int) -> int:
    """Return how many lines of Python run when a router with so many networks gets another."""
    view, lines = View("h1"), []
    view.apply(change for number in range(networks) for change in routed(number, "r"))

    def trace(_frame, event, _arg):
        lines.append(event)
        return trace

    earlier = sys.gettrace()
    sys.settrace(trace)
    try:
        view.apply(routed(networks, "r"))
    finally:
        sys.settrace(earlier)
    return lines.count("line")


def test_one_more_network_on_a_router_costs_no_more_than_a_pass_over_its_networks() -> None:
    assert lines_for_one_more(100) < 5 * lines_for_one_more(20)


def test_the_networks_of_joined_routers_share_one_set_of_joined_networks() -> None:
    view = View("h1")
    view.apply(change for number in range(6) for change in routed(number, f"r{number % 2}"))
    view.apply(
        Change(Peering, f"{a}/{b}", Peering(router=a, peer=b)) for a, b in (("r0", "r1"), ("r1", "r0"))
    )
    everything = view.topology.joined("n0")
    assert len(everything) == 6
    assert all(view.topology.joined(network) is everything for network in everything)

"""Routers that don't lead to each other don't cost each other anything."""

from plait.model.entities import Network
from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.view.records import Change
from plait.model.view.view import View


def routed(number: int) -> list[Change]:
    """A network with a router of its own."""
    network, router = f"n{number}", f"r{number}"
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

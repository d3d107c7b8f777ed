"""In which order gateway hosts are taken, and who watches whom."""

from itertools import permutations

from plait.model.entities import Endpoint, Network, Port
from plait.model.routing.external import RouterGateway
from plait.model.routing.routers import Router, RouterInterface
from plait.model.view.records import Change, ViewRecord
from plait.model.view.router_peers import first_living, in_order, peers
from plait.model.view.view import View

HOSTS = ("g1", "g2")


def view_of(host: str, *endpoints: str, hosts: tuple[str, ...] = HOSTS) -> View:
    """One router with one network; `endpoints` are the hosts that have one there."""
    view = View(host)
    router = Router(id="r", name="r", vni=1001, gateway=RouterGateway(network="wan", hosts=hosts))
    interface = RouterInterface(
        router="r", network="n", subnet="s", prefix="10.0.0.0/24", address="10.0.0.1", mac="02:00:00:00:00:01"
    )
    changes: list[tuple[type[ViewRecord], str, ViewRecord]] = [
        (Network, "n", Network(id="n", name="n", vni=100)),
        (Router, "r", router),
        (RouterInterface, interface.id, interface),
    ]
    for number, at in enumerate(endpoints):
        id, mac = f"p{number}", f"02:00:00:00:01:{number:02x}"
        changes.append((Endpoint, id, Endpoint(network="n", port=id, mac=mac, host=at)))
        if at == host:
            changes.append((Port, id, Port(id=id, name=id, network="n", mac=mac, host=host)))
    view.apply(Change(*each) for each in changes)
    return view


def test_a_host_with_endpoints_and_the_gateway_hosts_watch_each_other() -> None:
    everybody = ("g1", "g2", "c1", "c2", "idle")
    watched = {host: peers(view_of(host, "c1", "c2", "g2")) for host in everybody}
    assert watched["c1"] == {"g1", "g2"}
    assert watched["g1"] == {"g2", "c1", "c2"}
    assert watched["idle"] == frozenset()
    for one, other in permutations(everybody, 2):
        assert (other in watched[one]) == (one in watched[other]), (one, other)


def test_without_gateway_hosts_nobody_is_watched() -> None:
    assert peers(view_of("c1", "c1", "c2", hosts=())) == frozenset()


def test_this_host_is_last_without_a_way_out() -> None:
    assert in_order(("a", "b", "c"), here="a", leads_out=False) == ("b", "c", "a")
    assert in_order(("a", "b"), here="a", leads_out=True) == ("a", "b")


def test_the_first_that_lives_answers_and_the_host_that_looks_lives() -> None:
    assert first_living(HOSTS, up=(), here="g2", leads_out=True) == "g2"
    assert first_living(HOSTS, up=("g1",), here="g2", leads_out=True) == "g1"
    assert first_living(HOSTS, up=("g2",), here="g1", leads_out=True) == "g1"
    assert first_living(HOSTS, up=("g2",), here="g1", leads_out=False) == "g2"
    assert first_living(HOSTS, up=(), here="c1", leads_out=True) is None

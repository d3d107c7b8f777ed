"""The networks with on-demand lookup, and the endpoints that a host needs before any packet. Pure."""

from collections.abc import Iterator
from typing import NamedTuple

from plait.model.asking import About, Asking, Question
from plait.model.entities import Network, Port, ReachMode
from plait.model.external import Publication
from plait.model.routers import Router
from plait.model.services import Service
from plait.model.view.kinds import view_kinds
from plait.model.view.needs import published_here
from plait.model.view.records import KeyKind, LearnedAddresses
from plait.model.view.router_peers import gateway_hosts
from plait.model.view.view import View
from plait.reach.api import Place

DECIDING: set[KeyKind] = {"asking", "port", "holders", "publication", "service", "routes"}
"""The kinds of keys whose change may change `standing`."""
DECIDING.update(kind.key for kind in view_kinds().values() if kind.key and kind.ports)


class Standing(NamedTuple):
    """Ports and questions that are followed whether packets use them or not."""

    places: frozenset[Place] = frozenset()
    questions: frozenset[Question] = frozenset()


def asked_networks(view: View) -> frozenset[str]:
    """Return the networks whose endpoints the host should look up on demand.

    A gateway host watches its routers' networks in full, because it must monitor every host that uses it for
    egress.
    """
    marked = frozenset(view.members("reach", ReachMode.ASK))
    own = (router for router in view.all(Router) if marked and view.host in gateway_hosts(router))
    return marked - {each.network for router in own for each in view.topology.interfaces(router.id)}


def standing(view: View) -> Standing:
    """Return own ports, targets of features and of published ports, next hops, and rivals."""
    asked = {each.network for each in view.all(Asking) if view.get(Network, each.network) is not None}
    if not asked:
        return Standing()
    questions = {
        *(Question(network, About.COMMON) for network in asked),
        *(Question(network, About.ADDRESS, each) for network, each in _addresses(view) if network in asked),
        *(Question(service.network, About.SERVICE, service.id) for service in _published_services(view)),
    }
    return Standing(frozenset(each for each in _ports(view) if each[0] in asked), frozenset(questions))


def _ports(view: View) -> Iterator[Place]:
    yield from ((port.network, port.id) for port in view.all(Port))
    for type, kind in view_kinds().items():
        if kind.ports is not None:
            yield from (place for each in view.all(type) for place in kind.ports(each))
    for each in view.all(Publication):
        if each.port is not None and each.port_network is not None and each.host in (None, view.host):
            yield each.port_network, each.port


def _addresses(view: View) -> Iterator[tuple[str, str]]:
    """Yield the next hops of routes, and the addresses that own ports may lose to other ports."""
    yield from view.next_hops()
    for port in view.all(Port):
        learned = view.get(LearnedAddresses, port.id)
        yield from ((port.network, each) for each in (*port.shared_ips, *(learned.ips if learned else ())))


def _published_services(view: View) -> Iterator[Service]:
    ids = {target for _, kind, target in published_here(view) if kind == "service"}
    return (service for id in ids if (service := view.get(Service, id)) is not None)

"""The handover of networks between reach planes and on-demand lookup, and what they need without a packet.

Rule 1: a network gets its record `OnDemandNetwork` in the turn in which it enters the view, so rules are
never applied to its packets without a lookup.
Rule 2: a network is handed over only once the new side has all that it needs.
Rule 3: the endpoints of the last view are followed again, so a restart changes no flow.
"""

import asyncio
from collections.abc import Iterator

from plait.agent.engine import Engine
from plait.agent.feeds.intent import reach_of
from plait.agent.feeds.reach import ReachFeed
from plait.agent.part import Part
from plait.features.on_demand.inquiries import Inquiries, PinnedLookups
from plait.model.entities import Endpoint, Network, Port, ReachMode
from plait.model.networks.lookups import LookupKind, OnDemandNetwork, Question
from plait.model.routing.external import Publication
from plait.model.routing.routers import Router
from plait.model.services import Service
from plait.model.view.kinds import view_kinds
from plait.model.view.needs import published_here
from plait.model.view.records import Change, Key, KeyKind, LearnedAddresses
from plait.model.view.router_peers import gateway_hosts
from plait.model.view.view import View
from plait.reach.api import Place

SOURCE = "endpoints that were asked for"

DECIDING: set[KeyKind] = {"asking", "port", "holders", "publication", "service", "routes"}
"""The kinds of keys whose change may change `standing`."""
DECIDING.update(kind.key for kind in view_kinds().values() if kind.key and kind.ports)


class AskedNetworks(Part):
    """The networks with on-demand lookup. If `may_ask` is False, the host watches all networks in full."""

    def __init__(self, engine: Engine, inquiries: Inquiries, reach: ReachFeed, *, may_ask: bool) -> None:
        self._engine = engine
        self._inquiries = inquiries
        self._locations = inquiries.locations
        self._reach = reach
        self._may_ask = may_ask
        self._wake = asyncio.Event()
        self._locations.use((each.network, each.port) for each in engine.view.all(Endpoint))
        reach.on_handover = self._on_handover
        engine.on_dirty(self._on_dirty, endpoints=False)
        self._mark()
        self._on_handover()

    def wanted(self) -> frozenset[str]:
        """Return the networks that the reach planes need not follow."""
        return asked_networks(self._engine.view) if self._may_ask else frozenset()

    async def run(self) -> None:
        """Run for ever: follow the standing ports and questions, then remove what reach planes have left."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            self._inquiries.keep(standing(self._engine.view))
            if self._engine.gate.is_open and not self._unfollowed():
                continue
            await self._inquiries.settled()
            if not self._wake.is_set():
                self._engine.change([Change(Endpoint, port, None) for _, port in self._unfollowed()])
                self._engine.gate.mark_complete(SOURCE)

    def _on_handover(self) -> None:
        if self._engine.view.count(OnDemandNetwork):
            self._mark()
            self._locations.compare_all()
            self._look_again()

    def _on_dirty(self, dirty: set[Key]) -> None:
        view = self._engine.view
        if not view.count(OnDemandNetwork) and not view.sets("reach"):
            return
        kinds = {key.kind for key in dirty}
        if kinds & {"network", "router", "interface"}:
            self._mark()
        if kinds & DECIDING:
            self._look_again()
        if "host" in kinds:
            self._locations.compare_all()

    def _look_again(self) -> None:
        self._engine.gate.wait_again(SOURCE)
        self._wake.set()

    def _mark(self) -> None:
        """Add the record to the wanted networks, and remove it from deleted or fully watched ones."""
        view, wanted = self._engine.view, self.wanted()
        marked = {each.network for each in view.all(OnDemandNetwork)}
        gone = {id for id in marked - wanted if view.get(Network, id) is None}
        ended = gone | {id for id in marked - wanted if self._reach.is_in_sync(id)}
        changes = [Change(OnDemandNetwork, id, OnDemandNetwork(id)) for id in wanted - marked]
        changes += [Change(OnDemandNetwork, id, None) for id in ended]
        changes += [Change(Endpoint, port, None) for id in gone for port in view.members("endpoints", id)]
        if ended:
            self._locations.forget([place for place in self._locations.used_at if place[0] in ended])
            # The question for a service is in the service's network, which need not be an asked one.
            is_last = marked | wanted == ended
            changes += self._inquiries.close(
                [each for each in self._inquiries.all if is_last or each.network in ended]
            )
        if changes:
            self._look_again()
            self._engine.change(changes)
            self._engine.gate.drop(*map(reach_of, wanted - marked))

    def _unfollowed(self) -> set[Place]:
        view = self._engine.view
        owned = [each.network for each in view.all(OnDemandNetwork) if self._locations.owns(each.network)]
        known = {(network, port) for network in owned for port in view.members("endpoints", network)}
        return known - self._locations.used_at.keys()


def asked_networks(view: View) -> frozenset[str]:
    """Return the networks whose endpoints the host should look up on demand.

    A gateway host watches its routers' networks in full, because it must monitor every host that uses it for
    egress. All hosts watch a shared network, because its border must know all members' addresses.
    """
    networks = (view.get(Network, id) for id in view.members("reach", ReachMode.ASK))
    marked = frozenset(network.id for network in networks if network and not network.is_shared)
    own = (router for router in view.all(Router) if marked and view.host in gateway_hosts(router))
    return marked - {each.network for router in own for each in view.topology.served_by(router.id)}


def standing(view: View) -> PinnedLookups:
    """Return own ports, targets of features and of published ports, next hops, and rivals."""
    asked = {
        each.network for each in view.all(OnDemandNetwork) if view.get(Network, each.network) is not None
    }
    if not asked:
        return PinnedLookups()
    questions = {
        *(Question(network, LookupKind.COMMON) for network in asked),
        *(
            Question(network, LookupKind.ADDRESS, each)
            for network, each in _addresses(view)
            if network in asked
        ),
        *(Question(service.network, LookupKind.SERVICE, service.id) for service in _published_services(view)),
    }
    return PinnedLookups(frozenset(each for each in _ports(view) if each[0] in asked), frozenset(questions))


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

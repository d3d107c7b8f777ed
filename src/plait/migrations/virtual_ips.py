"""Virtual IPs that endpoints had learned at the upgrade from 0.5.0, although they belong to another port.

Version 0.5.0 let a port that never runs reserve such an address, and carry its floating IP.

Rule 1: at its first start the agent notes all learned addresses of its state cache, also other hosts'. So
the floating IP loses no packet, and a standby on this host can still take the address over.
Rule 2: an address leaves the record for good when its own port runs, or when nothing depends on the record.
Rule 3: the host of the endpoint that has the address now reports it, once all hosts are upgraded.
"""

import asyncio
from collections.abc import Collection, Iterator

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.intent.commit import spares
from plait.intent.lookup.names import describe_port
from plait.model.entities import Endpoint, LiveHost, Port, Subnet
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.routing.topology import span
from plait.model.view.autoconfiguration import is_link_local
from plait.model.view.records import Change, EarlierAddresses, Key, LearnedAddresses
from plait.model.view.view import View
from plait.reach.api import all_upgraded
from plait.store import keys
from plait.store.api import Reader, StoreError
from plait.store.reads import read_all

AGAIN_S = 30.0

_Place = tuple[str, str]
"""(network, address)"""


class EarlierVirtualIps(Part):
    """Keeps the record `EarlierAddresses`. It reads the store only while that has an address."""

    def __init__(self, engine: Engine, store: Reader) -> None:
        self._engine = engine
        self._store = store
        self._owners: dict[_Place, str] | None = None
        """The ports that own the addresses, as people know them; None until the store has answered."""
        if engine.view.get(EarlierAddresses, "") is None:
            self._keep(frozenset(_learned(engine.view)))
        if self._places:
            engine.on_dirty(self._review, "station", "host", "floating", "publication")

    async def run(self) -> None:
        """Run until the record is empty."""
        await self._engine.gate.opened()
        while self._places:
            try:
                self._owners = await self._read_owners()
            except StoreError:
                pass  # The agent reports the store's outage.
            else:
                self._keep(self._places & {*self._owners, *self._targets_without_pair()})
            self._review()
            await asyncio.sleep(AGAIN_S)

    @property
    def _places(self) -> frozenset[_Place]:
        return (self._engine.view.get(EarlierAddresses, "") or EarlierAddresses()).places

    def _keep(self, places: frozenset[_Place]) -> None:
        if (record := EarlierAddresses(places)) != self._engine.view.get(EarlierAddresses, ""):
            self._engine.change([Change(EarlierAddresses, "", record)])

    async def _read_owners(self) -> dict[_Place, str]:
        claims = {
            keys.address(subnet.id, address): (network, address)
            for network, address in self._places
            for subnet in self._engine.view.members("subnets", network).values()
            if isinstance(subnet, Subnet) and span(subnet.prefix).covers(span(address))
        }
        return {
            claims[key]: await describe_port(self._store, item.value)
            for key, item in (await read_all(self._store, claims)).items()
            if not spares.holder(item.value)
        }

    def _holders(self) -> Iterator[tuple[_Place, Port]]:
        """Yield each address that a port of this host has learned without an address pair, and that port."""
        view = self._engine.view
        for learned in view.all(LearnedAddresses):
            if (port := view.get(Port, learned.port)) is not None:
                for address in learned.ips:
                    if (port.network, address) in self._places and address not in port.shared_ips:
                        yield (port.network, address), port

    def _targets_without_pair(self) -> set[_Place]:
        """Return the addresses whose floating IP or published port serves a local port without their pair."""
        view = self._engine.view
        targets = {(floating.port_network, floating.inside) for floating in view.all(FloatingAddress)}
        targets |= {(each.port_network, inside) for each in view.all(Publication) for inside in each.inside}
        return {place for place, _ in self._holders() if place in targets}

    def _review(self, dirty: Collection[Key] = ()) -> None:
        if not self._places:
            self._engine.faults.clear("earlier addresses")
            return
        endpoints = (self._engine.view.endpoint(key.id) for key in dirty if key.kind == "station")
        owned = {
            (endpoint.network, address)
            for endpoint in filter(None, endpoints)
            for address in {*endpoint.ips} - {*endpoint.learned, *endpoint.claimed}
        }
        self._keep(self._places - owned)
        self._engine.faults.set("earlier addresses", *self._faults())

    def _faults(self) -> Iterator[Fault]:
        holders = sorted((place, port.name) for place, port in self._holders())
        hosts = self._engine.view.all(LiveHost)
        if holders and self._owners is not None and all_upgraded(hosts):
            for place, name in holders:
                owner = self._owners.get(place)
                first = f"delete {owner}, which reserves it, " if owner else ""
                yield fault_kinds.VIRTUAL_IP_UNDECLARED(port=name, address=place[1], first=first)


def _learned(view: View) -> Iterator[_Place]:
    places = [(endpoint.network, address) for endpoint in view.all(Endpoint) for address in endpoint.learned]
    for learned in view.all(LearnedAddresses):
        if (port := view.get(Port, learned.port)) is not None:
            places += ((port.network, address) for address in learned.ips)
    return (place for place in places if not is_link_local(place[1]))

"""The fate that Plait promises a packet at the border (docs/design/border.md), without its code.

    hosts     only those with a border send or receive foreign packets, of the networks that they have learned
    networks  only shared and enabled ones have foreign machines
    routers   only shared and enabled ones route for these, between their own networks
    sources   no member's address, and none in a subnet nearby unless the same router stretches that

Further fates are "border" for a packet that crosses it, and "probe" for one that waits for ARP or ND there.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from plait.model.entities import Port
from plait.model.routing.routers import RouterInterface
from plait.model.security.policy import Direction

from .border_worlds import ANNOUNCED, NEXT_HOP, BorderWorld
from .oracle import JOINED, OWN, Oracle, Place, Try, ip_address, ip_network

LOST = frozenset({"way"})
CROSSES = frozenset({"border"})


class Entrance(NamedTuple):
    """A foreign packet arrives at `host`, in the VNI of the network or router `segment`.

    In a network, it has the MAC of `gateway`, or else that of its target.
    """

    host: str
    segment: str
    gateway: RouterInterface | None = None


class BorderOracle(Oracle):
    """See above. The attempts of foreign machines have no `sender`."""

    def __init__(self, border: BorderWorld) -> None:
        super().__init__(border.world)
        self.border = border

    def entrances(self) -> Iterator[Entrance]:
        """Yield all, also the closed ones."""
        declared = self.border.declared
        for host in declared.hosts:
            yield from (Entrance(host, id) for id in (*declared.networks, *declared.routers))
            yield from (Entrance(host, gateway.network, gateway) for gateway in declared.interfaces)

    def usual_entrances(self, source: str) -> Iterator[Entrance]:
        """Yield those of the networks and routers that have a prefix with `source`."""
        prefixes = [(subnet.network, subnet.prefix) for subnet in self.world.subnets.values()]
        prefixes += ((id, prefix) for id, learned in self.border.learned.items() for prefix in learned)
        segments = {id for id, prefix in prefixes if _covers(prefix, source)}
        return (entrance for entrance in self.entrances() if entrance.segment in segments)

    def gateway(self, sender: Port, source: str, target: str) -> RouterInterface | None:
        """In IPv6, another router advertises itself while the subnet's gateway is disabled."""
        own = [self.world.subnets[fixed.subnet].prefix for fixed in sender.addresses]
        if ":" not in source or any(_covers(prefix, target) for prefix in own):
            return super().gateway(sender, source, target)
        routers = (at for at in self.world.interfaces if at.network == sender.network)
        other = next((at for at in routers if _covers(at.prefix, source)), None)
        return super().gateway(sender, source, target) or other

    # -- inward

    def fates_inward(self, entrance: Entrance, attempt: Try, *, answers: bool = False) -> frozenset[str]:
        """Return the possible fates of a foreign packet. If it `answers`, the attempt is an endpoint's."""
        source, target = (attempt.target, attempt.source) if answers else (attempt.source, attempt.target)
        direction = Direction.EGRESS if answers else Direction.INGRESS
        places, fates = self._places_inward(entrance, source, target), set()
        router = entrance.segment if entrance.gateway is None else entrance.gateway.router
        if places and self._is_learned(router, target):  # A wide static route has admitted it.
            return CROSSES if entrance.gateway else LOST
        for network, address in places:
            ports = self.holders({network}, address)
            if not ports and address != target:  # The route uses only the next hops that members have.
                continue
            if not ports and entrance.gateway is not None:
                fates.add(self._to_machine(entrance.host, entrance.gateway.router, network, address))
            for port in ports or (() if entrance.gateway else (None,)):
                # Only a gateway passes a packet on to another host.
                hosts = (host for host in self.world.hosts if self.border.has_learned(host, entrance.segment))
                if port is None or port.host not in (hosts if entrance.gateway else (entrance.host,)):
                    fates.add("way")
                else:
                    is_allowed = self._passes(port, direction, attempt, answers=answers)
                    fates.add(f"to {port.id}" if is_allowed else "ingress")
        return frozenset(fates) or LOST

    def _places_inward(self, entrance: Entrance, source: str, target: str) -> set[Place]:
        host, segment, gateway = entrance
        if not self.border.has_learned(host, segment):
            return set()
        if segment not in self.world.networks:
            routers = self._routing(host) & {segment}
            ends = {*self._own_networks(routers), *self._routed_networks(routers)}
            nearby = {id for end in ends for id in self.joined_networks(end)}
            is_admitted = routers and self._is_foreign(source, nearby, self._stretched(routers))
            return self._own_places(segment, target) if is_admitted else set()
        routers = self._routing(host) & {at.router for at in self.world.interfaces if at.network == segment}
        stretched = {segment, *self._stretched(routers)}
        if not self._is_open(segment) or not self._is_foreign(
            source, self.joined_networks(segment), stretched
        ):
            return set()
        if gateway is None:
            return {(segment, target)}
        is_served = gateway.router in routers and _covers(gateway.prefix, source)
        return self._own_places(gateway.router, target) if is_served else set()

    def _is_foreign(self, source: str, nearby: set[str], stretched: set[str]) -> bool:
        closed = (subnet for subnet in self.world.subnets.values() if subnet.network in nearby - stretched)
        return not self.holders(stretched, source) and not any(_covers(at.prefix, source) for at in closed)

    def _own_places(self, router: str, target: str) -> set[Place]:
        """Return where a router sends a packet, unless that takes another router."""
        _, kind, by = self.best_route(router, target) or ("", JOINED, None)
        if kind == JOINED or (kind != OWN and by.router is not None):
            return set()
        hops = () if kind == OWN else ((self._interface_to(router, hop), hop) for hop in by.next_hops)
        routers = {(at.network, at.address) for at in self.world.interfaces}
        if any(own is not None and (own.network, hop) in routers for own, hop in hops):
            return set()
        return self.routed(router, target, anybody=True)

    # -- outward

    def fates_outward(self, sender: Port, attempt: Try, *, answers: bool = False) -> frozenset[str]:
        """Return the possible fates of an endpoint's packet to an address that no member has."""
        source, target = (attempt.target, attempt.source) if answers else (attempt.source, attempt.target)
        inside = self._fates(sender, source, target, attempt, answers=answers)
        if inside == {"egress"} or not self.border.has_border(sender.host):
            return inside
        gateway = self.gateway(sender, source, target)
        if gateway is None:
            is_announced = self._is_announced(sender.host, sender.network, target)
            return CROSSES if is_announced and self._is_open(sender.network) else inside
        if gateway.router not in self._routing(sender.host):
            return inside
        if self._is_learned(gateway.router, target):
            return CROSSES
        places = [place for place in self.routed(gateway.router, target) if place[1] == target]
        return frozenset(self._to_machine(sender.host, gateway.router, *place) for place in places) or inside

    def _is_learned(self, router: str, target: str) -> bool:
        """Whether BGP has given a router a longer prefix for an address than it has itself."""
        learned = [_bits(prefix) for prefix in self.border.learned.get(router, ()) if _covers(prefix, target)]
        best = self.best_route(router, target) if learned else None
        return any(best is None or bits > _bits(best[0]) for bits in learned)

    def _to_machine(self, host: str | None, router: str, network: str, address: str) -> str:
        if network not in self._stretched({router}):
            return "way"
        return "border" if self._is_announced(host, network, address) else "probe"

    def _is_announced(self, host: str | None, network: str, address: str) -> bool:
        announced = self.border.addresses(network, ANNOUNCED, NEXT_HOP)
        return self.border.has_learned(host, network) and address in announced

    # -- both directions

    def connects_inward(self, attempt: Try, port: Port) -> bool:
        """Whether a foreign machine's connection reaches a port, and its answer leaves the cluster again."""
        fates = (self.fates_inward(entrance, attempt) for entrance in self.usual_entrances(attempt.source))
        if not any(f"to {port.id}" in possible for possible in fates):
            return False
        back = self.fates_outward(port, attempt, answers=True)
        if self.gateway(port, attempt.target, attempt.source) is None:
            # The endpoint finds the machine, or the fabric's gateway, by ARP or ND.
            return self._is_open(port.network) and back != {"egress"}
        return back <= {"border", "probe"}

    def connects_outward(self, attempt: Try) -> bool:
        """Whether an endpoint's connection crosses the border, and a known machine's answer comes back."""
        sender = self.world.ports[attempt.sender]
        if self.fates_outward(sender, attempt) != CROSSES:
            return False
        gateway = self.gateway(sender, attempt.source, attempt.target)
        places = (
            self.routed(gateway.router, attempt.target) if gateway else {(sender.network, attempt.target)}
        )
        homes = {id for id, address in places if address == attempt.target}
        entrances = (entrance for entrance in self.entrances() if entrance.segment in homes)
        fates = (self.fates_inward(entrance, attempt, answers=True) for entrance in entrances)
        return not homes or {f"to {sender.id}"} in fates

    # -- what is open

    def _is_open(self, network: str) -> bool:
        return bool(self.world.networks[network].import_targets) and self.world.networks[network].enabled

    def _routing(self, host: str | None) -> set[str]:
        """Return the shared routers that have a network with a port on a host."""
        networks = {port.network for port in self.world.ports.values() if port.host == host}
        routers = {at.router for at in self.world.interfaces if at.network in networks}
        return {id for id in routers if self.world.routers[id].import_targets}

    def _own_networks(self, routers: Iterable[str]) -> set[str]:
        return {at.network for at in self.world.interfaces if at.router in routers}

    def _routed_networks(self, routers: Iterable[str]) -> set[str]:
        places = (self.routed(id, address, anybody=True) for id in routers for address in self.landmarks())
        return {network for of_address in places for network, _ in of_address}

    def _stretched(self, routers: set[str]) -> set[str]:
        return set(filter(self._is_open, self._own_networks(routers)))


def _covers(prefix: str, address: str) -> bool:
    return ip_address(address) in ip_network(prefix)


def _bits(prefix: str) -> int:
    return ip_network(prefix).prefixlen

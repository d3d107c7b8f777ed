"""Random worlds with a border: shared and disabled objects, left-out and confined hosts, foreign machines.

BGP announces machines and prefixes for every network and router, also for those that are not shared or are
disabled, as it does just after such a change. A host of another fabric lacks some of the networks.
"""

import random
import re
from collections.abc import Iterator
from functools import partial
from ipaddress import ip_network

import msgspec
from msgspec.structs import replace

from plait.model.cluster.grants import Confinement, NetworkGrant
from plait.model.codec import encode
from plait.model.entities import Port, PortState, PortStatus
from plait.model.routing.border import BorderReport, Foreign, ForeignMac, ForeignPrefix, ForeignVtep
from plait.model.routing.routers import Router
from plait.store import keys
from plait.store.api import Put
from plait.store.kinds import records_of_all
from plait.store.memory import MemoryStore
from plait.store.reads import portions

from .oracle import goes_round
from .worlds import WIDER, World, random_world

RACK, RACK_MAC, QUIET_MAC = "192.0.2.50", "02:aa:00:00:00:01", "02:aa:00:00:00:02"
ANNOUNCED, QUIET, NEXT_HOP = 6, 7, 13
"""The positions of foreign addresses in each subnet. Static routes may have the last as their next hop."""
LEARNABLE = ("198.51.100.0/24", "2001:db8::/32", *WIDER[4], *WIDER[6])
TARGETS = ("65000:1",)


class BorderWorld(msgspec.Struct):
    """`declared` has all objects, and `world` only those in force. `learned`: prefixes, by router."""

    declared: World
    world: World
    learned: dict[str, list[str]]

    def has_border(self, host: str | None) -> bool:
        hosts = self.world.hosts
        return host in hosts and bool(hosts[host].border) and host not in self.world.confinements

    def has_learned(self, host: str | None, segment: str) -> bool:
        """Whether a host's neighbours announce a network or router."""
        network = self.world.networks.get(segment)
        return self.has_border(host) and not (
            network and network.vni in self.world.hosts[host or ""].unlearned_vnis
        )

    def addresses(self, network: str, *positions: int) -> list[str]:
        """Return the addresses at these positions of a network's subnets."""
        subnets = (subnet for subnet in self.world.subnets.values() if subnet.network == network)
        return [str(ip_network(subnet.prefix)[at]) for subnet in subnets for at in positions]

    def foreign(self, host: str) -> Iterator[Foreign]:
        """Yield what a host with a border has learned."""
        for id in filter(partial(self.has_learned, host), self.declared.networks):
            yield ForeignVtep(id, RACK, floods=True)
            yield ForeignMac(id, RACK_MAC, RACK, tuple(self.addresses(id, ANNOUNCED, NEXT_HOP)))
            yield ForeignMac(id, QUIET_MAC, RACK)
        for id, prefixes in self.learned.items():
            yield ForeignVtep(id, RACK)
            yield from (ForeignPrefix(id, prefix, ((RACK, RACK_MAC),)) for prefix in prefixes)

    async def store(self) -> MemoryStore:
        """Return a store with the objects, and with what the agents report."""
        declared = self.declared
        records = records_of_all(declared.objects())
        for name, host in declared.hosts.items():
            records[keys.host(name)] = encode(host)
        for endpoint in self.world.endpoints():
            records[keys.reach(endpoint.network, endpoint.port, endpoint.host)] = encode(endpoint)
        for port in declared.ports.values():
            if port.host is not None:
                state = PortState.UP if self.world.ports[port.id].host else PortState.DOWN
                status = PortStatus(port=port.id, host=port.host, state=state, sequence=port.sequence)
                records[keys.status(port.host, port.id)] = encode(status)
        for host in filter(self.has_border, declared.hosts):
            learned = list(self.foreign(host))
            for id in {record.segment for record in learned}:
                own = [record for record in learned if record.segment == id]
                macs = tuple(record for record in own if isinstance(record, ForeignMac))
                prefixes = tuple(record for record in own if isinstance(record, ForeignPrefix))
                report = BorderReport(segment=id, host=host, vteps=(RACK,), macs=macs, prefixes=prefixes)
                records[keys.foreign(id, host)] = encode(report)
        store = MemoryStore()
        for batch in portions(list(records)):
            puts = [Put(with_store_ids(key), with_store_ids(records[key].decode()).encode()) for key in batch]
            await store.commit([], puts)
        return store


def with_store_ids(text: str) -> str:
    """Replace the readable ids and names of networks and ports: commands find a port by its id's digits."""
    return re.sub(
        r"([ab])net(\d)(?:p(\d))?", lambda id: f"{id[1]}{id[2]:0>7}{(id[3] and id[3].zfill(8)) or ''}", text
    )


def random_border_world(seed: int) -> BorderWorld:
    """Return the world of a seed, with a border. h1 always has a BGP neighbour."""
    world, chance = random_world(seed), random.Random(f"border {seed}")
    for number, name in enumerate(world.hosts):
        kind = chance.choice(("border", "other fabric", "left out", "confined")) if number else "border"
        if kind != "left out":  # A confined host only claims to have a border.
            world.hosts[name] = replace(world.hosts[name], border=f"192.0.2.{11 + number}")
        if kind == "other fabric":
            vnis = tuple(network.vni for network in world.networks.values() if chance.random() < 0.6)
            world.hosts[name] = replace(world.hosts[name], unlearned_vnis=vnis)
        if kind == "confined":
            _confine(world, name)
    for id, network in world.networks.items():
        targets = TARGETS if chance.random() < 0.65 else ()
        world.networks[id] = replace(network, import_targets=targets, enabled=chance.random() < 0.85)
    for id, port in world.ports.items():
        world.ports[id] = replace(port, enabled=chance.random() < 0.93)
    for id, router in world.routers.items():
        shared = replace(router, import_targets=TARGETS if chance.random() < 0.75 else ())
        world.routers[id] = replace(shared, enabled=chance.random() < 0.85)
        if goes_round(_in_force(world)):
            world.routers[id] = shared
    learned = {
        id: [prefix for prefix in chance.sample(LEARNABLE, 3) if not _is_left_to_other(world, router, prefix)]
        for id, router in world.routers.items()
    }
    return BorderWorld(world, _in_force(world), learned)


def _confine(world: World, host: str) -> None:
    """Grant a host all that its ports need. The mesh has only IPv4, and a grant has no address pairs."""
    world.hosts[host] = replace(world.hosts[host], vtep=f"172.16.0.{host[1:]}")
    ports = [port for port in world.ports.values() if port.host == host]
    for port in ports:
        world.ports[port.id] = replace(port, address_pairs=())
        world.claims.pop(port.id, None)
    grants = {
        id: NetworkGrant(
            addresses=tuple(ip for port in ports if port.network == id for ip in port.ips),
            groups=tuple({group: None for port in ports if port.network == id for group in port.groups}),
        )
        for id in world.networks
    }
    world.confinements[host] = Confinement(host=host, mesh_address=world.hosts[host].vtep, networks=grants)


def _is_left_to_other(world: World, router: Router, prefix: str) -> bool:
    """Whether a static route to another router overlaps a prefix: that router's longer routes would win."""
    gateways = {interface.address for interface in world.interfaces}
    routes = (route for route in router.routes if route.router or gateways.intersection(route.next_hops))
    destinations, wanted = (ip_network(route.destination) for route in routes), ip_network(prefix)
    return any(other.version == wanted.version and other.overlaps(wanted) for other in destinations)


def _in_force(world: World) -> World:
    """Return a world without its disabled routers, in which disabled ports are on no host."""

    def is_up(port: Port) -> bool:
        return port.enabled and world.networks[port.network].enabled

    routers = {id: router for id, router in world.routers.items() if router.enabled}
    return replace(
        world,
        routers=routers,
        interfaces=[interface for interface in world.interfaces if interface.router in routers],
        peerings=[peering for peering in world.peerings if peering.router in routers],
        ports={id: port if is_up(port) else replace(port, host=None) for id, port in world.ports.items()},
    )

"""Reading from the store all that affects some ports, and nothing else: each object once.

ports --> their networks --> routers there, and routers behind these --> networks that are joined
ports --> their groups --> rules --> address groups
groups, networks --> chains --> their functions
"""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from typing import TypeVar

from plait import features
from plait.intent.lookup import names
from plait.intent.lookup.stored_view import Stored
from plait.model.chains import Chain, Function, MemberHealth, Step
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import (
    Endpoint,
    Entity,
    FixedAddress,
    LiveHost,
    Network,
    Port,
    PortState,
    PortStatus,
    Subnet,
)
from plait.model.external import Exit, FloatingAddress, Publication
from plait.model.losses import not_lost
from plait.model.policy import PERSONAL, AddressEntry, AddressGroup, Group, Rule
from plait.model.routers import Peering, Router, RouterInterface
from plait.model.services import Backend, BackendHealth, Service
from plait.model.topology import span
from plait.model.view.announced import endpoint_of
from plait.model.view.kinds import view_kinds
from plait.model.view.needs import Place, needs
from plait.model.view.records import Change, PeerStates, RemotePrefix
from plait.model.view.view import View
from plait.store import keys
from plait.store.api import MAX_COMMIT_OPS, Item, Store
from plait.store.kinds import kind_at

E = TypeVar("E", bound=Entity)
_AT_ONCE = 32
"""The number of concurrent reads."""


class Reading:
    """Records read so far, without those that can't be decoded."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._turns = asyncio.Semaphore(_AT_ONCE)
        self._view = View("")
        self._places: dict[str, list[Place]] = {}
        self._hosts: dict[str, LiveHost] = {}
        self._networks: dict[str, Network] = {}
        self._subnets: dict[str, Subnet] = {}
        self._routers: dict[str, Router | None] = {}
        self._interfaces: dict[str, RouterInterface] = {}
        self._peerings: dict[str, Peering] = {}
        self._groups: dict[str, Group] = {}
        self._rules: dict[str, Rule] = {}
        self._entries: dict[str, AddressEntry] = {}
        self._address_groups: dict[str, AddressGroup] = {}
        self._ports: dict[str, Port] = {}
        self._claims: dict[str, Endpoint] = {}
        self._services: dict[str, Service] = {}
        self._backends: dict[str, Backend] = {}
        self._healths: dict[str, BackendHealth] = {}
        self._chains: dict[str, Chain] = {}
        self._functions: dict[str, Function] = {}
        self._member_healths: list[MemberHealth] = []
        self._chains_on: dict[str, set[str]] = {}
        self._floating: dict[str, FloatingAddress] = {}
        self._publications: dict[str, Publication] = {}
        self._exits: dict[str, Exit] = {}
        self._of_features: dict[str, list[Change]] = {}
        self.services_called: dict[str, dict[str, str]] = {}
        """Ids of the services of each network that was read, by the names that resolve to them."""
        self._read: set[str] = set()
        self.peers: Mapping[str, PeerStates] = {}
        self.learned: tuple[RemotePrefix, ...] = ()
        """As in `Stored`; the store has none."""

    def stored(self) -> Stored:
        """Return all that was read."""
        return Stored(
            hosts=self._hosts,
            networks=self._networks,
            ports=self._ports,
            claims=tuple(self._claims.values()),
            subnets=self._subnets,
            routers={id: router for id, router in self._routers.items() if router is not None},
            interfaces=tuple(self._interfaces.values()),
            peerings=tuple(self._peerings.values()),
            groups=self._groups,
            rules=self._rules,
            entries=tuple(self._entries.values()),
            address_groups=self._address_groups,
            services=self._services,
            backends=tuple(self._backends.values()),
            healths=tuple(self._healths.values()),
            chains=self._chains,
            functions=self._functions,
            member_healths=tuple(self._member_healths),
            floating=self._floating,
            publications=self._publications,
            exits=tuple(self._exits.values()),
            of_features=self._of_features,
            peers=self.peers,
            learned=self.learned,
        )

    async def hosts(self) -> None:
        """All that are alive."""
        found = await self._snapshot(keys.HOSTS)
        self._hosts |= not_lost(decoded(LiveHost, found))

    async def surroundings(self, ports: Iterable[Port]) -> frozenset[str]:
        """The networks of `ports` with their routers and all that these reach; return the joined ids."""
        self._view.apply([Change(Port, port.id, port) for port in ports])
        while True:
            needed = needs(self._view, lambda network: self._places.get(network, ()))
            networks = needed.networks - self._places.keys()
            routers = needed.routers - self._routers.keys()
            if not networks and not routers:
                return needed.joined
            found = await asyncio.gather(*map(self._network, networks), *map(self._router, routers))
            # One batch, because every change recomputes the routing topology.
            self._view.apply([change for changes in found for change in changes])

    async def groups(self, ids: Iterable[str]) -> None:
        """Groups with their rules, the address groups that these refer to, and the names of other groups."""
        await asyncio.gather(*map(self._group, set(ids)))
        rules = self._rules.values()
        sets = {rule.address_group for rule in rules if rule.address_group is not None}
        others = {rule.remote_group for rule in rules if rule.remote_group is not None}
        await asyncio.gather(*map(self._address_group, sets), *map(self._group_name, others))

    async def endpoints(self, networks: Iterable[str]) -> None:
        """Read all ports of networks, and their announcements by hosts."""
        await asyncio.gather(*map(self._endpoints, set(networks)))

    async def endpoint(self, port: Port) -> None:
        """Read one port, and its announcements by hosts."""
        self._ports[port.id] = port
        self._claim(await self._snapshot(keys.reach_of_port(port.network, port.id)))
        await self._claim_unrecorded([port])

    def stranger(self, endpoint: Endpoint, host: LiveHost) -> None:
        """An endpoint that has no port: it gets one, with its network's subnets, on a host as ours are."""
        addresses = (
            FixedAddress(subnet.id, ip)
            for ip in endpoint.ips
            for subnet in self._subnets.values()
            if subnet.network == endpoint.network and span(subnet.prefix).covers(span(ip))
        )
        self._hosts[host.name] = host
        self._ports[endpoint.port] = Port(
            id=endpoint.port,
            name=endpoint.port,
            network=endpoint.network,
            mac=endpoint.mac,
            addresses=tuple(addresses),
            host=host.name,
            sequence=endpoint.sequence,
        )
        self._claims[keys.reach(endpoint.network, endpoint.port, host.name)] = endpoint

    async def service(self, id: str) -> Service | None:
        """A service with its backends, and how these are; not their ports."""
        if self._is_new(keys.service_prefix(id)):
            found = await self._snapshot(keys.service_prefix(id))
            self._services |= {each.id: each for each in decoded(Service, _only(found, keys.service(id)))}
            backends = decoded(Backend, below(found, keys.backend_prefix(id)))
            self._backends |= {each.id: each for each in backends}
            healths = decoded(BackendHealth, below(found, keys.backend_health(id, "")))
            self._healths |= {each.id: each for each in healths}
        return self._services.get(id)

    async def chains(self, ports: Iterable[Port]) -> list[Port]:
        """The chains that the hosts of these ports follow for them; their groups and networks were read.

        Return the ports of the members of chains that were not read before.
        """
        ids: set[str] = set()
        for port in ports:
            ids.update(self._chains_on.get(port.network, ()))
            ids.update(*(self._groups[id].chains for id in port.groups if id in self._groups))
        new = [id for id in sorted(ids) if self._is_new(keys.chain_prefix(id))]
        functions = [each for found in await asyncio.gather(*map(self._chain, new)) for each in found]
        return list(decoded(Port, await names.read_all(self._store, port_keys(functions))))

    async def exits(self, hosts: Iterable[str]) -> None:
        """The addresses that hosts have outside."""
        found = await asyncio.gather(*map(self._snapshot, map(keys.exit_prefix, set(hosts))))
        self._exits |= {each.id: each for items in found for each in decoded(Exit, items)}

    async def published_at(self, host: str) -> list[Publication]:
        """The host's SNAT addresses, and the ports that are published there."""
        await self.exits([host])
        networks = {each.network for each in self._exits.values() if each.host == host}
        await self.networks(networks)
        published = self._publications.values()
        return [each for each in published if each.network in networks and each.host in (None, host)]

    async def routers(self, ids: Iterable[str]) -> None:
        """Routers that are not reached from any port."""
        new = set(ids) - self._routers.keys()
        changes = await asyncio.gather(*map(self._router, new))
        self._view.apply([change for each in changes for change in each])

    async def networks(self, ids: Iterable[str]) -> None:
        """Networks that are not reached from any port, such as external ones."""
        new = set(ids) - self._networks.keys()
        changes = await asyncio.gather(*map(self._network, new))
        self._view.apply([change for each in changes for change in each])

    # -- one object at a time

    async def _network(self, id: str) -> list[Change]:
        found = await self._snapshot(keys.network_prefix(id))
        changes: list[Change] = []
        for network in decoded(Network, _only(found, keys.network(id))):
            self._networks[id] = network
            changes.append(Change(Network, id, network))
        for subnet in decoded(Subnet, below(found, keys.subnet_prefix(id))):
            self._subnets[subnet.id] = subnet
            changes.append(Change(Subnet, subnet.id, subnet))
        places = decoded(RouterInterface, below(found, keys.routers_on_network_prefix(id)))
        self._places[id] = [Place(each.router, each.address) for each in places]
        self.services_called[id] = {
            name: key.rpartition("/")[2]
            for key, item in below(found, keys.services_on_network_prefix(id)).items()
            for name in item.value.decode(errors="replace").split()
        }
        self._chains_on[id] = {key.split("/")[-2] for key in below(found, keys.chains_on_network_prefix(id))}
        floating = decoded(FloatingAddress, below(found, keys.floating_of_network(id, "")))
        self._floating |= {each.id: each for each in floating}
        publications = decoded(Publication, below(found, keys.publication_on_network(id, "")))
        self._publications |= {each.id: each for each in publications}
        self._of_features[keys.network_prefix(id)] = list(_of_features(found))
        return changes

    async def _router(self, id: str) -> list[Change]:
        found = await self._snapshot(keys.router_prefix(id))
        changes: list[Change] = []
        self._routers[id] = next(decoded(Router, _only(found, keys.router(id))), None)
        changes.append(Change(Router, id, self._routers[id]))
        for interface in decoded(RouterInterface, below(found, keys.router_interface_prefix(id))):
            self._interfaces[interface.id] = interface
            changes.append(Change(RouterInterface, interface.id, interface))
        for peering in decoded(Peering, below(found, keys.peering_prefix(id))):
            self._peerings[peering.id] = peering
            changes.append(Change(Peering, peering.id, peering))
        return changes

    async def _group(self, id: str) -> None:
        if not self._is_new(keys.group_prefix(id)):
            return
        found = await self._snapshot(keys.group_prefix(id))
        for group in decoded(Group, _only(found, keys.group(id))):
            self._groups[id] = group
        for rule in decoded(Rule, below(found, keys.rule_prefix(id))):
            self._rules[rule.id] = rule

    async def _chain(self, id: str) -> list[Function]:
        found = await self._snapshot(keys.chain_prefix(id))
        self._chains |= {each.id: each for each in decoded(Chain, _only(found, keys.chain(id)))}
        self._member_healths += decoded(MemberHealth, below(found, keys.member_health_prefix(id)))
        functions = [each.function for each in decoded(Step, below(found, keys.step(id, "")))]
        self._functions |= {each.id: each for each in functions}
        return functions

    async def _group_name(self, id: str) -> None:
        """Read the record that has the group's name; for a port's own group that is the port."""
        if id in self._groups:
            return
        key = names.own_group_port_key(id) if id.startswith(PERSONAL) else keys.group(id)
        found = (await self._store.get([key])).items
        if id.startswith(PERSONAL):
            self._ports |= {port.id: port for port in decoded(Port, found)}
        else:
            self._groups |= {group.id: group for group in decoded(Group, found)}

    async def _address_group(self, id: str) -> None:
        if self._is_new(keys.address_group_prefix(id)):
            found = await self._snapshot(keys.address_group_prefix(id))
            entries = decoded(AddressEntry, below(found, keys.address_entry_prefix(id)))
            self._entries |= {each.id: each for each in entries}
            self._address_groups |= {
                each.id: each for each in decoded(AddressGroup, _only(found, keys.address_group(id)))
            }

    async def _endpoints(self, network: str) -> None:
        if self._is_new(keys.port_prefix(network)):
            found = await self._snapshot(keys.port_prefix(network))
            ports = list(decoded(Port, found))
            self._ports |= {port.id: port for port in ports}
            self._claim(await self._snapshot(keys.reach_prefix(network)))
            await self._claim_unrecorded(ports)

    def _claim(self, items: Mapping[str, Item]) -> None:
        for claim in decoded(Endpoint, items):
            self._claims[keys.reach(claim.network, claim.port, claim.host)] = claim

    async def _claim_unrecorded(self, ports: Iterable[Port]) -> None:
        """Treat a port as announced if its status is up: hosts may announce endpoints without the store.

        This misses addresses that several ports may have, and multicast groups.
        """
        silent = {
            keys.status(port.host, port.id): port
            for port in ports
            if port.host is not None and keys.reach(port.network, port.id, port.host) not in self._claims
        }
        asked = list(silent)
        portions = [asked[start : start + MAX_COMMIT_OPS] for start in range(0, len(asked), MAX_COMMIT_OPS)]
        for items in await asyncio.gather(*map(self._get, portions)):
            for status in decoded(PortStatus, items):
                port = silent[keys.status(status.host, status.port)]
                if status.state is PortState.UP and status.sequence == port.sequence:
                    claim = endpoint_of(port, status.host, ())
                    self._claims[keys.reach(claim.network, claim.port, claim.host)] = claim

    async def _get(self, wanted: list[str]) -> Mapping[str, Item]:
        async with self._turns:
            return (await self._store.get(wanted)).items

    def _is_new(self, prefix: str) -> bool:
        is_new = prefix not in self._read
        self._read.add(prefix)
        return is_new

    async def _snapshot(self, prefix: str) -> Mapping[str, Item]:
        async with self._turns:
            return (await self._store.snapshot(prefix)).items


def port_keys(functions: Iterable[Function]) -> list[str]:
    """Return the keys of the ports of all members."""
    pairs = ((each.networks, member.ports) for each in functions for member in each.members)
    return [key for networks, ports in pairs for key in map(keys.port, networks, ports)]


def _of_features(items: Mapping[str, Item]) -> Iterator[Change]:
    """Yield the features' records among these, with their ids in a view."""
    types = {type for each in features.VIEW for type in each.kinds}
    for key, item in items.items():
        if (kind := kind_at(key)) and kind.type and kind.type in types and (id := kind.id_in_view(key)):
            yield from (Change(kind.type, id, each) for each in decoded(kind.type, {key: item}))


def _ports_named(changes: Iterable[Change]) -> Iterator[tuple[str, str]]:
    """Yield network and id of the ports that these records send packets to."""
    for change in changes:
        if (ports := view_kinds()[change.type].ports) is not None:
            yield from ports(change.value)


def _only(items: Mapping[str, Item], key: str) -> Mapping[str, Item]:
    return {key: items[key]} if key in items else {}


def below(items: Mapping[str, Item], prefix: str) -> Mapping[str, Item]:
    return {key: item for key, item in items.items() if key.startswith(prefix)}


def decoded(kind: type[E], items: Mapping[str, Item]) -> Iterator[E]:
    """The records that can be read."""
    for item in items.values():
        try:
            yield decode(kind, item.value)
        except Invalid:
            continue


async def read_of_host(store: Store, host: str) -> Stored:
    """Read everything that the agent of `host` follows: its ports, and all that affects them."""
    reading = Reading(store)
    own = list(decoded(Port, (await store.snapshot(keys.bound_prefix(host))).items))
    await reading.hosts()
    joined = await reading.surroundings(own)
    published = await reading.published_at(host)
    called = (reading.services_called.get(network, {}) for network in joined)
    services = {each.service for each in published if each.service is not None}
    services.update(id for names in called for id in names.values())
    await asyncio.gather(*map(reading.service, services))
    target_networks = {each.port_network for each in published if each.port_network is not None}
    target_networks.update(each.network for each in reading.stored().backends)
    await reading.groups({group for port in own for group in port.groups})
    target_networks.update(port.network for port in await reading.chains(own))
    for changes in reading.stored().of_features.values():
        target_networks.update(network for network, _ in _ports_named(changes))
    await reading.networks(target_networks)
    await reading.endpoints(joined | target_networks)
    return reading.stored()

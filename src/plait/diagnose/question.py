"""Reading the records that a question about two ends needs, and no others, however large their networks are.

These are the two ports, the holders of their addresses and of next hops between them, the groups of all these
ports, and the routers around them. For a service of Compose, the names of its project's groups are read, too.
"""

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import TypeVar

import msgspec

from plait.diagnose.connection import ConnectionCheck
from plait.diagnose.foreign import Beyond, ForeignEndpoint, location, read_beyond, read_other_origins
from plait.diagnose.hooks import FEATURE_DIAGNOSIS
from plait.diagnose.stand_ins import is_stand_in
from plait.diagnose.targets import Target, resolve
from plait.intent.lookup import listing, names
from plait.intent.lookup.physical_networks import external_networks
from plait.intent.lookup.reading import ViewReader
from plait.intent.ports.port_status import not_ready, read_statuses
from plait.model.entities import AddressPair, Endpoint, Entity, Health, Port, Subnet
from plait.model.routing.topology import span
from plait.model.security.policy import Group
from plait.model.services import Backend, Service
from plait.model.view.autoconfiguration import is_link_local
from plait.model.view.records import PeerStates, RemotePrefix
from plait.model.view.router_peers import gateway_hosts
from plait.store import keys, screened
from plait.store.api import Store
from plait.store.reads import read_all, read_item, readable
from plait.store.relations import ports_of_backends
from plait.store.view_loader import NetworkSource, RouterSource, SnatAddressesSource, flow_sources

E = TypeVar("E", bound=Entity)


class AgentKnowledge(msgspec.Struct, frozen=True):
    """State that only a host's agent has, not the store: diagnoses that start there use it.

    `foreign_endpoints` and the prefixes that routers `learned` by BGP may be targets of a question. `peers`:
    for each host, the gateway hosts that it sees alive.
    """

    foreign_endpoints: tuple[ForeignEndpoint, ...] = ()
    peers: Mapping[str, PeerStates] = {}
    learned: tuple[RemotePrefix, ...] = ()


NOTHING = AgentKnowledge()
"""No agent was asked."""


class QuestionRecords:
    """Reads records step by step, as the question requires.

    `assumed_up`: the ids of ports that are judged as if they were up. `is_local`: read no routers and
    nothing for a remedy, because their external networks and the groups' names grow with the cluster.
    """

    def __init__(self, store: Store, knowledge: AgentKnowledge = NOTHING, *, is_local: bool = False) -> None:
        self.store, self._is_local = store, is_local
        self._foreign_endpoints = knowledge.foreign_endpoints
        self.reading = ViewReader(store)
        self.stored = self.reading.stored
        self.stored.peers = knowledge.peers
        self.stored.learned = knowledge.learned
        self._ports: dict[str, Port] = {}
        self.assumed_up: frozenset[str] = frozenset()

    async def read(self, kind: type[E], record_keys: Iterable[str]) -> list[E]:
        """Return the records at these keys, without absent and unreadable ones."""
        return list(readable(kind, await screened.read(self.store, record_keys)))

    async def owner_of(self, subnet: str, address: str) -> str:
        """Return the id of the object that has claimed an address; "" if the address is free."""
        claim = await read_item(self.store, keys.address(subnet, address))
        return "" if claim is None else claim.value.decode()

    async def resolve_target(self, project: str, sender: Port, target: str) -> Target:
        """Resolve `target` as the endpoint at `sender` would; `sender` was read before. Raises NotFound."""
        resolved = await resolve(self.reading, self.store, project, sender, target)
        if resolved.address and (id := await self._service_at(resolved.address)) is not None:
            return Target(service=await self.reading.service(id), address=resolved.address)
        place = location(self._foreign_endpoints, self.stored.networks, resolved.address)
        if resolved.address:
            await self.reading.hosts()
            beyond = await read_beyond(self.store, self.stored, sender)
            self._foreign_endpoints += tuple(beyond.endpoints)
            self.stored.learned += tuple(beyond.learned)
        if place := place or location(self._foreign_endpoints, self.stored.networks, resolved.address):
            note = f"{resolved.address} is behind {place}, whose own rules are unknown"
            return msgspec.structs.replace(resolved, note=note)
        return resolved

    async def read_origins(self, port: Port, address: str) -> Beyond:
        """Return what a port's host knows across the border. The port and the hosts were read before.

        If the host knows no origin of a foreign address, add those that other hosts and the project have.
        """
        beyond = await read_beyond(self.store, self.stored, port)
        if not beyond.origins_of(address):
            networks = await listing.networks(self.store, port.project)
            await self.reading.objects(
                NetworkSource, (network.id for network in networks if network.is_shared)
            )
            beyond = await read_beyond(self.store, self.stored, port)
            beyond.origins.extend(await read_other_origins(self.store, self.stored, port))
        self.stored.learned += tuple(beyond.learned)
        return beyond

    async def read_ports(self, ports: Iterable[Port]) -> None:
        """Read ports, their security groups, their routers, and the ports that packets pass."""
        new = [port for port in ports if port.id not in self._ports]
        self._ports |= {port.id: port for port in new}
        for port in new:
            await self.reading.endpoint(port)
        await self._read_group_names(() if self._is_local else new)
        known = self._ports_passed()
        kinds = [kind for kind in flow_sources() if not (self._is_local and kind is RouterSource)]
        await self.reading.surroundings(new, kinds)
        if members := sorted(self._ports_passed() - known):
            await self.read_ports(await self.read(Port, members))

    async def _read_group_names(self, ports: Iterable[Port]) -> None:
        """A remedy may create a security group for a service of Compose, and needs a free name."""
        for project in {port.project for port in ports if port.application}:
            if not self.stored.below(prefix := keys.name.prefix(Group.kind, project)):
                taken = (await self.store.snapshot(prefix)).items
                self.stored.add({key: item.value for key, item in taken.items()})

    def _ports_passed(self) -> set[str]:
        return {key for feature in FEATURE_DIAGNOSIS for key in feature.ports_passed(self.stored)}

    async def read_path(self, sender: Port, source: str, target: str) -> list[Port]:
        """Read the ports with these addresses or those of next hops on the path; return those at its end."""
        await self._read_holders(self.stored.networks, (source, target))
        _, path = ConnectionCheck(self.stored, {}).route_packet(sender, source, target)
        for network, address in path.hops:
            await self._read_holders([network], (address,))
        return ConnectionCheck(self.stored, {}).holders(path.hops)

    async def holders(self, network: str, address: str) -> list[Port]:
        """Return the ports that have an address in a network that was looked at."""
        await self._read_holders([network], (address,))
        return ConnectionCheck(self.stored, {}).holders([(network, address)])

    async def read_subscribers(self, sender: Port) -> None:
        """Read the ports that a sender's multicast may reach, and the subscribers' security groups."""
        stored = self.stored
        routers = {interface.router for interface in stored.interfaces if interface.network == sender.network}
        routing = {id for id in routers & stored.routers.keys() if stored.routers[id].multicast}
        routed = (interface.network for interface in stored.interfaces if interface.router in routing)
        await self.reading.endpoints([sender.network, *routed])
        subscribed = (claim for claim in self.stored.claims if claim.multicast)
        await self.reading.groups({group for claim in subscribed for group in claim.groups})

    async def read_service(self, service: str) -> None:
        """Read a service, its backends, and whatever concerns these."""
        if (record := await self.reading.service(service)) is None:
            return
        backends = [backend for backend in self.stored.backends if backend.service == service]
        await self.read_ports(await self.read(Port, ports_of_backends(backends)))
        if any(backend.port is None for backend in backends):
            await self.reading.around([record])
            await self.read_backend_ports(record, backends)

    async def read_backend_ports(self, service: Service, backends: Iterable[Backend]) -> None:
        """Read the ports that have the addresses of backends. The service's routers were read before."""
        check, by_network = ConnectionCheck(self.stored, {}), defaultdict(list)
        for address in {address for backend in backends if backend.port is None for address in backend.ips}:
            if (network := check.network_towards(service.network, address)) is not None:
                by_network[network].append(address)
        for network, addresses in by_network.items():
            await self._read_holders([network], addresses)

    async def read_snat_addresses(self) -> None:
        """Read the SNAT addresses of the hosts of the ports read so far, and of gateway hosts."""
        await self.reading.hosts()
        hosts = {port.host for port in self._ports.values() if port.host is not None}
        await self.reading.objects(
            SnatAddressesSource, hosts.union(*map(gateway_hosts, self.stored.routers.values()))
        )

    async def is_ours_outside(self, address: str) -> bool:
        """Whether an address of any physical network is a port's, a floating, a host's or a router's."""
        prefixes = [keys.subnet.prefix(id) for id in await external_networks(self.store)]
        snapshots = await self.store.snapshots(prefixes) if prefixes else []
        subnets = (subnet for snapshot in snapshots for subnet in readable(Subnet, snapshot.items))
        claims = [
            keys.address(subnet.id, address)
            for subnet in subnets
            if span(subnet.prefix).covers(span(address))
        ]
        return bool(await read_all(self.store, claims))

    async def healths(self, hosts: Iterable[str]) -> dict[str, Health]:
        """Return the health that the agents of hosts report, by host."""
        return {
            health.host: health for health in await self.read(Health, map(keys.health, sorted(set(hosts))))
        }

    async def _service_at(self, address: str) -> str | None:
        """The id of the service that has an address in one of the networks that were read."""
        claims = await read_all(self.store, list(self._claim_keys(None, [address])))
        ids = {item.value.decode() for item in claims.values()}
        services = await read_all(self.store, [keys.service(id) for id in sorted(ids) if "/" not in id])
        return next((id for id in sorted(ids) if keys.service(id) in services), None)

    async def unready(self) -> dict[str, str]:
        """Return by id why ports can't be reached; reachable ones are missing."""
        await self.reading.hosts()
        hosts = self.stored.hosts
        ports = [port for port in self._ports.values() if not is_stand_in(port)]
        statuses = await read_statuses(self.store, ports)
        reasons = {port.id: not_ready(port, hosts, statuses.get(port.id)) for port in ports}
        return {id: reason for id, reason in reasons.items() if reason and id not in self.assumed_up}

    async def _read_holders(self, networks: Iterable[str], addresses: Iterable[str]) -> None:
        """Read the ports that have addresses in networks: by their claims, and by address pairs."""
        wanted = set(networks)
        claims = await read_all(self.store, list(self._claim_keys(wanted, addresses)))
        ids = {item.value.decode() for item in claims.values()}
        for network in wanted:
            ids |= await self._ports_with_address_pair(network, addresses)
            unclaimed = [
                address for address in addresses if not any(key.endswith(f"/{address}") for key in claims)
            ]
            ids |= await self._ports_that_generated(network, unclaimed)
        records = [key for id in ids if (key := names.record_key(Port, id)) is not None]
        await self.read_ports(await self.read(Port, records))
        for foreign in self._foreign_endpoints_at(wanted, addresses):
            self.reading.stranger(foreign.endpoint, foreign.host)

    async def _ports_that_generated(self, network: str, addresses: Iterable[str]) -> set[str]:
        """Return the ids of ports whose endpoints chose one of the addresses; only hosts record that."""
        asked = {ip for ip in addresses if is_link_local(ip) or self.stored.subnet_with(network, ip)}
        if not asked:
            return set()
        endpoints = readable(Endpoint, (await self.store.snapshot(keys.reach.prefix(network))).items)
        return {endpoint.port for endpoint in endpoints if not asked.isdisjoint(endpoint.learned)}

    def _foreign_endpoints_at(
        self, networks: Container[str], addresses: Iterable[str]
    ) -> Iterator[ForeignEndpoint]:
        for foreign in self._foreign_endpoints:
            if foreign.endpoint.network in networks and not set(addresses).isdisjoint(foreign.endpoint.ips):
                yield foreign

    def _claim_keys(self, networks: Container[str] | None, addresses: Iterable[str]) -> Iterator[str]:
        """Where addresses are claimed in networks (None: in all that were read)."""
        for subnet in self.stored.subnets.values():
            if networks is None or subnet.network in networks:
                for address in addresses:
                    if span(subnet.prefix).covers(span(address)):
                        yield keys.address(subnet.id, address)

    async def _ports_with_address_pair(self, network: str, addresses: Iterable[str]) -> set[str]:
        """The ids of ports that may have one of these besides their own: wide prefixes attract no traffic."""
        prefix, asked = keys.address_pairs.prefix(network), set(addresses)
        items = (await self.store.snapshot(prefix)).items
        return {
            key.removeprefix(prefix)
            for key, item in items.items()
            for pair in msgspec.json.decode(item.value, type=tuple[AddressPair, ...])
            if pair.address in asked
        }

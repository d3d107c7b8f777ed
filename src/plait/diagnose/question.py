"""Reading the records that a question about two ends needs, and no others, however large their networks are.

These are the two ports, the holders of their addresses and of next hops between them, the groups of all these
ports, and the routers around them.
"""

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import TypeVar

import msgspec

from plait.diagnose.connection import ConnectionCheck
from plait.diagnose.hooks import FEATURE_DIAGNOSIS
from plait.diagnose.targets import Target, resolve
from plait.intent.lookup import names
from plait.intent.lookup.physical_networks import external_networks
from plait.intent.lookup.reading import ViewReader
from plait.intent.ports.port_status import not_ready, read_statuses
from plait.model.entities import AddressPair, Endpoint, Entity, Health, LiveHost, Port, Subnet
from plait.model.services import Backend, Service
from plait.model.topology import span
from plait.model.view.autoconfiguration import is_link_local
from plait.model.view.records import PeerStates, RemotePrefix
from plait.model.view.router_peers import gateway_hosts
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_all, read_item, readable
from plait.store.relations import ports_of_backends
from plait.store.view_loader import SnatAddressesSource, flow_sources

E = TypeVar("E", bound=Entity)


class ForeignEndpoint(msgspec.Struct, frozen=True):
    """An endpoint in a rack or another cluster, which the store does not have, and the host behind its
    VTEP."""

    endpoint: Endpoint
    host: LiveHost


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

    `taken_for_up`: the ids of ports that are judged as if they were up.
    """

    def __init__(self, store: Store, knowledge: AgentKnowledge = NOTHING) -> None:
        self.store = store
        self._foreign_endpoints = knowledge.foreign_endpoints
        self.reading = ViewReader(store)
        self.stored = self.reading.stored
        self.stored.peers = knowledge.peers
        self.stored.learned = knowledge.learned
        self._ports: dict[str, Port] = {}
        self.taken_for_up: frozenset[str] = frozenset()

    async def read(self, kind: type[E], record_keys: Iterable[str]) -> list[E]:
        """Return the records at these keys, without absent and unreadable ones."""
        return list(readable(kind, await read_all(self.store, record_keys)))

    async def owner_of(self, subnet: str, address: str) -> str:
        """Return the id of the object that has claimed an address; "" if the address is free."""
        claim = await read_item(self.store, keys.address(subnet, address))
        return "" if claim is None else claim.value.decode()

    async def resolved(self, project: str, sender: Port, target: str) -> Target:
        """Resolve `target` as the endpoint at `sender` would; `sender` was read before. Raises NotFound."""
        resolved = await resolve(self.reading, self.store, project, sender, target)
        if resolved.address and (id := await self._service_at(resolved.address)) is not None:
            return Target(service=await self.reading.service(id), address=resolved.address)
        for each in self._foreign_endpoints_at(self.stored.networks, [resolved.address]):
            note = f"{resolved.address} is behind VTEP {each.host.vtep}, which is treated as a Plait host"
            return msgspec.structs.replace(resolved, note=note)
        return resolved

    async def at(self, ports: Iterable[Port]) -> None:
        """The ports in question, their security groups, their routers, and the ports that packets pass."""
        new = [port for port in ports if port.id not in self._ports]
        self._ports |= {port.id: port for port in new}
        for port in new:
            await self.reading.endpoint(port)
        known = self._ports_passed()
        await self.reading.surroundings(new, flow_sources())
        if members := sorted(self._ports_passed() - known):
            await self.at(await self.read(Port, members))

    def _ports_passed(self) -> set[str]:
        return {key for each in FEATURE_DIAGNOSIS for key in each.ports_passed(self.stored)}

    async def between(self, sender: Port, source: str, target: str) -> list[Port]:
        """Read the ports with these addresses or those of next hops on the path; return those at its end."""
        await self._holders(self.stored.networks, (source, target))
        _, way = ConnectionCheck(self.stored, {}).places(sender, source, target)
        for network, address in way.hops:
            await self._holders([network], (address,))
        return ConnectionCheck(self.stored, {}).holders(way.hops)

    async def holders(self, network: str, address: str) -> list[Port]:
        """Return the ports that have an address in a network that was looked at."""
        await self._holders([network], (address,))
        return ConnectionCheck(self.stored, {}).holders([(network, address)])

    async def subscribers(self, sender: Port) -> None:
        """The ports that a sender's multicast may reach, and the groups of those that subscribed to any."""
        stored = self.stored
        routers = {each.router for each in stored.interfaces if each.network == sender.network}
        routing = {id for id in routers & stored.routers.keys() if stored.routers[id].multicast}
        routed = (each.network for each in stored.interfaces if each.router in routing)
        await self.reading.endpoints([sender.network, *routed])
        subscribed = (each for each in self.stored.claims if each.multicast)
        await self.reading.groups({group for each in subscribed for group in each.groups})

    async def service(self, service: str) -> None:
        """A service, its backends, and whatever concerns these."""
        if (found := await self.reading.service(service)) is None:
            return
        backends = [each for each in self.stored.backends if each.service == service]
        await self.at(await self.read(Port, ports_of_backends(backends)))
        if any(each.port is None for each in backends):
            await self.reading.around([found])
            await self.addresses_behind(found, backends)

    async def addresses_behind(self, service: Service, backends: Iterable[Backend]) -> None:
        """The ports that have the addresses of backends. The routers around the service were read before."""
        check, places = ConnectionCheck(self.stored, {}), defaultdict(list)
        for address in {address for each in backends if each.port is None for address in each.ips}:
            if (network := check.network_towards(service.network, address)) is not None:
                places[network].append(address)
        for network, addresses in places.items():
            await self._holders([network], addresses)

    async def outside(self) -> None:
        """The addresses outside that the hosts of the ports have that are asked about, and gateway hosts."""
        await self.reading.hosts()
        hosts = {port.host for port in self._ports.values() if port.host is not None}
        await self.reading.objects(
            SnatAddressesSource, hosts.union(*map(gateway_hosts, self.stored.routers.values()))
        )

    async def is_ours_outside(self, address: str) -> bool:
        """Whether an address of any physical network is a port's, a floating, a host's or a router's."""
        prefixes = [keys.subnet.prefix(id) for id in await external_networks(self.store)]
        found = await self.store.snapshots(prefixes) if prefixes else []
        subnets = (subnet for each in found for subnet in readable(Subnet, each.items))
        claims = [
            keys.address(each.id, address) for each in subnets if span(each.prefix).covers(span(address))
        ]
        return bool(await read_all(self.store, claims))

    async def healths(self, hosts: Iterable[str]) -> dict[str, Health]:
        """Return the health that the agents of hosts report, by host."""
        return {each.host: each for each in await self.read(Health, map(keys.health, sorted(set(hosts))))}

    async def _service_at(self, address: str) -> str | None:
        """The id of the service that has an address in one of the networks that were read."""
        claims = await read_all(self.store, list(self._claims(None, [address])))
        ids = {item.value.decode() for item in claims.values()}
        found = await read_all(self.store, [keys.service(id) for id in sorted(ids) if "/" not in id])
        return next((id for id in sorted(ids) if keys.service(id) in found), None)

    async def unready(self) -> dict[str, str]:
        """Return by id why ports can't be reached; reachable ones are missing."""
        await self.reading.hosts()
        hosts = self.stored.hosts
        statuses = await read_statuses(self.store, self._ports.values())
        reasons = {port.id: not_ready(port, hosts, statuses.get(port.id)) for port in self._ports.values()}
        return {id: reason for id, reason in reasons.items() if reason and id not in self.taken_for_up}

    async def _holders(self, networks: Iterable[str], addresses: Iterable[str]) -> None:
        """The ports that have addresses in networks: by the claims of addresses, and by address pairs."""
        wanted = set(networks)
        found = await read_all(self.store, list(self._claims(wanted, addresses)))
        ids = {item.value.decode() for item in found.values()}
        for network in wanted:
            ids |= await self._with_pairs(network, addresses)
            unclaimed = [each for each in addresses if not any(key.endswith(f"/{each}") for key in found)]
            ids |= await self._that_made(network, unclaimed)
        records = [key for id in ids if (key := names.record_key(Port, id)) is not None]
        await self.at(await self.read(Port, records))
        for each in self._foreign_endpoints_at(wanted, addresses):
            self.reading.stranger(each.endpoint, each.host)

    async def _that_made(self, network: str, addresses: Iterable[str]) -> set[str]:
        """Return the ids of ports whose endpoints chose one of the addresses; only hosts record that."""
        subnets = [each for each in self.stored.subnets.values() if each.network == network]
        asked = {each for each in addresses if is_link_local(each) or _is_in(subnets, each)}
        if not asked:
            return set()
        endpoints = readable(Endpoint, (await self.store.snapshot(keys.reach.prefix(network))).items)
        return {each.port for each in endpoints if not asked.isdisjoint(each.learned)}

    def _foreign_endpoints_at(
        self, networks: Container[str], addresses: Iterable[str]
    ) -> Iterator[ForeignEndpoint]:
        for each in self._foreign_endpoints:
            if each.endpoint.network in networks and not set(addresses).isdisjoint(each.endpoint.ips):
                yield each

    def _claims(self, networks: Container[str] | None, addresses: Iterable[str]) -> Iterator[str]:
        """Where addresses are claimed in networks (None: in all that were read)."""
        for subnet in self.stored.subnets.values():
            if networks is None or subnet.network in networks:
                for address in addresses:
                    if span(subnet.prefix).covers(span(address)):
                        yield keys.address(subnet.id, address)

    async def _with_pairs(self, network: str, addresses: Iterable[str]) -> set[str]:
        """The ids of ports that may have one of these besides their own: wide prefixes attract no traffic."""
        prefix, asked = keys.address_pairs.prefix(network), set(addresses)
        found = (await self.store.snapshot(prefix)).items
        return {
            key.removeprefix(prefix)
            for key, item in found.items()
            for pair in msgspec.json.decode(item.value, type=tuple[AddressPair, ...])
            if pair.address in asked
        }


def _is_in(subnets: Iterable[Subnet], address: str) -> bool:
    return any(span(each.prefix).covers(span(address)) for each in subnets)

"""Reading from the store all that affects some ports or one host, and nothing else: each object once.

The agents' loader (`store/view_loader.py`) decides which objects these are.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

from plait.intent.lookup import names
from plait.intent.lookup.stored_view import Stored, host_needs
from plait.model.cluster.reachability import not_lost
from plait.model.entities import (
    Endpoint,
    FixedAddress,
    LiveHost,
    Port,
    PortState,
    PortStatus,
)
from plait.model.networks.flooding import reserved_groups
from plait.model.routing.topology import span
from plait.model.security.policy import PERSONAL, AddressGroup, Group
from plait.model.services import Service
from plait.model.view.announced import endpoint_of
from plait.model.view.needs import Needs, routers_behind, routing_needs
from plait.model.view.records import Change, Uplinks
from plait.model.view.view import View
from plait.store import keys, screened
from plait.store.api import Item, Store
from plait.store.kinds import kind_of
from plait.store.reads import below, read_all, readable
from plait.store.view_loader import (
    AddressesSource,
    GroupSource,
    NetworkSource,
    RouterSource,
    ServiceSource,
    Source,
    ViewLoader,
    VrfSource,
    flow_sources,
)

_ROUTING = (NetworkSource, RouterSource)
WITH_VRFS = (*_ROUTING, VrfSource)
"""For `surroundings`: also the networks that routers outside join."""


class ViewReader:
    """Reads records into `stored`. `host` is given if all that its agent follows is to be read."""

    def __init__(self, store: Store, host: str = "") -> None:
        self.stored = Stored()
        self._store = store
        self._loader = ViewLoader(View(host))
        self._read: set[str] = set()
        if host:
            self._loader.view.apply([Change(Uplinks, "", Uplinks())])

    async def hosts(self) -> None:
        """Read the living hosts."""
        self.stored.hosts |= not_lost(await screened.live_hosts(self._store))

    async def objects(self, kind: type[Source], ids: Iterable[str]) -> None:
        """Read objects with their parts, such as networks with their subnets, but none that they name."""
        await self._fetch(map(kind.prefix_of, ids))

    async def surroundings(
        self, ports: Iterable[Port], kinds: Sequence[type[Source]] = _ROUTING
    ) -> frozenset[str]:
        """Read the objects of these kinds that affect the ports; return the networks joined with theirs."""
        self._loader.view.apply([Change(Port, port.id, port) for port in ports])
        return (await self._follow(kinds)).joined

    async def groups(self, ids: Iterable[str]) -> None:
        """Read security groups with their rules, and the address groups that these refer to."""
        await self._load(self._loader.open((GroupSource, id) for id in ids))
        await self._follow([AddressesSource])

    async def endpoints(self, networks: Iterable[str]) -> None:
        """Read all ports of networks, and their announcements by hosts."""
        if new := [network for network in sorted(set(networks)) if self._is_new(keys.port.prefix(network))]:
            ports = list(readable(Port, await self._below(map(keys.port.prefix, new))))
            await self._announced(ports, map(keys.reach.prefix, new))

    async def endpoint(self, port: Port) -> None:
        """Read one port, and its announcements by hosts."""
        await self._announced([port], [keys.reach.prefix(port.network, port.id)])

    def stranger(self, endpoint: Endpoint, host: LiveHost) -> None:
        """An endpoint that has no port: it gets one, with its network's subnets, on a host as ours are."""
        addresses = (
            FixedAddress(subnet.id, ip)
            for ip in endpoint.ips
            for subnet in self.stored.subnets.values()
            if subnet.network == endpoint.network and span(subnet.prefix).covers(span(ip))
        )
        self.stored.hosts[host.name] = host
        self.stored.ports[endpoint.port] = Port(
            id=endpoint.port,
            name=endpoint.port,
            project=self.stored.networks[endpoint.network].project,
            network=endpoint.network,
            mac=endpoint.mac,
            addresses=tuple(addresses),
            host=host.name,
            sequence=endpoint.sequence,
        )
        self.stored.announce([endpoint])

    async def service(self, id: str) -> Service | None:
        """Read a service with its backends and their health, but not their ports."""
        await self.objects(ServiceSource, [id])
        return self.stored.services.get(id)

    async def around(self, services: Iterable[Service]) -> None:
        """Read the routers that packets from the networks of services may pass."""
        await self.surroundings(
            Port(id=each.id, name=each.id, network=each.network, mac=each.mac) for each in services
        )

    async def behind(self, gateways: Collection[str]) -> None:
        """Read the routers and networks that may use the gateways of these routers."""
        loader = self._loader
        while sources := loader.open(
            loader.wanted(routers_behind(loader.view, loader.places, gateways), _ROUTING)
        ):
            await self._load(sources)

    async def _follow(self, kinds: Sequence[type[Source]]) -> Needs:
        """Read the needed sources of these kinds, until they name no more."""
        loader = self._loader
        while True:
            needed = host_needs(loader) if loader.view.host else routing_needs(loader.view, loader.places)
            needed = loader.with_vrfs(needed) if VrfSource in kinds else needed
            if not (sources := loader.open(loader.wanted(needed, kinds))):
                await self._names()
                return needed
            await self._load(sources)

    async def _load(self, sources: Sequence[Source]) -> None:
        await self._fetch(source.prefix for source in sources)
        self._loader.load(sources, self.stored.below)

    async def _fetch(self, prefixes: Iterable[str]) -> None:
        if new := sorted(filter(self._is_new, prefixes)):
            for snapshot in await self._store.snapshots(new):
                self.stored.add({key: item.value for key, item in snapshot.items.items()})

    async def _names(self) -> None:
        """Read the records with the names of the groups that rules refer to; no view needs them."""
        rules = self.stored.rules.values()
        others = {rule.remote_group for rule in rules if rule.remote_group} - self.stored.groups.keys()
        # A port's own group has the port's name.
        wanted = [
            names.own_group_port_key(id) if id.startswith(PERSONAL) else keys.group(id) for id in others
        ]
        wanted += [keys.address_group(rule.address_group) for rule in rules if rule.address_group]
        found = await read_all(self._store, sorted(filter(self._is_new, wanted)))
        for kind in (Port, Group, AddressGroup):
            self.stored.of(kind).update(
                (each.id, each) for each in readable(kind, below(found, kind_of(kind).prefix))
            )

    async def _announced(self, ports: Sequence[Port], prefixes: Iterable[str]) -> None:
        """Add ports, and their announcements below some prefixes.

        A port also counts as announced if its status is up, because hosts may announce endpoints without the
        store. This misses addresses that several ports may have, and multicast groups.
        """
        self.stored.ports |= {port.id: port for port in ports}
        self.stored.announce(readable(Endpoint, await self._below(prefixes)))
        claims = self.stored.of(Endpoint)
        silent = {
            keys.status(port.host, port.id): port
            for port in ports
            if port.host is not None and keys.reach(port.network, port.id, port.host) not in claims
        }
        for status in readable(PortStatus, await read_all(self._store, silent)):
            port = silent[keys.status(status.host, status.port)]
            if status.state is PortState.UP and status.sequence == port.sequence:
                self.stored.announce([endpoint_of(port, status.host, reserved_groups(port))])

    def _is_new(self, prefix: str) -> bool:
        is_new = prefix not in self._read
        self._read.add(prefix)
        return is_new

    async def _below(self, prefixes: Iterable[str]) -> Mapping[str, Item]:
        snapshots = await self._store.snapshots(list(prefixes))
        return {key: item for snapshot in snapshots for key, item in snapshot.items.items()}


async def read_of_host(store: Store, host: str) -> Stored:
    """Read everything that the agent of `host` follows: its ports, and all that affects them."""
    reading = ViewReader(store, host)
    own = readable(Port, (await store.snapshot(keys.bound.prefix(host))).items)
    await reading.hosts()
    await reading.endpoints(await reading.surroundings(own, flow_sources()))
    return reading.stored

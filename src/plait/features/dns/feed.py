"""Entries for a host's resolver: all names that its endpoints can reach, derived from the view."""

from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import islice

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.apps import balance
from plait.apps.ingress import egress_gateways
from plait.apps.security_groups import is_verdict_logged
from plait.features.dns.resolver.entries import (
    CLIENT,
    CONTAINER,
    ENDPOINT,
    NETWORK,
    SANDBOX,
    SERVICE,
    Client,
    Entry,
    EntryChange,
    EntryKey,
    NamedEndpoint,
    NamedNetwork,
    NamedService,
    Restriction,
    Sandbox,
)
from plait.model.engines.container_dns import ContainerDns, JoinedNetwork
from plait.model.engines.containers import Egress, egress_of
from plait.model.engines.docker import is_of_docker, is_sandbox
from plait.model.entities import Network, OtherNames, Port
from plait.model.networks.dns_names import names_of_service
from plait.model.routing.host_uplink import is_host_uplink
from plait.model.security.policy import CLOSED, Action, Direction, Group, Rule
from plait.model.security.verdict import dns_restricted_by, resolvable
from plait.model.services import Backend, Service
from plait.model.view.autoconfiguration import named
from plait.model.view.indexes import Readers
from plait.model.view.lens import Lens
from plait.model.view.records import Key, KeyKind
from plait.model.view.view import View

PORTION = 200
"""Entries worked out in one turn: some milliseconds."""


KIND_OF: Mapping[KeyKind, str] = {
    "network": NETWORK,
    "station": ENDPOINT,
    "service": SERVICE,
    "ofport": CLIENT,
    "container": CONTAINER,
    "ports of namespace": SANDBOX,
}
"""By the kind of a key of the view: the kind of the entry that is made of it."""
_SOURCE_KINDS = {kind: source for source, kind in KIND_OF.items()}


class EntryFeed:
    """The feed of the entries of these `kinds`. `on_stale` is called when some must be derived again."""

    def __init__(
        self, engine: Engine, on_stale: Callable[[], None], *, kinds: Collection[str] = _SOURCE_KINDS
    ) -> None:
        self._engine = engine
        self._kinds = kinds
        self._on_stale = on_stale
        self._entries: dict[EntryKey, Entry] = {}
        self.sandboxes: dict[str, Sandbox] = {}
        self._readers: Readers[EntryKey] = Readers()
        self._stale: dict[EntryKey, None] = {}
        engine.on_dirty(self._on_dirty)

    def mark_all_stale(self) -> None:
        """Derive all entries again."""
        view = self._engine.view
        self._mark_stale(EntryKey(CLIENT, ofport) for ofport in view.sets("ofport"))
        self._mark_stale(EntryKey(CONTAINER, known.id) for known in view.all(ContainerDns))
        self._mark_stale(EntryKey(SANDBOX, path) for path in sandboxes_in(view))
        self._on_dirty(list(view.owners()))

    def everything(self) -> list[EntryChange]:
        """Return all entries as they were derived last."""
        return [EntryChange(*key, entry) for key, entry in self._entries.items()]

    @property
    def is_stale(self) -> bool:
        return bool(self._stale)

    def changes(self) -> list[EntryChange]:
        """Derive a portion of the stale entries again, and return those that differ."""
        different = []
        for key in list(islice(self._stale, PORTION)):
            del self._stale[key]
            lens = Lens(self._engine.view)
            entry = entry_of(lens, key)
            # Leave out the records with this entry's own name: their changes are noticed anyway.
            lens.reads.discard(source_of(key))
            self._readers.remember(key, lens.reads)
            if entry != self._entries.get(key):
                different.append(EntryChange(*key, entry))
                if entry is None:
                    del self._entries[key]
                else:
                    self._entries[key] = entry
            if isinstance(entry, Sandbox):
                self.sandboxes[key.id] = entry
            elif key.kind == SANDBOX:
                self.sandboxes.pop(key.id, None)
        return different

    def _on_dirty(self, dirty: Collection[Key]) -> None:
        self._mark_stale(filter(None, map(key_of, dirty)))
        self._mark_stale(self._readers.of(dirty))
        if self._stale:
            self._on_stale()

    def _mark_stale(self, keys: Iterable[EntryKey]) -> None:
        self._stale.update((key, None) for key in keys if key.kind in self._kinds)


def entry_of(lens: Lens, key: EntryKey) -> Entry | None:
    """Return the present entry; None if there is none."""
    return _MAKERS[key.kind](lens, key.id)


def key_of(key: Key) -> EntryKey | None:
    """The entry that is made of what a key of the view names."""
    kind = KIND_OF.get(key.kind)
    return None if kind is None else EntryKey(kind, key.id)


def source_of(key: EntryKey) -> Key:
    """Return the key of the view that an entry is made of; the inverse of `key_of`."""
    return Key(_SOURCE_KINDS[key.kind], key.id)


def sandboxes_in(view: View) -> set[str]:
    """Return the paths of the network namespaces of Docker's containers that have a port on this host."""
    return set(filter(is_sandbox, view.sets("ports of namespace")))


def _container(lens: Lens, id: str) -> ContainerDns | None:
    """A container that has lost a port has no names there, because they would hide a load balancer's."""
    if (container := lens.get(ContainerDns, id)) is None:
        return None
    ports = lens.members("ports of namespace", container.namespace).values()
    attached = {port.network for port in ports if isinstance(port, Port)}
    networks = (
        replace(joined, names=()) if joined.network and joined.network not in attached else joined
        for joined in container.networks
    )
    return replace(container, networks=tuple(networks))


def _sandbox(lens: Lens, path: str) -> Sandbox | None:
    ports = [port for port in lens.members("ports of namespace", path).values() if isinstance(port, Port)]
    if not ports or not is_sandbox(path):
        return None
    inspections = lens.members("containers of namespace", path).values()
    container = next(
        (each for each in inspections if isinstance(each, ContainerDns)), ContainerDns("", path, ())
    )
    networks = {port.network: network for port in ports if (network := lens.network(port.network))}
    egress = {id: _egress(lens, network) for id, network in networks.items()}
    ports.sort(key=lambda port: (egress.get(port.network, Egress.INTERNAL), port.is_secondary, port.id))
    endpoints = filter(None, (lens.endpoint(port.id) for port in ports))
    ofport = next((endpoint.ofport for endpoint in endpoints if endpoint.ofport), 0)
    groups = [lens.group(id) for port in ports for id in port.groups]
    if not container.networks and any(group and group.name == CLOSED for group in groups):
        is_restricted = True  # Its labels are not known yet.
    elif (client := _client(lens, str(ofport))) is not None:
        is_restricted = client.restriction is not None
    else:
        is_restricted = None in groups or _restriction(lens, list(filter(None, groups))) is not None
    foreign = [joined for joined in container.networks if not joined.network]
    searched = (joined.network for joined in container.networks if joined.network in networks)
    return Sandbox(
        ofport=ofport,
        networks=tuple(dict.fromkeys((*searched, *(port.network for port in ports)))),
        joined=container.networks,
        upstream=container.upstream,
        is_internal={*egress.values()} <= {Egress.INTERNAL} and all(joined.is_internal for joined in foreign),
        is_restricted=is_restricted,
        prefers_docker=(container.has_net_admin or container.forwards_inside)
        and _leaves_as_on_a_bridge(lens, ports, filter(None, groups)),
        has_ndots=container.has_ndots,
    )


def _leaves_as_on_a_bridge(lens: Lens, ports: list[Port], groups: Iterable[Group]) -> bool:
    """Whether a container reaches the host's DNS servers. Security groups need no rule for DNS."""
    for group in groups:
        rules = (rule for rule in lens.members("rules", group.id).values() if isinstance(rule, Rule))
        if Action.DENY in (
            group.egress,
            *(rule.action for rule in rules if rule.direction is Direction.EGRESS),
        ):
            return False
    routers = (
        lens.router(interface.router) for port in ports for interface in lens.interfaces_on(port.network)
    )
    uplinks = (lens.network(router.gateway.network) for router in routers if router and router.gateway)
    return any(port.has_foreign_egress for port in ports) or any(map(is_host_uplink, filter(None, uplinks)))


def _client(lens: Lens, ofport: str) -> Client | None:
    port = _stands_for(lens, lens.port_at(int(ofport)))
    endpoint = None if port is None else lens.endpoint(port)
    if port is None or endpoint is None:
        return None
    record = lens.port(port)
    if record is not None and record.is_of_device:
        # A laptop has its own access to the internet, but most clients send all their queries here.
        return Client(endpoint.network, lens.networks_beside(port), port=port, has_foreign_egress=True)
    other_names = OtherNames.FORWARD if record is None else record.other_names
    filters = {each.id: each.groups if each.security else () for each in _connecting_ports(lens, record)}
    beside, has_foreign_egress = lens.networks_beside(port), record is not None and record.has_foreign_egress
    clients = []
    for id, ids in (filters or {port: endpoint.groups if endpoint.policy else ()}).items():
        groups = [group for each in ids if (group := lens.group(each)) is not None]
        if len(groups) < len(ids):
            return None  # A security group that has not arrived may restrict DNS.
        restriction = _restriction(lens, groups)
        as_docker = restriction is None and record is not None and is_of_docker(record)
        clients.append(
            Client(endpoint.network, beside, other_names, restriction, id, has_foreign_egress, as_docker)
        )
    # Only the engine knows which of several has the default route, so a restricted one counts.
    client = min(clients, key=lambda each: each.restriction is None)
    if record is not None and record.namespace:
        for container in lens.members("containers of namespace", record.namespace).values():
            if isinstance(container, ContainerDns):
                client = _as_container(client, container)
    return client if record is None or record.tenant is None else _as_guest(lens, client)


def _as_container(client: Client, container: ContainerDns) -> Client:
    """Docker passes on no name of this host's containers, so a client's networks are without these."""
    if container.servers and client.restriction is None:
        return replace(client, servers=container.servers, forwards_single_labels=True)
    ours = (JoinedNetwork("", at.name, at.network, links=at.links) for at in container.networks if at.network)
    return replace(client, joined=tuple(ours))


def _as_guest(lens: Lens, client: Client) -> Client:
    """A guest without egress gets REFUSED and not NXDOMAIN, so that it asks the server of its next NIC."""
    domains = {domain for subnet in lens.subnets(client.network) for domain in subnet.search}
    other_names = client.other_names if _may_have_egress(lens, client.network) else OtherNames.REFUSE
    return replace(client, other_names=other_names, is_guest=True, own_domains=tuple(sorted(domains)))


def _may_have_egress(lens: Lens, id: str) -> bool:
    """Return whether a cloud's network has a default route: by a router, its provider or a machine."""
    network = lens.network(id)
    is_providers = network is not None and network.vrf is not None
    routes = (route for interface in lens.interfaces_on(id) for route in lens.routes(interface.router))
    return (
        any(egress_gateways(lens, id))
        or any(subnet.has_gateway_port or (is_providers and subnet.gateway) for subnet in lens.subnets(id))
        or any(route.bits == 0 for route in routes)
    )


def _stands_for(lens: Lens, id: str | None) -> str | None:
    """Return the port that a query counts for: of several with egress, the one with the default route."""
    port = None if id is None else lens.port(id)
    network = lens.network(port.network) if port is not None and port.is_secondary else None
    if port is None or network is None or _egress(lens, network) is not Egress.BY_GATEWAY:
        return id
    first = (each.id for each in lens.ports_beside(port.id) if each.workload and not each.is_secondary)
    return next((each for each in first if lens.endpoint(each) is not None), id)


def _connecting_ports(lens: Lens, asking: Port | None) -> list[Port]:
    """Return the ports by which a container may connect to the outside; none if it is the asking port.

    A network without egress has a route to the resolver, which wins over the container's default route.
    """
    if asking is None or not (beside := lens.ports_beside(asking.id)):
        return []
    networks = {each: network for each in (asking, *beside) if (network := lens.network(each.network))}
    egress = {port: _egress(lens, network) for port, network in networks.items()}
    best = min(egress.values(), default=Egress.INTERNAL)
    if best is Egress.INTERNAL or egress.get(asking) in (None, Egress.BY_GATEWAY):
        return []
    # Docker prefers the network whose name sorts first.
    found = (each for each in egress if egress[each] is best)
    return sorted(found, key=lambda each: (each != asking, networks[each].name))


def _egress(lens: Lens, network: Network) -> Egress:
    routers = (lens.router(each.router) for each in lens.interfaces_on(network.id))
    return egress_of(network, lens.subnets(network.id), filter(None, routers))


def _restriction(lens: Lens, groups: list[Group]) -> Restriction | None:
    ids = [each.id for each in groups]
    kind: KeyKind = "rules" if any(group.may_restrict_dns for group in groups) else "domain rules"
    rules = [rule for id in ids for rule in lens.members(kind, id).values() if isinstance(rule, Rule)]
    if (restricting := dns_restricted_by(groups, rules)) is None:
        return None
    sets = frozenset(rule.address_set for rule in rules if rule.domain and rule.address_set)
    return Restriction(
        sets, restricting.id, resolvable(groups, rules), is_verdict_logged(lens, ids, Action.DENY)
    )


def _network(lens: Lens, id: str) -> NamedNetwork | None:
    network = lens.network(id)
    if network is None:
        return None
    prefixes = tuple((subnet.prefix, subnet.domain) for subnet in lens.subnets(id))
    joined = tuple(other for other in lens.joined(id) if other != id)
    flags = network.is_internal, lens.asks(id), network.physical is not None
    return NamedNetwork(network.name, network.project, prefixes, joined, *flags)


def _endpoint(lens: Lens, id: str) -> NamedEndpoint | None:
    endpoint = lens.endpoint(id)
    if endpoint is None or not endpoint.names:
        return None
    # Most entries don't read the subnets, so that a change of one does not derive them all again.
    ips = named(endpoint, lens.subnets(endpoint.network) if endpoint.learned else ())
    return NamedEndpoint(endpoint.network, endpoint.names, ips, endpoint.host or lens.here_is())


def _service(lens: Lens, id: str) -> NamedService | None:
    service = lens.service(id)
    if service is None:
        return None
    backends = lens.backends(id)
    unchecked = balance.unchecked_backend_keys(lens, service, backends)
    living = [each for each in backends if _is_living(lens, service, each) and each.key not in unchecked]
    taking = lens.attended(living, lambda each: each.port)
    return NamedService(
        network=service.network,
        names=(*names_of_service(service), *(service.shared_names if taking else ())),
        ips=service.ips,
        backends=tuple(dict.fromkeys(address for backend in taking for address in backend.ips)),
        ports=tuple((str(port.protocol), port.number, port.name) for port in service.ports),
    )


def _is_living(lens: Lens, service: Service, backend: Backend) -> bool:
    """Whether it gets new connections: what its host says of it, and whether there still is such a host."""
    if backend.port is None:
        return not backend.is_draining and balance.is_healthy(lens, service, backend)
    health = lens.backend_health(backend.service, backend.key)
    endpoint = lens.endpoint(backend.port)
    if backend.is_draining or endpoint is None or (health is not None and not health.is_alive):
        return False
    return endpoint.host is None or lens.host(endpoint.host) is not None


_MAKERS: Mapping[str, Callable[[Lens, str], Entry | None]] = {
    CLIENT: _client,
    CONTAINER: _container,
    SANDBOX: _sandbox,
    NETWORK: _network,
    ENDPOINT: _endpoint,
    SERVICE: _service,
}

"""The derived records and the references of stored objects. `kinds.py` assigns these functions to kinds.

of_KIND      the claims, copies and indexes that are written with the object, besides its name and title
KIND_needs   the keys of the records that must exist as long as the object does
"""

from collections.abc import Callable, Iterable, Iterator

import msgspec

from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Entity, FixedAddress, Network, Port
from plait.model.networks.dns_names import indexed_names, names_of_service
from plait.model.networks.segments import place_of
from plait.model.routing.external import FloatingAddress, HostSnatAddresses, Publication
from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.security.policy import PERSONAL, Group, Rule
from plait.model.services import Backend, Service
from plait.model.underlay.mesh import MeshHost
from plait.store import keys

Derived = Iterator[tuple[str, str | Entity]]
"""Keys with their values. The value of a claim is the id of its owner."""

FLOATING = "floating"
PUBLICATION = "publication"
"""The kinds as they appear in the keys of name claims and of a port's uses."""
SUBPORT = "subport"
"""The kind of a port's use by a subport, whose key ends in the VLAN tag."""


def refers_to(*patterns: str) -> Callable[[Entity], Iterable[str]]:
    """Declare the records that an object needs, by patterns whose placeholders are its fields."""
    return lambda thing: [each.format_map(msgspec.structs.asdict(thing)) for each in patterns]


def _claims_in(network: str, mac: str | None, addresses: tuple[FixedAddress, ...], owner: str) -> Derived:
    if mac is not None:
        yield keys.mac(network, mac), owner
    for fixed in addresses:
        yield keys.address(fixed.subnet, fixed.address), owner


def _subnets_in(network: str, addresses: tuple[FixedAddress, ...]) -> Iterator[str]:
    yield keys.network(network)
    yield from (keys.subnet(network, fixed.subnet) for fixed in addresses)


# -- networks and ports


def of_network(network: Network) -> Derived:
    """Its VNI; of an external network also its places on physical ones, and in its VRF."""
    yield keys.vni(network.vni), network.id
    if network.vrf is not None:
        yield keys.vrf(network.vrf, network.id), network.name
    for physical, vlan in map(place_of, network.segments):
        yield keys.external(physical, network.id), network.name
        if vlan is not None:
            yield keys.vlan(physical, vlan), network.id


def of_port(port: Port) -> Derived:
    """Its MAC, addresses and DNS names; its place in its groups, and its tag at its parent; on a host also
    its copy there, and its device."""
    yield from _claims_in(port.network, port.mac, port.addresses, port.id)
    for group in port.groups:
        yield keys.member(group, port.id), port.name
    for name in indexed_names(port):
        if name != port.name:
            yield keys.called(port.network, name, port.id), port.name
    if port.address_pairs:
        yield keys.address_pairs(port.network, port.id), msgspec.json.encode(port.address_pairs).decode()
    if port.parent is not None:
        yield keys.used(port.parent, SUBPORT, str(port.vlan)), port.id
    for host in port.migration:
        yield keys.migrating(host, port.id), port
    if port.host is not None:
        yield keys.bound(port.host, port.id), port
        if port.device is not None:
            yield keys.device(port.host, port.device), port.id


def port_needs(port: Port) -> Iterator[str]:
    yield from _subnets_in(port.network, port.addresses)
    yield from map(keys.group, port.groups)
    yield from (keys.annex(kind, port.id) for kind in port.annexes)


# -- routing


def of_router(router: Router) -> Derived:
    """Its VNI; its gateway's network, hosts and addresses."""
    yield keys.vni(router.vni), router.id
    if (gateway := router.gateway) is not None:
        yield keys.gateway(gateway.network, router.id), router.name
        for host in gateway.hosts:
            yield keys.gateway_host(host, router.id), router.name
        yield from _claims_in(gateway.network, gateway.mac, gateway.addresses, router.id)


def router_needs(router: Router) -> Iterator[str]:
    if router.gateway is not None:
        yield from _subnets_in(router.gateway.network, router.gateway.addresses)


def of_interface(interface: RouterInterface) -> Derived:
    """Its copy below its network, its MAC and its address."""
    yield keys.router_on_network(interface.network, interface.router, interface.subnet), interface
    yield keys.mac(interface.network, interface.mac), interface.router
    yield keys.address(interface.subnet, interface.address), interface.router


def of_peering(peering: Peering) -> Derived:
    """The index by which the other router finds the request."""
    yield keys.asked(peering.peer, peering.router), peering.router


# -- policy


def of_group(group: Group) -> Derived:
    """The index of the containers that it names."""
    if named := (*group.containers, *group.added):
        yield keys.containers(group.project, group.id), " ".join(named)


def group_needs(group: Group) -> Iterator[str]:
    if group.is_personal:
        yield keys.member(group.id, group.id.removeprefix(PERSONAL))


def of_rule(rule: Rule) -> Derived:
    """Its name within its group, and its reference to another security group or address group."""
    yield keys.name(Rule.kind, rule.group, rule.name), rule.id
    if rule.remote_set is not None:
        yield keys.reference(rule.remote_set, rule.group, rule.id), rule.name


def rule_needs(rule: Rule) -> Iterator[str]:
    yield keys.group(rule.group)
    if rule.remote_group is not None:
        yield keys.group(rule.remote_group)
    if rule.address_group is not None:
        yield keys.address_group(rule.address_group)


# -- services


def of_service(service: Service) -> Derived:
    """Its DNS names in its network, its own name first; its MAC and addresses."""
    names = dict.fromkeys((service.name.lower(), *names_of_service(service)))
    yield keys.service_on_network(service.network, service.id), " ".join(names)
    yield from _claims_in(service.network, service.mac, service.addresses, service.id)


def service_needs(service: Service) -> Iterator[str]:
    return _subnets_in(service.network, service.addresses)


def of_backend(backend: Backend) -> Derived:
    """The service's use of the port."""
    if backend.port is not None:
        yield keys.used(backend.port, Service.kind, backend.service), backend.service


def backend_needs(backend: Backend) -> Iterator[str]:
    yield keys.service(backend.service)
    yield from ports_of_backends([backend])


def ports_of_backends(backends: Iterable[Backend]) -> list[str]:
    """Return the keys of the ports of backends; a backend by address has none."""
    return [keys.port(*place) for each in backends if (place := each.place) is not None]


# -- external networks


def of_floating(floating: FloatingAddress) -> Derived:
    """Its MAC and address. With a port it has a copy below the port's network and a use of the port; with a
    router it has a copy below its own network."""
    yield keys.mac(floating.network, floating.mac), floating.id
    yield keys.address(floating.subnet, floating.address), floating.id
    if floating.port is not None and floating.port_network is not None:
        yield keys.floating_of_network(floating.port_network, floating.id), floating
        yield keys.used(floating.port, FLOATING, floating.id), floating.name
    if floating.router is not None:
        yield keys.floating_of_network(floating.network, floating.id), floating


def floating_needs(floating: FloatingAddress) -> Iterator[str]:
    yield keys.subnet(floating.network, floating.subnet)
    if floating.port is not None and floating.port_network is not None:
        yield keys.port(floating.port_network, floating.port)


def of_publication(published: Publication) -> Derived:
    """Its copy below its external network, its number, and its uses of the target port or service and of its
    floating IP, if it has one."""
    yield keys.publication_on_network(published.network, published.id), published
    number = keys.published(published.network, str(published.protocol), published.number, published.holder)
    yield number, published.id
    for used in filter(None, (published.port or published.service, published.floating)):
        yield keys.used(used, PUBLICATION, published.id), published.name


def publication_needs(published: Publication) -> Iterator[str]:
    yield keys.network(published.network)
    if published.port is not None and published.port_network is not None:
        yield keys.port(published.port_network, published.port)
    if published.service is not None:
        yield keys.service(published.service)
    if published.floating is not None:
        yield keys.floating(published.floating)


def of_exit(exit: HostSnatAddresses) -> Derived:
    """The host's MAC and SNAT addresses. Its agent claims them while the network is as it was read."""
    return _claims_in(exit.network, exit.mac, exit.addresses, exit.id)


def exit_needs(exit: HostSnatAddresses) -> Iterator[str]:
    return _subnets_in(exit.network, exit.addresses)


# -- hosts


def of_mesh_host(host: MeshHost) -> Derived:
    """Its address in the mesh."""
    yield keys.mesh_address(host.address), host.name


def of_docker(docker: DockerNetwork) -> Derived:
    """The index from Plait's network to this one, with its subnets."""
    subnets = dict.fromkeys(pool.subnet for pool in docker.pools)
    yield keys.docked(docker.network, docker.host, docker.id), " ".join((docker.host, *subnets))


def docker_needs(docker: DockerNetwork) -> Iterator[str]:
    yield keys.network(docker.network)
    yield from (keys.subnet(docker.network, pool.subnet) for pool in docker.pools)

"""All records of one object in the store: its own, its copies below other objects, and its claims.

Creating writes these records, changing writes the difference, deleting removes them, and the audit compares
them with the store's. So all four agree on the claims.
"""

import msgspec

from plait.model.chains import Chain, Function, Step
from plait.model.codec import encode
from plait.model.dns_names import names_of_port, names_of_service
from plait.model.docker import DockerNetwork
from plait.model.entities import Host, Network, Port, Subnet
from plait.model.external import Exit, FloatingAddress, Publication
from plait.model.mesh import MeshHost
from plait.model.mirrors import Mirror
from plait.model.policy import AddressEntry, AddressGroup, Group, Rule
from plait.model.routers import Peering, Router, RouterInterface
from plait.model.segments import place_of
from plait.model.services import Backend, Service
from plait.store import keys

Records = dict[str, bytes]
"""Key -> value."""

ADDRESS_GROUP = "address-group"
FLOATING = "floating"
PUBLICATION = "publication"
"""The kinds as they appear in the keys of name claims and of a port's uses."""
SUBPORT = "subport"
"""The kind of a port's use by a subport, whose key ends in the VLAN tag."""


def _titled(thing: Network | Subnet | Port | Router | Group | AddressGroup) -> Records:
    """Return the index record of an object's title, if it has one."""
    if not thing.title:
        return {}
    return {keys.titled(thing.kind, thing.project, thing.title, thing.id): thing.name.encode()}


def of_network(network: Network) -> Records:
    """The network, its name and its VNI; of an external one also where it is."""
    owner = network.id.encode()
    records = {
        keys.network(network.id): encode(network),
        keys.name("network", network.project, network.name): owner,
        keys.vni(network.vni): owner,
        **_titled(network),
    }
    for physical, vlan in map(place_of, network.segments):
        records[keys.external(physical, network.id)] = network.name.encode()
        if vlan is not None:
            records[keys.vlan(physical, vlan)] = owner
    return records


def of_subnet(subnet: Subnet) -> Records:
    """The subnet and its name."""
    return {
        keys.subnet(subnet.network, subnet.id): encode(subnet),
        keys.name("subnet", subnet.project, subnet.name): subnet.id.encode(),
        **_titled(subnet),
    }


def of_port(port: Port) -> Records:
    """The port, its names, MAC and addresses; its place in its groups, and its tag at its parent; on a host
    also its projection there, and its device."""
    claims, copies = claims_and_copies(port)
    return claims | copies


def claims_and_copies(port: Port) -> tuple[Records, Records]:
    """Return a port's records in two parts: keys that another port may want, and keys that contain its id."""
    owner = port.id.encode()
    value = encode(port)
    claims = {
        keys.port(port.network, port.id): value,
        keys.name("port", port.project, port.name): owner,
        keys.mac(port.network, port.mac): owner,
    }
    copies = _titled(port)
    for fixed in port.addresses:
        claims[keys.address(fixed.subnet, fixed.address)] = owner
    for group in port.groups:
        copies[keys.member(group, port.id)] = port.name.encode()
    for name in names_of_port(port):
        if name != port.name:
            copies[keys.called(port.network, name, port.id)] = port.name.encode()
    if port.address_pairs:
        copies[keys.address_pairs(port.network, port.id)] = msgspec.json.encode(port.address_pairs)
    if port.parent is not None:
        claims[keys.used(port.parent, SUBPORT, str(port.vlan))] = owner
    if port.host is not None:
        copies[keys.bound(port.host, port.id)] = value
        if port.device is not None:
            claims[keys.device(port.host, port.device)] = owner
    return claims, copies


def of_host(host: Host) -> Records:
    """The host."""
    return {keys.inventory(host.name): encode(host)}


def of_mesh_host(host: MeshHost) -> Records:
    """The host's part in the mesh, and its address there."""
    return {keys.mesh_host(host.name): encode(host), keys.mesh_address(host.address): host.name.encode()}


def of_router(router: Router) -> Records:
    """The router with its routes, its name and its VNI; its gateway's network, hosts and addresses."""
    owner = router.id.encode()
    records = {
        keys.router(router.id): encode(router),
        keys.name("router", router.project, router.name): owner,
        keys.vni(router.vni): owner,
        **_titled(router),
    }
    if (gateway := router.gateway) is not None:
        records[keys.gateway(gateway.network, router.id)] = router.name.encode()
        for host in gateway.hosts:
            records[keys.gateway_host(host, router.id)] = router.name.encode()
        if gateway.mac is not None:
            records[keys.mac(gateway.network, gateway.mac)] = owner
        for fixed in gateway.addresses:
            records[keys.address(fixed.subnet, fixed.address)] = owner
    return records


def of_interface(interface: RouterInterface) -> Records:
    """The interface below its router and below its network, its MAC and its address."""
    owner = interface.router.encode()
    value = encode(interface)
    return {
        keys.router_interface(interface.router, interface.subnet): value,
        keys.router_on_network(interface.network, interface.router, interface.subnet): value,
        keys.mac(interface.network, interface.mac): owner,
        keys.address(interface.subnet, interface.address): owner,
    }


def of_peering(peering: Peering) -> Records:
    """One side's word, and that the other side was asked."""
    return {
        keys.peering(peering.router, peering.peer): encode(peering),
        keys.asked(peering.peer, peering.router): peering.router.encode(),
    }


def of_group(group: Group) -> Records:
    """The group and its name; a personal one is known by its port and claims none."""
    records = {keys.group(group.id): encode(group), **_titled(group)}
    if not group.is_personal:
        records[keys.name("group", group.project, group.name)] = group.id.encode()
    return records


def of_rule(rule: Rule) -> Records:
    """The rule, its name within its group, and that it refers to another group or address group."""
    records = {
        keys.rule(rule.group, rule.id): encode(rule),
        keys.name("rule", rule.group, rule.name): rule.id.encode(),
    }
    if rule.remote_set is not None:
        records[keys.reference(rule.remote_set, rule.group, rule.id)] = rule.name.encode()
    return records


def of_address_group(group: AddressGroup) -> Records:
    """The address group, without its entries, and its name."""
    return {
        keys.address_group(group.id): encode(group),
        keys.name(ADDRESS_GROUP, group.project, group.name): group.id.encode(),
        **_titled(group),
    }


def of_address_entry(entry: AddressEntry) -> Records:
    """The entry."""
    return {keys.address_entry(entry.group, entry.prefix): encode(entry)}


def of_service(service: Service) -> Records:
    """The service, that it is there in its network, its name, MAC and addresses."""
    owner = service.id.encode()
    records = {
        keys.service(service.id): encode(service),
        keys.service_on_network(service.network, service.id): _names(service),
        keys.name("service", service.project, service.name): owner,
        keys.mac(service.network, service.mac): owner,
    }
    for fixed in service.addresses:
        records[keys.address(fixed.subnet, fixed.address)] = owner
    return records


def _names(service: Service) -> bytes:
    """All that it is found by, its own name first."""
    return " ".join(dict.fromkeys((service.name.lower(), *names_of_service(service)))).encode()


def of_backend(backend: Backend) -> Records:
    """The backend, and the service's use of the port."""
    return {
        keys.backend(backend.service, backend.port): encode(backend),
        keys.used(backend.port, Service.kind, backend.service): backend.service.encode(),
    }


def of_function(function: Function) -> Records:
    """The function, its name and its ports; in a chain also its copy there, and where it is."""
    owner = function.id.encode()
    records = {
        keys.function(function.id): encode(function),
        keys.name(Function.kind, function.project, function.name): owner,
    }
    for member in function.members:
        records |= {keys.used(port, Function.kind, function.id): owner for port in member.ports}
    if (chain := function.chain) is not None:
        records[keys.step(chain, function.id)] = encode(Step(chain=chain, function=function))
        records |= {keys.chain_on_network(each, chain, function.id): owner for each in function.networks}
    return records


def of_chain(chain: Chain) -> Records:
    """The chain, its name and its position."""
    owner = chain.id.encode()
    return {
        keys.chain(chain.id): encode(chain),
        keys.name(Chain.kind, chain.project, chain.name): owner,
        f"{keys.chain_positions(chain.project)}{chain.position}": owner,
    }


def of_floating(floating: FloatingAddress) -> Records:
    """The floating IP, its name, MAC and address. With a port it has a copy below the port's network and a
    use of the port; with a router it has a copy below its own network."""
    owner = floating.id.encode()
    value = encode(floating)
    records = {
        keys.floating(floating.id): value,
        keys.name(FLOATING, floating.project, floating.name): owner,
        keys.mac(floating.network, floating.mac): owner,
        keys.address(floating.subnet, floating.address): owner,
    }
    if floating.port is not None and floating.port_network is not None:
        records[keys.floating_of_network(floating.port_network, floating.id)] = value
        records[keys.used(floating.port, FLOATING, floating.id)] = floating.name.encode()
    if floating.router is not None:
        records[keys.floating_of_network(floating.network, floating.id)] = value
    return records


def of_publication(publication: Publication) -> Records:
    """The published port, its copy below its external network, its name and number, and its uses of the
    target port or service and of its floating IP, if it has one."""
    owner = publication.id.encode()
    value = encode(publication)
    target = publication.service if publication.port is None else publication.port
    of_address = (
        {}
        if publication.floating is None
        else {keys.used(publication.floating, PUBLICATION, publication.id): publication.name.encode()}
    )
    return {
        **of_address,
        keys.publication(publication.id): value,
        keys.publication_on_network(publication.network, publication.id): value,
        keys.name(PUBLICATION, publication.project, publication.name): owner,
        keys.published(
            publication.network, str(publication.protocol), publication.number, publication.holder
        ): owner,
        keys.used(str(target), PUBLICATION, publication.id): publication.name.encode(),
    }


def of_mirror(mirror: Mirror) -> Records:
    """The mirror, its name and its VNI; its parts below their networks, and its uses of other objects."""
    owner = mirror.id.encode()
    return {
        keys.mirror(mirror.id): encode(mirror),
        keys.name(Mirror.kind, mirror.project, mirror.name): owner,
        keys.vni(mirror.vni): owner,
        **{keys.mirroring(each.network, mirror.id): encode(each) for each in mirror.mirrorings()},
        **{keys.used(each.id, Mirror.kind, mirror.id): owner for each in mirror.tapped},
    }


def of_exit(exit: Exit) -> Records:
    """The host's addresses on an external network, and that they and its MAC are taken.

    Made by the host's agent, on condition that the network's record is as it was read.
    """
    owner = exit.id.encode()
    records = {keys.exit(exit.host, exit.network): encode(exit), keys.mac(exit.network, exit.mac): owner}
    for fixed in exit.addresses:
        records[keys.address(fixed.subnet, fixed.address)] = owner
    return records


def of_docker(docker: DockerNetwork) -> Records:
    """Records of a network in a host's Docker: the Docker network itself, and an index from ours to it with
    its subnets."""
    subnets = dict.fromkeys(pool.subnet for pool in docker.pools)
    return {
        keys.docker(docker.host, docker.id): encode(docker),
        keys.docked(docker.network, docker.host, docker.id): " ".join((docker.host, *subnets)).encode(),
    }

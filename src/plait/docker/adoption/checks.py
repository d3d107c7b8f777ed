"""The settings that are lost when a network is replaced. Pure.

An obstacle would open something, cut a container off, or keep it from starting. All else is a warning.
"""

from collections.abc import Iterator
from ipaddress import ip_network

from plait.agent.options.services import ImageLabels
from plait.docker.adoption.facts import Cluster, ClusterNetwork, Server
from plait.docker.adoption.members import member_of
from plait.docker.adoption.plan import Finding, Risk
from plait.docker.adoption.records import Adoption
from plait.docker.driver.protocol import NAME_REMEDY, may_lose_name
from plait.frontends.engines import identity, labels, options
from plait.model.checks import Invalid
from plait.model.engines.docker import BRIDGE, DRIVER, GATEWAY_BRIDGE, INTERFACE_NAME, NetworkDefinition
from plait.model.messages import Message
from plait.model.routing.topology import span
from plait.net.docker.containers import Container
from plait.net.docker.networks import PresentNetwork

_LOST_OPTIONS = ("com.docker.network.bridge.name", "com.docker.network.bridge.trusted_host_interfaces")
_FORGETS_MAC_FROM, _FORGETS_MAC_TO = (25, 0), (29, 2)
"""The versions of Docker whose `ConnectToNetwork` drops an endpoint's `DesiredMacAddress`."""


def foreign_kind(network: PresentNetwork) -> str:
    """Return why a network is not of a kind that can be adopted; "" if it is."""
    if network.definition.name in ("bridge", "host", "none", GATEWAY_BRIDGE):
        return "it is Docker's own"
    if network.definition.driver not in (BRIDGE, DRIVER):
        return f"it has the driver {network.definition.driver!r}"
    if network.allocator not in ("default", DRIVER):
        return f"it has the IPAM driver {network.allocator!r}"
    return "" if network.is_local else "it belongs to a swarm"


def bindings(container: Container) -> Iterator[tuple[str, str, str]]:
    """Yield each published port like `80/tcp`, with the host's address and port as given, or ""."""
    yield from container.bindings
    if container.host_config.publish_all_ports:
        given = container.host_config.port_bindings or {}
        exposed = container.config.exposed_ports or ()
        yield from ((port, "", "") for port in exposed if port not in given)


def gateways(network: NetworkDefinition) -> set[str]:
    """Docker may not show a gateway that it has chosen itself."""
    return {pool.gateway or str(next(iter(ip_network(pool.prefix).hosts()))) for pool in network.pools}


def of_swap(server: Server, adoption: Adoption) -> Iterator[Finding]:
    """Yield what disconnecting and connecting does to a network's containers, whatever the driver."""
    name, prefixes = adoption.name, list(map(span, adoption.wanted.prefixes))
    keeps_addresses = adoption.swap is None or adoption.swap.keeps_addresses
    renumbered = []
    for container in server.members(name):
        member, subject = member_of(container, name), f"container {container.name!r}"
        mode, present = container.host_config.network_mode, server.networks.get(name)
        if present is not None and mode not in server.networks and present.id.startswith(mode):
            problem = (
                f"containers name network {name!r} by its id, so an empty network gets that id as its name"
            )
            yield Message(problem, "keep it until they are recreated")
        lost = {
            at for at in (*member.fixed, *member.addresses) if not any(p.covers(span(at)) for p in prefixes)
        }
        for address in sorted(lost.intersection(member.fixed)):
            problem = f"{subject} has the fixed address {address}, which network {name!r} would not have"
            yield Invalid(problem, "create it without that address")
        if lost or (set(member.addresses).difference(member.fixed) and not keeps_addresses):
            renumbered.append(container.name)
        forgets_mac = _FORGETS_MAC_FROM <= server.version <= _FORGETS_MAC_TO
        if container.has_fixed_mac(name) and forgets_mac:
            yield Message(f"{subject} loses its fixed MAC address", "recreate it afterwards")
        if container.has_process:
            yield from _of_process(server, container, adoption.wanted)
    if renumbered:
        yield Message(
            f"containers get new addresses in network {name!r} ({', '.join(renumbered)})",
            "afterwards restart programs that remember addresses, such as Traefik and nginx",
        )


def _of_process(server: Server, container: Container, network: NetworkDefinition) -> Iterator[Finding]:
    subject = f"container {container.name!r}"
    known = (server.networks[name].definition for name in container.networks if name in server.networks)
    defaults = {n.options.get(options.HOST_BINDING, "0.0.0.0") for n in known if not n.is_internal}
    for port, address, number in () if network.is_internal else bindings(container):
        if not number.isdecimal() or not int(number):
            yield f"{subject} may get another random host port for {port}, as at a restart"
        if not address and len(defaults) > 1:
            # Docker moves the ports to another network while this one is replaced.
            problem = f"{subject} may publish {port} at {' and '.join(sorted(defaults))} in turn"
            yield Invalid(problem, "publish it at one address")


def of_driver(server: Server, cluster: Cluster, adoption: Adoption) -> Iterator[Finding]:
    """Yield what Plait's driver treats differently from a bridge."""
    wanted, subject = adoption.wanted, f"network {adoption.name!r}"
    requested = options.read(wanted.options)
    for option in (option for option in _LOST_OPTIONS if option in wanted.options):
        yield f"option {option} of {subject} has no effect any more, because Plait makes no Linux bridge"
    for setting in () if wanted.is_internal or requested.has_docker_gateway else server.direct_routing:
        yield Message(f"dockerd's {setting} will not hold for {subject}", options.WITHOUT_DIRECT_ROUTING)
    for label in filter(options.may_filter, wanted.labels):
        yield Invalid(f"label {label!r} of {subject} would cut its containers off", "make it an option")
    if requested.has_docker_gateway:
        yield f"security groups will not see the traffic of {subject} with the outside"
        if wanted.has_ipv6:
            yield f"{subject} loses its egress by IPv6, unless {GATEWAY_BRIDGE} has IPv6"
    if wanted.is_internal and server.members(wanted.name):
        yield f"containers can no longer connect to this host through the internal {subject}"
    for pool in wanted.pools:
        if ip_network(pool.prefix).is_global:
            problem = f"the host will not reach the containers of {subject}, because {pool.prefix} is public"
            yield Message(problem, "--renumber gives it a private subnet")
        for address in pool.reserved.values():
            if span(pool.range or pool.prefix).covers(span(address)):
                command = f"plait port create NAME --network {requested.network} --address {address}"
                yield Message(f"{subject} no longer reserves {address}", f"afterwards run '{command}'")
    for container in server.members(wanted.name):
        try:
            for group in (*requested.groups, *labels.read(container.labels).groups):
                if (requested.project, group) not in cluster.groups:
                    raise Invalid(f"there is no security group {group!r}", "create it first")
        except Invalid as error:
            yield Invalid(Message.quoting(error, after=f"container {container.name!r}: "))
        yield from _of_images(server, container)
        yield from _of_endpoint(server, container, wanted.name)
        for gateway in sorted(
            _bridges_gateways(server, wanted.name).intersection(container.host_config.dns or ())
        ):
            problem = f"container {container.name!r} has the DNS server {gateway}, where Plait would answer"
            yield Risk(problem, "give its --dns the server's own address, or another one of this host")


def _of_images(server: Server, owner: Container) -> Iterator[Finding]:
    """A refused container also closes the one whose namespace it shares."""
    for container in () if server.images is None else server.in_namespace_of(owner):
        lenders = (container.host_config.volumes_from or [])[-1:]
        service = next((_identify(server, other) for other in server.containers if other.id in lenders), None)
        who = _identify(server, container, service)
        if of_image := [*who.of_image, *filter(None, [who.of_routes])]:
            yield Invalid(
                Message.quoting(identity.refusal(of_image), after=f"container {container.name!r}: ")
            )


def _identify(
    server: Server, container: Container, volumes_of: identity.Identity | None = None
) -> identity.Identity:
    def in_files(workload: str) -> identity.Labels:
        project, _, service = workload.partition("/")
        return server.in_files.get(project, {}).get(service, {})

    shown = identity.Shown(
        name=container.name,
        labels=container.labels,
        image=container.config.image,
        of_image=(server.images or {}).get(container.image),
        aliases={alias for joined in container.networks.values() for alias in joined.aliases or ()},
    )
    return identity.identify(shown, ImageLabels.REFUSE, volumes_of=volumes_of, in_files=in_files)


def _bridges_gateways(server: Server, name: str) -> set[str]:
    present = server.networks.get(name)
    return gateways(present.definition) if present and present.definition.driver == BRIDGE else set()


def _of_endpoint(server: Server, container: Container, network: str) -> Iterator[Finding]:
    subject, settings = f"container {container.name!r}", member_of(container, network).settings
    for option, value in settings.get("DriverOpts", {}).items():
        if option == INTERFACE_NAME and may_lose_name(value, server.version):
            yield Message(f"{subject} may lose the interface name {value!r}", NAME_REMEDY)
        elif not option.startswith("com.docker.") and option not in labels.GROUPS:
            yield Invalid(f"{subject} has the unknown option {option!r} in network {network!r}", "remove it")
    for address in settings.get("IPAMConfig", {}).get("LinkLocalIPs") or ():
        if labels.ROUTES not in container.labels:
            yield Message(f"{subject} can't send from {address}", f"name it in the label {labels.ROUTES}")


def of_merger(server: Server, name: str, shared: ClusterNetwork) -> Iterator[Finding]:
    """Yield the addresses and names that this host's containers have in common with those that they join."""
    for container in server.members(name):
        member = member_of(container, name)
        for port in (port for port in shared.ports if port.host != server.host):
            both = f"container {container.name!r} and {port.container_name or port.name!r} on {port.host}"
            for address in sorted(set(member.fixed).intersection(port.ips)):
                yield Invalid(f"{both} would both have {address}", "give one of them another address")
            if common := {container.name, *member.settings.get("Aliases", ())}.intersection(port.aliases):
                yield f"{both} will both answer to {min(common, key=len)!r} in network {name!r}"


def of_namesakes(server: Server, cluster: Cluster, project: str, name: str) -> Iterator[Finding]:
    """Yield the other hosts that have the Compose project `name` in a `project`, but in separate networks."""
    networks = [n for n in cluster.networks.values() if n.network.project == project and name in n.projects]
    hosts = {host for network in networks for host in network.hosts_of(name)} - {server.host}
    hosts -= {host for network in networks if server.host in network.hosts for host in network.hosts}
    if hosts:
        yield Message(
            f"the Compose projects {name!r} here and on {', '.join(sorted(hosts))} count as one application",
            "if they are unrelated, use 'plait logs NAME@HOST' and 'plait application end --host HOST'",
        )


def of_return(server: Server, bridge: NetworkDefinition) -> Iterator[Finding]:
    """Yield what a bridge can't do."""
    for name, other in server.networks.items():
        pairs = ((span(one), span(two)) for one in bridge.prefixes for two in other.definition.prefixes)
        if other.definition.driver == BRIDGE and any(one.overlaps(two) for one, two in pairs):
            remedy = f"remove {name!r}, or run 'plait docker adopt --renumber {name}'"
            yield Invalid(f"network {name!r} has taken the subnet of {bridge.name!r}", remedy)
    adopted = server.adoptions[bridge.name].network
    if adopted in server.filtered:
        yield f"security groups will no longer filter the containers of network {bridge.name!r}"
    if adopted in server.shared:
        yield f"the containers of network {bridge.name!r} will no longer reach those of other hosts"
    for container in server.members(bridge.name):
        if ours := sorted(filter(labels.is_ours, container.labels)):
            yield f"label {ours[0]} of container {container.name!r} has no effect on a bridge"

"""The state of the host uplink that follows from the view. Pure."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from plait.model.entities import LiveHost, Network
from plait.model.networks.addresses import PODS_NETWORK
from plait.model.routing.external import Publication, uplink_mtu_bytes
from plait.model.routing.host_uplink import (
    EVERY_ADDRESS,
    GATEWAY,
    PROXY,
    Listener,
    is_host_uplink,
    tunnel_ports,
    version_of,
)
from plait.model.routing.topology import span
from plait.model.view.lens import Lens
from plait.model.view.records import EarlierPublications, RoutedSubnet
from plait.model.view.routed_subnets import candidates
from plait.model.view.view import View
from plait.net.host_uplink.relay import Port
from plait.net.host_uplink.ruleset import Target


class HiddenTarget(NamedTuple):
    """The subnet and the port that the switch forwards a published port to.

    `name`: that of the published port, with its numbers. It stays when labels publish that port again.
    """

    name: str
    prefix: str
    number: int


@dataclass(frozen=True, slots=True)
class HostPort:
    """A port of the host for a published port (an id). `is_translated`: NAT serves it, not only the relay.

    `is_bound`: the container's engine holds it instead of the relay, or its address is not the host's.
    `is_earlier`: see `closed_ports.py`. `hidden`: see `hidden_targets.py`.
    """

    publication: str
    listener: Listener
    relayed: Port
    target: Target
    is_translated: bool
    is_bound: bool = False
    is_earlier: bool = False
    hidden: HiddenTarget | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class DesiredUplink:
    """`exits`: the switch's SNAT addresses by IP version; `forwarded`: the versions that endpoints use.

    `mtu_bytes`: the largest packet that reaches every endpoint. `routed`: those of the `candidates` that the
    agent has chosen.
    """

    exits: Mapping[int, str]
    forwarded: tuple[int, ...]
    mtu_bytes: int
    tunnel_ports: tuple[int, ...]
    ports: tuple[HostPort, ...]
    candidates: tuple[RoutedSubnet, ...] = ()
    routed: frozenset[RoutedSubnet] = frozenset()


def desired(view: View, versions: tuple[int, ...]) -> DesiredUplink | None:
    """Return the desired state for a kernel with these IP versions; None without a host uplink."""
    network = next(filter(is_host_uplink, view.all(Network)), None)
    if network is None:
        return None
    lens = Lens(view)
    exit = lens.exit(network.id)
    addresses = [] if exit is None else [fixed.address for fixed in exit.addresses]
    exits = {version_of(address): address for address in addresses if version_of(address) in versions}
    interfaces = [
        interface for router in lens.gateways_to(network.id) for interface in lens.answers_for(router.id)
    ]
    inside = [
        found
        for id in {interface.network for interface in interfaces}
        if (found := lens.network(id)) is not None
    ]
    sizes = [*map(lens.mtu_bytes, inside), lens.tunnel_mtu_bytes(network), uplink_mtu_bytes(network)]
    published = view.members("publications", network.id).values()
    own = [item for item in published if isinstance(item, Publication) and item.host in (None, view.host)]
    # Those with a spare number come last, and lose against one that has claimed the host's number.
    own.sort(key=lambda publication: (publication.host_number is not None, publication.id))
    ports = tuple(port for publication in own for port in _host_ports(lens, publication, exits, versions))
    used = {4, *(interface.version for interface in interfaces)}
    used.update(version_of(port.relayed.target) for port in ports)
    return DesiredUplink(
        exits=exits,
        forwarded=tuple(sorted(used & exits.keys())),
        mtu_bytes=min(size for size in sizes if size is not None),
        tunnel_ports=tunnel_ports(view.all(LiveHost)),
        ports=ports,
        candidates=candidates(view),
        routed=frozenset(view.all(RoutedSubnet)),
    )


def _host_ports(
    lens: Lens, publication: Publication, exits: Mapping[int, str], versions: tuple[int, ...]
) -> Iterator[HostPort]:
    service = None if publication.service is None else lens.service(publication.service)
    if publication.routed_from and not (service and lens.takes_part(service.network)):
        return
    network = None if service is None else lens.network(service.network)
    if service is not None and not (network and lens.subnets(service.network)):
        return  # The host could not judge its port yet.
    is_of_pods = network is not None and network.name == PODS_NETWORK
    inside = {version_of(ip) for ip in (publication.inside if service is None else service.ips)}
    is_earlier = publication.id in (lens.get(EarlierPublications, "") or EarlierPublications()).ids
    reached = sorted(inside & exits.keys())
    for listener in publication.listeners if reached else ():
        version = version_of(listener.address)
        if version not in versions and listener.address == EVERY_ADDRESS[version]:
            continue
        is_translated = version in reached and listener.address != "::1"
        target_version = version if version in reached else reached[0]
        routed = _routed_target(lens, publication, target_version)
        target = routed or Target(exits[target_version], publication.number, GATEWAY[target_version])
        is_hidden = is_translated and not (routed or is_of_pods or publication.routed_from)
        hidden = _hidden_target(lens, publication, version) if is_hidden else None
        relayed = Port(
            *listener,
            target.address,
            target.number,
            target.gateway,
            "" if is_translated else PROXY[target_version],
        )
        target = target._replace(routed_from=publication.routed_from, is_of_pods=is_of_pods)
        is_bound = publication.is_bound or bool(publication.routed_from)
        yield HostPort(publication.id, listener, relayed, target, is_translated, is_bound, is_earlier, hidden)


def _hidden_target(lens: Lens, publication: Publication, version: int) -> HiddenTarget | None:
    """Return the target of a service's port, or of another host's endpoint, in a network that hosts route.

    The firewall misses `-p` in other networks, too, and `missed_rules.py` reports that.
    """
    id, addresses, number = publication.port_network, publication.inside, publication.target_port
    if (service := lens.service(publication.service or "")) is not None:
        targets = {(port.protocol, port.number): port.target for port in service.ports}
        id, addresses = service.network, tuple(service.ips)
        number = targets.get((publication.protocol, number), number)
    elif lens.port(publication.port or "") is not None:
        return None
    if (network := lens.network(id or "")) is None or not network.is_host_routed:
        return None
    name = f"{publication.project} {publication.name} {publication.public_number} {number}"
    for subnet in lens.subnets(network.id):
        if subnet.version == version and any(map(span(subnet.prefix).covers, map(span, addresses))):
            return HiddenTarget(name, subnet.prefix, number)
    return None


def _routed_target(lens: Lens, publication: Publication, version: int) -> Target | None:
    """Return the endpoint behind a published port, if it is on this host and in a routed subnet."""
    if (port := lens.port(publication.port or "")) is None:
        return None
    for fixed in port.addresses:
        is_target = fixed.address in publication.inside and version_of(fixed.address) == version
        if is_target and (subnet := lens.get(RoutedSubnet, fixed.subnet)) is not None:
            return Target(
                fixed.address, publication.target_port, subnet.gateway, is_unfiltered=not port.groups
            )
    return None

"""The parts of a confined host's records that other hosts believe. Agents, `why` and `trace` share this.

Rule 1: an endpoint counts only in a granted network, and only with addresses that its host holds.
Rule 2: it loses the groups, names and services that are not granted, and works without them.
Rule 3: it never wins a port id or a MAC against an unconfined host, whatever its `sequence`. Between two
confined hosts, a stored port wins, and then the endpoint that the view has.
"""

from collections.abc import Collection, Container, Iterable, Iterator
from functools import cached_property
from typing import NamedTuple

from msgspec.structs import replace

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement, NetworkGrant
from plait.model.entities import Endpoint, LiveHost, Network, Port, ReachMode, Transport
from plait.model.networks.dns_names import names_of_port
from plait.model.networks.flooding import RESERVED
from plait.model.routing.routers import RouterInterface
from plait.model.services import Backend, Service
from plait.model.underlay.mesh import INTERNET_MTU_BYTES
from plait.model.underlay.tunnels import DEFAULT_PORTS
from plait.model.view.announced import granted_backends
from plait.model.view.kinds import view_kinds
from plait.model.view.records import KeyKind
from plait.model.view.view import View

_WITH_MACS: tuple[KeyKind, ...] = ("ports of network", "interfaces of network", "services")


class Screened(NamedTuple):
    """The `endpoints` that count, by port id, and by host what it has announced without the right."""

    endpoints: dict[str, Endpoint]
    excesses: dict[str, list[str]]


def confined_hosts(view: View) -> frozenset[str]:
    """Return the names of the other hosts that are confined."""
    return frozenset(view.ids(Confinement)) - {view.host}


def grant_in(confinement: Confinement, network: Network | None) -> NetworkGrant | None:
    """Return a host's rights in a network. It has none where packets or lookups would bypass the checks."""
    if network is None or network.physical or network.is_direct or network.reach is ReachMode.ASK:
        return None
    return confinement.networks.get(network.id)


def ungranted(confinement: Confinement, network: Network, addresses: Collection[str]) -> str:
    """Return what a host lacks for an endpoint with these addresses (rule 1); "" if it lacks nothing."""
    if (grant := grant_in(confinement, network)) is None:
        return f"network {network.name!r}"
    if not addresses:
        return "an endpoint without an address"
    return next((f"address {address}" for address in addresses if address not in grant.addresses), "")


def deciding_kinds() -> tuple[KeyKind, ...]:
    """Return the kinds of keys whose change may change the result of `screen`."""
    of_features = (kind.key for kind in view_kinds().values() if kind.key and kind.ports)
    return "confinement", "network", "endpoints", "backends of port", *_WITH_MACS, *of_features


def screen(view: View, announced: Iterable[Endpoint]) -> Screened:
    """Judge all announcements of confined hosts. The view has those of the other hosts."""
    screened, taken = Screened({}, {}), _Taken(view)
    stored = {
        (confinement.host, *port)
        for confinement in view.all(Confinement)
        for grant in confinement.networks.values()
        for port in grant.ports
    }

    def seniority(endpoint: Endpoint) -> tuple[bool, bool, str, str]:
        known = view.get(Endpoint, endpoint.port)
        is_new = known is None or (known.host, known.mac) != (endpoint.host, endpoint.mac)
        return (
            (endpoint.host, endpoint.port, endpoint.mac) not in stored,
            is_new,
            endpoint.host,
            endpoint.port,
        )

    for endpoint in sorted(announced, key=seniority):
        confinement, network = view.get(Confinement, endpoint.host), view.get(Network, endpoint.network)
        if confinement is None or network is None:
            continue
        ips = tuple(address for address in endpoint.ips if address not in endpoint.learned)
        grant = confinement.networks.get(network.id, NetworkGrant())
        if refusal := ungranted(confinement, network, ips) or taken.take(replace(endpoint, ips=ips), grant):
            excesses = [refusal]
        else:
            screened.endpoints[endpoint.port], excesses = _within(grant, endpoint, ips, taken.names)
        if excesses:
            screened.excesses.setdefault(endpoint.host, []).extend(excesses)
    return screened


def _within(
    grant: NetworkGrant, endpoint: Endpoint, ips: tuple[str, ...], taken: Container[str]
) -> tuple[Endpoint, list[str]]:
    """Return the granted part of an endpoint, and the rest in words. A field that is not named is lost."""
    backends, services = granted_backends(endpoint, grant.services)
    granted = Endpoint(
        network=endpoint.network,
        port=endpoint.port,
        mac=endpoint.mac,
        host=endpoint.host,
        ips=ips,
        claimed=tuple(address for address in ips if address in endpoint.claimed),
        sequence=endpoint.sequence,
        multicast=tuple(group for group in endpoint.multicast if group not in RESERVED),
        groups=tuple(filter(grant.has_group, endpoint.groups)),
        names=tuple(name for name in endpoint.names if _may_have(grant, name, taken)),
        backends=backends,
    )
    return granted, [
        *(f"security group {group!a}" for group in endpoint.groups if group not in granted.groups),
        *(f"name {name!a}" for name in endpoint.names if name not in granted.names),
        *(f"service {service!a}" for service in services),
        # Guests make link-local addresses by themselves.
        *(f"address {ip}" for ip in endpoint.ips if ip not in ips and not checks.ip(ip).is_link_local),
        *(f"MAC {mac}" for _, mac in endpoint.macs),
        *(["the packets to unknown addresses"] if granted.multicast != endpoint.multicast else []),
    ]


def _may_have(grant: NetworkGrant, name: str, taken: Container[str]) -> bool:
    """A container's id needs no grant, so it counts only if no container of an unconfined host has it."""
    return grant.has_name(name) and not (name.lower() in taken and NetworkGrant().has_name(name))


class _Taken:
    """The port ids, MACs and addresses that a further endpoint of a confined host can't have."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._confined = confined_hosts(view)
        self._in_network: dict[str, set[str]] = {}
        # Mirrors and chains send other endpoints' packets to a port id, wherever that is announced.
        self._ports = {
            port
            for type, kind in view_kinds().items()
            if kind.ports
            for record in view.all(type)
            for _, port in kind.ports(record)
        }

    @cached_property
    def names(self) -> set[str]:
        """The DNS names of this host's ports, and of unconfined hosts' endpoints."""
        others = (one.names for one in self._view.all(Endpoint) if one.host not in self._confined)
        return set[str]().union(*others, *map(names_of_port, self._view.all(Port)))

    def take(self, endpoint: Endpoint, grant: NetworkGrant) -> str:
        """Note an endpoint's values, or return the one that is taken."""
        if not self._is_free(endpoint.port, grant):
            return f"port id {endpoint.port!a}"
        if endpoint.network not in self._in_network:
            self._in_network[endpoint.network] = set(self._macs(endpoint.network))
        values = self._in_network[endpoint.network]
        if endpoint.mac in values:
            return f"MAC {endpoint.mac}"
        if twice := values.intersection(endpoint.ips):
            return f"a second endpoint at {min(twice)}"
        self._ports.add(endpoint.port)
        values.update((endpoint.mac, *endpoint.ips))
        return ""

    def _is_free(self, port: str, grant: NetworkGrant) -> bool:
        try:
            checks.name(port, "port id")
        except Invalid:
            return False
        known, backends = self._view.get(Endpoint, port), self._view.members("backends of port", port)
        if port in self._ports or self._view.get(Port, port) or (known and known.host not in self._confined):
            return False
        # A backend outlasts the announcement of its port.
        addresses = (
            ip for backend in backends.values() if isinstance(backend, Backend) for ip in backend.ips
        )
        return all(address in grant.addresses for address in addresses)

    def _macs(self, network: str) -> Iterator[str]:
        for kind in (*_WITH_MACS, "endpoints"):
            for record in self._view.members(kind, network).values():
                if isinstance(record, Port | RouterInterface | Service):
                    yield record.mac
                elif isinstance(record, Endpoint) and record.host not in self._confined:
                    yield from (record.mac, *dict(record.macs).values())


def objection_to(host: LiveHost, confinement: Confinement, trusted: Iterable[LiveHost]) -> str:
    """Return why a confined host's live record is refused; "" if it is not.

    All hosts would open the UDP ports of its tunnels, so these are usual ones, or those of a `trusted` host.
    """
    if host.vtep != confinement.mesh_address:
        return f"it is confined to the address {confinement.mesh_address!r}"
    unusual = {
        (transport, port)
        for transport in Transport
        if (port := host.port(transport)) not in (DEFAULT_PORTS[transport], transport.standard_port)
    }
    for other in trusted if unusual else ():
        unusual -= {(transport, other.port(transport)) for transport in Transport}
    return f"it is confined, and no other host has tunnels at UDP port {min(unusual)[1]}" if unusual else ""


def believed(host: LiveHost, confinement: Confinement) -> LiveHost:
    """Return a confined host's live record without the fields that would change other hosts' traffic."""
    return replace(
        host,
        underlay_mtu_bytes=max(host.underlay_mtu_bytes, confinement.underlay_mtu_bytes or INTERNET_MTU_BYTES),
        other_vtep="",
        direct=None,
        sends_also_to=(),
        addresses=(),
        public_addresses=(confinement.address,) if confinement.address else (),
        site_ports=(),
        border="",
        unlearned_vnis=(),
    )

"""One declaration for each kind of record in a view, and the interface by which a feature extends views."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache
from typing import TYPE_CHECKING, NamedTuple

from plait.model.cluster.grants import Confinement
from plait.model.engines.container_dns import ContainerDns
from plait.model.entities import Endpoint, LiveHost, Network, Port, ReachMode, Subnet
from plait.model.networks.lookups import OnDemandNetwork, Question
from plait.model.numbers import Space
from plait.model.routing.external import FIRST_SHARED_PORT, FloatingAddress, HostSnatAddresses, Publication
from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.security.policy import AddressEntry, AddressGroup, Group, Rule
from plait.model.security.slots import slots_of
from plait.model.services import Backend, BackendHealth, Service
from plait.model.underlay.collectors import Collector
from plait.model.underlay.direct import DirectConnection
from plait.model.view.hooks import FEATURE_VIEW
from plait.model.view.indexes import logging_rules, number_outside, twins
from plait.model.view.records import (
    Arrival,
    Attachment,
    Claim,
    CollectorPorts,
    DirectHere,
    EarlierAddresses,
    EarlierPublications,
    HostServices,
    Key,
    KeyKind,
    LearnedAddresses,
    Neighbour,
    Number,
    Observed,
    PeerPorts,
    PeerStates,
    RemotePrefix,
    RouteClaim,
    RoutedSubnet,
    SparedPorts,
    Subscription,
    Throttle,
    Tunnels,
    TunnelSenders,
    Uplinks,
    ViewRecord,
    WithheldAddress,
)

if TYPE_CHECKING:
    from plait.model.view.lens import Lens
    from plait.model.view.view import View


class ViewKind(NamedTuple):
    """How a view, and the agent's state cache, keep the records of a type."""

    key: KeyKind | None
    """The kind of the key that a change marks as dirty; None if apps read only the resolved endpoint."""
    cached_as: str = ""
    """The name in the state cache, which must never change; "" if the record is not saved."""
    sets: Callable[..., Iterable[Key]] | None = None
    """Yields the sets that a record is in (`indexes.py`)."""
    owns_flows: bool = False
    is_of_endpoint: bool = False
    """The record is a part of a `ResolvedEndpoint`, and has its port's id."""
    is_own: bool = False
    """Only this host has the record, so it can't be read from the store again."""
    ports: Callable[..., Iterable[tuple[str, str]]] | None = None
    """Yields network and id of the ports that a record sends packets to. They are needed in advance."""


class Numbering(NamedTuple):
    """A space of numbers that a host assigns (`numbering.py`)."""

    touching: set[KeyKind]
    """The kinds of keys whose change may change the owners."""
    space: str
    numbers: Space
    owners: Callable[["View"], Iterable[str]]


class ViewExtension:
    """A feature's part of a host's view. All methods are pure, and contribute nothing by default."""

    owning_sets: tuple[KeyKind, ...] = ()
    """The sets that own flows."""
    port_sets: tuple[KeyKind, ...] = ()
    """The sets, by port id, whose ports may change the result of `networks`."""
    forwarding_sets: tuple[KeyKind, ...] = ()
    """The sets, by port id, of the ports that forward the frames of others."""
    numberings: tuple[Numbering, ...] = ()

    def __init__(self, kinds: Mapping[type[ViewRecord], ViewKind]) -> None:
        self.kinds = kinds

    def networks(self, view: "View") -> Iterable[str]:
        """Return the further networks whose endpoints this host sends packets to."""
        return ()

    def collectors(self, view: "View") -> Iterable[Collector]:
        """Return the collectors that this host needs tunnels to."""
        return ()

    def meters(self, view: "View") -> Iterable[str]:
        """Return the owners of its meters. Their records have to be in a set of the kind "limited"."""
        return ()

    def on_link(self, lens: "Lens", port: Port) -> Iterable[str]:
        """Return the addresses at which the host answers a local port; DHCP gives it routes to them."""
        return ()


def _by(kind: KeyKind, field: str) -> Callable[[ViewRecord], Iterable[Key]]:
    """Declare that a record is in one set, whose id is the value of a field."""
    return lambda record: (Key(kind, str(getattr(record, field))),)


def _of_port(port: Port) -> Iterator[Key]:
    yield Key("ports of network", port.network)
    if port.name != port.id:
        yield Key("ports by name", port.name)
    for group in port.groups:
        yield Key("ports of group", group)
    if port.groups and port.application:
        yield Key("ports of applications", ",".join(port.groups))
    if port.qos is not None:
        yield Key("limited", "port")
    if port.stack is not None:
        yield Key("ports of namespace", port.stack)
    if port.parent is not None:
        yield Key("subports", port.parent)
    yield from (Key("annexes", f"{kind}/{port.id}") for kind in port.annexes)


def _of_attachment(attachment: Attachment) -> Iterator[Key]:
    yield Key("ofport", str(attachment.ofport))
    if attachment.machine is not None:
        yield Key("ports of machine", attachment.machine)


def _of_network(network: Network) -> Iterator[Key]:
    if network.physical is not None:
        yield Key("external networks", "")
    if network.qos is not None:
        yield Key("limited", "network")
    if network.reach is not ReachMode.ALL:
        yield Key("reach", network.reach)
    if network.vrf is not None:
        yield Key("vrf", network.vrf)


def _of_interface(interface: RouterInterface) -> Iterator[Key]:
    yield Key("interfaces", interface.router)
    yield Key("interfaces of network", interface.network)


def _of_rule(rule: Rule) -> Iterator[Key]:
    yield Key("rules", rule.group)
    if rule.log:
        yield Key("logging", rule.group)
        yield logging_rules(rule.group, rule)
    if rule.address_set is not None:
        yield Key("uses", f"{rule.address_set}@{rule.rank}")
    if rule.domain is not None:
        yield Key("domain rules", rule.group)
    for slot in slots_of(rule):
        yield twins(rule.group, slot.id, rule)
    if rule.address_group is not None:
        yield Key("rules by address group", rule.address_group)


def _of_entry(entry: AddressEntry) -> Iterator[Key]:
    yield Key("entries", entry.group)
    yield Key("prefix", entry.prefix)


def _of_router(router: Router) -> Iterator[Key]:
    if router.gateway is not None:
        yield Key("gateways to", router.gateway.network)
        if router.qos is not None:
            yield Key("limited", "router")
    if router.speaks_bgp:
        yield Key("shared routers", "")


def _of_floating(floating: FloatingAddress) -> Iterator[Key]:
    if floating.port_network is not None:
        yield Key("floating of network", floating.port_network)
        yield Key("floating at", f"{floating.port_network}/{floating.inside}")
    elif floating.router is not None:
        yield Key("floating of network", floating.network)
        if floating.qos is not None:
            yield Key("limited floating of router", floating.router)
    if floating.qos is not None and (floating.port_network or floating.router):
        yield Key("limited", "floating")


def _of_publication(publication: Publication) -> Iterator[Key]:
    yield Key("publications", publication.network)
    yield number_outside(publication.network, publication.protocol, publication.number)
    if publication.number >= FIRST_SHARED_PORT:
        yield Key("published high", f"{publication.network}/{publication.holder or '*'}")
    target = publication.port_network or publication.service
    kind = "service" if publication.port_network is None else "network"
    yield Key("lead in", f"{publication.network}/{publication.holder or '*'}/{kind}/{target}")
    for address in publication.inside if publication.is_shared else ():
        yield Key("published shared", f"{publication.port_network}/{address}")


def _of_service(service: Service) -> Iterator[Key]:
    yield Key("services", service.network)
    for version in {6 if ":" in address else 4 for address in service.ips}:
        yield Key("services of version", f"{service.network}/{version}")


def _of_backend(backend: Backend) -> Iterator[Key]:
    yield Key("backends", backend.service)
    yield Key("backends of port", backend.at)
    yield from (Key("backends at address", each) for each in backend.ips if backend.port is None)


def _of_group(group: Group) -> Iterator[Key]:
    if group.log is not None:
        yield Key("logging", group.id)


_CORE: Mapping[type[ViewRecord], ViewKind] = {
    # Owners of flows, in the order of `View.owners`.
    LiveHost: ViewKind("host", "host", owns_flows=True),
    Network: ViewKind("network", "network", _of_network, owns_flows=True),
    Router: ViewKind("router", "router", _of_router, owns_flows=True),
    RouterInterface: ViewKind("interface", "interface", _of_interface, owns_flows=True),
    Rule: ViewKind("rule", "rule", _of_rule, owns_flows=True),
    Service: ViewKind("service", "service", _of_service, owns_flows=True),
    HostSnatAddresses: ViewKind("exit", "exit", owns_flows=True),
    Neighbour: ViewKind("neighbour", "neighbour", owns_flows=True, is_own=True),
    WithheldAddress: ViewKind("withheld", "withheld", owns_flows=True, is_own=True),
    RemotePrefix: ViewKind("remote prefix", "remote-prefix", owns_flows=True),
    Publication: ViewKind("publication", "publication", _of_publication, owns_flows=True),
    FloatingAddress: ViewKind("floating", "floating", _of_floating, owns_flows=True),
    Question: ViewKind("question", "question", owns_flows=True),
    DirectConnection: ViewKind("direct connection", "direct-connection", owns_flows=True, is_own=True),
    Confinement: ViewKind(
        "confinement", "confinement", lambda _: (Key("confinements", ""),), owns_flows=True
    ),
    # Parts of endpoints.
    Port: ViewKind("port", "port", _of_port, is_of_endpoint=True),
    Attachment: ViewKind("attachment", sets=_of_attachment, is_of_endpoint=True),
    Endpoint: ViewKind(None, "endpoint", _by("endpoints", "network"), is_of_endpoint=True),
    Subscription: ViewKind(None, "subscription", is_of_endpoint=True, is_own=True),
    Claim: ViewKind(None, "claim", is_of_endpoint=True, is_own=True),
    LearnedAddresses: ViewKind(None, "learned", is_of_endpoint=True, is_own=True),
    # Other records from the store.
    Subnet: ViewKind("subnet", "subnet", _by("subnets", "network")),
    Peering: ViewKind("peering", "peering", _by("peerings", "router")),
    Group: ViewKind("group", "group", _of_group),
    AddressGroup: ViewKind("address group"),
    AddressEntry: ViewKind("address entry", "address", _of_entry),
    Backend: ViewKind("backend", "backend", _of_backend),
    BackendHealth: ViewKind("backend health", "backend-health", _by("healths", "service")),
    # The agent's own state.
    Number: ViewKind("number", "number", _by("numbers", "space"), is_own=True),
    DirectHere: ViewKind("direct here", "direct", is_own=True),
    EarlierAddresses: ViewKind("earlier addresses", "earlier-addresses", is_own=True),
    EarlierPublications: ViewKind("earlier publications", "earlier-publications", is_own=True),
    RoutedSubnet: ViewKind("routed subnet", "routed-subnet", is_own=True),
    RouteClaim: ViewKind(None, "route-claim", is_own=True),
    SparedPorts: ViewKind("spared ports", "spared-ports", is_own=True),
    TunnelSenders: ViewKind("tunnel senders", "tunnel-senders", is_own=True),
    Throttle: ViewKind("restraint", "restraint", is_own=True),
    ContainerDns: ViewKind("container", "container-dns", _by("containers of namespace", "namespace")),
    OnDemandNetwork: ViewKind("asking", "asking", lambda _: (Key("asked networks", ""),)),
    Arrival: ViewKind("arrival", sets=lambda _: (Key("arrivals", ""),)),
    Observed: ViewKind("observed"),
    # The state of the switch, which is always read again.
    Tunnels: ViewKind("tunnels"),
    CollectorPorts: ViewKind("collector ports"),
    Uplinks: ViewKind("uplinks"),
    PeerPorts: ViewKind("peer ports"),
    PeerStates: ViewKind("peer states"),
    HostServices: ViewKind("host services"),
}


@cache
def view_kinds() -> Mapping[type[ViewRecord], ViewKind]:
    """Return the core's kinds, and the features'."""
    return {**_CORE, **{type: kind for each in FEATURE_VIEW for type, kind in each.kinds.items()}}

"""A view as apps see it: every read is recorded, so that the app runs again when the value changes."""

from collections.abc import Callable
from typing import NamedTuple, TypeVar, cast

from plait.model.cluster.grants import Confinement
from plait.model.entities import LiveHost, Network, Port, Subnet, Transport
from plait.model.networks.lookups import LookupKind, OnDemandNetwork, Question
from plait.model.networks.segments import DirectLink
from plait.model.recent import memo
from plait.model.routing.external import (
    AT_FLOATING,
    FloatingAddress,
    HostSnatAddresses,
    Publication,
    snat_ports,
)
from plait.model.routing.routers import Router, RouterInterface
from plait.model.routing.topology import Route
from plait.model.security.policy import AddressEntry, Group, Rule
from plait.model.services import Backend, BackendHealth, Service
from plait.model.underlay.collectors import Collector
from plait.model.underlay.direct import DirectConnection
from plait.model.view.indexes import Members, holders, logging_rules, twins
from plait.model.view.kinds import view_kinds
from plait.model.view.records import (
    LAST_OFPORT,
    Attachment,
    CollectorPorts,
    DirectHere,
    EarlierAddresses,
    HostServices,
    Key,
    KeyKind,
    Neighbour,
    Number,
    Observed,
    PeerPorts,
    PeerStates,
    RemotePrefix,
    ResolvedEndpoint,
    Throttle,
    Tunnels,
    Uplinks,
    ViewRecord,
    WithheldAddress,
)
from plait.model.view.view import (
    CONJUNCTION,
    DIRECT,
    LOG,
    METER,
    MULTICAST,
    POLICY,
    SERVICE,
    SHARED_ZONE,
    View,
)

T = TypeVar("T")
R = TypeVar("R", bound=ViewRecord)

_ASKS = Key("asks", "")
_common_key = memo(8192)(Key)
"""Return a key that thousands of endpoints read; a lookup takes a quarter of the time of creating it."""


class Policy(NamedTuple):
    """A combination of security groups that ports of this host are in, and its number."""

    number: int
    groups: tuple[str, ...]


class Lens:
    """The interface through which apps read a view; it records the keys that they read in `reads`."""

    __slots__ = ("_last_endpoint", "_view", "reads")

    def __init__(self, view: View) -> None:
        self._view = view
        self._last_endpoint: str | None = None
        self.reads: set[Key] = set()

    # -- any record, set or number, for features

    def get(self, record: type[R], id: str) -> R | None:
        """A record whose kind has a key."""
        kind = view_kinds()[record].key
        assert kind is not None
        self.reads.add(Key(kind, id))
        return self._view.get(record, id)

    def members(self, kind: KeyKind, id: str) -> Members:
        """The members of a set, by id."""
        self.reads.add(Key(kind, id))
        return self._view.members(kind, id)

    def sorted_members(self, record: type[R], key: Key) -> tuple[R, ...]:
        """The members of a set, sorted by id."""
        self.reads.add(key)
        return tuple(each for _, each in sorted(self._view.members(*key).items()) if isinstance(each, record))

    def number(self, space: str, owner: str) -> int | None:
        """The number of an owner (see `Number`); None until it has one."""
        self.reads.add(_common_key("number", id := f"{space}/{owner}"))
        number = self._view.get(Number, id)
        return number.number if number else None

    # -- endpoints and networks

    def network(self, id: str) -> Network | None:
        """A network that this host takes part in, or can reach by routers."""
        self.reads.add(_common_key("network", id))
        return self._view.get(Network, id)

    def host(self, name: str) -> LiveHost | None:
        """A live host; None if it is not alive."""
        self.reads.add(_common_key("host", name))
        return self._view.get(LiveHost, name)

    def is_unattended(self, host: str | None) -> bool:
        """Whether another host's agent is down while its switch forwards: it learns no new endpoints."""
        living = None if host is None else self.host(host)
        return living is not None and living.is_unattended

    def attended(self, choices: list[T], port: Callable[[T], str | None]) -> list[T]:
        """Return the choices whose port's host has a running agent; all of them if none would be left."""
        endpoints = ((each, None if (id := port(each)) is None else self.endpoint(id)) for each in choices)
        return [each for each, at in endpoints if at is None or not self.is_unattended(at.host)] or choices

    def here(self) -> LiveHost | None:
        """This host, as other hosts see it."""
        return self.host(self._view.host)

    def endpoint(self, id: str) -> ResolvedEndpoint | None:
        """See `View.endpoint`."""
        if id != self._last_endpoint:  # All apps of an endpoint ask for it.
            self._last_endpoint = id
            self.reads.add(Key("station", id))
        return self._view.endpoint(id)

    def holder(self, network: str, address: str) -> ResolvedEndpoint | None:
        """The endpoint of this host that has an address in a network, its own or one that it shares."""
        self.reads.add(holders(network, address))
        return self._view.holder(network, address)

    def floating_holder(self, floating: FloatingAddress) -> ResolvedEndpoint | None:
        """The local endpoint that a floating IP serves: its port, or a declared virtual IP's holder."""
        network, address = floating.port_network or "", floating.inside or ""
        for id in sorted(self.members(*holders(network, address))):
            if (port := self.port(id)) is not None and self._may_serve(port, address):
                return self.endpoint(id)
        return None

    def _may_serve(self, port: Port, address: str) -> bool:
        """Whether a port gets an address's packets from outside. Learning the address is not enough."""
        return address in (*port.ips, *port.shared_ips) or self.is_earlier(port.network, address)

    def is_earlier(self, network: str, address: str) -> bool:
        """Whether an address is one of `EarlierAddresses`."""
        earlier = self.get(EarlierAddresses, "")
        return earlier is not None and (network, address) in earlier.places

    def endpoint_at(self, network: str, address: str) -> ResolvedEndpoint | None:
        """As `holder`, or else the endpoint of another host."""
        if (own := self.holder(network, address)) is not None or self.network(network) is None:
            return own
        self.reads.add(Key("endpoints at", f"{network}/{address}"))
        id = self._view.endpoint_at(network, address)
        return None if id is None else self.endpoint(id)

    def port(self, id: str) -> Port | None:
        """A port that is bound to this host, plugged in or not."""
        self.reads.add(Key("port", id))
        return self._view.get(Port, id)

    def ofport(self, port: str) -> int | None:
        """Return a port's OpenFlow port number, even if nothing else is known of it; None if not local."""
        self.reads.add(Key("attachment", port))
        attachment = self._view.get(Attachment, port)
        return attachment.ofport if attachment is not None and attachment.ofport <= LAST_OFPORT else None

    def port_at(self, ofport: int) -> str | None:
        """See `View.port_at`."""
        self.reads.add(Key("ofport", str(ofport)))
        return self._view.port_at(ofport)

    def ports_beside(self, id: str) -> tuple[Port, ...]:
        """Return the other ports of the container or machine that has a port of this host, sorted by id.

        Each port of a cloud's guest stands alone, as it does with Neutron's own drivers. A machine's
        disabled port does not count, or the machine would keep that network's names and outside names.
        """
        port = self.port(id)
        if port is None or port.tenant is not None:
            return ()
        if port.stack is not None:
            ports = self.sorted_members(Port, Key("ports of namespace", port.stack))
        else:
            ports = self._ports_of_machine(id)
        return tuple(other for other in ports if other.id != id and other.tenant is None)

    def _ports_of_machine(self, id: str) -> tuple[Port, ...]:
        self.reads.add(Key("attachment", id))
        attachment = self._view.get(Attachment, id)
        if attachment is None or attachment.machine is None:
            return ()
        ids = sorted(self.members("ports of machine", attachment.machine))
        return tuple(port for id in ids if self.endpoint(id) is not None and (port := self.port(id)))

    def networks_beside(self, id: str) -> tuple[str, ...]:
        """Return the other networks of that container or machine, sorted."""
        port, networks = self.port(id), {each.network for each in self.ports_beside(id)}
        return () if port is None else tuple(sorted(networks - {port.network}))

    def subnets(self, network: str) -> tuple[Subnet, ...]:
        """The subnets of a network, sorted by id."""
        return self.sorted_members(Subnet, Key("subnets", network))

    def tunnel(self, transport: Transport) -> int | None:
        """The switch's tunnel port for this transport, at this host's own UDP port."""
        return dict(self._tunnels().ofports).get(transport)

    def tunnel_to(self, host: LiveHost, transport: Transport) -> int | None:
        """The switch's tunnel port to that host; None if another program here has its UDP port.

        A host that has just changed its UDP port still listens at the former one: until this switch has a
        port for the new one, the local one is the right choice.
        """
        tunnels = self._tunnels()
        others = {(each, port): ofport for each, port, ofport in tunnels.others}
        ofport = others.get((transport, host.port(transport)))
        return self.tunnel(transport) if ofport is None else ofport or None

    def tunnels_in(self, transport: Transport) -> tuple[int, ...]:
        """The switch's ports on which tunnels of this transport arrive."""
        return self._tunnels().all_of(transport)

    def mtu_bytes(self, network: Network) -> int | None:
        """See `View.mtu_bytes`."""
        self.reads.add(Key("room", network.transport))
        if network.is_direct:
            self.reads.add(Key("room", DIRECT))
        return self._view.mtu_bytes(network)

    def tunnel_mtu_bytes(self, network: Network) -> int | None:
        """See `View.tunnel_mtu_bytes`."""
        self.reads.add(Key("room", network.transport))
        return self._view.tunnel_mtu_bytes(network)

    def subscribers(self, network: str) -> tuple[tuple[str, tuple[str, ...]], ...]:
        """(multicast address, ids of its endpoints), both sorted."""
        self.reads.add(Key("subscribers", network))
        return tuple(
            (address, tuple(sorted(members)))
            for address, members in sorted(self._view.subscribers(network).items())
        )

    def group_number(self, network: str, address: str) -> int | None:
        """The OpenFlow group id of a multicast group; None until it has one."""
        return self.number(MULTICAST, f"{network}/{address}")

    def takes_part(self, network: str) -> bool:
        """Whether a port of the network is plugged in here, so that its packets can begin here."""
        self.reads.add(Key("part of network", network))
        return bool(self._view.members("plugged in", network))

    def ofports_on(self, network: str) -> tuple[int, ...]:
        """The switch's ports of this host's endpoints on a network, sorted."""
        members = self.members("plugged in", network).values()
        ofports = (each.ofport for each in members if isinstance(each, ResolvedEndpoint))
        return tuple(sorted(ofport for ofport in ofports if ofport is not None))

    # -- networks with on-demand lookup

    def asks_at_all(self) -> bool:
        """Whether this host uses on-demand lookup for any network."""
        self.reads.add(_ASKS)
        return bool(self._view.count(OnDemandNetwork))

    def asks(self, network: str) -> bool:
        """Whether the view has only those endpoints of a network that this host has looked up."""
        if not self.asks_at_all():
            return False
        return self.get(OnDemandNetwork, network) is not None

    def question(self, id: str) -> Question | None:
        """An open lookup; see `Question`."""
        return self.get(Question, id)

    def restraint(self, port: str) -> Throttle | None:
        """How a port that exceeds its per-port limits is throttled."""
        self.reads.add(Key("restraint", port))
        return self._view.get(Throttle, port)

    def has_to_ask(self, service: Service, backend: Backend) -> bool:
        """Whether the view may lack a live backend, because this host has not looked up the service."""
        if backend.network is None or not self.asks(backend.network) or self.port(backend.key) is not None:
            return False
        return self.question(Question(service.network, LookupKind.SERVICE, service.id).id) is None

    # -- routing

    def router(self, id: str) -> Router | None:
        """A router that this host routes for; one that is disabled is None."""
        self.reads.add(Key("router", id))
        router = self._view.get(Router, id)
        return router if router is not None and router.enabled else None

    def interface(self, id: str) -> RouterInterface | None:
        """An interface of such a router."""
        return self.get(RouterInterface, id)

    def routes(self, router: str) -> tuple[Route, ...]:
        """See `Topology.routes`."""
        return self._of_router(router)[0]

    def answers_for(self, router: str) -> tuple[RouterInterface, ...]:
        """See `Topology.answers_for`."""
        return self._of_router(router)[1]

    def served_by(self, router: str) -> tuple[RouterInterface, ...]:
        """See `Topology.served_by`."""
        self.reads.add(key := Key("served", router))
        return cast("tuple[RouterInterface, ...]", self._view.derived(key) or ())

    def routed_out(self, network: str) -> tuple[tuple[RouterInterface, str], ...]:
        """See `Topology.routed_out`."""
        self.reads.add(key := _common_key("routed out", network))
        return cast("tuple[tuple[RouterInterface, str], ...]", self._view.derived(key) or ())

    def interfaces_on(self, network: str) -> tuple[RouterInterface, ...]:
        """The interfaces of all routers on a network, sorted; without those of disabled ones."""
        self.reads.add(_common_key("interfaces of network", network))
        return self._view.topology.interfaces_on(network)

    def multicast_interfaces(self, network: str) -> tuple[RouterInterface, ...]:
        """The interfaces on a network of the routers that route multicast; none on a physical network."""
        found = self.network(network)
        interfaces = self.interfaces_on(network) if found is not None and found.physical is None else ()
        return tuple(each for each in interfaces if (router := self.router(each.router)) and router.multicast)

    def has_next_hop(self, network: str, address: str) -> bool:
        """See `View.has_next_hop`."""
        self.reads.add(Key("next hop", f"{network}/{address}"))
        return self._view.has_next_hop(network, address)

    def domain(self, network: str) -> int | None:
        """The number within which an address means one endpoint: a VNI; None while it is not known."""
        self.reads.add(Key("domain", network))
        return self._vni(cast("str | None", self._view.derived(Key("domain", network))) or network)

    def scopes(self, network: str) -> tuple[int, ...]:
        """The domains of this host's filtered ports that can exchange packets with `network`."""
        self.reads.add(key := _common_key("scopes", network))
        labels = cast("tuple[str, ...] | None", self._view.derived(key)) or ()
        return tuple([vni for label in labels if (vni := self._vni(label)) is not None])

    def vrf(self, name: str) -> tuple[Network, ...]:
        """The networks of a VRF, sorted by id."""
        return self.sorted_members(Network, Key("vrf", name))

    # -- policy

    def is_filtered(self, network: str) -> bool:
        """Whether a network has a filtered port on this host."""
        self.reads.add(Key("is filtered", network))
        return bool(self._view.members("filtered", network))

    def group(self, id: str) -> Group | None:
        """A security group that some port of this host is in."""
        self.reads.add(Key("group", id))
        return self._view.get(Group, id)

    def rule(self, id: str) -> Rule | None:
        """A rule of such a security group."""
        return self.get(Rule, id)

    def policy_number(self, policy: str) -> int | None:
        """The number of a policy (`ResolvedEndpoint.policy`); None until it has one."""
        return self.number(POLICY, policy)

    def is_policy(self, policy: str) -> bool:
        """Whether some port of this host has the policy."""
        return bool(self.members("policy", policy))

    def policies_of(self, group: str) -> tuple[Policy, ...]:
        """The local policies that include a security group, sorted; those without a number are left out."""
        self.reads.add(Key("policies", group))
        policies = (
            Policy(number, tuple(policy.split(",")))
            for policy in self._view.policies_with(group)
            if (number := self.policy_number(policy)) is not None
        )
        return tuple(sorted(policies))

    def slot(self, id: str) -> tuple[Rule, ...]:
        """The rules of a policy that match a piece of traffic (see `policy_slots`), sorted."""
        return self.sorted_members(Rule, Key("slot", id))

    def twins(self, policy: Policy, slot: str, rule: Rule) -> list[Rule]:
        """Return the rules of a policy that have a slot, and the remote side of `rule`."""
        keys = (twins(group, slot, rule) for group in policy.groups)
        return [twin for key in keys for twin in self.sorted_members(Rule, key)]

    def uses(self, remote: str) -> tuple[tuple[int, int], ...]:
        """(rank, conjunction id) for each rank whose rules refer to a security or address group, sorted."""
        self.reads.add(_common_key("ranks", remote))
        numbers = [(rank, self.conjunction(remote, rank)) for rank in sorted(self._view.ranks(remote))]
        return tuple([(rank, number) for rank, number in numbers if number is not None])

    def has_logging_rules(self, group: str, rule: Rule) -> bool:
        """Whether a security group has a rule that logs, with the direction and rank of `rule`."""
        key = logging_rules(group, rule)
        return bool(self.members(key.kind, key.id))

    def conjunction(self, remote: str, rank: int) -> int | None:
        """The conjunction id of a set at a rank; None until it has one."""
        return self.number(CONJUNCTION, f"{remote}@{rank}")

    def address_groups_with(self, prefix: str) -> tuple[str, ...]:
        """The ids of the address groups that have this prefix, sorted."""
        entries = self.members("prefix", prefix).values()
        return tuple(sorted(entry.group for entry in entries if isinstance(entry, AddressEntry)))

    # -- services

    def service(self, id: str) -> Service | None:
        """A service that local endpoints can reach, or that is published at this host."""
        return self.get(Service, id)

    def served_versions(self, network: str) -> set[int]:
        """The IP versions (4, 6) of the addresses that services have on the network."""
        self.reads.add(_common_key("serves", network))
        served = self._view.sets("services of version")
        return {version for version in (4, 6) if f"{network}/{version}" in served} if served else set()

    def backends(self, service: str) -> tuple[Backend, ...]:
        """The backends of a service, sorted by key."""
        return self.sorted_members(Backend, Key("backends", service))

    def backends_at(self, key: str) -> tuple[Backend, ...]:
        """The backends of all services that are this port, or these addresses (`Backend.at`); sorted."""
        return self.sorted_members(Backend, Key("backends of port", key))

    def backends_with(self, address: str) -> tuple[Backend, ...]:
        """The backends by address of all services that have this address, sorted."""
        return self.sorted_members(Backend, Key("backends at address", address))

    def backend_health(self, service: str, port: str) -> BackendHealth | None:
        """The health of a backend, if its host has reported it."""
        return self.get(BackendHealth, f"{service}/{port}")

    def service_number(self, service: str, protocol: str, number: int) -> int | None:
        """The number of a service's port on this host; None until it has one."""
        return self.number(SERVICE, f"{service}/{protocol}/{number}")

    def joined(self, network: str) -> tuple[str, ...]:
        """The network itself, and those that its packets reach by routers; sorted."""
        self.reads.add(Key("joined", network))
        found = cast("frozenset[str] | None", self._view.derived(Key("joined", network)))
        return tuple(sorted(found or (network,)))

    def host_services(self) -> HostServices | None:
        """The switch's port to the host's own services."""
        self.reads.add(Key("host services", ""))
        return self._view.get(HostServices, "")

    # -- external networks

    def external_networks(self) -> tuple[Network, ...]:
        """The physical networks that this host knows, sorted by id."""
        return self.sorted_members(Network, Key("external networks", ""))

    def uplink(self, network: Network) -> int | None:
        """The switch's uplink port to a physical network; None if this host has no uplink to it."""
        uplinks = self.get(Uplinks, "")
        return None if uplinks is None else uplinks.to(network)

    def gateways_to(self, network: str) -> tuple[Router, ...]:
        """The routers whose gateway is on that external network, sorted by id."""
        return self.sorted_members(Router, Key("gateways to", network))

    def exit(self, network: str) -> HostSnatAddresses | None:
        """This host's SNAT addresses on an external network."""
        return self.get(HostSnatAddresses, f"{network}/{self._view.host}")

    def floating(self, id: str) -> FloatingAddress | None:
        """A floating IP of a port whose network this host knows."""
        return self.get(FloatingAddress, id)

    def publication(self, id: str) -> Publication | None:
        """A published port of an external network that this host has an uplink to."""
        return self.get(Publication, id)

    def receiver(self, publication: Publication, address: str) -> str | None:
        """See `View.receiver`. Only the receiver's own host knows its address pairs, and checks them."""
        id = self._view.receiver(publication, address)
        if not publication.is_shared:
            return id
        self.reads.add(Key("next hop", f"{publication.port_network}/{address}"))
        port = None if id is None else self.port(id)
        return id if port is None or self._may_serve(port, address) else None

    def publishes(self, network: str) -> bool:
        """Whether any port is published on the external network."""
        self.reads.add(Key("publishes", network))
        return bool(self._view.members("publications", network))

    def snat_ports(self, network: str, floating: str | None = None) -> tuple[int, int]:
        """The first and last source port for SNAT to this host's external address, or to a floating IP."""
        published: set[int] = set()
        for holder in ("*", self._view.host) if floating is None else (f"{AT_FLOATING}{floating}",):
            members = self.members("published high", f"{network}/{holder}").values()
            published.update(each.number for each in members if isinstance(each, Publication))
        return snat_ports(published)

    def remote_prefix(self, id: str) -> RemotePrefix | None:
        """A prefix that a router learned by BGP."""
        return self.get(RemotePrefix, id)

    def neighbour(self, id: str) -> Neighbour | None:
        """An external address whose MAC is known: "network/address"."""
        return self.get(Neighbour, id)

    def withheld(self, id: str) -> WithheldAddress | None:
        """An external address that this host must not answer for: "network/address"."""
        return self.get(WithheldAddress, id)

    def here_is(self) -> str:
        """This host's name."""
        return self._view.host

    def is_confined(self) -> bool:
        """Whether other hosts take only packets from this host's own addresses."""
        return self.get(Confinement, self._view.host) is not None

    def peer_port(self, host: str) -> int | None:
        """Return the switch's port that monitors another host; None if there is none."""
        return next((watched for name, watched, _ in self.peer_ports() if name == host), None)

    def peer_ports(self) -> tuple[tuple[str, int, int], ...]:
        """All ports that monitor other hosts; see `PeerPorts`."""
        return (self.get(PeerPorts, "") or PeerPorts()).ofports

    def peer_states(self) -> PeerStates:
        """State of the ports that watch other hosts."""
        return self.get(PeerStates, "") or PeerStates()

    def shared_zone(self, owner: str) -> int | None:
        """The zone of an owner (see `Number`); None until it has one."""
        return self.number(SHARED_ZONE, owner)

    def observed(self) -> list[Observed]:
        """The observations, by number. No read is recorded: see `apps.observing.affected_owners`."""
        return sorted(self._view.all(Observed), key=lambda each: each.observation.number)

    def meter_number(self, owner: str) -> int | None:
        """The meter of an owner (`metering.py`); None until it has one."""
        return self.number(METER, owner)

    def log_number(self, project: str) -> int | None:
        """The number of a project that logs; None until it has one."""
        return self.number(LOG, project)

    def log_numbers(self) -> list[int]:
        """The numbers of all projects that log, sorted."""
        self.reads.add(Key("numbers", LOG))
        return sorted(each.number for each in self._view.numbers(LOG))

    # -- the transport `direct`

    def direct_here(self) -> DirectHere | None:
        """This host's link, as its options have it."""
        return self.get(DirectHere, "")

    def direct_link(self, host: str) -> DirectLink | None:
        """The link of a host that takes part; see `direct.py`."""
        self.reads.add(Key("direct link", host))
        return self._view.direct_links.get(host)

    def direct_connection(self, id: str) -> DirectConnection | None:
        """A connection with a number."""
        return self.get(DirectConnection, id)

    def uplink_to(self, physical: str) -> int | None:
        """The switch's port to the untagged frames of a physical network."""
        return dict((self.get(Uplinks, "") or Uplinks()).ofports).get(physical)

    def collector_ports(self) -> dict[Collector, int]:
        """The switch's tunnel ports to collectors."""
        return dict((self.get(CollectorPorts, "") or CollectorPorts()).ofports)

    # -- building blocks of the methods above

    def _tunnels(self) -> Tunnels:
        self.reads.add(Key("tunnels", ""))
        return self._view.get(Tunnels, "") or Tunnels()

    def _vni(self, network: str) -> int | None:
        found = self.network(network)
        return found.vni if found else None

    def _of_router(self, router: str) -> tuple[tuple[Route, ...], tuple[RouterInterface, ...]]:
        self.reads.add(Key("routes", router))
        found = self._view.derived(Key("routes", router))
        return cast("tuple[tuple[Route, ...], tuple[RouterInterface, ...]]", found) if found else ((), ())

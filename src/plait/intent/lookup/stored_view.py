"""The views of some hosts' agents, made from the store alone: for traces and for commands on other machines.

A port counts as plugged in once its host has announced it, since the host does so when the flows are in
place. Port and tunnel numbers are local to the switch and not in the store, so made-up numbers replace them.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import count
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from plait.flows.alias import SERVICES_MAC, SERVICES_OFPORT
from plait.model.cluster.grants import Confinement
from plait.model.entities import Endpoint, Entity, LiveHost, Network, Port, Subnet, Titled, Transport
from plait.model.routing.external import FloatingAddress, HostSnatAddresses, Publication
from plait.model.routing.routers import Peering, Router, RouterInterface
from plait.model.routing.topology import span
from plait.model.security.openings import OwnAddresses
from plait.model.security.policy import PERSONAL, AddressEntry, AddressGroup, Group, Rule
from plait.model.services import Backend, BackendHealth, Service
from plait.model.view.autoconfiguration import replaced
from plait.model.view.indexes import slot_and_policy
from plait.model.view.kinds import view_kinds
from plait.model.view.needs import Needs, collectors
from plait.model.view.numbering import renumber
from plait.model.view.records import (
    Attachment,
    Change,
    Claim,
    CollectorPorts,
    DirectHere,
    HostServices,
    Key,
    LearnedAddresses,
    Neighbour,
    Number,
    PeerPorts,
    PeerStates,
    RemotePrefix,
    RoutedSubnet,
    Subscription,
    Tunnels,
    Uplinks,
)
from plait.model.view.routed_subnets import candidates, is_routed_by
from plait.model.view.router_peers import gateway_hosts, peers
from plait.model.view.screening import believed, confined_hosts, objection_to, screen
from plait.model.view.view import DIRECT, View
from plait.reach.records import Records
from plait.store import keys
from plait.store.view_loader import RecordDecoder, ViewLoader, subject_at

E = TypeVar("E", bound=Entity)

FIRST_TUNNEL: Final = 0xFE01
"""The number of the first tunnel port; own ports count from 1."""

FIRST_UPLINK: Final = 64001
"""The number of the first port to the outside."""

FIRST_COLLECTOR: Final = 49001
"""The number of the first port to a collector."""

FIRST_PEER: Final = 60001
"""The number of the first port that monitors another host by BFD; each host has two."""

GATEWAY_MAC: Final = "02:00:00:00:00:fe"
"""A placeholder for the MAC of the gateway of direct ranges, which hosts resolve themselves."""

TUNNEL_OFPORTS: Mapping[Transport, int] = {each: FIRST_TUNNEL + i for i, each in enumerate(Transport)}


class Stored:
    """The records that a command has read: all living hosts, and a part of everything else.

    `of(type)` has the objects of a type by id; the attributes are short for that.
    """

    def __init__(self) -> None:
        self._folders: defaultdict[str, dict[str, bytes]] = defaultdict(dict)
        self._objects: defaultdict[type, dict[str, Any]] = defaultdict(dict)
        self.hosts = self.of(LiveHost)
        self.confinements = self.of(Confinement)
        self.networks = self.of(Network)
        self.subnets = self.of(Subnet)
        self.ports = self.of(Port)
        self.routers = self.of(Router)
        self.groups = self.of(Group)
        self.rules = self.of(Rule)
        self.address_groups = self.of(AddressGroup)
        self.services = self.of(Service)
        self.floating = self.of(FloatingAddress)
        self.publications = self.of(Publication)
        self.claims = self.of(Endpoint).values()
        self.interfaces = self.of(RouterInterface).values()
        self.peerings = self.of(Peering).values()
        self.entries = self.of(AddressEntry).values()
        self.backends = self.of(Backend).values()
        self.healths = self.of(BackendHealth).values()
        self.exits = self.of(HostSnatAddresses).values()
        self.neighbours: tuple[Neighbour, ...] = ()
        """SNAT addresses with placeholders for their MACs, which hosts resolve themselves."""
        self.learned: tuple[RemotePrefix, ...] = ()
        """Prefixes that routers learned by BGP."""
        self.peers: Mapping[str, PeerStates] = {}
        """The hosts that each host found alive by BFD. Hosts that were not asked are missing."""

    def of(self, kind: type[E]) -> dict[str, E]:
        return self._objects[kind]

    def add(self, records: Mapping[str, bytes]) -> None:
        """Add records of the store, and decode the readable ones that a view has use for."""
        decoder = RecordDecoder()
        for key, value in records.items():
            self._folders[_folder(key)][key] = value
            if (subject := subject_at(key)) is not None and (change := decoder.change(*subject, value)):
                self._objects[subject[0]][change.id] = change.value

    def announce(self, endpoints: Iterable[Endpoint]) -> None:
        """Add locations of ports to the `claims`."""
        self.of(Endpoint).update((keys.reach(each.network, each.port, each.host), each) for each in endpoints)

    def assume(self, port: Port, address: str) -> None:
        """Treat an address as one that a port's endpoint has chosen."""
        for each in [each for each in self.claims if each.port == port.id and address not in each.ips]:
            self.announce([replace(each, ips=(*each.ips, address), learned=(*each.learned, address))])

    def subnets_of(self, network: str) -> list[Subnet]:
        return [subnet for subnet in self.subnets.values() if subnet.network == network]

    def subnet_with(self, network: str, address: str) -> Subnet | None:
        """Return the subnet of a network that contains an address."""
        subnets = self.subnets_of(network)
        return next((subnet for subnet in subnets if span(subnet.prefix).covers(span(address))), None)

    def below(self, prefix: str) -> dict[str, bytes]:
        """Return the records below a prefix of one object, by their keys without it."""
        records = self._folders[_folder(prefix)].items()
        return {key.removeprefix(prefix): value for key, value in records if key.startswith(prefix)}

    def service_named(self, network: str, name: str) -> str | None:
        """Return the id of the service that a name resolves to in a network."""
        services = self.below(keys.service_on_network.prefix(network)).items()
        return next((id for id, names in services if name in names.decode(errors="replace").split()), None)

    def own_addresses(self) -> OwnAddresses:
        """Return the addresses of the hosts and subnets that were read."""
        return OwnAddresses.of(list(self._hosts_for("")), (subnet.prefix for subnet in self.subnets.values()))

    def confinement_of(self, host: str | None, *, seen_by: str | None) -> Confinement | None:
        """Return the confinement by which one host checks another."""
        return None if host == seen_by else self.confinements.get(host or "")

    def _hosts_for(self, here: str) -> Iterator[LiveHost]:
        """Yield the live hosts as one of them believes them."""
        for name, record in self.hosts.items():
            trusted = (one for one in self.hosts.values() if not self.confinement_of(one.name, seen_by=here))
            if (confinement := self.confinement_of(name, seen_by=here)) is None:
                yield record
            elif not objection_to(record, confinement, trusted):
                yield believed(record, confinement)

    def name_of(self, kind: str, id: str) -> str:
        """Return the name of an owner of flows; its id if it is unknown, "" for the switch."""
        match kind:
            case "host":
                return id
            case "interface":
                router, _, subnet = id.partition("/")
                return f"{self._name(Router, router)}/{self._name(Subnet, subnet)}"
            case "group" if id.startswith(PERSONAL):  # A port's own group goes by the port's name.
                return self._name(Port, id.removeprefix(PERSONAL))
            case "group" if id in self.groups:
                return self.groups[id].label
            case "address group":
                return self._name(AddressGroup, id)
            case "policy":
                return ",".join(self.name_of("group", each) for each in id.split(","))
            case "slot":
                return slot_and_policy(id)[0]
            case "backends":
                return self._name(Service, id)
            case "floating":
                return self.floating[id].address if id in self.floating else id
            case "neighbour":
                return id.partition("/")[2]
            case "question":
                _, about, subject = id.split("/", 2)
                return self.name_of("service", subject) if about == "service" else subject
            case "exit":
                return self.name_of("network", id.partition("/")[0])
        return self._name(next((type for type, of in view_kinds().items() if of.key == kind), Port), id)

    def _name(self, kind: type, id: str) -> str:
        return str(getattr(self._objects[kind].get(id), "name", id))

    def title_of(self, kind: str, id: str) -> str:
        """Return the text behind the name of a group, network or port: its title, and a port's container."""
        things: dict[str, Mapping[str, Titled]] = {
            "group": self.groups,
            "network": self.networks,
            "station": self.ports,
        }
        thing = things.get(kind, {}).get(id)
        if isinstance(thing, Port) and thing.shown_name != thing.name:
            return f"{thing.title_aside} of {thing.shown_name}"
        return "" if thing is None else thing.title_aside

    def ips_of(self, port: Port) -> tuple[str, ...]:
        """A port's addresses, with those that its endpoint made itself: those in use first."""
        instead = self.replaced_at(port)
        used = (each for each in port.ips if each not in instead)
        return tuple(dict.fromkeys((*used, *instead.values(), *self._made_at(port), *port.ips)))

    def replaced_at(self, port: Port) -> dict[str, str]:
        """A port's own addresses that its endpoint does not have -> the one that it made instead."""
        return replaced(port.mac, port.ips, self._made_at(port))

    def _made_at(self, port: Port) -> tuple[str, ...]:
        announced = (each for each in self.claims if (each.port, each.host) == (port.id, port.host))
        return tuple(made for each in announced for made in each.learned)

    def view(self, host: str) -> View:
        """Return the view that the agent of `host` has: only the entities that it needs."""
        view = View(host)
        changes = [Change(LiveHost, record.name, record) for record in self._hosts_for(host)]
        if host in self.hosts:
            changes.append(Change(Tunnels, "", self._tunnels(self.hosts[host])))
            changes.append(Change(HostServices, "", HostServices(SERVICES_OFPORT, SERVICES_MAC)))
            if (link := self.hosts[host].direct) is not None:
                gateways = tuple((each.gateway, GATEWAY_MAC) for each in link.ranges if each.gateway)
                changes.append(Change(DirectHere, "", DirectHere(link, gateways)))
        changes += [Change(Neighbour, each.id, each) for each in self.neighbours]
        changes += [Change(RemotePrefix, each.id, each) for each in self.learned]
        changes.append(Change(Uplinks, "", self._uplinks(host)))
        states = self.peers.get(host, PeerStates(tuple(sorted(self.hosts.keys() - {host}))))
        changes.append(Change(PeerStates, "", states))
        changes += self._own_ports(host)
        dirty = view.apply(changes)
        joined = self._load(view, dirty)
        confined = confined_hosts(view)
        dirty |= view.apply([Change(Endpoint, one.port, one) for one in self._winners(joined, confined)])
        doubted = (one for one in self.claims if one.host in confined and one.network in joined)
        admitted = screen(view, (one for one in doubted if one.host in self.hosts)).endpoints
        dirty |= view.apply([Change(Endpoint, port, endpoint) for port, endpoint in admitted.items()])
        numbered = enumerate(sorted(collectors(view)), FIRST_COLLECTOR)
        view.apply([Change(CollectorPorts, "", CollectorPorts(tuple((each, at) for at, each in numbered)))])
        dirty |= view.apply([Change(PeerPorts, "", self._watched(view, states))])
        for subnet in candidates(view):
            if is_routed_by(self.hosts.get(host), self.networks.get(subnet.network), subnet.id):
                view.apply([Change(RoutedSubnet, subnet.id, subnet)])
        view.apply(renumber(view, dirty))
        return view

    def _tunnels(self, here: LiveHost) -> Tunnels:
        ofports = tuple(sorted((each, TUNNEL_OFPORTS[each]) for each in here.transports))
        ports = {
            (each, host.port(each))
            for host in self.hosts.values()
            for each in here.transports
            if each in host.transports and host.port(each) != here.port(each)
        }
        numbers = count(FIRST_TUNNEL + len(Transport))
        others = ((*each, number) for each, number in zip(sorted(ports), numbers, strict=False))
        return Tunnels(ofports, tuple(others))

    def _watched(self, view: View, states: PeerStates) -> PeerPorts:
        """Return the ports by which the host monitors its peers; a dead peer has none."""
        watched = sorted(peers(view) & self.hosts.keys() & set(states.up))
        numbers = count(FIRST_PEER, 2)
        return PeerPorts(
            tuple((name, number, number + 1) for name, number in zip(watched, numbers, strict=False))
        )

    def _own_ports(self, host: str) -> Iterator[Change]:
        announced = {each.port: each for each in self.claims if each.host == host}
        own = sorted(id for id, port in self.ports.items() if port.host == host)
        for id in own:
            yield Change(Port, id, self.ports[id])
        plugged_in = [
            id for id in own if id in announced and announced[id].sequence == self.ports[id].sequence
        ]
        for ofport, id in enumerate(plugged_in, 1):
            yield Change(Attachment, id, Attachment(id, ofport))
            yield Change(Subscription, id, Subscription(id, announced[id].multicast))
            if announced[id].direct_number:
                number = Number(DIRECT, id, announced[id].direct_number)
                yield Change(Number, number.id, number)
            made = announced[id].learned
            claimed = tuple(sorted(set(announced[id].ips) - set(self.ports[id].ips) - set(made)))
            if claimed:
                yield Change(Claim, id, Claim(id, claimed))
            if made:
                macs = dict(announced[id].macs)
                addresses = tuple((each, macs.get(each, announced[id].mac)) for each in made)
                yield Change(LearnedAddresses, id, LearnedAddresses(id, addresses))

    def _uplinks(self, host: str) -> Uplinks:
        """The host's ports to the outside: where it has an address, or a port, it has one of these."""
        here = {each.network for each in self.exits if each.host == host}
        here |= {each.network for each in self.ports.values() if each.host == host}
        physicals = self.hosts[host].uplinks if host in self.hosts else ()
        segments = {self.networks[each].segment_at(physicals) for each in here if each in self.networks}
        if host in self.hosts and (link := self.hosts[host].direct) is not None:
            segments.add(link.physical)
        names = sorted(each for each in segments if each is not None)
        return Uplinks(tuple((name, FIRST_UPLINK + i) for i, name in enumerate(names)), physicals)

    def _load(self, view: View, dirty: set[Key]) -> frozenset[str]:
        """Add the records that the host needs; return the networks whose endpoints it can reach."""
        # A question reads routers, but not their index by gateway host.
        own = (id for id, router in self.routers.items() if view.host in gateway_hosts(router))
        self.add({keys.gateway_host(view.host, id): b"" for id in own})
        loader = ViewLoader(view)
        while sources := loader.open(loader.wanted(needed := host_needs(loader))):
            dirty |= loader.load(sources, self.below)
        return needed.joined

    def _winners(self, networks: frozenset[str], confined: frozenset[str]) -> Iterator[Endpoint]:
        records = Records()
        for host in self.hosts.keys() - confined:
            records.host_up(host)
        for claim in self.claims:
            records.put(claim)
        for network in sorted(networks):
            yield from records.winners(network)


def host_needs(loader: ViewLoader) -> Needs:
    """Return what a host needs, if its external networks are those where it has a SNAT address."""
    return loader.needs(each.network for each in loader.view.all(HostSnatAddresses))


def _folder(key: str) -> str:
    """Return the first two words of a key behind the root, which name an object."""
    return "/".join(key.removeprefix(keys.ROOT).split("/", 2)[:2])

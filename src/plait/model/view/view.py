"""The view: the part of intent and reach that one host needs, indexed.

Records arrive as changes. The view joins them into the values that apps read through a `Lens`:

    endpoint  on this host (bound here and plugged in) or on another one (by reach); its key is "station"
    network   with the MTU that every live host's underlay carries
    routes    of a router, domains and scopes of networks: derived from the topology
    policy    the security groups that some port of this host is in, with their rules

Rule 1: `apply` returns the keys whose values changed, under old and new index keys.
Rule 2: a `Lens` records the keys that an app reads; when one of them changes, the app reads again.
Rule 3: the view allocates no numbers; they arrive as records (`Number`).
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import TypeVar

from plait.model.entities import (
    MAX_MTU_BYTES,
    MIN_MTU_BYTES,
    Endpoint,
    LiveHost,
    Network,
    Port,
    Transport,
)
from plait.model.networks.dns_names import names_of_port
from plait.model.networks.flooding import FRAMES, REQUESTS, with_reserved
from plait.model.networks.segments import DirectLink
from plait.model.routing.external import Publication, uplink_mtu_bytes
from plait.model.routing.routers import Router, RouterInterface
from plait.model.routing.topology import Route, host_prefix
from plait.model.security.policy import Rule
from plait.model.services import Service
from plait.model.view.autoconfiguration import is_link_local
from plait.model.view.direct import usable_links
from plait.model.view.hooks import FEATURE_VIEW
from plait.model.view.host_variants import HostVariants
from plait.model.view.indexes import Indexes, Members, holders, of_endpoint, policy_slots
from plait.model.view.islands import Islands, joined_by, network_key
from plait.model.view.kinds import view_kinds
from plait.model.view.records import (
    LAST_OFPORT,
    Attachment,
    Change,
    Claim,
    Key,
    KeyKind,
    LearnedAddresses,
    Number,
    ResolvedEndpoint,
    Subscription,
    ViewRecord,
)

T = TypeVar("T")
R = TypeVar("R", bound=ViewRecord)
SWITCH = Key("switch", "")
_RECENT_ENDPOINTS = 1000

MULTICAST, POLICY, CONJUNCTION, ZONE = "multicast", "policy", "conjunction", "zone"
SHARED_ZONE, SERVICE, METER, MAPPING = "shared zone", "service", "meter", "mapping"
LOG, DIRECT, CHECK = "log", "direct", "check"
"""The spaces of numbers; see `Number`."""


class View:
    """The indexed records of one host, and the values derived from them. `host` is that host's name.

    `leads` rises when the host may have to watch other prefixes of the store: a network or security group
    gets its first local port or loses its last one, and likewise for the targets of rules and published
    ports; a port gets an annex or loses it; a port in one of a feature's `port_sets` changes.
    """

    def __init__(self, host: str) -> None:
        self.host = host
        self.leads = 0
        self._kinds = view_kinds()
        self._owners = {kind.key: type for type, kind in self._kinds.items() if kind.owns_flows and kind.key}
        self._owning_sets = (*_OWNING_SETS, *(kind for each in FEATURE_VIEW for kind in each.owning_sets))
        self._port_sets = [kind for each in FEATURE_VIEW for kind in each.port_sets]
        self._records: dict[type[ViewRecord], dict[str, ViewRecord]] = {type: {} for type in self._kinds}
        self._indexes = Indexes()
        self.topology = Islands(self._records[Router], self._indexes)
        self.host_variants = HostVariants()
        self._room: dict[Transport, int | None] = dict.fromkeys(Transport)
        self.direct_links: Mapping[str, DirectLink] = {}
        self._direct_room: int | None = None
        self._derived: dict[Key, object] = {}
        self._next_hops: dict[str, set[str]] = {}
        self._shared_targets: dict[str, set[str]] = {}
        """The endpoints that have each shared address that a published port forwards to."""
        self._by_address: dict[str, dict[str, tuple[str, ...]]] = {}
        """The endpoints of each address, in the few networks that `endpoint_at` was asked about."""
        self._policies_with: dict[str, set[str]] = {}
        self._ranks: dict[str, set[int]] = {}
        self._recent_endpoints: dict[str, ResolvedEndpoint] = {}
        """A cache, because one app and watcher after another reads the endpoints that have changed."""

    # -- change

    def apply(self, changes: Iterable[Change]) -> set[Key]:
        """Apply changes and return every key whose value they changed."""
        dirty: set[Key] = set()
        hosts_differ = False
        rejoined: set[Key] = set()
        renamed: set[Key] = set()
        for change in changes:
            if self._kinds[change.type].is_of_endpoint:
                self._apply_to_endpoint(change, dirty)
                continue
            before = self._records[change.type].get(change.id)
            is_switched = _is_enabled(before) != _is_enabled(change.value)
            endpoints = self._endpoints_of(change) if is_switched or change.type is Number else {}
            if self._set(change, dirty):
                if change.type is LiveHost:
                    hosts_differ = True
                    self.host_variants.replace(change.id, before, change.value)
                rejoined.update(joined_by(before), joined_by(change.value))
                if change.type is Network:
                    renamed.add(network_key(change.id))
                    if change.value is None:
                        self._by_address.pop(change.id, None)
                if change.type is Router and is_switched:
                    dirty.update(self._places_of(change.id))
            for id, endpoint in endpoints.items():
                self._endpoint_changed(id, endpoint, dirty)
        if hosts_differ:
            self._measure_room(dirty)
            self._find_direct_links(dirty)
        changed = self.topology.change(rejoined).union(*set(map(self.topology.around, renamed)))
        if changed:
            self._derive(changed, dirty)
        networks = {key.id for key in changed if key.kind == "network"}
        if filtered := networks.union(key.id for key in dirty if key.kind == "is filtered"):
            self._rescope(filtered, dirty)
        return dirty

    def _set(self, change: Change, dirty: set[Key]) -> bool:
        records, kind = self._records[change.type], self._kinds[change.type]
        before = records.get(change.id)
        if before == change.value:
            if change.type is Endpoint and change.value is not None and kind.sets is not None:
                # After a restart the reach plane keeps this copy: free the one from the state cache.
                records[change.id] = change.value
                self._indexes.move(change.id, None, change.value, kind.sets, set())
            return False
        if change.type is Endpoint:
            self._recent_endpoints.pop(change.id, None)
        else:
            self._recent_endpoints.clear()
        if change.value is None:
            del records[change.id]
        else:
            records[change.id] = change.value
        if kind.key is not None:
            dirty.add(Key(kind.key, change.id))
        if kind.sets is not None:
            self._flip(self._indexes.move(change.id, before, change.value, kind.sets, dirty), dirty)
        if change.type is Rule:
            self._indexes.move(change.id, before, change.value, self.slots_of, dirty)
        if before is not None:
            dirty.update(_lost(before, change.value))
        return True

    def _flip(self, sets: Iterable[Key], dirty: set[Key]) -> None:
        """Update ranks and policies for sets that have just appeared or become empty."""
        for kind, id in sets:
            match kind:
                case "uses":
                    remote, _, rank = id.rpartition("@")
                    _toggle(self._ranks, remote, int(rank))
                    dirty.add(Key("ranks", remote))
                case "policy":
                    for group in id.split(","):
                        _toggle(self._policies_with, group, id)
                        dirty.add(Key("policies", group))
                        self._flip_slots(id, group, dirty)
                case "publications":
                    dirty.add(Key("publishes", id))
                case "published shared":
                    if self._shared_targets.pop(id, None) is None:
                        self._shared_targets[id] = self._endpoints_at(id)
                case "services of version":
                    dirty.add(Key("serves", id.partition("/")[0]))
                case "plugged in":
                    dirty.add(Key("part of network", id))
                case "asked networks":
                    dirty.add(Key("asks", ""))
                case "filtered":
                    dirty.add(Key("is filtered", id))
                case "ports of network" | "ports of group" | "rules by address group" | "lead in" | "annexes":
                    self.leads += 1

    def _flip_slots(self, policy: str, group: str, dirty: set[Key]) -> None:
        """Add a group's rules to the slots of a policy that has appeared, or remove them if it is gone."""
        for id, rule in self.members("rules", group).items():
            before, after = (None, rule) if self.members("policy", policy) else (rule, None)
            self._indexes.move(id, before, after, partial(policy_slots, [policy]), dirty)

    def _apply_to_endpoint(self, change: Change, dirty: set[Key]) -> None:
        before = self.endpoint(change.id)
        self.leads += change.type is Port and any(self.members(kind, change.id) for kind in self._port_sets)
        self._set(change, dirty)
        self._endpoint_changed(change.id, before, dirty)

    def _places_of(self, router: str) -> Iterator[Key]:
        """Yield the sets of interfaces that a router is in."""
        for interface in self.members_of(RouterInterface, "interfaces", router):
            yield Key("interfaces of network", interface.network)

    def _endpoints_of(self, change: Change) -> dict[str, ResolvedEndpoint | None]:
        """Return the present endpoints in a network, or with a number, that changes."""
        space, _, port = change.id.partition("/")
        if change.type is Number and space == DIRECT:
            return {port: self.endpoint(port)}
        kinds: tuple[KeyKind, ...] = ("ports of network", "endpoints") if change.type is Network else ()
        return {id: self.endpoint(id) for kind in kinds for id in self.members(kind, change.id)}

    def _endpoint_changed(self, id: str, before: ResolvedEndpoint | None, dirty: set[Key]) -> None:
        after = self.endpoint(id)
        if before == after:
            return
        dirty.add(Key("station", id))
        if before is not None:
            dirty.update(_lost(before, after))
        if before is not None and after is not None and before.ips != after.ips:
            known = {*before.ips, *_self_made(after)}
            dirty.update(Key("gained", f"{id}/{each}") for each in after.ips if each not in known)
        self._flip(self._indexes.move(id, before, after, of_endpoint, dirty), dirty)
        for watched in (self._next_hops, self._shared_targets):
            for address in _addresses(before) ^ _addresses(after) if watched else ():
                if (holders := watched.get(address)) is not None:
                    holders ^= {id}
                    dirty.add(Key("next hop", address))
        for place in _addresses(before) ^ _addresses(after) if self._by_address else ():
            network, _, address = place.partition("/")
            if (index := self._by_address.get(network)) is not None:
                if ids := {id}.symmetric_difference(index.pop(address, ())):
                    index[address] = tuple(sorted(ids))
                dirty.add(Key("endpoints at", place))

    def _measure_room(self, dirty: set[Key]) -> None:
        """Compute the largest packet that all live hosts' underlays carry."""
        unlike = list(self.host_variants.examples())
        for transport in Transport:
            room = min((host.room_bytes(transport) for host in unlike), default=None)
            if room is not None:
                room = min(max(room, MIN_MTU_BYTES), MAX_MTU_BYTES)
            if room != self._room[transport]:
                self._room[transport] = room
                dirty.add(Key("room", transport))

    def _find_direct_links(self, dirty: set[Key]) -> None:
        """Find the hosts that take part in the transport `direct`, and the largest packet between all."""
        has_links = any(host.direct is not None for host in self.host_variants.examples())
        hosts = list(self.all(LiveHost)) if has_links else []
        before, links = self.direct_links, usable_links(hosts)
        self.direct_links = links
        dirty.update(
            Key("direct link", name) for name in {*before, *links} if before.get(name) != links.get(name)
        )
        sizes = (
            each.underlay_mtu_bytes if each.name in links else each.room_bytes(Transport.VXLAN)
            for each in hosts
        )
        room = min(max(min(sizes), MIN_MTU_BYTES), MAX_MTU_BYTES) if links else None
        if room != self._direct_room:
            self._direct_room = room
            dirty.add(Key("room", DIRECT))

    def _derive(self, changed: Iterable[Key], dirty: set[Key]) -> None:
        """Derive routes and domains of these routers and networks; mark those that differ as dirty."""
        before: set[str] = set()
        after: set[str] = set()
        for kind, id in changed:
            if kind == "router":
                key = Key("routes", id)
                before |= _next_hops(self._derived.get(key))
                known = self.get(Router, id) is not None
                routes = (self.topology.routes(id), self.topology.answers_for(id)) if known else None
                self._set_derived(key, routes, dirty)
                self._set_derived(Key("served", id), self.topology.served_by(id) or None, dirty)
                after |= _next_hops(routes)
            else:
                is_routed = bool(self.topology.around(network_key(id)))
                self._set_derived(Key("domain", id), self._domain(id) if is_routed else None, dirty)
                self._set_derived(Key("joined", id), self.topology.joined(id) if is_routed else None, dirty)
                self._set_derived(Key("routed out", id), self.topology.routed_out(id) or None, dirty)
        for address in before - after:
            del self._next_hops[address]
        for address in after - before:
            self._next_hops[address] = self._endpoints_at(address)

    def _endpoints_at(self, address: str) -> set[str]:
        """Return the endpoints, here and elsewhere, with an address; reads all of its network."""
        network = address.partition("/")[0]
        ids = {*self.members("ports of network", network), *self.members("endpoints", network)}
        return {id for id in ids if address in _addresses(self.endpoint(id))}

    def _set_derived(self, key: Key, value: object | None, dirty: set[Key]) -> None:
        before = self._derived.get(key)
        if before == value:
            return
        dirty.add(key)
        if value is None:
            del self._derived[key]
        else:
            self._derived[key] = value

    def _rescope(self, filtered: Iterable[str], dirty: set[Key]) -> None:
        """Derive scopes again after these networks got their first filtered port here, or lost their last."""
        for key, scopes in self._scopes(filtered):
            self._set_derived(key, scopes or None, dirty)

    def _scopes(self, filtered: Iterable[str]) -> Iterator[tuple[Key, tuple[str, ...]]]:
        """Yield, for each network joined to these, the domains of all filtered networks joined to it."""
        of_joined: dict[frozenset[str], tuple[str, ...]] = {}
        for network in set[str]().union(*set(map(self.topology.joined, filtered))):
            joined = self.topology.joined(network)
            if joined not in of_joined:
                labels = {self._domain(each) for each in joined if self.members("filtered", each)}
                of_joined[joined] = tuple(sorted(labels))
            yield Key("scopes", network), of_joined[joined]

    def _domain(self, network: str) -> str:
        """Return the domain of a network, named after a network that is known already."""
        return self.topology.domain(network, self._records[Network])

    # -- reading

    def get(self, record: type[R], id: str) -> R | None:
        """Return one record; None if there is none."""
        return self._records[record].get(id)  # type: ignore[return-value]  # It is the hottest line of all.

    def all(self, record: type[R]) -> Iterator[R]:
        """Return every record of a type, in the order of arrival."""
        return iter(self._records[record].values())  # type: ignore[arg-type]  # As in `get`.

    def ids(self, record: type[ViewRecord]) -> Collection[str]:
        """Return the ids of the records of a type."""
        return self._records[record].keys()

    def count(self, record: type[ViewRecord]) -> int:
        """Return the number of records of a type."""
        return len(self._records[record])

    def members(self, kind: KeyKind, id: str) -> Members:
        """Return the members of a set of the indexes, by id."""
        return self._indexes.members(kind, id)

    def members_of(self, record: type[R], kind: KeyKind, id: str) -> Iterator[R]:
        """Return the members of a set that have a type, in the order of arrival."""
        return (each for each in self.members(kind, id).values() if isinstance(each, record))

    def numbers(self, space: str) -> Iterator[Number]:
        """The numbers of one space; see `Number`."""
        return self.members_of(Number, "numbers", space)

    def sets(self, kind: KeyKind) -> Collection[str]:
        """Return the ids of the sets of a kind that are not empty."""
        return self._indexes.of_kind(kind)

    def port_at(self, ofport: int) -> str | None:
        """Return the id of the port that is plugged in at a port number of the switch."""
        attachment = next(iter(self.members("ofport", str(ofport)).values()), None)
        return attachment.port if isinstance(attachment, Attachment) else None

    def endpoint(self, id: str) -> ResolvedEndpoint | None:
        """Return the endpoint of a port; None if its location is unknown.

        A port of this host counts as local once it is plugged in. Until then it may still be moving, and its
        location is that from the reach plane. A port that is disabled, or whose network is, has no location.
        """
        recent = self._recent_endpoints
        if (endpoint := recent.get(id)) is None and (endpoint := self._joined_endpoint(id)) is not None:
            if len(recent) >= _RECENT_ENDPOINTS:
                recent.clear()
            recent[id] = endpoint
        return endpoint

    def _joined_endpoint(self, id: str) -> ResolvedEndpoint | None:
        port = self.get(Port, id)
        attachment = None if port is None else self.get(Attachment, id)
        if port is not None and attachment is not None and attachment.ofport <= LAST_OFPORT:
            is_enabled = port.enabled and _is_enabled(self.get(Network, port.network))
            return self._own_endpoint(port, attachment) if is_enabled else None
        endpoint = self.get(Endpoint, id)
        if endpoint is None or endpoint.host == self.host:
            return None
        # No host withdraws a foreign machine of the reach plane `evpn`.
        if (network := self.get(Network, endpoint.network)) is not None and not network.enabled:
            return None
        return ResolvedEndpoint(
            id=id,
            network=endpoint.network,
            mac=endpoint.mac,
            ips=endpoint.ips,
            multicast=endpoint.multicast,
            ofport=None,
            host=endpoint.host,
            security=True,
            groups=endpoint.groups,
            names=endpoint.names,
            learned=endpoint.learned,
            claimed=endpoint.claimed,
            macs=endpoint.macs,
            direct_number=endpoint.direct_number,
        )

    def _own_endpoint(self, port: Port, attachment: Attachment) -> ResolvedEndpoint:
        subscription, claim = self.get(Subscription, port.id), self.get(Claim, port.id)
        multicast, ips = port.multicast, port.ips
        macs: dict[str, str] = {}
        if subscription is not None:
            multicast = tuple(sorted({*multicast, *subscription.groups}))
        if claim is not None:
            macs |= {pair.prefix: pair.mac or port.mac for pair in reversed(port.address_pairs)}
            ips = (*ips, *(each for each in claim.ips if each not in ips and host_prefix(each) in macs))
        claimed = ips[len(port.addresses) :]
        noted = self.get(LearnedAddresses, port.id)
        learned = () if noted is None else tuple(each for each in noted.ips if each not in ips)
        macs |= {} if noted is None else {host_prefix(address): mac for address, mac in noted.addresses}
        ips = (*ips, *learned)
        direct = self.get(Number, f"{DIRECT}/{port.id}")
        return ResolvedEndpoint(
            id=port.id,
            network=port.network,
            mac=port.mac,
            ips=ips,
            multicast=with_reserved(port, multicast),
            ofport=attachment.ofport,
            host=None,
            security=port.security,
            groups=port.groups,
            pairs=tuple((pair.prefix, pair.mac or port.mac) for pair in port.address_pairs),
            names=names_of_port(port),
            learned=learned,
            claimed=claimed,
            macs=tuple(
                (each, mac)
                for each in ips
                if each not in port.ips and (mac := macs[host_prefix(each)]) != port.mac
            ),
            direct_number=0 if direct is None else direct.number,
            is_bare_metal=port.is_bare_metal,
        )

    def holder(self, network: str, address: str) -> ResolvedEndpoint | None:
        """See `Lens.holder`; of several the first by id."""
        found = self._indexes.members(*holders(network, address))
        endpoint = found[min(found)] if found else None
        return endpoint if isinstance(endpoint, ResolvedEndpoint) else None

    def endpoint_at(self, network: str, address: str) -> str | None:
        """Return the id of the endpoint, here or elsewhere, that has an address; of several the first."""
        if (index := self._by_address.get(network)) is None:
            index = self._by_address[network] = {}
            for id in sorted(
                {*self.members("ports of network", network), *self.members("endpoints", network)}
            ):
                endpoint = self.endpoint(id)
                for each in set(endpoint.ips) if endpoint is not None and endpoint.network == network else ():
                    index[each] = (*index.get(each, ()), id)
        return next(iter(index.get(address, ())), None)

    @property
    def size(self) -> int:
        """The number of all records."""
        return sum(map(len, self._records.values()))

    def owners(self) -> Iterator[Key]:
        """Yield everything that owns flows, in a stable order."""
        yield SWITCH
        for kind, type in self._owners.items():
            for id in self._records[type]:
                yield Key(kind, id)
        for kind in self._owning_sets:
            for id in self._indexes.of_kind(kind):
                yield Key(kind, id)
        for id in {**self._records[Port], **self._records[Endpoint]}:
            yield Key("station", id)

    def is_owner(self, key: Key) -> bool:
        """Whether `key` is one of `owners`."""
        if key.kind in self._owning_sets:
            return bool(self.members(key.kind, key.id))
        if key.kind == "station":
            return key.id in self._records[Port] or key.id in self._records[Endpoint]
        return key == SWITCH or (key.kind in self._owners and key.id in self._records[self._owners[key.kind]])

    def derived(self, key: Key) -> object | None:
        """Return a value derived from the topology: see `Lens.routes`, `domain` and `scopes`."""
        return self._derived.get(key)

    def has_next_hop(self, network: str, address: str) -> bool:
        """Whether an endpoint has the address that is a route's next hop."""
        return bool(self._next_hops.get(f"{network}/{address}"))

    def next_hops(self) -> Iterator[tuple[str, str]]:
        """Yield the network and the address of each next hop of a route, and of a shared published port."""
        places = (each.partition("/") for each in (*self._next_hops, *self._shared_targets))
        return ((network, address) for network, _, address in places)

    def receiver(self, publication: Publication, address: str) -> str | None:
        """Return the id of the port that a published port forwards to at one of its inside addresses."""
        holders = self._shared_targets.get(f"{publication.port_network}/{address}", ())
        return min(holders, default=None) if publication.is_shared else publication.port

    def mtu_bytes(self, network: Network) -> int | None:
        """The largest packet of the network's endpoints; None while no host is known.

        A direct network may ask for more than its tunnels carry.
        """
        if network.is_direct and network.mtu_bytes is not None and self._direct_room is not None:
            return min(network.mtu_bytes, self._direct_room)
        return self.tunnel_mtu_bytes(network) if network.physical is None else uplink_mtu_bytes(network)

    def device_mtu_bytes(self, port: Port) -> int | None:
        """The MTU that fits the packets of a port and its subports; None until its network's is known."""
        subports = self.members_of(Port, "subports", port.id)
        networks = (self.get(Network, each.network) for each in (port, *subports))
        sizes = [None if each is None else self.mtu_bytes(each) for each in networks]
        return sizes[0] and max(filter(None, sizes))

    def tunnel_mtu_bytes(self, network: Network) -> int | None:
        """The largest packet of `network` that every live host carries; None while no host is known."""
        limits = [size for size in (network.mtu_bytes, self._room[network.transport]) if size is not None]
        return min(limits, default=None)

    def subscribers(self, network: str) -> Mapping[str, set[str]]:
        """Multicast address -> ids of the endpoints of `network` that want its packets."""
        groups: dict[str, set[str]] = {}
        for id, endpoint in self.members("subscribers", network).items():
            if isinstance(endpoint, ResolvedEndpoint):
                for address in endpoint.multicast:
                    groups.setdefault(address, set()).add(id)
        for members in groups.values() if FRAMES in groups else ():
            members |= groups[FRAMES]
        return groups

    def policies_with(self, group: str) -> Iterable[str]:
        """The policies of this host's ports that include a security group."""
        return self._policies_with.get(group, ())

    def slots_of(self, rule: Rule) -> list[Key]:
        """Return the `policy_slots` of a rule in all policies that include its security group."""
        return policy_slots(self.policies_with(rule.group), rule)

    def ranks(self, remote: str) -> frozenset[int]:
        """Return the ranks at which rules refer to a security group or address group."""
        return frozenset(self._ranks.get(remote, ()))


def _is_enabled(record: ViewRecord | None) -> bool:
    """Whether a network or router is enabled; all other records are."""
    return not isinstance(record, Network | Router) or record.enabled


def _toggle(sets: dict[str, set[T]], of: str, member: T) -> None:
    """Add the member if it is missing, else remove it; drop a set that becomes empty."""
    there = sets.setdefault(of, set())
    there ^= {member}
    if not there:
        del sets[of]


def _addresses(endpoint: ResolvedEndpoint | None) -> set[str]:
    return set() if endpoint is None else {f"{endpoint.network}/{address}" for address in endpoint.ips}


_OWNING_SETS: tuple[KeyKind, ...] = ("slot", "policy", "prefix", "backends", "backends of port")


def _next_hops(derived: object) -> set[str]:
    """Return the next hops of a router's routes, each with its network."""
    routes: tuple[Route, ...] = derived[0] if isinstance(derived, tuple) else ()
    hops = (hop for route in routes for hop in route.hops)
    return {f"{hop.interface.network}/{hop.address}" for hop in hops if hop.address is not None}


def _self_made(endpoint: ResolvedEndpoint) -> Iterable[str]:
    """Return the learned addresses that had no other holder before.

    Where requests are flooded, a former holder may have answered them without ever entering this view.
    """
    return filter(is_link_local, endpoint.learned) if REQUESTS in endpoint.multicast else endpoint.learned


def _lost(before: object, after: object) -> Iterator[Key]:
    """Yield a key for each address that its holder has lost, with its network and MAC."""
    for network, address, mac in _held(before) - _held(after):
        yield Key("lost", f"{network}/{address}/{mac}")


def _held(holder: object) -> set[tuple[str, str, str]]:
    if isinstance(holder, ResolvedEndpoint):
        return {(holder.network, address, holder.mac_of(address)) for address in holder.ips}
    if isinstance(holder, Service):
        return {(holder.network, address, holder.mac) for address in holder.ips}
    if isinstance(holder, RouterInterface):
        return {(holder.network, holder.address, holder.mac)}
    return set()

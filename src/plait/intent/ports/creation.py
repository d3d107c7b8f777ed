"""Making ports, one or ten thousand: as many to a commit as it takes, several commits in flight.

A commit is filled with ports of any networks and hosts: those that are spread thinly need hardly more commits
than those of one network.

Rule 1: all or none. If one port can't be made, or the caller is cancelled, those already made go again.
Rule 2: in the usual case a commit costs one read at most, whatever the network already holds.

A commit holds `MAX_COMMIT_OPS` compares and as many writes. The counts by which `pack` fills it are upper
bounds of those that are made; a property test holds them to that.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence

from msgspec.structs import replace

from plait.intent.commit.allocation import AddressSearches
from plait.intent.commit.transactions import COMMITS_IN_FLIGHT, Failed, Plan, born, carry_out, subject
from plait.intent.errors import Taken
from plait.intent.lookup.known_hosts import host_keys, known_host
from plait.intent.lookup.network_view import NetworkView, load, load_all, touched
from plait.intent.lookup.physical_networks import refuse_host_uplink, within_reach
from plait.intent.ports.address_pairs import check_among, check_port, refuse_gateways
from plait.intent.ports.dns_names import NameCaseCheck, check_ports
from plait.intent.ports.draft import PortDraft, refuse_more_than_fit, refuse_taken
from plait.intent.ports.known_groups import KnownGroups, forget, look_up, refuse_mixed
from plait.intent.ports.port_spec import PortSpec
from plait.intent.ports.subports import Parent, find_parent, refuse_own_place
from plait.model import spelling
from plait.model.checks import Invalid, IPAddress
from plait.model.codec import decode, encode
from plait.model.entities import INDEXED_ALIASES, LiveHost, Port, Subnet
from plait.store import keys
from plait.store.api import MAX_COMMIT_BYTES, MAX_COMMIT_OPS, Compare, Put, Store, Write
from plait.store.kinds import COPY, Records, has_trait, records_of
from plait.store.reads import portions

INDEPENDENT_IN_FLIGHT = 20
"""Parallel commits that can't conflict with each other: the store writes some while the next are made."""
_HOSTS_AT_ONCE = MAX_COMMIT_OPS // 2

Views = dict[str, NetworkView]
"""Networks as last read, by name or id as requested; each commit compares that they are unchanged."""
KnownHosts = dict[str, Compare]
"""By their names, the compares that hold while the cluster knows them."""
MAX_CURSORS = 4
"""Cursors of one network, which store where the next searches of its subnets begin."""
_BYTES_OF_A_WRITE = MAX_COMMIT_BYTES // MAX_COMMIT_OPS
"""A record that is larger than this counts as several."""


class PortCreation:
    """One request for ports of one project."""

    def __init__(
        self,
        store: Store,
        project: str,
        views: Views,
        groups: KnownGroups,
        hosts: KnownHosts,
        *,
        on_progress: Callable[[int], None] | None,
    ) -> None:
        self.created: dict[int, Port] = {}
        self._store = store
        self._project = project
        self._views = views
        self._groups = groups
        self._searches = AddressSearches(store)
        self._searching: set[str] = set()
        """Networks in which addresses are to be chosen; the cursors of others are not read."""
        self._known_hosts = hosts
        self._uplinks: dict[str, tuple[str, ...]] = {}
        self._asked_for: defaultdict[str, list[IPAddress]] = defaultdict(list)
        self._pairs: defaultdict[str, list[str]] = defaultdict(list)
        self._spelling = NameCaseCheck(store)
        self._on_progress = on_progress
        self._stopped = False

    async def run(self, specs: Sequence[PortSpec]) -> list[Port]:
        """The ports, in the order of `specs`. When this raises, `created` has the ports to roll back."""
        self._searching = {spec.network for spec in specs if spec.addresses is None or spec.subnets}
        if self._searching:
            # A search needs their present uplinks, and reads the store anyway.
            self._known_hosts = {}
        for spec in specs:
            if spec.network in self._searching:
                self._asked_for[spec.network] += map(spelling.address, spec.addresses or ())
                self._pairs[spec.network] += (pair.prefix for pair in spec.address_pairs)
        networks = dict.fromkeys(spec.network for spec in specs)
        unread = [network for network in networks if network not in self._views]
        self._views.update(await load_all(self._store, self._project, unread))
        await self._refuse_too_many(specs)
        await self._read_hosts(specs)
        chunks = pack(specs)
        may_collide = any(spec.address_pairs or spec.parent is not None for spec in specs)
        in_flight = min(len(specs), COMMITS_IN_FLIGHT if may_collide else INDEPENDENT_IN_FLIGHT)
        workers = asyncio.gather(*(self._work(chunks) for _ in range(in_flight)), return_exceptions=True)
        try:
            outcomes = await asyncio.shield(workers)
        except asyncio.CancelledError:
            self._stopped = True
            await workers
            raise
        for outcome in outcomes:
            if outcome is not None:
                raise outcome
        return [self.created[position] for position in range(len(specs))]

    async def plan(self, spec: PortSpec) -> Plan[list[Port]]:
        """Return the commit that would create a port whose addresses need no search. Raises as `run`."""
        return await self._plan([PortDraft(spec, 0)], frozenset())

    async def _refuse_too_many(self, specs: Sequence[PortSpec]) -> None:
        """Raises Full where a network has fewer addresses than ports are asked for, taken or not."""
        choosing = Counter(spec.network for spec in specs if spec.addresses is None and not spec.subnets)
        for network, ports in choosing.items():
            if ports > 1:
                refuse_more_than_fit(await self._view(network), ports)

    async def _read_hosts(self, specs: Sequence[PortSpec]) -> None:
        """Read several hosts ahead, or all commits in flight read each of them. Raises NotFound."""
        hosts = list(dict.fromkeys(spec.host for spec in specs if spec.host is not None))
        if len(hosts) > 1:
            for some in portions(hosts, _HOSTS_AT_ONCE):
                await self._prepare({}, some)

    async def _work(self, chunks: Iterator[list[PortDraft]]) -> None:
        for drafts in chunks:
            if self._stopped:
                return
            try:
                await self._create(drafts)
            except BaseException:
                self._stopped = True
                raise

    async def _create(self, drafts: list[PortDraft]) -> None:
        last: list[Port] = []

        async def make(failed: Failed) -> Plan[list[Port]]:
            nonlocal last
            if failed:
                await self._learn(drafts, last, failed)
            plan = await self._plan(drafts, failed)
            last = plan.result
            return plan

        what = f"port {drafts[0].spec.name or ''} of network {drafts[0].spec.network!r}"
        ports = await carry_out(self._store, make, what)
        for draft, port in zip(drafts, ports, strict=True):
            self.created[draft.position] = port
        if self._on_progress is not None:
            self._on_progress(len(self.created))

    async def _plan(self, drafts: list[PortDraft], failed: Failed) -> Plan[list[Port]]:
        networks = dict.fromkeys(draft.spec.network for draft in drafts)
        hosts = dict.fromkeys(draft.spec.host for draft in drafts if draft.spec.host is not None)
        views = {network: await self._view(network) for network in networks}
        known_hosts = await self._prepare(views, list(hosts))
        wanted = [group for draft in drafts for group in draft.spec.groups]
        groups = await look_up(self._store, self._project, wanted, self._groups)
        ids = {ref: known.id for ref, known in groups.items()}
        for draft in drafts if wanted else ():
            refuse_mixed(draft.spec.name or "", (groups[each].group for each in draft.spec.groups))
        parents = await self._parents(drafts)
        ports = [
            await self._placed(draft, await self._port(draft, views[draft.spec.network], ids), parents)
            for draft in drafts
        ]
        compares, writes = _new_records(ports)
        writes.extend(self._cursors(drafts))
        compares.extend(await self._spelling.check(ports, failed))
        compares.extend(await self._check(ports, views))
        writes.extend(_with_pairs(ports, views))
        writes.extend(_annexes(drafts, ports))
        compares += (each.unchanged for each in views.values())
        compares += (each.unchanged for each in groups.values())
        compares += (each for parent in parents.values() for each in parent.compares)
        return Plan(ports, (*known_hosts, *compares), writes)

    async def _parents(self, drafts: Sequence[PortDraft]) -> Mapping[str, Parent]:
        refs = [draft.spec.parent for draft in drafts if draft.spec.parent is not None]
        return {ref: await find_parent(self._store, self._project, ref) for ref in dict.fromkeys(refs)}

    async def _placed(self, draft: PortDraft, port: Port, parents: Mapping[str, Parent]) -> Port:
        """Return the port where it is to be: behind its parent, if it has one. Raises Taken, Invalid."""
        spec = draft.spec
        if spec.parent is None:
            if spec.vlan is not None:
                raise Invalid(f"VLAN tag {spec.vlan} is for subports", "name the parent with --parent")
            return port
        refuse_own_place({"host": spec.host, "device": spec.device}, f"port {port.name!r}")
        return await parents[spec.parent].adopt(self._store, port, spec.vlan)

    async def _port(self, draft: PortDraft, view: NetworkView, groups: Mapping[str, str]) -> Port:
        refuse_host_uplink(view.network, "a port", "use another network, and 'plait host-uplink enable' it")
        for pair in draft.spec.address_pairs:
            refuse_gateways(view, pair)
        if draft.spec.addresses is None and not draft.spec.subnets:
            view = within_reach(view, draft.spec.host, self._uplinks.get(draft.spec.host or "", ()))
        kept_free = [pair.prefix for _, pair in view.pairs] + self._pairs[draft.spec.network]
        return await draft.port(view, self._searches, groups, dict.fromkeys(kept_free))

    async def _check(self, ports: Sequence[Port], views: Mapping[str, NetworkView]) -> list[Compare]:
        """Return compares that hold while no port can send as another port, or has the DNS name of a service.
        Raises Taken, Invalid."""
        by_id = {view.network.id: view for view in views.values()}
        for network, view in by_id.items():
            await check_ports(self._store, view, (port for port in ports if port.network == network))
        found = [await check_port(self._store, by_id[port.network], port) for port in ports]
        check_among(ports)
        return [compare for compares in found for compare in compares]

    async def _view(self, network: str) -> NetworkView:
        view = self._views.get(network)
        if view is None:
            view = self._views[network] = await load(self._store, self._project, network)
        return view

    async def _learn(self, drafts: list[PortDraft], last: list[Port], failed: Failed) -> None:
        """Find out why the last attempt failed. Raises Taken if the caller requested a taken value."""
        for host, known in list(self._known_hosts.items()):
            if subject(known) in failed:
                self._known_hosts.pop(host, None)
        for network in {draft.spec.network for draft in drafts}:
            view = self._views.get(network)
            if view is not None and view.unchanged.key in failed:
                del self._views[network]
        forget(self._groups, failed)
        for draft, port in zip(drafts, last, strict=True):
            if failed.isdisjoint(records_of(port)):
                continue
            chosen = draft.chosen_addresses
            if draft.spec.mac is None:
                chosen |= {key.rpartition("/")[2] for key in draft.mac_claims(port)}
            await refuse_taken(self._store, port, failed, chosen=chosen, chosen_mac=draft.spec.mac is None)
            await draft.learn(port, failed, self._searches)

    async def _prepare(self, views: Mapping[str, NetworkView], hosts: Sequence[str]) -> list[Compare]:
        """One read at most: cursors of subnets not searched yet, and hosts not known yet in this request."""
        new = [
            (network, subnet)
            for network, view in views.items()
            if network in self._searching
            for subnet in view.subnets
            if subnet not in self._searches
        ]
        known = {host: self._known_hosts[host] for host in hosts if host in self._known_hosts}
        wanted = [key for host in hosts if host not in known for key in host_keys(host)]
        wanted += [keys.cursor(subnet.id) for _, subnet in new][: MAX_COMMIT_OPS - len(wanted)]
        found = (await self._store.get(wanted)).items if wanted else {}
        for network, subnet in new:
            if subnet not in self._searches:  # Another worker may have been faster.
                self._searches.add(subnet, found, self._asked_for[network])
        for host in hosts:
            if host not in known:
                known[host] = self._known_hosts[host] = await known_host(self._store, host, found)
                if (live := found.get(keys.host(host))) is not None:
                    self._uplinks[host] = decode(LiveHost, live.value).uplinks
        return list(known.values())

    def _cursors(self, drafts: list[PortDraft]) -> list[Write]:
        searched: dict[str, set[Subnet]] = {}
        for draft in drafts if self._searching else ():
            searched.setdefault(draft.spec.network, set()).update(draft.searched)
        some = {subnet for subnets in searched.values() for subnet in list(subnets)[:MAX_CURSORS]}
        return self._searches.cursors(some)


def _with_pairs(ports: Sequence[Port], views: Mapping[str, NetworkView]) -> list[Write]:
    """Write the records of the networks again whose ports have new address pairs."""
    wanted = {port.network for port in ports if port.address_pairs}
    networks = {view.network.id: view.network for view in views.values()}
    return [touched(networks[id]) for id in sorted(wanted)]


def _annexes(drafts: Sequence[PortDraft], ports: Sequence[Port]) -> Iterator[Write]:
    for draft, port in zip(drafts, ports, strict=True):
        for annex in draft.spec.annexes:
            yield Put(keys.annex(annex.kind, port.id), encode(replace(annex, port=port.id)))


def _new_records(ports: Sequence[Port]) -> tuple[list[Compare], list[Write]]:
    """Write the records of all ports. Raises Taken if two of them want the same.

    Copies need no compare: their keys contain the port's id, which its own record claims.
    """
    claims: Records = {}
    copies: Records = {}
    for port in ports:
        own = records_of(port)
        own_claims = {key: value for key, value in own.items() if not has_trait(key, COPY)}
        if twice := claims.keys() & own_claims.keys():
            raise Taken(
                f"two of the requested ports want {min(twice).rpartition('/')[2]!r}",
                "give them different values",
            )
        claims |= own_claims
        copies |= {key: value for key, value in own.items() if key not in own_claims}
    compares, writes = born(claims)
    return compares, [*writes, *(Put(key, value) for key, value in copies.items())]


def pack(specs: Sequence[PortSpec]) -> Iterator[list[PortDraft]]:
    """Yield the drafts of each commit; those that share network and host are adjacent."""
    places: dict[tuple[str, str | None], int] = {}
    ranks = [places.setdefault((spec.network, spec.host), len(places)) for spec in specs]
    packed: list[PortDraft] = []
    size = _CommitSize()
    for position in sorted(range(len(specs)), key=ranks.__getitem__):
        draft = PortDraft(specs[position], position)
        size.add(draft.spec)
        if packed and not size.fits:
            yield packed
            packed, size = [], _CommitSize()
            size.add(draft.spec)
        packed.append(draft)
    if packed:
        yield packed


class _CommitSize:
    """The operations of a commit. Networks, hosts, groups and cursors count once for all its ports."""

    def __init__(self) -> None:
        self._compares = 0
        self._writes = 0
        self._compared: set[tuple[str, str]] = set()
        self._searched: set[str] = set()

    @property
    def fits(self) -> bool:
        compares = self._compares + len(self._compared)
        writes = self._writes + MAX_CURSORS * len(self._searched)
        return max(compares, writes) <= MAX_COMMIT_OPS

    def add(self, spec: PortSpec) -> None:
        claims = _claims(spec)
        self._compares += claims + _checks(spec)
        self._writes += claims + _copies(spec)
        self._compared.add(("network", spec.network))
        for group in spec.groups:
            self._compared.add(("group", group))
        if spec.host is not None:
            self._compared.add(("host", spec.host))
        if spec.parent is not None:
            self._compared.add(("parent", spec.parent))
        if spec.addresses is None or spec.subnets:
            self._searched.add(spec.network)


def _claims(spec: PortSpec) -> int:
    """Count the keys that are compared and written: record, name, MAC, addresses, device and VLAN tag."""
    one_of_each_family = spec.addresses is None and not spec.subnets
    addresses = 2 if one_of_each_family else len(spec.addresses or ()) + len(spec.subnets)
    return 3 + addresses + (spec.device is not None) + (spec.parent is not None)


def _checks(spec: PortSpec) -> int:
    """Count the keys that are only compared: other spellings of the name, MAC and address of each pair."""
    return (spec.name is not None) + _has_capitals(spec) + 2 * len(spec.address_pairs)


def _copies(spec: PortSpec) -> int:
    """Count the keys that are only written; address pairs also write the network's record."""
    aliases = min(len(spec.aliases), INDEXED_ALIASES + 1)
    aliases += 2 * sum(map(len, spec.aliases)) // _BYTES_OF_A_WRITE
    names = bool(spec.title) + _has_capitals(spec) + (spec.hostname is not None) + aliases
    is_bound = spec.host is not None or spec.parent is not None
    annexes = sum(1 + len(encode(each)) // _BYTES_OF_A_WRITE for each in spec.annexes)
    options = 2 * sum(len(option.data) for option in spec.dhcp_options) // _BYTES_OF_A_WRITE
    return names + is_bound + len(spec.groups) + 2 * bool(spec.address_pairs) + annexes + options


def _has_capitals(spec: PortSpec) -> bool:
    return spec.name is not None and spec.name != spec.name.lower()

"""The addresses that a host holds for its next containers (`intent/commit/spares.py`).

    claimed in advance --> unused --> a port has it --> used --> returned to the subnet

Rule 1: a new container gets an unused address while there is one, because clients may remember a used one.
Rule 2: the host keeps as many used addresses as it has had containers at once, so all start after a reboot.
Rule 3: an address is marked on disk before it is returned, because the store's answer may be lost.
Rule 4: the address of a stopped container is the last choice for another, and none during an outage.
Rule 5: an address that is promised to a starting container is neither free nor returned, even if recalled.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial

import msgspec

from plait.agent.replica import scope
from plait.agent.replica.replica import Replica
from plait.intent import IntentError, PortSpec, Taken
from plait.intent.commit import spares
from plait.intent.commit.allocation import AddressSearches
from plait.intent.commit.transactions import Failed, Plan, born, carry_out, in_flight
from plait.intent.lookup.network_view import NetworkView, load
from plait.intent.ports.draft import PortDraft
from plait.model import spelling
from plait.model.checks import Invalid
from plait.model.entities import FixedAddress, Network, Port, ReachMode, Subnet
from plait.model.networks import addresses
from plait.model.recent import memo
from plait.store import keys
from plait.store.reads import reported

MIN_SPARES = 8
_SHARE_OF_FREE = 4
"""A host claims at most a quarter of a subnet's free addresses."""
_COUNTED_SIZE = 4096
"""Only subnets up to this size have their claims counted."""
_TOGETHER = 32
_NETWORKS, _USAGE = "network", "usage"
_number = memo(16384)(addresses.number)
"""Each start compares all spare addresses, and a host has about one for each of its containers."""


class _Usage(msgspec.Struct):
    """`peak`: the most ports at once in a subnet. `used`: addresses that ports have had, the oldest first,
    each with whether the container has asked for that very address."""

    peak: int = 0
    used: dict[str, bool] = {}


class HeldAddresses:
    """`shares_addresses`: other hosts learn of a new endpoint without the store.

    Otherwise they count an address as a member of its former security groups until the store has the removal.
    """

    def __init__(self, replica: Replica, *, shares_addresses: bool) -> None:
        self._replica = replica
        self._records = replica.records
        self._host = replica.records.host
        self._shares_addresses = shares_addresses
        self._usage = self._records.notes(_USAGE, _Usage)
        self._shares: dict[str, int] = {}
        """By subnet, the most unused addresses that the host might hold when it last counted the claims."""
        self._removed: dict[bytes, Port | None] = {}
        """The last result of `_removed_ports`, by the stored values."""
        self._promised: dict[FixedAddress, str] = {}
        """The addresses of rule 5, each with the MAC of its container."""
        self.networks = self._records.notes(_NETWORKS, bool)
        """The ids of the networks of podman and CNI, which have no record like `DockerNetwork`."""
        self.reserved: Callable[[str], Collection[str]] = lambda subnet: ()
        """Returns the last addresses of the containers that still exist in a subnet (an id)."""
        self.withheld: Collection[str] = ()
        """Addresses that containers will ask for. A controller has no notes of their former use."""

    def add_network(self, network: Network) -> None:
        """Hold addresses in a network, until it is deleted."""
        self.networks[network.id] = True
        self._replica.keep(network.id, scope.of_network(network.project, network.id))
        self._records.note(_NETWORKS, network.id, True)

    def free(self, subnet: str) -> set[str]:
        """Return the addresses in a subnet (an id) that the host holds, and that no container has."""
        listed = self._records.folder(keys.spare.prefix(self._host, subnet))
        held = {address for address, value in listed.items() if value != spares.RECALLED}
        held |= {
            fixed.address
            for port in self._removed_ports()
            for fixed in port.addresses
            if fixed.subnet == subnet
        }
        return held.difference(self._claims(subnet), self._promised_in(subnet))

    def promise(self, promised: Collection[FixedAddress], mac: str) -> None:
        """Keep addresses for the future port with a MAC, until `end_promise`."""
        self._promised |= dict.fromkeys(promised, mac)

    def end_promise(self, promised: Collection[FixedAddress]) -> None:
        for fixed in promised:
            self._promised.pop(fixed, None)

    def promised_to(self, mac: str | None, network: str) -> list[FixedAddress]:
        """Return the addresses that are promised to a MAC in a network (an id)."""
        own = (fixed for fixed, holder in self._promised.items() if holder == mac)
        return [fixed for fixed in own if keys.subnet(network, fixed.subnet) in self._records.items]

    def refuse_promised(self, spec: PortSpec, view: NetworkView) -> None:
        """Raises Taken if a new port asks for the MAC or an address of a starting container."""
        subnets = {subnet.id for subnet in view.subnets}
        asked = {str(spelling.address(text)) for text in spec.addresses or ()}
        for fixed, mac in self._promised.items():
            if fixed.subnet in subnets and (fixed.address in asked or mac == (spec.mac or "").lower()):
                taken = f"address {fixed.address}" if fixed.address in asked else f"MAC {mac}"
                raise Taken(
                    f"{taken} is taken by a container that is starting", "choose another or leave it out"
                )

    def _promised_in(self, subnet: str) -> set[str]:
        return {fixed.address for fixed in self._promised if fixed.subnet == subnet}

    def choose(self, subnet: Subnet, preferred: Sequence[str], foreign: Collection[str] = ()) -> str | None:
        """Return the address for a new port, which is not `foreign`; None if the host holds none."""
        used = self._usage.get(subnet.id, _Usage()).used
        free = _in_pool(subnet, self.free(subnet.id))
        free.difference_update(foreign, self.withheld)
        if former := [address for address in preferred if address in free]:
            return former[0]
        if not self._shares_addresses:
            free -= {address for port in self._removed_ports() if port.groups for address in port.ips}
        if unused := free - used.keys():
            return min(unused, key=_number)
        reserved = self.reserved(subnet.id)
        if self._replica.outage:
            free.difference_update(reserved)
        choices = (address for address in used if address in free)
        return min(choices, key=lambda address: (used[address], address in reserved), default=None)

    def note_use(self, port: Port, asked: Collection[str] = ()) -> None:
        """Note that a port has its addresses; `asked`: those that its container has named."""
        for fixed in port.addresses:
            usage = self._usage.setdefault(fixed.subnet, _Usage())
            usage.used[fixed.address] = usage.used.pop(fixed.address, False) or fixed.address in asked
            usage.peak = max(usage.peak, self._ports_in(fixed.subnet))
            self._records.note(_USAGE, fixed.subnet, usage)

    def mark_surplus(self) -> None:
        """Give up the addresses that were recalled, or that no container will need."""
        records, subnets = self._records, {subnet.id: subnet for subnet in self._subnets()}
        prefix, surplus = keys.spare.prefix(self._host), list[str]()
        for folder in records.folders(prefix):
            id = folder.removeprefix(prefix).removesuffix("/")
            idle = set(records.folder(folder)).difference(self._claims(id), self._promised_in(id))
            if id in subnets:
                idle -= self._worth_keeping(subnets[id])
            surplus += (folder + address for address in idle)
        records.change(dict.fromkeys(sorted(surplus)))
        for id, usage in list(self._usage.items()):
            for address in (
                usage.used.keys() - self._claims(id).keys() - self.free(id) - self._promised_in(id)
            ):
                del usage.used[address]
            if id not in subnets:
                del self._usage[id]
            records.note(_USAGE, id, self._usage.get(id))
        self._shares = {id: share for id, share in self._shares.items() if id in subnets}
        for id in list(self.networks):
            if self._replica.has(keys.network.folder(id)) and keys.network(id) not in records.items:
                del self.networks[id]
                records.note(_NETWORKS, id, None)
                self._replica.keep(id, ())

    def _worth_keeping(self, subnet: Subnet) -> set[str]:
        """Return the free addresses that the host keeps: the unused ones, and used ones by rules 2 and 4."""
        free, usage = self.free(subnet.id), self._usage.get(subnet.id, _Usage())
        used = sorted(filter(free.__contains__, usage.used), key=usage.used.__getitem__)
        count = max(MIN_SPARES, usage.peak)
        stopped = list(filter(self.reserved(subnet.id).__contains__, used)) if len(used) > count else []
        return _in_pool(subnet, free.difference(usage.used)).union(used[-count:], stopped[-count:])

    async def refill(self) -> None:
        """Claim addresses in the subnets where half of the unused ones are gone. Raises StoreError."""
        low = list(filter(self._is_low, self._subnets()))
        await in_flight(low, self._refill_subnet, at_once=len(low))  # So their requests are joined.

    def lacks_for(self, network: str, starts: int) -> bool:
        """Whether so many starts in a network (an id) would use up the addresses of one of its subnets."""
        return bool(self._short_subnets(network, starts))

    async def refill_for(self, network: str, starts: int) -> None:
        """Claim addresses for so many starts, and the unused ones that follow. Raises StoreError."""
        short = self._short_subnets(network, starts)
        await in_flight(short, partial(self._refill_subnet, starts=starts), at_once=len(short))

    def _short_subnets(self, network: str, starts: int) -> list[Subnet]:
        return [
            subnet
            for subnet in self._subnets()
            if subnet.network == network
            and len(self.free(subnet.id)) < min(starts, self._shares.get(subnet.id, starts))
        ]

    def _unused_in(self, subnet: Subnet) -> int:
        return len(self.free(subnet.id).difference(self._usage.get(subnet.id, _Usage()).used, self.withheld))

    def _is_low(self, subnet: Subnet) -> bool:
        ports = self._ports_in(subnet.id)
        return 2 * self._unused_in(subnet) <= max(MIN_SPARES, min(ports, self._shares.get(subnet.id, ports)))

    async def _refill_subnet(self, subnet: Subnet, *, starts: int = 0) -> None:
        wanted = starts + max(MIN_SPARES, self._ports_in(subnet.id) + starts)
        pool, unused = addresses.space(subnet), self._unused_in(subnet)
        if pool.size <= _COUNTED_SIZE:
            claims = (await self._replica.snapshot(keys.address.prefix(subnet.id))).items
            held = (key for key, claim in claims.items() if claim.value != spares.ENDED_OWNER)
            claimed = sum(_number(key.rpartition("/")[2]) in pool for key in held)
            self._shares[subnet.id] = (pool.size - claimed + unused) // _SHARE_OF_FREE
            wanted = min(wanted, self._shares[subnet.id])
        if wanted > unused:
            with suppress(IntentError, Invalid):  # The subnet is full or deleted by now.
                await self._claim_spares(subnet, min(wanted - unused, _TOGETHER))

    async def _claim_spares(self, subnet: Subnet, count: int) -> None:
        draft = PortDraft(PortSpec(network=subnet.network, subnets=(subnet.id,) * count), 0)
        searches = AddressSearches(self._replica, may_recall=False)

        async def make(failed: Failed) -> Plan[None]:
            await draft.choose_again(failed, searches)
            view = await load(self._replica, subnet.project, subnet.network)
            await searches.begin(known for known in view.subnets if known.id == subnet.id)
            records, pairs = {}, [pair.prefix for _, pair in view.pairs]
            for fixed in await draft.addresses(view, searches, addresses.mac_of(subnet.id), pairs):
                records[keys.address(subnet.id, fixed.address)] = spares.owner(self._host)
                records[keys.spare(self._host, subnet.id, fixed.address)] = subnet.network.encode()
            compares, writes = born(records)
            return Plan(None, (view.unchanged, *compares), (*writes, *searches.cursors(draft.searched)))

        await carry_out(self._replica, make, f"spare addresses of subnet {subnet.prefix}")

    def _subnets(self) -> Iterator[Subnet]:
        """Yield the subnets in which the host holds addresses. A swarm and Neutron assign their own."""
        dockers = self._records.dockers()
        pooled = {pool.subnet for docker in dockers if not docker.is_of_swarm for pool in docker.pools}
        for id in sorted({*self.networks, *(docker.network for docker in dockers)}):
            network = self._records.find(Network, keys.network(id))
            if network is None or network.reach is ReachMode.ASK:
                continue
            for subnet in self._records.find_all(Subnet, keys.subnet.prefix(id)):
                is_plain = subnet.ipam is None and subnet.physical is None and not subnet.is_autonomous
                if is_plain and (id in self.networks or subnet.id in pooled):
                    yield subnet

    def _claims(self, subnet: str) -> Mapping[str, bytes]:
        """Return the ids of the owners of a subnet's addresses that are in use, by address."""
        return self._records.folder(keys.address.prefix(subnet))

    def _ports_in(self, subnet: str) -> int:
        ports = self._records.folder(keys.bound.prefix(self._host))
        owners = map(bytes.decode, self._claims(subnet).values())
        return sum(map(ports.__contains__, owners)) + len(self._promised_in(subnet))

    def _removed_ports(self) -> list[Port]:
        """Return the removed ports that the store still has. After a boot, these are all former ones."""
        stored = self._records.stored.get(keys.bound.prefix(self._host), {})
        decoded, self._removed = self._removed, {}
        for key, pending in self._records.pending.items():
            if pending.value is None and key in stored:
                value = stored[key]
                self._removed[value] = decoded[value] if value in decoded else reported(Port, key, value)
        return list(filter(None, self._removed.values()))


def _in_pool(subnet: Subnet, held: set[str]) -> set[str]:
    """Return those of these addresses that a subnet assigns. Its pool may have changed since their claim."""
    pool, numbers = addresses.space(subnet), set(map(_number, held))
    if numbers and min(numbers) in pool and max(numbers) in pool and numbers.isdisjoint(pool.reserved):
        return set(held)
    return {address for address in held if _number(address) in pool}

"""A host's SNAT addresses: its agent claims them as ports claim theirs, and they go with their subnet.

Rule 1: a host keeps its addresses while their subnet exists: a repeated claim changes nothing.
Rule 2: if one IP version has no free address, the host has none of it, but still claims one of the other.
Rule 3: an address that another machine has is exchanged for a free one. Without a free one the host keeps its
claim, so that no other host takes that address.
Rule 4: a host has no address of a subnet whose addresses another system gives out, and releases an earlier
one. Routed IPv6 needs only its MAC there.
Rule 5: a subnet is removed before the addresses. An agent claims only from existing subnets, so no address
returns.
"""

from collections.abc import Collection
from dataclasses import dataclass

import msgspec

from plait.intent.commit.transactions import Failed, Plan, carry_out, changed, gone, remove_object
from plait.intent.errors import Full, NotFound
from plait.intent.external.outside_addresses import AddressChoice
from plait.intent.lookup.network_view import NetworkView, load
from plait.model.entities import FixedAddress, Network, Subnet
from plait.model.networks import addresses
from plait.model.routing.external import HostSnatAddresses
from plait.store import keys
from plait.store.api import Compare, Revision, Store, Write
from plait.store.kinds import records_of
from plait.store.reads import read_below, read_object, with_revisions

VERSIONS = (4, 6)
_AT_ONCE = 20
"""The number of hosts whose SNAT addresses one commit changes."""


@dataclass(frozen=True, slots=True)
class SnatClaim:
    """The host's SNAT addresses, or None. `problem`: why an address is missing, with the remedy, or ""."""

    exit: HostSnatAddresses | None
    problem: str = ""


async def exits_of_host(store: Store, host: str) -> list[HostSnatAddresses]:
    """Return the host's SNAT addresses on all external networks."""
    return await read_below(store, HostSnatAddresses, keys.exit.prefix(host))


async def claim_exit(
    store: Store,
    host: str,
    network: str,
    *,
    versions: tuple[int, ...] = VERSIONS,
    foreign: Collection[str] = (),
) -> SnatClaim:
    """One address of each of these IP versions that the external network (an id) has a subnet of; if there
    is none of these, a MAC alone. `foreign`: addresses that other machines have. Raises Stale."""
    choices = {version: AddressChoice(store, version, avoided=foreign) for version in versions}
    attempt = 0
    last: HostSnatAddresses | None = None

    async def make(failed: Failed) -> Plan[SnatClaim]:
        nonlocal attempt, last
        if last is not None:
            attempt += keys.mac(network, last.mac) in failed
        standing, same = await read_object(store, HostSnatAddresses, keys.exit(host, network))
        view = await _load(store, network)
        if view is None:
            return Plan(SnatClaim(None))
        kept = () if standing is None else standing.addresses
        own, problem = await _addresses(view, kept, choices, failed, foreign)
        if not own and not kept and versions and (problem or not view.subnets):
            return Plan(SnatClaim(standing, problem))
        mac = addresses.mac_of(f"{host}/{network}", attempt) if standing is None else standing.mac
        last = wanted = HostSnatAddresses(host=host, network=network, mac=mac, addresses=own)
        if wanted == standing:
            return Plan(SnatClaim(wanted, problem))
        before = {} if standing is None else records_of(standing)
        compares, writes = changed(before, records_of(wanted), key=same.key, revision=same.revision)
        cursors = [write for choice in choices.values() for write in choice.cursor()]
        return Plan(SnatClaim(wanted, problem), (*compares, view.unchanged), (*writes, *cursors))

    return await carry_out(store, make, f"external addresses of host {host!r}")


async def give_back_exit(store: Store, host: str, network: str) -> None:
    """Release the host's SNAT addresses on an external network (an id). Raises Stale."""
    await remove_object(
        store, HostSnatAddresses, keys.exit(host, network), f"external addresses of host {host!r}"
    )


async def _load(store: Store, network: str) -> NetworkView | None:
    """The network, if it exists and is external."""
    found, _ = await read_object(store, Network, keys.network(network))
    if found is None:
        return None
    try:
        view = await load(store, found.project, network)
    except NotFound:
        return None
    return view if view.network.physical is not None else None


async def _addresses(
    view: NetworkView,
    kept: tuple[FixedAddress, ...],
    choices: dict[int, AddressChoice],
    failed: Failed,
    foreign: Collection[str],
) -> tuple[tuple[FixedAddress, ...], str]:
    """Keep the host's valid addresses and add one for each missing family; return them and the problems."""
    subnets = {subnet.id: subnet for subnet in view.subnets if subnet.ipam is None}
    by_version = {subnets[fixed.subnet].version: fixed for fixed in kept if fixed.subnet in subnets}
    problems = []
    for version, choice in choices.items():
        is_usable = version in by_version and by_version[version].address not in foreign
        if is_usable or all(subnet.version != version for subnet in view.subnets):
            continue
        if 4 not in choices and all(subnet.version != version for subnet in subnets.values()):
            continue  # Nothing is published or translated here.
        try:
            by_version[version] = await choice.address(view, failed)
        except Full as error:
            if version not in by_version:
                problems.append(str(error))
    return tuple(fixed for _, fixed in sorted(by_version.items())), "; ".join(problems)


def is_exit(owner: bytes) -> bool:
    """Whether a claim of an address or a MAC is a host's."""
    return b"/" in owner


async def exits_of(store: Store, network: str) -> list[tuple[HostSnatAddresses, Revision]]:
    """Return the hosts' SNAT addresses on an external network (an id), with their revisions."""
    found = (await store.snapshot(keys.EXITS)).items
    return with_revisions(
        HostSnatAddresses, {key: item for key, item in found.items() if key.endswith(f"/{network}")}
    )


class SnatRelease(msgspec.Struct, frozen=True):
    """A commit that takes the addresses of a subnet from some hosts; `are_all`: no other host has one."""

    compares: list[Compare]
    writes: list[Write]
    are_all: bool


async def leaving(store: Store, subnet: Subnet) -> SnatRelease:
    """Take the subnet's addresses from as many hosts as fit into one commit besides the subnet. A host that
    has no other address loses its `HostSnatAddresses` record."""
    there = [
        (exit, revision)
        for exit, revision in await exits_of(store, subnet.network)
        if any(fixed.subnet == subnet.id for fixed in exit.addresses)
    ]
    compares: list[Compare] = []
    writes: list[Write] = []
    for exit, revision in there[:_AT_ONCE]:
        kept = tuple(fixed for fixed in exit.addresses if fixed.subnet != subnet.id)
        after = records_of(msgspec.structs.replace(exit, addresses=kept)) if kept else {}
        key = keys.exit(exit.host, exit.network)
        more, puts = changed(records_of(exit), after, key=key, revision=revision)
        compares.extend(more)
        writes.extend(puts)
    return SnatRelease(compares, writes, len(there) <= _AT_ONCE)


async def leave_subnet(store: Store, subnet: Subnet) -> None:
    """Take from hosts the addresses that they had of a subnet which is gone."""

    async def make(failed: Failed) -> Plan[bool]:
        some = await leaving(store, subnet)
        return Plan(some.are_all, some.compares, some.writes)

    while not await carry_out(store, make, f"host SNAT addresses of subnet {subnet.prefix}"):
        pass


async def leave_network(store: Store, network: str) -> None:
    """Release the hosts' addresses on an external network that was deleted."""

    async def make(failed: Failed) -> Plan[bool]:
        there = await exits_of(store, network)
        removed = [key for exit, _ in there[:_AT_ONCE] for key in records_of(exit)]
        return Plan(bool(there[_AT_ONCE:]), (), gone(removed))

    while await carry_out(store, make, f"host SNAT addresses of network {network}"):
        pass

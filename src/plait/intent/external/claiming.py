"""A host's addresses on external networks, claimed by its agent as ports claim theirs.

Rule 1: a host keeps its addresses while their subnet exists: a repeated claim changes nothing.
Rule 2: if one IP version has no free address, the host has none of it, but still claims one of the other.
Rule 3: an address that another machine has is exchanged for a free one. Without a free one the host keeps its
claim, so that no other host takes that address.
Rule 4: a host has no address of a subnet whose addresses another system gives out, and releases an earlier
one. Routed IPv6 needs only its MAC there.
"""

from collections.abc import Collection
from dataclasses import dataclass

from plait.intent.commit.transactions import Failed, Plan, carry_out, changed, remove_object
from plait.intent.errors import Full, NotFound
from plait.intent.external.outside_addresses import AddressChoice
from plait.intent.lookup.network_view import NetworkView, load
from plait.model import addresses
from plait.model.entities import FixedAddress, Network
from plait.model.external import Exit
from plait.store import keys
from plait.store.api import Store
from plait.store.kinds import records_of
from plait.store.reads import read_below, read_object

VERSIONS = (4, 6)


@dataclass(frozen=True, slots=True)
class Claimed:
    """The host's SNAT addresses, or None. `problem`: why an address is missing, with the remedy, or ""."""

    exit: Exit | None
    problem: str = ""


async def exits_of_host(store: Store, host: str) -> list[Exit]:
    """Return the host's SNAT addresses on all external networks."""
    return await read_below(store, Exit, keys.exit.prefix(host))


async def claim_exit(
    store: Store,
    host: str,
    network: str,
    *,
    versions: tuple[int, ...] = VERSIONS,
    foreign: Collection[str] = (),
) -> Claimed:
    """One address of each of these IP versions that the external network (an id) has a subnet of; if there
    is none of these, a MAC alone. `foreign`: addresses that other machines have. Raises Stale."""
    choices = {version: AddressChoice(store, version, avoided=foreign) for version in versions}
    attempt = 0
    last: Exit | None = None

    async def make(failed: Failed) -> Plan[Claimed]:
        nonlocal attempt, last
        if last is not None:
            attempt += keys.mac(network, last.mac) in failed
        standing, same = await read_object(store, Exit, keys.exit(host, network))
        view = await _load(store, network)
        if view is None:
            return Plan(Claimed(None))
        kept = () if standing is None else standing.addresses
        own, problem = await _addresses(view, kept, choices, failed, foreign)
        if not own and not kept and versions and (problem or not view.subnets):
            return Plan(Claimed(standing, problem))
        mac = addresses.mac_of(f"{host}/{network}", attempt) if standing is None else standing.mac
        last = wanted = Exit(host=host, network=network, mac=mac, addresses=own)
        if wanted == standing:
            return Plan(Claimed(wanted, problem))
        before = {} if standing is None else records_of(standing)
        compares, writes = changed(before, records_of(wanted), key=same.key, revision=same.revision)
        cursors = [write for choice in choices.values() for write in choice.cursor()]
        return Plan(Claimed(wanted, problem), (*compares, view.unchanged), (*writes, *cursors))

    return await carry_out(store, make, f"external addresses of host {host!r}")


async def give_back_exit(store: Store, host: str, network: str) -> None:
    """Release the host's SNAT addresses on an external network (an id). Raises Stale."""
    await remove_object(store, Exit, keys.exit(host, network), f"external addresses of host {host!r}")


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

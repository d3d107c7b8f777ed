"""The check of a confined host's commit. It trusts neither the host's compares nor its derived records.

Rule 1: each changed object passes the check of its type. A type without a check is refused.
Rule 2: all other keys are exactly the claims and copies of these objects (`store/kinds.py`), or the host's
spare addresses, addresses that it takes from ended services, cursors, or its own reports.
Rule 3: a new claim was free, or the same commit releases it.
"""

from collections.abc import Mapping

from plait.cluster.confinement import own_objects, shared_objects
from plait.cluster.confinement.commit import SITE_RULES, Check, Commit
from plait.cluster.etcd.key_ranges import is_own
from plait.intent.commit import spares
from plait.intent.lookup.names import network_of_port, record_key
from plait.intent.lookup.uses import Use
from plait.model import addresses, checks
from plait.model.applications import Application
from plait.model.codec import decode, encode
from plait.model.docker import DockerNetwork
from plait.model.entities import Entity, FixedAddress, Host, Network, Port, ProjectObject, Subnet
from plait.model.external import HostSnatAddresses, Publication
from plait.model.mesh import MeshHost
from plait.model.policy import Group, Rule
from plait.model.services import Backend, BackendHealth, Service
from plait.store import keys
from plait.store.api import ABSENT, Delete, Put
from plait.store.kinds import (
    CLAIM,
    COPY,
    OBJECT,
    Records,
    has_trait,
    key_of,
    kind_of,
    object_at,
    records_of,
    type_at,
)

MAX_RECORD_BYTES = 32_768
MAX_PER_HOST = 2048
"""The most ports, spare addresses, published ports and Docker networks of one host, each."""
_MAX_ADDRESSES_PER_PORT = 8
_RESERVE = 8
"""One in this many addresses of a subnet stays free for the containers of unconfined hosts."""

_CHECKS: dict[type[Entity], Check] = {
    Port: own_objects.check_port,
    Group: own_objects.check_group,
    Rule: own_objects.check_rule,
    DockerNetwork: own_objects.check_docker,
    HostSnatAddresses: own_objects.check_snat,
    Host: own_objects.check_inventory,
    MeshHost: own_objects.check_mesh,
    Application: shared_objects.check_application,
    Service: shared_objects.check_service,
    Backend: shared_objects.check_backend,
    BackendHealth: shared_objects.check_health,
    Publication: shared_objects.check_publication,
}


def canonical(changes: Mapping[str, bytes | None]) -> dict[str, bytes | None]:
    """Return objects as this version encodes them, so that only checked bytes are stored. Raises Invalid."""

    def encoded(key: str, value: bytes | None) -> bytes | None:
        kind = type_at(key) if has_trait(key, OBJECT | COPY) else None
        return value if value is None or kind is None else encode(decode(kind, value))

    return {key: encoded(key, value) for key, value in changes.items()}


async def check(commit: Commit) -> None:
    """Raises NotGranted; Invalid for an unreadable record; StoreError."""
    changes = {key: value for key, value in commit.after.changes.items() if not is_own(commit.host, key)}
    had: Records = {}
    has: Records = {}
    for key, value in changes.items():
        is_plain = key.startswith(keys.ROOT) and key.isprintable() and len(key) <= 512
        commit.require(is_plain and len(value or b"") <= MAX_RECORD_BYTES, f"write {key!r}")
        if kind := object_at(key):
            before, after = await _check_object(commit, kind, key)
        elif key.startswith(keys.spare.prefix(commit.host)):
            before, after = await _check_spare(commit, key)
        elif key.startswith(keys.spare.prefix(spares.ENDED)):
            before, after = await _check_kept(commit, key), {}
        else:
            continue
        for shared in has.keys() & after.keys():
            commit.require(has[shared] == after[shared], f"claim {shared!r} twice")
        had |= before
        has |= after
    for key in sorted({*had, *has, *changes}):
        if key in had or key in has:
            await _check_derived(commit, key, had.get(key), has.get(key))
        else:
            commit.require(await _is_harmless(commit, key, changes[key]), f"write {key!r}")
    await _check_limits(commit, has.keys() - had.keys())
    await _check_reserve(commit, {key for key in has if had.get(key) in (None, spares.ENDED_OWNER)})


async def _check_object(commit: Commit, kind: type[Entity], key: str) -> tuple[Records, Records]:
    """Return the records of an object before and after the commit."""
    before, after = await commit.before.find(kind, key), await commit.after.find(kind, key)
    if before == after and (after is None or _is_lock(commit, after)):
        own = {key: encode(after)} if after else {}
        return own, own
    if after is not None:
        commit.require(
            key_of(after) == key and after.extra == (before.extra if before else ()), f"write {key!r}"
        )
    if before is None or not await _is_release(commit, before, after):
        if (of_kind := (_CHECKS | {rules.type: rules.check for rules in SITE_RULES}).get(kind)) is None:
            name = getattr(before or after, "name", key)
            raise commit.refusal(f"{'change' if before else 'create'} {kind.kind} {name!r}")
        await of_kind(commit, before, after)
    if before is None and isinstance(after, ProjectObject):
        commit.require(record_key(kind, after.id) == key, f"use the id {after.id!r}")
    if isinstance(after, Port):
        most = max(_MAX_ADDRESSES_PER_PORT, len(getattr(before, "addresses", ())))
        commit.require(len(after.addresses) <= most, f"give a port more than {most} addresses")
    needs = kind_of(kind).needs
    for needed in {*(needs(after) if after else ())} - {*(needs(before) if before else ())}:
        commit.require(await commit.after.value(needed) is not None, f"refer to the missing {needed!r}")
    return records_of(before) if before else {}, records_of(after) if after else {}


def _is_lock(commit: Commit, unchanged: Entity) -> bool:
    """Whether it is a network, which is written again with each of its services and Docker networks."""
    if not isinstance(unchanged, Network):
        return False
    services = keys.service_on_network.prefix(unchanged.id)
    return unchanged.id in commit.rights.grants or any(
        key.startswith(services) for key in commit.after.changes
    )


async def _is_release(commit: Commit, before: Entity, after: Entity | None) -> bool:
    """Whether an object only stops using a port that the host removes, or a site one that loses its label."""
    key = key_of(before)
    uses = (use for use in records_of(before) if use.startswith(keys.USED) and use in commit.after.changes)
    for port in (use.removeprefix(keys.USED).partition("/")[0] for use in uses):
        staying = await commit.after.find(Port, keys.bound(commit.host, port))
        is_due = not (staying and staying.addresses) or any(
            type(before) is rules.type for rules in SITE_RULES
        )
        if kind_of(type(before)).used_as and is_due and await commit.owns(port):
            return (Put(key, encode(after)) if after else Delete(key)) in Use(
                before, key, ABSENT, port
            ).release()
    return False


async def _check_spare(commit: Commit, key: str) -> tuple[Records, Records]:
    """Return the records of a spare address before and after the commit."""
    claim, owner = spares.claim_key(key), spares.owner(commit.host)
    before, after = await commit.before.peek(key), await commit.after.peek(key)
    holder = await commit.before.value(claim)
    had = ({} if before is None else {key: before}) | ({claim: owner} if holder == owner else {})
    if after is None:
        return had, {}
    subnet, _, address = claim.removeprefix(keys.ADDRESSES).partition("/")
    network = after.decode(errors="replace")
    if holder is None:
        if network not in commit.rights.grants:
            raise await commit.lacking(network)
        checks.address(address)
        await commit.may_claim(network, [FixedAddress(subnet=subnet, address=address)])
    else:
        commit.require(
            holder == owner or await commit.owns(holder.decode()), f"take {claim!r} from its owner"
        )
        commit.require(after == spares.RECALLED or subnet.startswith(network), f"write {key!r}")
    return had, {key: after, claim: owner}


async def _check_kept(commit: Commit, key: str) -> Records:
    """Return the records of an ended service's address, which the commit frees or takes."""
    claim = spares.claim_key(key)
    is_allowed = await _may_allocate(commit, claim.removeprefix(keys.ADDRESSES).partition("/")[0])
    commit.require(is_allowed and await commit.after.peek(key) is None, f"write {key!r}")
    had = {key: await commit.before.peek(key) or b""}
    return had | (
        {claim: spares.ENDED_OWNER} if await commit.before.value(claim) == spares.ENDED_OWNER else {}
    )


async def _check_derived(commit: Commit, key: str, had: bytes | None, has: bytes | None) -> None:
    if had == has and key not in commit.after.changes:
        return
    commit.require(await commit.after.peek(key) == has, f"leave {key!r} different from its object")
    if has_trait(key, CLAIM):
        # The compare of the object guards a claim that it has already.
        if (stored := await commit.before.peek(key)) is None:
            await commit.before.value(key)
        commit.require(stored in (None, had), f"take {key!r} from its owner")


async def _is_harmless(commit: Commit, key: str, value: bytes | None) -> bool:
    """Whether a write that belongs to no changed object is one that agents need."""
    if value is None:
        return await commit.before.value(key) is None
    match key.removeprefix(keys.ROOT).split("/"):
        case ["cursor", subnet]:
            return value.isdigit() and len(value) < 40 and await _may_allocate(commit, subnet)
        case ["spare", _, subnet, _]:  # A container asks for an address that another host holds in reserve.
            is_recall = value == spares.RECALLED and await commit.before.value(key) is not None
            return is_recall and await _may_allocate(commit, subnet)
        case ["bound", commit.host, id]:  # The agent restores a missing copy.
            port = await commit.after.find(Port, keys.port(network_of_port(id) or "", id))
            return port is not None and port.host == commit.host and encode(port) == value
    return False


async def _may_allocate(commit: Commit, subnet: str) -> bool:
    external = await commit.after.peek_below(keys.exit.prefix(commit.host))
    networks = (*commit.rights.grants, *external)
    return any([subnet in await commit.before.peek_below(keys.subnet.prefix(id)) for id in networks])


async def _check_limits(commit: Commit, new: set[str]) -> None:
    limited = {
        "ports": (keys.bound.prefix(commit.host), ""),
        "spare addresses": (keys.spare.prefix(commit.host), ""),
        "Docker networks": (keys.docker.prefix(commit.host), ""),
        "published ports": (f"{keys.ALLOCATIONS}published/", f"/{commit.host}"),
    }
    for things, (prefix, suffix) in limited.items():
        if any(key.startswith(prefix) for key in new):
            count = sum(rest.endswith(suffix) for rest in await commit.after.peek_below(prefix))
            commit.require(count <= MAX_PER_HOST, f"have more than {MAX_PER_HOST} {things}")


async def _check_reserve(commit: Commit, new: set[str]) -> None:
    claims = (key.removeprefix(keys.ADDRESSES) for key in new if key.startswith(keys.ADDRESSES))
    for id in {claim.partition("/")[0] for claim in claims}:
        for network in filter(id.startswith, commit.rights.grants):
            if subnet := await commit.before.find(Subnet, keys.subnet(network, id)):
                pool, taken = addresses.space(subnet), await commit.after.peek_below(keys.address.prefix(id))
                held = (address for address, owner in taken.items() if owner != spares.ENDED_OWNER)
                free = pool.size - sum(addresses.number(address) in pool for address in held)
                commit.require(free >= pool.size // _RESERVE, f"take the last addresses of {subnet.prefix}")

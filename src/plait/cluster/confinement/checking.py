"""The check of a confined host's commit. It trusts neither the host's compares nor its derived records.

For example, a host that creates a port writes the port, the claims of its name, MAC and addresses, its copy
for the host, and the subnet's cursor. The port passes `own_objects.check_port`. The claims and the copy are
computed from the port again, and must equal those in the commit. The cursor is harmless.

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
from plait.model import checks
from plait.model.codec import decode, encode
from plait.model.compose.applications import Application
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Entity, FixedAddress, Host, Network, Port, ProjectObject, Subnet
from plait.model.networks import addresses
from plait.model.routing.external import HostSnatAddresses, Publication
from plait.model.security.policy import Group, Rule
from plait.model.services import Backend, BackendHealth, Service
from plait.model.underlay.mesh import MeshHost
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
_MAX_KEY_LENGTH = 512
_MAX_CURSOR_DIGITS = 39  # Those of the last IPv6 address.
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
    had, has = await _check_owners(commit, changes)
    for key in sorted({*had, *has, *changes}):
        if key in had or key in has:
            await _check_derived(commit, key, had.get(key), has.get(key))
        else:
            commit.require(await _is_harmless(commit, key, changes[key]), f"write {key!r}")
    await _check_limits(commit, has.keys() - had.keys())
    # An ended service's address counts as free, so to take it uses up the reserve, too.
    await _check_reserve(commit, {key for key in has if had.get(key) in (None, spares.ENDED_OWNER)})


async def _check_owners(commit: Commit, changes: Mapping[str, bytes | None]) -> tuple[Records, Records]:
    """Check the changed objects and spare addresses. Return all their records before and after the commit."""
    had: Records = {}
    has: Records = {}
    for key, value in changes.items():
        commit.require(_is_well_formed(key, value), f"write {key!r}")
        if kind := object_at(key):
            before, after = await _check_object(commit, kind, key)
        elif key.startswith(keys.spare.prefix(commit.host)):
            before, after = await _check_spare(commit, key)
        elif key.startswith(keys.spare.prefix(spares.ENDED)):
            before, after = await _check_ended(commit, key), {}
        else:
            continue
        for shared in has.keys() & after.keys():
            commit.require(has[shared] == after[shared], f"claim {shared!r} twice")
        had |= before
        has |= after
    return had, has


def _is_well_formed(key: str, value: bytes | None) -> bool:
    is_plain = key.startswith(keys.ROOT) and key.isprintable()
    return is_plain and len(key) <= _MAX_KEY_LENGTH and len(value or b"") <= MAX_RECORD_BYTES


async def _check_object(commit: Commit, kind: type[Entity], key: str) -> tuple[Records, Records]:
    """Check an object by rule 1. Return its records before and after the commit."""
    before, after = await commit.before.find(kind, key), await commit.after.find(kind, key)
    if before == after and (after is None or _is_lock(commit, after)):
        own = {key: encode(after)} if after else {}
        return own, own
    if after is not None:
        # `extra` holds the fields that this version does not know, and so cannot check.
        keeps_unknown_fields = after.extra == (before.extra if before else ())
        commit.require(key_of(after) == key and keeps_unknown_fields, f"write {key!r}")
    if before is None or not await _is_release(commit, before, after):
        await _check_by_type(commit, kind, key, before, after)
    if before is None and isinstance(after, ProjectObject):
        commit.require(record_key(kind, after.id) == key, f"use the id {after.id!r}")
    if isinstance(after, Port):
        most = max(_MAX_ADDRESSES_PER_PORT, len(getattr(before, "addresses", ())))
        commit.require(len(after.addresses) <= most, f"give a port more than {most} addresses")
    for needed in _needs(after) - _needs(before):
        commit.require(await commit.after.value(needed) is not None, f"refer to the missing {needed!r}")
    return records_of(before) if before else {}, records_of(after) if after else {}


async def _check_by_type(
    commit: Commit, kind: type[Entity], key: str, before: Entity | None, after: Entity | None
) -> None:
    by_type = _CHECKS | {rules.type: rules.check for rules in SITE_RULES}
    if kind not in by_type:
        name = getattr(before or after, "name", key)
        raise commit.refusal(f"{'change' if before else 'create'} {kind.kind} {name!r}")
    await by_type[kind](commit, before, after)


def _needs(entity: Entity | None) -> set[str]:
    """Return the keys of the objects that an object refers to."""
    return set(kind_of(type(entity)).needs(entity)) if entity else set()


def _is_lock(commit: Commit, unchanged: Entity) -> bool:
    """Whether it is a network, which is written again with each of its services and Docker networks."""
    if not isinstance(unchanged, Network):
        return False
    if unchanged.id in commit.rights.grants:
        return True
    services = keys.service_on_network.prefix(unchanged.id)
    return any(key.startswith(services) for key in commit.after.changes)


async def _is_release(commit: Commit, before: Entity, after: Entity | None) -> bool:
    """Whether an object only stops using one of the host's ports, as it does when that port is deleted.

    So a host may remove its container although another's object, like a floating IP, uses the port.
    """
    key = key_of(before)
    is_site = any(type(before) is rules.type for rules in SITE_RULES)
    for port in _ports_of_changed_uses(commit, before):
        staying = await commit.after.find(Port, keys.bound(commit.host, port))
        is_removed = staying is None or not staying.addresses
        may_release = is_removed or is_site  # A site also leaves a port that only loses its label.
        if kind_of(type(before)).used_as and may_release and await commit.owns(port):
            write = Put(key, encode(after)) if after else Delete(key)
            return write in Use(before, key, ABSENT, port).release()
    return False


def _ports_of_changed_uses(commit: Commit, user: Entity) -> list[str]:
    """Return the ids of the ports whose use by an object the commit changes."""
    uses = (key for key in records_of(user) if key.startswith(keys.USED) and key in commit.after.changes)
    return [use.removeprefix(keys.USED).partition("/")[0] for use in uses]


async def _check_spare(commit: Commit, key: str) -> tuple[Records, Records]:
    """Check a spare address of the host. Return its records before and after the commit."""
    claim, owner = spares.claim_key(key), spares.owner(commit.host)
    before, after = await commit.before.peek(key), await commit.after.peek(key)
    holder = await commit.before.value(claim)
    had: Records = {}
    if before is not None:
        had[key] = before
    if holder == owner:
        had[claim] = owner
    if after is None:
        return had, {}
    subnet, address = _claimed(claim)
    network = after.decode(errors="replace")
    if holder is None:
        await _check_free_address(commit, network, FixedAddress(subnet=subnet, address=address))
    else:
        is_already_own = holder == owner or await commit.owns(holder.decode())
        commit.require(is_already_own, f"take {claim!r} from its owner")
        commit.require(after == spares.RECALLED or subnet.startswith(network), f"write {key!r}")
    return had, {key: after, claim: owner}


async def _check_free_address(commit: Commit, network: str, fixed: FixedAddress) -> None:
    if network not in commit.rights.grants:
        raise await commit.lacking(network)
    checks.address(fixed.address)
    await commit.may_claim(network, [fixed])


async def _check_ended(commit: Commit, key: str) -> Records:
    """Check that the commit frees or takes an ended service's address. Return the records that it had."""
    claim = spares.claim_key(key)
    subnet, _ = _claimed(claim)
    is_allowed = await _may_allocate(commit, subnet)
    commit.require(is_allowed and await commit.after.peek(key) is None, f"write {key!r}")
    had = {key: await commit.before.peek(key) or b""}
    if await commit.before.value(claim) == spares.ENDED_OWNER:
        had[claim] = spares.ENDED_OWNER
    return had


def _claimed(claim: str) -> tuple[str, str]:
    """Return the subnet's id and the address in the key of an address's claim."""
    subnet, _, address = claim.removeprefix(keys.ADDRESSES).partition("/")
    return subnet, address


async def _check_derived(commit: Commit, key: str, had: bytes | None, has: bytes | None) -> None:
    """Check a claim or a copy by rules 2 and 3. `had` and `has`: the values that its object implies."""
    if had == has and key not in commit.after.changes:
        return
    commit.require(await commit.after.peek(key) == has, f"leave {key!r} different from its object")
    if not has_trait(key, CLAIM):
        return
    stored = await commit.before.peek(key)
    if stored is None:
        # Unlike `peek`, this read adds a compare, so the commit fails if another writer takes the claim
        # first. The object's own compare guards a claim that it has already.
        await commit.before.value(key)
    commit.require(stored in (None, had), f"take {key!r} from its owner")


async def _is_harmless(commit: Commit, key: str, value: bytes | None) -> bool:
    """Whether a write that belongs to no changed object is one that agents need."""
    if value is None:
        return await commit.before.value(key) is None
    match key.removeprefix(keys.ROOT).split("/"):
        case ["cursor", subnet]:
            is_number = value.isdigit() and len(value) <= _MAX_CURSOR_DIGITS
            return is_number and await _may_allocate(commit, subnet)
        case ["spare", _, subnet, _]:  # A container asks for an address that another host holds in reserve.
            is_recall = value == spares.RECALLED and await commit.before.value(key) is not None
            return is_recall and await _may_allocate(commit, subnet)
        case ["bound", commit.host, id]:  # The agent restores a missing copy.
            port = await commit.after.find(Port, keys.port(network_of_port(id) or "", id))
            return port is not None and port.host == commit.host and encode(port) == value
    return False


async def _may_allocate(commit: Commit, subnet: str) -> bool:
    """Whether a subnet (an id) lies in a granted network, or in one where the host has a SNAT address."""
    external = await commit.after.peek_below(keys.exit.prefix(commit.host))
    networks = (*commit.rights.grants, *external)
    return any([subnet in await commit.before.peek_below(keys.subnet.prefix(id)) for id in networks])


async def _check_limits(commit: Commit, new: set[str]) -> None:
    """Check `MAX_PER_HOST` for each kind of thing that has one of the `new` keys."""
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


async def _check_reserve(commit: Commit, taken: set[str]) -> None:
    """Check `_RESERVE` for each granted subnet whose addresses have claims among the `taken` keys."""
    for id in {_claimed(key)[0] for key in taken if key.startswith(keys.ADDRESSES)}:
        for network in filter(id.startswith, commit.rights.grants):  # Its id begins with its network's.
            if subnet := await commit.before.find(Subnet, keys.subnet(network, id)):
                commit.require(
                    await _has_reserve(commit, subnet), f"take the last addresses of {subnet.prefix}"
                )


async def _has_reserve(commit: Commit, subnet: Subnet) -> bool:
    pool = addresses.space(subnet)
    owners = await commit.after.peek_below(keys.address.prefix(subnet.id))
    held = (address for address, owner in owners.items() if owner != spares.ENDED_OWNER)
    free = pool.size - sum(addresses.number(address) in pool for address in held)
    return free >= pool.size // _RESERVE

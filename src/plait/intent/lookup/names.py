"""Ids and names, and resolving one to the other.

An id is random hex and never changes; the id of a subnet or port begins with its network's id, so that an id
alone is enough to find the record. A name belongs to a project and a kind, and is claimed like an address. A
title can replace a name if only one object has it.
"""

import re
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, TypeVar

from plait.intent.errors import Ambiguous, NotFound, SoughtName, Stale, Taken, TakenAsSpare, some
from plait.model import checks
from plait.model.codec import decode
from plait.model.entities import Entity, Network, Port, ProjectObject, Titled
from plait.model.routing.external import FloatingAddress
from plait.model.routing.routers import Router
from plait.model.security.policy import OF_SELECTOR, PERSONAL
from plait.model.services import Service
from plait.store import keys
from plait.store.api import ABSENT, MAX_COMMIT_OPS, Item, KeyAt, Reader, Revision
from plait.store.kinds import kind_of
from plait.store.reads import portions, read_all, read_item, read_objects

if TYPE_CHECKING:
    from plait.intent.commit.transactions import Failed

Named = TypeVar("Named", bound=ProjectObject)

_RANDOM_BYTES = 4
_ID_LENGTH = 2 * _RANDOM_BYTES
_HEX = re.compile(r"[0-9a-f]+\Z")
_ATTEMPTS = 8


def new_id(within: str = "") -> str:
    """A random id; with `within`, that of an object inside another. It is unique only once claimed."""
    import secrets  # It loads OpenSSL, which takes 5 ms that a listing does not need.

    return within + secrets.token_hex(_RANDOM_BYTES)


def name_key(kind: type[Entity], project: str, name: str) -> str:
    """Return the key that claims an object's name."""
    return keys.name(kind_of(kind).names, project, name)


def record_key(kind: type[Entity], id: str) -> str | None:
    """Return the key of the record of `id`; None if `id` can't be an id of this kind."""
    declared = kind_of(kind)
    if declared.names == "group" and id.startswith(OF_SELECTOR) and _HEX.match(id, len(OF_SELECTOR)):
        return declared.key(id)
    parts = (id[:_ID_LENGTH], id) if "network" in declared.fields else (id,)
    is_id = declared.names and _HEX.match(id) and len(id) == len(parts) * _ID_LENGTH
    return declared.key(*parts) if is_id else None


def network_of_port(id: str) -> str | None:
    """Return the network that a port's id names; None if `id` can't be a port's."""
    return None if record_key(Port, id) is None else id[:_ID_LENGTH]


def own_group_port_key(group: str) -> str:
    """Return the key of the port that a port's own group belongs to."""
    port = group.removeprefix(PERSONAL)
    return keys.port(port[:_ID_LENGTH], port)


async def resolve(store: Reader, kind: type[Named], project: str, ref: str) -> tuple[Named, Revision]:
    """The object of `project` that has `ref` as its id, else as its name, or else alone as its title; and its
    record's revision.

    Raises NotFound, Ambiguous, Invalid. Two reads by name, one by id.
    """
    ref = await _without_title(store, kind, project, ref)
    by_name = name_key(kind, project, ref)
    by_id = record_key(kind, ref) or by_name
    for _ in range(_ATTEMPTS):
        found = (await store.get(sorted({by_id, by_name}))).items
        if by_id != by_name and by_id in found:
            thing = decode(kind, found[by_id].value)
            if thing.project == project:
                return thing, found[by_id].revision
        if by_name not in found:
            return await resolve(store, kind, project, await _titled(store, kind, project, ref))
        key = _named_key(kind, ref, found[by_name])
        item = await read_item(store, key)
        if item is not None:
            return decode(kind, item.value), item.revision
    raise Stale(f"{kind.kind} {ref!r} changes too often to be read", "try again")


async def keys_of(store: Reader, project: str, *wanted: tuple[type[Service | Port], str]) -> list[str]:
    """Return the keys of objects of several kinds, each given by name or id; one read for all.

    So they can be read together with related records. Raises NotFound, Ambiguous, Invalid.
    """
    wanted = tuple([(kind, await _without_title(store, kind, project, ref)) for kind, ref in wanted])
    by_name: list[str] = [name_key(kind, project, ref) for kind, ref in wanted]
    by_id: list[str | None] = [record_key(kind, ref) for kind, ref in wanted]
    found = (await store.get(sorted({*by_name, *(key for key in by_id if key is not None)}))).items
    result: list[str] = []
    for (kind, ref), name, key in zip(wanted, by_name, by_id, strict=True):
        if key is not None and key in found and decode(kind, found[key].value).project == project:
            result.append(key)
        elif name in found:
            result.append(_named_key(kind, ref, found[name]))
        else:
            result += await keys_of(store, project, (kind, await _titled(store, kind, project, ref)))
    return result


async def resolve_all(
    store: Reader, kind: type[Named], project: str, refs: Sequence[str]
) -> list[tuple[Named, Revision]]:
    """As `resolve`, in the order of `refs`, with two reads for sixty of them."""
    found: list[tuple[Named, Revision]] = []
    for portion in portions(refs, MAX_COMMIT_OPS // 2):
        found.extend(await _resolve_some(store, kind, project, portion))
    return found


async def find_all(store: Reader, kind: type[Named], project: str, wanted: Sequence[str]) -> dict[str, Named]:
    """Return those objects that exist by their names, with two reads for a hundred of them."""
    claims = {name_key(kind, project, checks.name(name, kind.kind)): name for name in wanted}
    records = {
        _named_key(kind, claims[key], item): claims[key]
        for key, item in (await read_all(store, list(claims))).items()
    }
    return {
        records[key]: decode(kind, item.value) for key, item in (await read_all(store, list(records))).items()
    }


async def _resolve_some(
    store: Reader, kind: type[Named], project: str, refs: Sequence[str]
) -> list[tuple[Named, Revision]]:
    refs = [await _without_title(store, kind, project, ref) for ref in refs]
    by_name: dict[str, str] = {ref: name_key(kind, project, ref) for ref in refs}
    by_id: dict[str, str | None] = {ref: record_key(kind, ref) for ref in refs}
    asked = {*by_name.values(), *(key for key in by_id.values() if key is not None)}
    items = dict((await store.get(sorted(asked))).items)
    named = {
        ref: _named_key(kind, ref, items[key])
        for ref, key in by_name.items()
        if by_id[ref] not in items and key in items
    }
    if named:
        items |= (await store.get(sorted(set(named.values())))).items
    found: list[tuple[Named, Revision]] = []
    for ref in refs:
        item = items.get(named.get(ref) or by_id[ref] or "")
        thing = None if item is None else decode(kind, item.value)
        if thing is None or item is None or thing.project != project:
            # Its name may be another's id, or `ref` its title.
            found.append(await resolve(store, kind, project, ref))
        else:
            found.append((thing, item.revision))
    return found


async def _without_title(store: Reader, kind: type[Entity], project: str, ref: str) -> str:
    """Return `ref` if it can be a name, else the id of the object with that title. Raises as `resolve`."""
    if checks.is_name(ref):
        return ref
    try:
        return await _titled(store, kind, project, ref)
    except NotFound:
        return checks.name(ref, kind.kind)


async def _titled(store: Reader, kind: type[Entity], project: str, title: str) -> str:
    """Return the id of the only object with a title. Raises NotFound, Ambiguous."""
    if not issubclass(kind, Titled) or not checks.is_title(title):
        raise not_found(kind, project, title)
    prefix = keys.titled_prefix(kind.kind, project, title)
    found = (await store.snapshot(prefix)).items
    if not found:
        raise not_found(kind, project, title)
    if len(found) > 1:
        called = sorted(item.value.decode() for item in found.values())
        raise Ambiguous(f"{title!r} is the title of {some(kind.kind, called)}", "name one of them")
    return next(iter(found)).removeprefix(prefix)


def _named_key(kind: type[Entity], ref: str, claim: Item) -> str:
    """Return the key that a claimed name refers to. Raises NotFound if that can't be a key."""
    key = record_key(kind, claim.value.decode(errors="replace"))
    if key is None:
        raise NotFound(
            f"name {ref!r} refers to {claim.value!r}, which is no {kind.kind}'s id",
            "run 'plait audit'",
        )
    return key


async def refuse_taken(store: Reader, kind: type[Named], project: str, name: str, failed: "Failed") -> None:
    """Raises Taken if the last attempt failed at claiming `name`, and it is still claimed."""
    key = name_key(kind, project, name)
    if key in failed and (await store.get([key])).items:
        raise Taken(
            f"there is {an(term(kind.kind))} {name!r} in project {project!r} already",
            "choose another name, or delete that one",
        )


async def refuse_claimed(
    store: Reader, key: str, what: str, way_out: str = "choose another or leave it out"
) -> KeyAt:
    """Return a compare that holds while `what`, a MAC or an address, is not claimed. Raises Taken."""
    if (claim := await read_item(store, key)) is not None:
        raise await claimed_error(store, key, claim.value, what, way_out)
    return KeyAt(key, ABSENT)


async def claimed_error(store: Reader, claim: str, owner: bytes, what: str, way_out: str) -> Taken:
    """Return the error for `what`, whose claim has another owner."""
    from plait.intent.commit import spares  # Listings import this module, and start faster without it.

    if (host := spares.holder(owner)) is not None:
        return TakenAsSpare(claim, host)
    return Taken(f"{what} is taken by {await describe_port(store, owner)}", way_out)


def term(kind: str) -> str:
    """Return the noun for a kind in messages. The kind itself is a value in JSON, so it stays."""
    return "floating IP" if kind == FloatingAddress.kind else kind


def an(thing: str) -> str:
    """A noun with its article."""
    return f"{'an' if thing[0] in 'aeiou' else 'a'} {thing}"


def not_found(kind: type[Entity], project: str, ref: str) -> NotFound:
    """Return the error for a name or id that no object has."""
    command = kind_of(kind).command or kind.kind
    return NotFound(
        f"there is no {term(kind.kind)} {ref!r} in project {project!r}",
        f"'plait {command} list' shows those that exist",
        SoughtName(ref, [name_key(kind, project, "")], project),
    )


async def network_names(store: Reader, ids: Iterable[str], *, project: str) -> dict[str, str]:
    """Return the names of networks by id, as users of `project` write them."""
    wanted = {keys.network(id): id for id in ids}
    called = {id: id for id in wanted.values()}
    for network in await read_objects(store, Network, wanted):
        called[network.id] = qualified_name(network, project=project)
    return called


def qualified_name(thing: ProjectObject, *, project: str) -> str:
    """Return an object's name as users of `project` write it: NAME, or PROJECT/NAME."""
    return thing.name if thing.project == project else f"{thing.project}/{thing.name}"


async def describe_port(store: Reader, owner: bytes) -> str:
    """A port, or whatever else holds a claim of a network's, as people know it."""
    id = owner.decode()
    from plait.intent.commit import spares  # Listings import this module, and start faster without it.

    if owner == spares.ENDED_OWNER:
        return "an ended service"
    if "/" in id:
        return f"host {id.partition('/')[2]!r}"
    if len(id) == _ID_LENGTH:
        found = (await store.get([keys.router(id), keys.service(id), keys.floating(id)])).items
        for kind in (Service, FloatingAddress, Router):
            if (holder := found.get(kind_of(kind).key(id))) is not None:
                return described(decode(kind, holder.value))
        return f"router {id}"
    key = record_key(Port, id)
    item = None if key is None else await read_item(store, key)
    return f"port {id}" if item is None else described(decode(Port, item.value))


def described(thing: ProjectObject) -> str:
    """Like "port 'web-1' (1f…)"; the id alone if it has no other name."""
    title = thing.title_aside if isinstance(thing, Titled) else ""
    if thing.name == thing.id:
        return f"{term(thing.kind)} {thing.id}{title}"
    return f"{term(thing.kind)} {thing.name!r}{title} ({thing.id})"

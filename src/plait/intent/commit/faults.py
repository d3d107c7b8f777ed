"""Check that the store holds exactly the records that follow from the objects in it.

The records of every object are computed again (`store/kinds.py`) and compared with the store's. Use it on a
quiet store: during writes, an agent's report may exist for a moment longer than its port.
"""

from collections.abc import Iterator, Mapping

import msgspec

from plait.intent.commit import spares
from plait.model.checks import Invalid
from plait.model.codec import decode, encode
from plait.model.entities import AddressPair, Entity, Port
from plait.model.routing.external import FloatingAddress, Publication
from plait.model.services import Backend
from plait.store import keys
from plait.store.api import Item
from plait.store.kinds import CLAIM, COPY, all_kinds, has_trait, kind_of, object_at, records_of, type_at


def find_faults(stored: Mapping[str, Item]) -> Iterator[str]:
    """Yield objects that can't be read, and records that are missing, wrong, claimed twice or left over."""
    things: list[Entity] = []
    for key, item in stored.items():
        kind = object_at(key)
        if kind is None:
            continue
        try:
            things.append(decode(kind, item.value))
        except Invalid as error:
            yield f"{key} is unreadable: {error}"
    expected: dict[str, bytes] = {}
    for thing in things:
        for key, value in records_of(thing).items():
            if expected.get(key, value) != value:  # a router's interfaces may share its claim of a MAC
                yield f"{key} is claimed twice: by {expected[key].decode()} and by {value.decode()}"
            expected[key] = value
    for key in (key for key in stored if key.startswith(keys.SPARES)):
        if (claim := spares.claim_key(key)) in expected:
            yield f"{claim} is claimed twice: by {expected[claim].decode()} and as {key}"
        expected.setdefault(claim, spares.owner(key.removeprefix(keys.SPARES).partition("/")[0]))
    for key, value in expected.items():
        if key not in stored:
            yield f"{key} is missing"
        elif stored[key].value != value and _rewritten(key, stored[key].value) != value:
            yield f"{key} is {stored[key].value.decode(errors='replace')} but should be {value.decode()}"
    for key in stored:
        if key not in expected and has_trait(key, CLAIM | COPY):
            yield f"{key} belongs to nothing that exists"
    yield from _orphans(stored, things)
    for each in all_kinds():
        yield from each.faults(things, stored)


def _rewritten(key: str, value: bytes) -> bytes:
    """Return a record as this version would write it.

    Stored bytes can differ for the same value, because a record may lack fields that have defaults.
    """
    try:
        if key.startswith(keys.PAIRS):
            return msgspec.json.encode(msgspec.json.decode(value, type=tuple[AddressPair, ...]))
        return value if (kind := type_at(key)) is None else encode(decode(kind, value))
    except (Invalid, msgspec.DecodeError, UnicodeDecodeError):
        return value


def _orphans(stored: Mapping[str, Item], things: list[Entity]) -> Iterator[str]:
    """Reports of agents about ports that don't exist, and objects that refer to missing objects."""
    for thing in things:
        for needed in kind_of(type(thing)).needs(thing):
            if needed not in stored:
                yield f"{thing.kind} {_id(thing)} needs {needed}, which does not exist"
    ports = {thing.id: thing for thing in things if isinstance(thing, Port)}
    for key in stored:
        if key.startswith(keys.STATUSES):
            host, id = key.removeprefix(keys.STATUSES).split("/", 1)
        elif key.startswith(keys.REACH):
            _, id, host = key.removeprefix(keys.REACH).split("/", 2)
        else:
            continue
        if id not in ports:
            yield f"{key} refers to a port that does not exist"
        elif ports[id].host != host:
            yield f"{key} refers to a port that is on host {ports[id].host}"
    for thing in things:
        if isinstance(thing, Backend) and thing.port in ports and thing.ips != ports[thing.port].ips:
            has = ", ".join(ports[thing.port].ips)
            yield f"backend {thing.id} has the addresses {', '.join(thing.ips)}, but its port has {has}"
        parent = ports.get(thing.parent or "") if isinstance(thing, Port) else None
        if isinstance(thing, Port) and parent is not None and thing.host != parent.host:
            yield f"subport {thing.id} is on host {thing.host}, but its parent {parent.id} on {parent.host}"
        for address in _inside(thing):
            port = ports.get(str(getattr(thing, "port", None)))
            if port is not None and address not in (*port.ips, *port.shared_ips):
                yield f"{thing.kind} {_id(thing)} forwards to {address}, which port {port.id} does not have"

    published = {_number(thing): thing for thing in things if isinstance(thing, Publication)}
    for thing in published.values():
        if thing.host is not None and (thing.network, thing.protocol, thing.number, None) in published:
            yield f"{thing.kind} {thing.id} at host {thing.host} is published at every host, too"


def _number(publication: Publication) -> tuple[str, str, int, str | None]:
    """Return the fields that no two publications may share."""
    return publication.network, publication.protocol, publication.number, publication.holder


def _inside(thing: Entity) -> tuple[str, ...]:
    """Return the addresses of its port that it forwards to."""
    match thing:
        case FloatingAddress() if thing.inside is not None:
            return (thing.inside,)
        case Publication():
            return thing.inside
    return ()


def _id(thing: Entity) -> str:
    return str(getattr(thing, "id", "") or getattr(thing, "name", ""))

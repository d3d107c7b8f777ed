"""The records that summaries are made from. Copies, claims and secrets of the store are not among them."""

from collections.abc import Mapping
from typing import TypedDict, TypeVar

from plait.intent.lookup import names
from plait.intent.ports.port_status import not_ready
from plait.model.codec import decode
from plait.model.entities import Entity, LiveHost, Port, PortAnnex, PortStatus, ProjectObject
from plait.model.losses import Losses
from plait.store import keys
from plait.store.identity import HeldHost
from plait.store.kinds import COPY, kind_at

E = TypeVar("E", bound=Entity)


def summarised_at(key: str) -> type[Entity] | None:
    """Return the type of the object or report at a key; None if no summary needs the record."""
    kind = kind_at(key)
    return None if kind is None or COPY in kind.traits else kind.type


def subject_of(key: str, kind: type[Entity]) -> str:
    """Return the key that stands for a record's object. A host exists by any of three records."""
    return keys.inventory(key.rpartition("/")[2]) if kind in (LiveHost, HeldHost) else key


def decoded(kind: type[Entity], value: bytes) -> Entity:
    """Return a record, with digests in place of large and secret values. Raises Invalid."""
    record = decode(kind, value)
    return record.digested() if isinstance(record, PortAnnex) else record


class _Identity(TypedDict):
    id: str
    name: str
    project: str


def identity(record: ProjectObject, *, unnamed: str | None = None) -> _Identity:
    """Return the fields of every summary. `unnamed` is the name of a record whose own name is only its id."""
    name = unnamed if unnamed and record.name == record.id else record.name
    return {"id": record.id, "name": name, "project": record.project}


def port_key(id: str) -> str:
    """Return the key of a port's record."""
    return names.record_key(Port, id) or id


class Lens:
    """Access to records that notes the keys that were `read`, also absent ones."""

    def __init__(self, records: Mapping[str, Entity], losses: Losses) -> None:
        self._records = records
        self._losses = losses
        self.read: set[str] = set()

    def get(self, kind: type[E], key: str) -> E | None:
        self.read.add(key)
        record = self._records.get(key)
        return record if isinstance(record, kind) else None

    def name(self, key: str, project: str) -> str:
        """Return the name by which `project` refers to the object at a key; its id if it is gone."""
        record = self.get(Entity, key)
        if not isinstance(record, ProjectObject):
            return key.removesuffix("/info").rpartition("/")[2]
        return record.name if record.project == project else f"{record.project}/{record.name}"

    def lost_by(self, host: str) -> tuple[str, ...]:
        """See `Losses.lost_by`; the verdict counts as a part of the host's record."""
        self.read.add(keys.host(host))
        return self._losses.lost_by(host)

    def not_ready(self, port: Port) -> str:
        """Return why a port gets no packets; "" if it does."""
        host = port.host or ""
        live, status = self.get(LiveHost, keys.host(host)), self.get(PortStatus, keys.status(host, port.id))
        return not_ready(port, {host: live} if live and not self.lost_by(host) else {}, status)

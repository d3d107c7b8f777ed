"""Summaries of objects: the rows of the topology and of events.

A summary refers to objects of its own project by NAME, and to others by PROJECT/NAME, as commands do.
"""

from collections.abc import Mapping
from typing import Literal, TypedDict, TypeVar

import msgspec

from plait.intent.lookup import names
from plait.intent.ports.port_status import not_ready
from plait.model.cluster.reachability import HostReachability
from plait.model.entities import Entity, LiveHost, Port, PortStatus, ProjectObject
from plait.model.networks.qos import Qos
from plait.model.security.policy import Group
from plait.store import keys

HostCondition = Literal["ok", "degraded", "held", "dead"]
PortCondition = Literal["up", "down", "error", "silent", "unknown"]
E = TypeVar("E", bound=Entity)


class Summary(msgspec.Struct, frozen=True, kw_only=True, tag_field="kind"):
    id: str
    name: str
    project: str | None

    @property
    def kind(self) -> str:
        return kind_of(type(self))


def kind_of(summary: type[Summary]) -> str:
    """Return the name of a kind of summary."""
    return str(summary.__struct_config__.tag)


class HostDetails(msgspec.Struct, frozen=True, kw_only=True):
    """The part of a host that only operators of the whole cluster see."""

    problems: tuple[str, ...]
    labels: dict[str, str]
    underlay: str | None
    datapath: str | None
    encryption: str | None
    version: str | None


class HostSummary(Summary, frozen=True, kw_only=True, tag="host"):
    """A host. It belongs to no project, and a project sees no `details`."""

    state: HostCondition
    details: HostDetails | None


class NetworkSummary(Summary, frozen=True, kw_only=True, tag="network"):
    """A network; `external` is the physical network that it is on."""

    title: str | None
    external: str | None
    enabled: bool


class SubnetSummary(Summary, frozen=True, kw_only=True, tag="subnet"):
    """A prefix of a network."""

    network: str
    prefix: str


class RouterSummary(Summary, frozen=True, kw_only=True, tag="router"):
    """A router, the external network of its `gateway`, and the destinations of its static `routes`."""

    title: str | None
    gateway: str | None
    routes: tuple[str, ...]
    enabled: bool


class InterfaceSummary(Summary, frozen=True, kw_only=True, tag="interface"):
    """A router's place on a network."""

    router: str
    network: str
    address: str


class PeeringSummary(Summary, frozen=True, kw_only=True, tag="peering"):
    """The request of a router to be joined to `peer`."""

    router: str
    peer: str
    state: Literal["joined", "waiting"]


class AddressGroupSummary(Summary, frozen=True, kw_only=True, tag="address-group"):
    """A named set of prefixes."""

    title: str | None


class AddressSummary(Summary, frozen=True, kw_only=True, tag="address"):
    """One prefix of an address group; the prefix is its name."""

    address_group: str


class GroupSummary(Summary, frozen=True, kw_only=True, tag="group"):
    """A security group and its defaults."""

    title: str | None
    ingress: str
    egress: str
    stateful: bool


class RuleSummary(Summary, frozen=True, kw_only=True, tag="rule"):
    """A rule. Its `group` is `port:NAME` if a pair policy names a single port."""

    group: str
    direction: str
    action: str
    priority: int
    family: int | None
    protocol: str
    ports: str | None
    other_side: str
    log: bool


class PortSummary(Summary, frozen=True, kw_only=True, tag="port"):
    """A port. `silent`: its host has not reported it; `unknown`: its host's agent does not run.

    `auxiliary`: it is a proxy's. `of_device`: the name of a device that has several ports.
    """

    title: str | None
    container: str | None
    of_device: str | None
    auxiliary: bool
    workload: str | None
    network: str
    addresses: tuple[str, ...]
    mac: str
    host: str | None
    device: str | None
    groups: tuple[str, ...]
    qos: Qos | None
    state: PortCondition
    reason: str | None


class ServiceSummary(Summary, frozen=True, kw_only=True, tag="service"):
    """A service, with `ports` like `80/tcp`. Plait has created an `auxiliary` one for a site."""

    auxiliary: bool
    network: str
    addresses: tuple[str, ...]
    ports: tuple[str, ...]


class BackendSummary(Summary, frozen=True, kw_only=True, tag="backend"):
    """The port with this name as a backend of a service."""

    service: str
    weight: int
    state: Literal["alive", "draining", "dead"]
    reason: str | None


class FloatingSummary(Summary, frozen=True, kw_only=True, tag="floating"):
    """A floating IP, and the port to which it is assigned."""

    network: str
    address: str
    port: str | None


class PublishedSummary(Summary, frozen=True, kw_only=True, tag="published"):
    """A published port like `8080/tcp`, and the port or service to which it is forwarded.

    `listen`: the host's addresses at which it is open; all if it names none.
    """

    network: str
    published: str
    listen: tuple[str, ...]
    port: str | None
    service: str | None
    target_port: int


class ApplicationSummary(Summary, frozen=True, kw_only=True, tag="application"):
    """A Compose project, with the hosts and the mode of each service."""

    placement: dict[str, tuple[str, ...]]
    modes: dict[str, str]


CORE_SUMMARIES = tuple(Summary.__subclasses__())
"""The classes above, in their order: each comes after those that it refers to."""


def visible(row: Summary, project: str | None) -> Summary | None:
    """Return the part of a summary that a project may see; project None sees everything."""
    is_public = isinstance(row, NetworkSummary) and row.external is not None
    if project is None or row.project == project or is_public:
        return row
    return msgspec.structs.replace(row, details=None) if isinstance(row, HostSummary) else None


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


class RecordLens:
    """Access to records that notes the keys that were `read`, also absent ones."""

    def __init__(self, records: Mapping[str, Entity], losses: HostReachability) -> None:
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
        name = record.label if isinstance(record, Group) else record.name
        return name if record.project == project else f"{record.project}/{name}"

    def lost_by(self, host: str) -> tuple[str, ...]:
        """See `HostReachability.lost_by`; the verdict counts as a part of the host's record."""
        self.read.add(keys.host(host))
        return self._losses.lost_by(host)

    def not_ready(self, port: Port) -> str:
        """Return why a port gets no packets; "" if it does."""
        host = port.host or ""
        live, status = self.get(LiveHost, keys.host(host)), self.get(PortStatus, keys.status(host, port.id))
        return not_ready(port, {host: live} if live and not self.lost_by(host) else {}, status)

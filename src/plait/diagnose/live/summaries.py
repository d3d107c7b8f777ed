"""Summaries of objects: the rows of the topology and of events.

A summary refers to objects of its own project by NAME, and to others by PROJECT/NAME, as commands do.
"""

from typing import Literal

import msgspec

from plait.model.qos import Qos

HostCondition = Literal["ok", "degraded", "held", "dead"]
PortCondition = Literal["up", "down", "error", "silent", "unknown"]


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


class PortSummary(Summary, frozen=True, kw_only=True, tag="port"):
    """A port. `silent`: its host has not reported it; `unknown`: its host's agent does not run."""

    title: str | None
    network: str
    addresses: tuple[str, ...]
    mac: str
    host: str | None
    device: str | None
    groups: tuple[str, ...]
    qos: Qos | None
    state: PortCondition
    reason: str | None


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


class AddressGroupSummary(Summary, frozen=True, kw_only=True, tag="address-group"):
    """A named set of prefixes."""

    title: str | None


class AddressSummary(Summary, frozen=True, kw_only=True, tag="address"):
    """One prefix of an address group; the prefix is its name."""

    address_group: str


class ServiceSummary(Summary, frozen=True, kw_only=True, tag="service"):
    """A service, with `ports` like `80/tcp`."""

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
    """A published port like `8080/tcp`, and the port or service to which it is forwarded."""

    network: str
    published: str
    port: str | None
    service: str | None
    target_port: int


CORE_SUMMARIES: tuple[type[Summary], ...] = (
    HostSummary,
    NetworkSummary,
    SubnetSummary,
    RouterSummary,
    InterfaceSummary,
    PeeringSummary,
    AddressGroupSummary,
    AddressSummary,
    GroupSummary,
    RuleSummary,
    PortSummary,
    ServiceSummary,
    BackendSummary,
    FloatingSummary,
    PublishedSummary,
)
"""Each comes after those that it refers to."""


def visible(row: Summary, project: str | None) -> Summary | None:
    """Return the part of a summary that a project may see; project None sees everything."""
    is_public = isinstance(row, NetworkSummary) and row.external is not None
    if project is None or row.project == project or is_public:
        return row
    return msgspec.structs.replace(row, details=None) if isinstance(row, HostSummary) else None

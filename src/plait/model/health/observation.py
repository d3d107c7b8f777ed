"""The request that `plait observe` and `plait trace --live` send to all hosts, and each host's report.

Both are in the store under leases, so neither outlives its writer.
"""

from enum import StrEnum
from typing import Annotated, ClassVar

import msgspec

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import Entity
from plait.model.security.policy import Direction, Protocol

MAX_OBSERVATIONS, MAX_OF_PROJECT = 32, 8
MAX_SELECTED = 64
MAX_SAMPLES = 100
MIN_INTERVAL_S = 0.5
MAX_PROBE_BYTES = 9000
LEASE_S = 10.0


class Verdict(StrEnum):
    """The decision of a switch on a packet."""

    ALLOW = "allow"
    DROP = "drop"


class Reason(StrEnum):
    """The reason for a verdict; from `RECEIVED` on, a step on the path of a probe."""

    RULE = "rule"
    DEFAULT = "default"
    NO_GROUP = "no_group"
    OTHER_PROJECT = "other_project"
    NOT_ADMITTED = "not_admitted"
    PORT_SECURITY = "port_security"
    NO_IPV6_ADDRESS = "no_ipv6_address"
    NO_CONNECTION = "no_connection"
    UNKNOWN_ADDRESS = "unknown_address"
    UNKNOWN_DESTINATION = "unknown_destination"
    NO_ROUTE = "no_route"
    TTL_EXPIRED = "ttl_expired"
    TOO_BIG = "too_big"
    NO_BACKEND = "no_backend"
    CHAIN = "chain"
    PORT_CLOSED = "port_closed"
    NO_WAY_OUT = "no_way_out"
    NO_TUNNEL = "no_tunnel"
    LOOP = "loop"
    RATE_LIMIT = "rate_limit"
    NAME_REFUSED = "name_refused"
    OTHER = "other"
    RECEIVED = "received"
    TUNNELLED = "tunnelled"
    SENT_DIRECTLY = "sent_directly"
    LEFT = "left"
    ANSWERED = "answered"
    DELIVERED = "delivered"


REASON_TEXTS = {
    Reason.OTHER_PROJECT: "the security groups of another project",
    Reason.NOT_ADMITTED: "it has a VLAN tag, or its port is disabled or not ready",
    Reason.PORT_SECURITY: "port security",
    Reason.NO_IPV6_ADDRESS: "the port has no IPv6 address",
    Reason.NO_CONNECTION: "it belongs to no connection",
    Reason.UNKNOWN_ADDRESS: "no endpoint has the address",
    Reason.UNKNOWN_DESTINATION: "unknown MAC, broadcast, or multicast without subscribers",
    Reason.NO_ROUTE: "no route",
    Reason.TTL_EXPIRED: "its TTL has run out",
    Reason.TOO_BIG: "it is larger than the MTU",
    Reason.NO_BACKEND: "the service has no backend",
    Reason.CHAIN: "its service chain can't forward it",
    Reason.PORT_CLOSED: "the router or service serves nothing at this port",
    Reason.NO_WAY_OUT: "no egress to an external network",
    Reason.NO_TUNNEL: "this host has no tunnel to the destination",
    Reason.LOOP: "it would loop back to its sender",
    Reason.NAME_REFUSED: "no rule allows this DNS name",
    Reason.OTHER: "another reason",
    Reason.RECEIVED: "received",
    Reason.TUNNELLED: "sent by tunnel",
    Reason.SENT_DIRECTLY: "sent without a tunnel",
    Reason.LEFT: "sent by the uplink",
    Reason.ANSWERED: "answered by the switch",
    Reason.DELIVERED: "delivered",
}
"""The reasons that need no details, as text for operators."""


class Cause(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A reason with its details: the id of the security `group` and the name of the deciding `rule`."""

    reason: Reason
    direction: Direction | None = None
    group: str | None = None
    rule: str | None = None


class Selector(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """A source or destination: any of these ports, security groups, networks (ids) and prefixes.

    An empty selector matches all.
    """

    ports: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    networks: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if len(self) > MAX_SELECTED:
            raise Invalid(
                f"{len(self)} sources or destinations are too many",
                f"name up to {MAX_SELECTED}, or a security group",
            )
        for prefix in self.prefixes:
            checks.canonical_prefix(prefix)

    def __len__(self) -> int:
        return len(self.ports) + len(self.groups) + len(self.networks) + len(self.prefixes)

    def has_port(self, id: str, groups: tuple[str, ...]) -> bool:
        """Return whether it names the port, or one of the port's security groups."""
        return id in self.ports or any(group in self.groups for group in groups)


class Filter(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """The packets of an observation: those that match all fields.

    `endpoint` is either end; `ports` a closed range of destination ports; `family` 4, 6 or None (both).
    """

    source: Selector = Selector()
    destination: Selector = Selector()
    endpoint: Selector = Selector()
    verdict: Verdict | None = None
    protocol: str = Protocol.ANY.value
    family: int | None = None
    ports: tuple[int, int] | None = None

    def __post_init__(self) -> None:
        protocol = Protocol(self.protocol)
        if self.ports is None:
            return
        first, last = self.ports
        if not 1 <= first <= last <= 0xFFFF:
            written = f"port {first}" if first == last else f"range {first}-{last}"
            raise Invalid(f"{written} does not exist", "choose from 1 to 65535, the lower number first")
        if protocol is not Protocol.ANY and not protocol.has_ports:
            raise Invalid(f"{protocol} has no ports", "leave out --port, or choose tcp, udp or sctp")


class LiveProbe(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One real packet that the host of `port` (an id) sends to the MAC `next_hop`, on behalf of the port.

    `number` is its destination port. `token`: 32 random bits by which hosts recognise it and its answer.
    """

    port: str
    next_hop: str
    source: str
    destination: str
    protocol: Protocol
    number: int
    token: int
    size_bytes: int = 0

    def __post_init__(self) -> None:
        checks.mac(self.next_hop)
        if checks.ip(self.source).version != checks.ip(self.destination).version:
            raise Invalid(f"{self.source} and {self.destination} have different IP versions")
        if self.protocol not in (Protocol.ICMP, Protocol.TCP, Protocol.UDP):
            raise Invalid(f"a live trace can't send {self.protocol}", "choose --icmp, --tcp or --udp")
        if not 0 <= self.size_bytes <= MAX_PROBE_BYTES:
            raise Invalid(
                f"a live trace can't send {self.size_bytes} bytes", f"choose up to {MAX_PROBE_BYTES}"
            )
        if not (0 <= self.number <= 0xFFFF and 0 <= self.token <= 0xFFFFFFFF):
            raise Invalid(f"port {self.number} or token {self.token} is out of range")

    @property
    def source_port(self) -> int:
        """A port above Linux's ephemeral range, so that no connection of the endpoint has it."""
        return 61000 + self.token % 4000


class Stage(StrEnum):
    """The observer's request: watch, send the probe now that all hosts watch, or write the last report."""

    WATCH = "watch"
    SEND = "send"
    END = "end"


class Observation(Entity, frozen=True, kw_only=True, gc=False):
    """A request to report the packets of `filter` in a project, or the path of `probe`.

    `number` is unique among present observations, `id` among all. A host reports at most once in
    `interval_s`, with at most `samples` samples. `has_lookups`: it also reports the names that ports resolve,
    and containers' open connections.
    """

    kind: ClassVar[str] = "observation"

    id: str
    number: int
    project: str
    filter: Filter = Filter()
    probe: LiveProbe | None = None
    stage: Stage = Stage.WATCH
    interval_s: float = MIN_INTERVAL_S
    samples: int = MAX_SAMPLES
    has_lookups: bool = False

    def __post_init__(self) -> None:
        checks.name(self.id, "observation id")
        checks.in_range(self.number, 0, MAX_OBSERVATIONS - 1, "observation")
        if self.interval_s < MIN_INTERVAL_S or not 0 <= self.samples <= MAX_SAMPLES:
            raise Invalid(f"{self.samples} samples in {self.interval_s} s are more than a host reports")


class End(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """One end of a packet: its address, its transport's port `number`, and its endpoint's `port` (id).

    `domain`: the DNS name that the sender resolved to this outside address, or that it was refused.
    `other_domains`: the earlier names with the same address, any of which the sender may have meant.
    """

    address: str
    number: int | None = None
    port: str | None = None
    domain: str | None = None
    other_domains: tuple[str, ...] = ()


class Hop(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """The place of a probe in a switch: its `table`, the hosts before and after, and its router's name."""

    table: int
    is_answer: bool = False
    is_from_port: bool = False
    from_host: str | None = None
    to_host: str | None = None
    router: str | None = None


class Sample(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """A packet at a decision; `packets` equal ones were merged. `time` is in seconds since 1970."""

    verdict: Verdict
    cause: Cause
    protocol: str
    source: End
    destination: End
    icmp_type: int | None = None
    tcp_flags: int = 0
    hop: Hop | None = None
    time: Annotated[float, msgspec.Meta(ge=0, le=1e11)] = 0
    packets: int = 1


class Report(Entity, frozen=True, kw_only=True, gc=False):
    """A host's answer: new `samples`, and all `drops` that were counted in this `run` of its agent.

    `sequence` numbers the samples' reports; `stage` is the one that the host has carried out; `problem` is
    the reason why it can't observe now. `has_gap`: the switch was unavailable for a time. `missed`:
    the samples of new connections in this run that exceeded the rates. `unsampled`: the other allowed
    packets that did, among which may be the first datagram of an unfiltered port. `lookups`: the ids of
    ports, each with a name that was not reported for it yet. `unread`: the containers whose open
    connections could not be read.
    """

    kind: ClassVar[str] = "report"

    run: str
    sequence: int = 0
    stage: Stage = Stage.WATCH
    problem: str = ""
    has_gap: bool = False
    samples: tuple[Sample, ...] = ()
    drops: tuple[tuple[Cause, int], ...] = ()
    missed: int = 0
    unsampled: int = 0
    unread: int = 0
    lookups: tuple[tuple[str, str], ...] = ()

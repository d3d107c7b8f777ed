"""`report/<host>/drops`: the connections within applications, and the DNS names, that a host has refused."""

from collections import Counter
from collections.abc import Iterable
from typing import Annotated, ClassVar, TypeVar

import msgspec

from plait.model import checks
from plait.model.checks import Invalid
from plait.model.cluster.grants import Confinement
from plait.model.entities import Entity
from plait.model.security import domains
from plait.model.security.policy import Protocol
from plait.store import keys
from plait.store.kinds import BUNDLED, LOCAL, RecordKind, screen_of

RECENT_S = 24 * 3600.0
"""Long enough for an operator to see the failure of a nightly job."""
MAX_DROPS, MAX_OF_SENDER = 64, 8
"""The limits for one host. The second keeps a port scan from displacing the drops of other services."""


class DropEnd(msgspec.Struct, frozen=True, omit_defaults=True):
    """A container's port, which may be gone. The fields are as in `Port`."""

    workload: str
    network: str
    address: str
    labelled: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        checks.workload(self.workload)
        checks.name(self.network, "network id")
        checks.address(self.address)


class Drop(msgspec.Struct, frozen=True, kw_only=True):
    """A connection that no rule allowed. `number`: its port, or 0. `last`: seconds since 1970."""

    project: str
    source: DropEnd
    destination: DropEnd
    protocol: str
    number: Annotated[int, msgspec.Meta(ge=0, le=0xFFFF)]
    last: Annotated[float, msgspec.Meta(ge=0, le=1e11)]

    def __post_init__(self) -> None:
        Protocol(self.protocol)

    @property
    def key(self) -> tuple[str, str, str, str, int]:
        """Equal for the drops that one rule would allow."""
        return self.project, self.source.workload, self.destination.workload, self.protocol, self.number


class Refusal(msgspec.Struct, frozen=True, kw_only=True):
    """An outside name that a container was not allowed to resolve. `last`: seconds since 1970."""

    project: str
    source: DropEnd
    name: str
    last: Annotated[float, msgspec.Meta(ge=0, le=1e11)]

    def __post_init__(self) -> None:
        if not domains.is_host_name(self.name):
            raise Invalid(f"{self.name[:300]!r} is not the name of a host")

    @property
    def key(self) -> tuple[str, str, str]:
        """Equal for the queries that one lookup would allow."""
        return self.project, self.source.workload, self.name


D = TypeVar("D", Drop, Refusal)


class HostDrops(Entity, frozen=True, kw_only=True, gc=False):
    """A host's recent drops and refusals, the latest first."""

    kind: ClassVar[str] = "report of drops"

    host: str
    drops: tuple[Drop, ...] = ()
    refusals: tuple[Refusal, ...] = ()


def latest(drops: Iterable[D], now: float) -> tuple[D, ...]:
    """Return the latest drop of each key, within the limits."""
    kept: dict[object, D] = {}
    senders = Counter[object]()
    for drop in sorted(drops, key=lambda drop: -drop.last):
        sender = drop.project, drop.source.workload
        if now - drop.last < RECENT_S and drop.key not in kept and senders[sender] < MAX_OF_SENDER:
            kept[drop.key] = drop
            senders[sender] += 1
    return tuple(kept.values())[:MAX_DROPS]


def _to_own_ports(report: HostDrops, confinement: Confinement) -> HostDrops:
    """A drop becomes a rule for its receiver, and a refusal one for its sender. These must be the host's."""

    def is_own(end: DropEnd, project: str) -> bool:
        grant = confinement.networks.get(end.network)
        if grant is None or grant.project != project:
            return False
        return end.workload in grant.workloads and all(map(grant.has_group, end.labelled))

    return HostDrops(
        host=confinement.host,
        drops=tuple(drop for drop in report.drops if is_own(drop.destination, drop.project)),
        refusals=tuple(refusal for refusal in report.refusals if is_own(refusal.source, refusal.project)),
    )


REPORT = RecordKind(
    keys.report("{host}", "drops"), LOCAL | BUNDLED, HostDrops, screen=screen_of(HostDrops, _to_own_ports)
)
KINDS = (REPORT,)

"""`report/<host>/drops`: the connections within applications that a host has dropped lately."""

from collections import Counter
from collections.abc import Iterable
from typing import Annotated, ClassVar

import msgspec

from plait.model import checks
from plait.model.entities import Entity
from plait.model.grants import Confinement
from plait.model.policy import Protocol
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


class HostDrops(Entity, frozen=True, kw_only=True, gc=False):
    """A host's recent drops, the latest first."""

    kind: ClassVar[str] = "report of drops"

    host: str
    drops: tuple[Drop, ...] = ()


def latest(drops: Iterable[Drop], now: float) -> tuple[Drop, ...]:
    """Return the latest drop of each key, within the limits."""
    kept: dict[object, Drop] = {}
    senders = Counter[object]()
    for drop in sorted(drops, key=lambda drop: -drop.last):
        sender = drop.project, drop.source.workload
        if now - drop.last < RECENT_S and drop.key not in kept and senders[sender] < MAX_OF_SENDER:
            kept[drop.key] = drop
            senders[sender] += 1
    return tuple(kept.values())[:MAX_DROPS]


def _to_own_ports(report: HostDrops, confinement: Confinement) -> HostDrops:
    """A drop becomes a rule that opens its receiver, so that must be one of the confined host's services."""

    def is_own(drop: Drop) -> bool:
        grant, receiver = confinement.networks.get(drop.destination.network), drop.destination
        if grant is None or grant.project != drop.project:
            return False
        return receiver.workload in grant.workloads and all(map(grant.has_group, receiver.labelled))

    return HostDrops(host=confinement.host, drops=tuple(filter(is_own, report.drops)))


REPORT = RecordKind(
    keys.report("{host}", "drops"), LOCAL | BUNDLED, HostDrops, screen=screen_of(HostDrops, _to_own_ports)
)
KINDS = (REPORT,)

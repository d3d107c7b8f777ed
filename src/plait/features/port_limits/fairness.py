"""Which ports take more than their share of something that a host has, and what they get then.

Rule 1: a share is a part of what others leave, so there is no limit while there is plenty.
Rule 2: a project with many ports gets no more than a project with one.

A port's connection limit is a part of what other ports leave free. A fixed number would be too small for a
host with one server, or too large for a host with a thousand ports.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Set
from functools import partial
from typing import NamedTuple

from plait.model.entities import Port

OPENS_AGAIN = 0.9
"""A crowded port opens connections again below this part of its share, so that its flows change seldom."""
FREE_MIN = 0.02
"""This part of the tracker counts as free even if it is full: small ports are not to blame for that."""
FLOOD_MIN = 3
"""Fewer packets in a second are no flood, however full the meter is: endpoints that start send two."""

NEAR = 0.8
"""The status warns from this part of a limit on."""


class TenantPort(NamedTuple):
    """A port and its project, or its tenant (`Port.limited_as`)."""

    port: str
    project: str


def crowded(
    held: Mapping[TenantPort, int],
    *,
    total: int,
    room: int,
    port_share: float,
    project_share: float,
    before: Set[TenantPort],
) -> set[TenantPort]:
    """Return the ports that may open no connection.

    `held`: the connections of every port of the host. The tracker has `total`, and `room` for so many.
    A share, 0 to 1, is a part of the own connections and the free room together; 1 is no limit. A host's only
    project has none.
    """
    free = max(room - total, FREE_MIN * room)

    def is_beyond(count: int, share: float, tenant: TenantPort) -> bool:
        limit = share * (count + free) * (OPENS_AGAIN if tenant in before else 1)
        return share < 1 and count >= limit

    of_project = _by_project(held)
    return {
        tenant
        for tenant, count in held.items()
        if is_beyond(count, port_share, tenant)
        or (len(of_project) > 1 and is_beyond(of_project[tenant.project], project_share, tenant))
    }


class Census(NamedTuple):
    """A tracker with `total` of `limit` entries. `counts` has those of each zone; some are `closed`."""

    zones: Mapping[TenantPort, tuple[int, ...]]
    counts: Counter[int]
    closed: Counter[int]
    total: int
    limit: int

    def crowded(self, port_share: float, project_share: float, *, before: Set[TenantPort]) -> set[TenantPort]:
        """See `crowded`. For a port's own limit, closed connections count as free entries."""
        judge = partial(crowded, room=self.limit, before=before)
        still_open, in_use = self._held(self.counts - self.closed), self.total - self.closed.total()
        ports = judge(still_open, total=in_use, port_share=port_share, project_share=1)
        return ports | judge(
            self._held(self.counts), total=self.total, port_share=1, project_share=project_share
        )

    def _held(self, counts: Counter[int]) -> dict[TenantPort, int]:
        return {tenant: sum(counts[zone] for zone in zones) for tenant, zones in self.zones.items()}


def flooders(sent: Mapping[TenantPort, int]) -> set[TenantPort]:
    """Return the ports to blame for a full meter: the busier ones of the busiest project."""
    if not sent:
        return set()
    ((project, total),) = _by_project(sent).most_common(1)
    ports = [each for each in sent if each.project == project]
    return {each for each in ports if sent[each] >= max(total / len(ports), FLOOD_MIN)}


def divided(packets_per_s: float, tenants: Set[TenantPort]) -> dict[TenantPort, int]:
    """Return the rate of each port: equal parts for the projects, and of these for their ports."""
    ports = Counter(each.project for each in tenants)
    return {each: max(int(packets_per_s / len(ports) / ports[each.project]), 1) for each in tenants}


def have_several_owners(ports: Iterable[Port]) -> bool:
    """Return whether ports belong to several projects or tenants. Those that agents create don't count."""
    return len({port.limited_as for port in ports if not port.is_auxiliary}) > 1


def _by_project(counts: Mapping[TenantPort, int]) -> Counter[str]:
    sums = Counter[str]()
    for tenant, count in counts.items():
        sums[tenant.project] += count
    return sums

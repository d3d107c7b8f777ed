"""The choice of a new connection's backend: it puts one of the service's slots into LINK.

    `multipath`       the same on every host and in every version, but the datapath can't cache it
    a select group    cached by the kernel's datapath, but by a hash that no other host can repeat

Rule 1: a connection that may continue on another host gets no group, because no tracker follows it there.
Rule 2: the userspace datapath gets no group, because its hash leaves out the ports of UDP.
Rule 3: each backend's share of a group is within an eighth of its weight, or there is no group.

docs/design/backend-choice.md has the reasons. Source: Open vSwitch 3.1, `group_setup_dp_hash_table` in
ofproto/ofproto-dpif.c, and OVS_HASH_ALG_SYM_L4 in lib/odp-execute.c.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from functools import lru_cache
from typing import Literal

from plait.flows.flow import Group
from plait.flows.pipeline import Table
from plait.flows.registers import LINK, MAY_MIGRATE
from plait.model.services import Service, ServicePort
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import multipath, resubmit
from plait.wire.openflow.mods import GroupType, bucket

_GROUPS = {
    (Table.SLOT, 4): 0xD0000000,
    (Table.SLOT, 6): 0xD1000000,
    (Table.ENTER_SLOT, 4): 0xD2000000,
    (Table.ENTER_SLOT, 6): 0xD3000000,
    (Table.BORDER_SLOT, 4): 0xD4000000,
    (Table.BORDER_SLOT, 6): 0xD5000000,
}
"""The rest of a group's id is the number of the service's port."""
_TOLERANCES = {16: 1 / 16, 32: 1 / 16, 64: 1 / 16, 128: 1 / 16, 256: 1 / 8}
"""The numbers of hash values that a group can have, and the largest error of a share that each may cause."""

Hashed = Literal["source", "connection"]


def hashed(
    service: Service, port: ServicePort, links: int, *, basis: int, of: Hashed = "connection"
) -> bytes:
    """Return the action that chooses one of so many slots; another `basis` makes another choice."""
    if service.is_sticky(port):
        of = "source"
    return multipath(links, LINK.field, LINK.offset, LINK.bits, of=of, basis=basis)


def first_choice(
    service: Service, port: ServicePort, by_slot: Sequence[Hashable | None], *, of: Hashed = "connection"
) -> bytes:
    """Return the action that chooses a slot without a group. A single backend needs no hash."""
    only, *more = set(by_slot) - {None}
    return hashed(service, port, len(by_slot), basis=0, of=of) if more else LINK.set(by_slot.index(only))


def select_group(
    lens: Lens,
    service: Service,
    port: ServicePort,
    by_slot: Sequence[Hashable | None],
    *,
    slots: Table,
    number: int,
    version: int,
) -> Group | None:
    """Return the group that chooses a slot and looks it up in `slots`; None if `first_choice` has to.

    `by_slot`: the backends that take connections. `number`: that of the service's port. A changed group may
    be installed before the flows of its slots, so `slots` needs a flow for all other slots.
    """
    weights = Counter(backend for backend in by_slot if backend is not None)
    if len(weights) < 2 or service.is_sticky(port) or not has_kernel_datapath(lens):
        return None
    if (shares := hash_shares(tuple(weights.values()))) is None:
        return None
    (first, share), *others = zip(map(by_slot.index, weights), shares, strict=True)
    # The switch uses as few hash values as give the lightest bucket one.
    buckets = (
        bucket(LINK.set(slot), resubmit(slots), weight=weight)
        for slot, weight in ((first, 1), (first, share - 1), *others)
        if weight
    )
    return Group(_GROUPS[slots, version] | number, GroupType.SELECT, b"".join(buckets))


@lru_cache(maxsize=256)
def hash_shares(weights: tuple[int, ...]) -> tuple[int, ...] | None:
    """Return the number of hash values for each weight, by largest remainders; None: see rule 3."""
    total = sum(weights)
    for values, tolerance in _TOLERANCES.items():
        shares = [weight * values // total for weight in weights]
        by_remainder = sorted((-(weight * values % total), index) for index, weight in enumerate(weights))
        for _, index in by_remainder[: values - sum(shares)]:
            shares[index] += 1
        pairs = zip(shares, weights, strict=True)
        if all(abs(share * total / (weight * values) - 1) <= tolerance for share, weight in pairs):
            return tuple(shares)
    return None


def migration_mark(lens: Lens, id: str) -> bytes:
    """Return the action that keeps a local port's packets from the groups, if rule 1 demands it."""
    port = lens.port(id)
    return MAY_MIGRATE.set(1) if port is not None and port.may_migrate and has_kernel_datapath(lens) else b""


def has_kernel_datapath(lens: Lens) -> bool:
    here = lens.here()
    return here is not None and here.datapath == "system"

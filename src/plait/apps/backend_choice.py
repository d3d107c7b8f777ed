"""Backend selection: a hash puts one of the service's slots into LINK, for each new connection.

Each backend owns as many slots as its weight. There are two ways to hash:

    `multipath`       the same result on every host and in every version, but the datapath can't cache it
    a select group    cached by the kernel's datapath, but with a hash that no other host can repeat

Rule 1: a connection that may move to another host uses no group, because its conntrack entry stays behind.
Rule 2: the userspace datapath uses no group, because its hash leaves out the UDP ports.
Rule 3: each backend's share of a group is within an eighth of its weight, or no group is used.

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

_GROUP_ID_BASES = {
    (Table.SLOT, 4): 0xD0000000,
    (Table.SLOT, 6): 0xD1000000,
    (Table.ENTER_SLOT, 4): 0xD2000000,
    (Table.ENTER_SLOT, 6): 0xD3000000,
    (Table.BORDER_SLOT, 4): 0xD4000000,
    (Table.BORDER_SLOT, 6): 0xD5000000,
}
"""The base of a select group's id, by slot table and IP version; the service port's number is added."""
_TOLERANCES = {16: 1 / 16, 32: 1 / 16, 64: 1 / 16, 128: 1 / 16, 256: 1 / 8}
"""The largest relative error allowed in a backend's share, by the select group's number of hash values."""

HashFields = Literal["source", "connection"]
"""The fields that a hash covers: the source address alone, or the addresses, protocol and ports."""


def hash_action(
    service: Service, port: ServicePort, slot_count: int, *, basis: int, fields: HashFields = "connection"
) -> bytes:
    """Return the `multipath` action that hashes a packet's `fields` to one of `slot_count` slots, in LINK.

    A different `basis` gives a different hash. A port with session affinity is always hashed by source
    address.
    """
    if service.is_sticky(port):
        fields = "source"
    return multipath(slot_count, LINK.field, LINK.offset, LINK.bits, of=fields, basis=basis)


def first_choice(
    service: Service,
    port: ServicePort,
    by_slot: Sequence[Hashable | None],
    *,
    fields: HashFields = "connection",
) -> bytes:
    """Return the action that puts a new connection's backend slot into LINK, without a select group.

    The action is a `multipath` hash over all slots. With a single active backend, it sets that backend's
    slot.
    """
    only, *more = set(by_slot) - {None}
    return (
        hash_action(service, port, len(by_slot), basis=0, fields=fields)
        if more
        else LINK.set(by_slot.index(only))
    )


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
    """Return the select group that chooses a backend's slot by weight, and resubmits to the table `slots`.

    Return None if `first_choice` must be used: with fewer than two backends, with session affinity, on the
    userspace datapath, or if a group can't approximate the weights.

    `by_slot` has each slot's active backend, or None. `number` identifies the service's port on this host. A
    changed group may be installed before the flows of its slots, so `slots` needs a flow that matches all
    other slots.
    """
    weights = Counter(backend for backend in by_slot if backend is not None)
    if len(weights) < 2 or service.is_sticky(port) or not has_kernel_datapath(lens):
        return None
    if (shares := hash_shares(tuple(weights.values()))) is None:
        return None
    (first, share), *others = zip(map(by_slot.index, weights), shares, strict=True)
    # The switch uses the fewest hash values that give the lightest bucket one, so add a bucket of weight 1.
    buckets = (
        bucket(LINK.set(slot), resubmit(slots), weight=weight)
        for slot, weight in ((first, 1), (first, share - 1), *others)
        if weight
    )
    return Group(_GROUP_ID_BASES[slots, version] | number, GroupType.SELECT, b"".join(buckets))


@lru_cache(maxsize=256)
def hash_shares(weights: tuple[int, ...]) -> tuple[int, ...] | None:
    """Return how many of a select group's hash values each weight gets, by the largest remainder method.

    Return None if even 256 values leave a share more than an eighth off its weight (rule 3).
    """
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
    """Return the action that sets MAY_MIGRATE for a local port that may migrate to another host.

    Such packets bypass the select groups, whose hash no other host can repeat (rule 1). The action is empty
    for other ports, and on the userspace datapath.
    """
    port = lens.port(id)
    return MAY_MIGRATE.set(1) if port is not None and port.may_migrate and has_kernel_datapath(lens) else b""


def has_kernel_datapath(lens: Lens) -> bool:
    """Return whether this host's switch uses the kernel's datapath, and not the userspace one."""
    local_host = lens.here()
    return local_host is not None and local_host.datapath == "system"

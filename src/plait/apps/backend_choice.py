"""Backend selection: the hash that assigns each new connection to one of a service's backends.

Each backend has as many *slots* as its weight. The chosen slot's number goes into the register LINK, which
later flows match to apply DNAT. There are two ways to hash:

    `multipath`       the same result on every host and in every version, but the datapath can't cache it
    a select group    cached by the kernel's datapath, but with a hash that no other host can repeat

Rule 1: a connection that may move to another host uses no group, because its conntrack entry stays behind.
Rule 2: the userspace datapath uses no group, because its hash leaves out the UDP ports.
Rule 3: no group is used if a backend's share of it would differ from its weighted share by over an eighth.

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
"""The first id of each range of select groups that choose a service's backend.

There is a range for each table to which a group's buckets resubmit, and each IP version. A group's id is the
base plus this host's id for the service's L4 port.
"""
_TOLERANCES = {16: 1 / 16, 32: 1 / 16, 64: 1 / 16, 128: 1 / 16, 256: 1 / 8}
"""How far a backend's share of a select group may deviate from its weight, as a fraction of that weight.

The key is the number of hash values that Open vSwitch distributes over the group's buckets.
"""

HashFields = Literal["source", "connection"]
"""The fields hashed to choose a backend: the source address alone, or the connection's 5-tuple."""


def hash_action(
    service: Service, port: ServicePort, slot_count: int, *, basis: int, fields: HashFields = "connection"
) -> bytes:
    """Return the `multipath` action that chooses a slot by hashing a packet's `fields`.

    The action writes a number below `slot_count` into the register LINK. A different `basis` gives a
    different hash. If the service's L4 `port` has session affinity, only the source address is hashed.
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
    """Return the action that writes a new connection's slot into the register LINK, without a select group.

    `by_slot` has each slot's backend, or None if that is not active; at least one must be active. The slot is
    a `multipath` hash of `fields` over the whole list. If only one backend is active, it is that backend's
    first slot.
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
    """Return the select group that spreads new connections to a service's L4 `port` over backends, by weight.

    `by_slot` has each slot's backend, or None if that is not active. A bucket writes an active backend's
    first slot into the register LINK, and resubmits to the table `slots`. That table needs a flow for unknown
    slots, because a changed group may be installed before its flows. The group's id is made from that table,
    the IP `version` and `number`, this host's id for the port.

    Return None if `multipath` must be used instead: with fewer than two active backends, with session
    affinity, on the userspace datapath, or if a group can't approximate the weights.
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
    """Return how many of a select group's hash values each backend gets, in proportion to `weights`.

    Shares are rounded by the largest remainder method, with the fewest values (16 to 256) that are accurate
    enough. Return None if even 256 values leave a share more than an eighth off its weight (rule 3).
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
    """Return the action that sets MAY_MIGRATE for packets from the local port `id`, if its VM may migrate.

    Such ports are those of libvirt's or a cloud's machines (`Port.may_migrate`). Their connections to
    services are hashed with `multipath` and not by a select group, so that the next host chooses the same
    backend (rule 1). The action is empty for other ports, and on the userspace datapath, which uses no select
    groups for services.
    """
    port = lens.port(id)
    return MAY_MIGRATE.set(1) if port is not None and port.may_migrate and has_kernel_datapath(lens) else b""


def has_kernel_datapath(lens: Lens) -> bool:
    """Return whether this host's switch uses the kernel's datapath, and not the userspace one."""
    local_host = lens.here()
    return local_host is not None and local_host.datapath == "system"

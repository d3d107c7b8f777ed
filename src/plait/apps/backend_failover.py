"""Backend failover in the switch: new connections skip a stopped container, even while the agent is down.

    a connection hashed to a local container --> a fast-failover group --> the first backend whose link is up

The group's buckets are that container, further local containers, and last a backend whose link is not
watched, such as one on another host. A bucket can't translate and commit a connection, so it resubmits to a
flow that does. That flow leads to no further group.

Other hosts can't see the link. They avoid all backends of a host whose agent is down (`Lens.attended`).
"""

from collections.abc import Mapping, Sequence

from plait.apps.multicast import FORK
from plait.flows.flow import Flow, Group
from plait.flows.matches import ETH_TYPES
from plait.flows.pipeline import Table
from plait.flows.registers import LINK, SERVICE
from plait.flows.tables.dnat import EnterOtherSlotTable
from plait.flows.tables.load_balancer import OtherBackendTable
from plait.model.services import Backend
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, group, resubmit
from plait.wire.openflow.mods import GroupType, bucket
from plait.wire.openflow.oxm import Value, match

_GROUP_ID_BASES = {
    (Table.OTHER_BACKEND, 4): 0x90000000,
    (Table.OTHER_BACKEND, 6): 0xA0000000,
    (Table.ENTER_OTHER_SLOT, 4): 0xB0000000,
    (Table.ENTER_OTHER_SLOT, 6): 0xC0000000,
}
"""The first id of each range of fast-failover groups, which let new connections skip a stopped backend.

There is a range for each table to which buckets resubmit, and each IP version.
"""
_FAILOVER = {
    Table.OTHER_BACKEND: OtherBackendTable.FAILOVER,
    Table.ENTER_OTHER_SLOT: EnterOtherSlotTable.FAILOVER,
}
_NUMBER_BITS, _SLOT_BITS = 16, 12
"""The bits in a fast-failover group's id for a service port's id, and for a backend's first slot.

A service whose values don't fit gets no fast-failover groups.
"""
_FAILOVER_CHOSEN = 1 << _SLOT_BITS
"""A flag in the register LINK: a fast-failover group has chosen the slot that is in the lower bits.

The flows that match the flag forward to that slot's backend without a further group, which prevents a loop.
"""
_MAX_WATCHED = 8
"""The most local backends in one fast-failover group, so that the buckets don't grow quadratically."""


def with_failover(
    lens: Lens,
    backends: Sequence[Backend],
    paths: Mapping[int, bytes],
    *,
    slots: Table,
    number: int,
    version: int,
    scope: Mapping[str, Value] = {},
) -> tuple[dict[int, bytes], list[Flow | Group]]:
    """Return `paths` with fast-failover groups for local containers, and the flows and groups to install.

    `backends` are all of a service's backends. `paths` maps the first slot of each active one to the
    instructions that send it a new connection. In the returned copy, a local container's entry leads to a
    group that skips it while its link is down. With fewer than two paths, nothing changes.

    The groups' buckets resubmit to the table `slots`, where flows run the original instructions. These flows
    match the chosen slot, the IP `version`, `number` (this host's id for the service's L4 port) and any
    further match fields in `scope`, such as a published address.
    """
    failover_paths, entries = dict(paths), list[Flow | Group]()
    if (
        len(paths) < 2
        or number >> _NUMBER_BITS
        or any(max(backend.slots) >= _FAILOVER_CHOSEN for backend in backends)
    ):
        return failover_paths, entries
    ofports = {
        backend.slots[0]: endpoint.ofport
        for backend in backends
        if backend.declared and backend.port and backend.slots[0] in paths
        if (endpoint := lens.endpoint(backend.port)) is not None and endpoint.ofport is not None
    }
    local, unwatched = sorted(ofports), sorted(paths.keys() - ofports.keys())[: len(ofports)]
    to_slot = {slot: LINK.set(_FAILOVER_CHOSEN | slot) + resubmit(slots) for slot in (*local, *unwatched)}
    for slot in to_slot:
        fields: dict[str, Value] = {"eth_type": ETH_TYPES[version], **SERVICE.is_(number), **scope}
        slot_match = match(**fields, **LINK.is_(_FAILOVER_CHOSEN | slot))
        entries.append(_FAILOVER[slots].flow(slot_match, paths[slot]))
    for index, primary in enumerate(local):
        rotation = (local[index:] + local[:index])[:_MAX_WATCHED]
        buckets = [bucket(to_slot[slot], watch_port=ofports[slot]) for slot in rotation]
        # Every bucket must watch a port or a group, so the last one watches a group that is always live.
        buckets.append(
            bucket(to_slot[unwatched[index % len(unwatched)] if unwatched else primary], watch_group=FORK.id)
        )
        id = _GROUP_ID_BASES[slots, version] | number << _SLOT_BITS | primary
        entries.append(Group(id, GroupType.FAST_FAILOVER, b"".join(buckets)))
        failover_paths[primary] = apply(group(id))
    return failover_paths, entries

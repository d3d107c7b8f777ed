"""The switch passes over a container that has ended, also while no agent can withdraw it.

    a slot of a container of this host --> a fast-failover group --> the first backend whose link is up

The group's buckets are this backend, further ones of this host, and then one of another host. A bucket can't
translate and remember a connection, so it looks up a flow that does, which leads to no group again.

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
from plait.wire.openflow.oxm import match

_GROUPS = {
    (Table.OTHER_BACKEND, 4): 0x90000000,
    (Table.OTHER_BACKEND, 6): 0xA0000000,
    (Table.ENTER_OTHER_SLOT, 4): 0xB0000000,
    (Table.ENTER_OTHER_SLOT, 6): 0xC0000000,
}
_FAILOVER = {
    Table.OTHER_BACKEND: OtherBackendTable.FAILOVER,
    Table.ENTER_OTHER_SLOT: EnterOtherSlotTable.FAILOVER,
}
_NUMBER_BITS, _SLOT_BITS = 16, 12
"""The rest of a group's id. A service beyond these has no groups."""
_FINAL = 1 << _SLOT_BITS
"""In LINK: a group has chosen this slot."""
_WATCHED = 8
"""The most backends of this host in a group, so that the groups don't grow with the square of them."""


def with_failover(
    lens: Lens,
    backends: Sequence[Backend],
    paths: Mapping[int, bytes],
    *,
    slots: Table,
    number: int,
    version: int,
) -> tuple[dict[int, bytes], list[Flow | Group]]:
    """Return `paths` with groups in front of this host's containers, and the flows and groups for that.

    `paths`: the instructions for a new connection, by the first slot of each backend that takes some.
    `slots`: the table of the second choice. `number`: that of the service's port.
    """
    guarded, entries = dict(paths), list[Flow | Group]()
    if len(paths) < 2 or number >> _NUMBER_BITS or any(max(backend.slots) >= _FINAL for backend in backends):
        return guarded, entries
    ofports = {
        backend.slots[0]: endpoint.ofport
        for backend in backends
        if backend.declared and backend.port and backend.slots[0] in paths
        if (endpoint := lens.endpoint(backend.port)) is not None and endpoint.ofport is not None
    }
    local, others = sorted(ofports), sorted(paths.keys() - ofports.keys())[: len(ofports)]
    final = {slot: LINK.set(_FINAL | slot) + resubmit(slots) for slot in (*local, *others)}
    for slot in final:
        chosen = match(eth_type=ETH_TYPES[version], **SERVICE.is_(number), **LINK.is_(_FINAL | slot))
        entries.append(_FAILOVER[slots].flow(chosen, paths[slot]))
    for index, own in enumerate(local):
        in_turn = (local[index:] + local[:index])[:_WATCHED]
        buckets = [bucket(final[slot], watch_port=ofports[slot]) for slot in in_turn]
        # Each bucket has to watch something, and this group is always live.
        buckets.append(bucket(final[others[index % len(others)] if others else own], watch_group=FORK.id))
        id = _GROUPS[slots, version] | number << _SLOT_BITS | own
        entries.append(Group(id, GroupType.FAST_FAILOVER, b"".join(buckets)))
        guarded[own] = apply(group(id))
    return guarded, entries

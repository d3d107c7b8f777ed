"""The mirrors that copy a packet on its path, as notes of a trace."""

from plait.intent.lookup.uses import uses_of_all
from plait.model.entities import Port
from plait.model.mirrors import Copied
from plait.store.api import Store


async def mirror_notes(store: Store, sender: Port, receiver: Port | None) -> list[str]:
    """Return a line for each mirror of the sender's project that copies what it sends, or what arrives."""
    ends = [(sender, Copied.EGRESS, "sends")]
    if receiver is not None and receiver.project == sender.project:
        ends.append((receiver, Copied.INGRESS, "receives"))
    uses = await uses_of_all(store, list({id for port, _, _ in ends for id in (port.id, port.network)}))
    return [
        f"mirror {mirror.name!r} copies what {port.name!r} {verb}"
        for port, direction, verb in ends
        for mirror in (*uses[port.id].mirrors, *uses[port.network].mirrors)
        if mirror.direction in (direction, Copied.BOTH)
        and any(part.may_copy(port) for part in mirror.mirrorings())
    ]

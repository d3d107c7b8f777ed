"""Mirrors in events, and as notes of a trace."""

from plait.diagnose.extension import Diagnosis
from plait.diagnose.live.summaries import RecordLens, Summary, identity, port_key
from plait.features import Placed
from plait.features.mirrors.model import Mirror, MirrorDirection, MirrorEnd
from plait.intent.lookup.uses import uses_of_all
from plait.model.entities import Entity, Port
from plait.store import keys
from plait.store.api import Store


class MirrorSummary(Summary, frozen=True, kw_only=True, tag="mirror"):
    """A mirror: the ports and networks that it copies, and the port or collector that gets the copies."""

    sources: tuple[str, ...]
    direction: str
    to: str | None
    enabled: bool


class _Mirrors(Diagnosis):
    summaries = (Placed(MirrorSummary, before="floating"),)

    def describe(self, lens: RecordLens, record: Entity) -> MirrorSummary | None:
        if not isinstance(record, Mirror):
            return None

        def name(of: MirrorEnd) -> str:
            return lens.name(port_key(of.port) if of.port else keys.network(of.network), record.project)

        return MirrorSummary(
            **identity(record),
            sources=tuple(sorted(map(name, record.sources))),
            direction=str(record.direction),
            to=record.collector if record.target is None else name(record.target),
            enabled=record.enabled,
        )

    async def trace_notes(self, store: Store, sender: Port, receiver: Port | None) -> list[str]:
        """Return a line for each mirror of the sender's project that copies the packet at either end."""
        ends = [(sender, MirrorDirection.EGRESS, "sends")]
        if receiver is not None and receiver.project == sender.project:
            ends.append((receiver, MirrorDirection.INGRESS, "receives"))
        uses = await uses_of_all(store, list({id for port, _, _ in ends for id in (port.id, port.network)}))
        return [
            f"mirror {mirror.name!r} copies what {port.name!r} {verb}"
            for port, direction, verb in ends
            for mirror in (*uses[port.id].by(Mirror), *uses[port.network].by(Mirror))
            if mirror.direction in (direction, MirrorDirection.BOTH)
            and any(part.may_copy(port) for part in mirror.mirrorings())
        ]


DIAGNOSIS = _Mirrors()

"""The recorded connections that a change would cut: `plait diff --traffic`."""

from collections.abc import Iterator, Sequence
from itertools import product

from plait.features.suggest.edges import Kind, Node
from plait.features.suggest.recording import (
    Connection,
    Recording,
    coverage,
    merged,
    timestamp_text,
    without_drops,
)
from plait.intent.errors import counted
from plait.manifest.kinds.objects import Entities
from plait.manifest.plan.changes import CutConnection
from plait.manifest.plan.verdicts import Party, Place, ProjectJudge, Ruling, packets_of
from plait.model.security.openings import OwnAddresses
from plait.model.security.policy import Protocol
from plait.operations.results import Block, Headline


def replay(
    recordings: Sequence[Recording], before: Entities, after: Entities
) -> tuple[list[CutConnection], list[Block]]:
    """Return the connections that groups deny `after` a change or that lose their path, and their text."""
    recording = without_drops(merged(recordings))
    old, new = _Replay(recording, before), _Replay(recording, after)
    cut: list[CutConnection] = []
    text: list[Block] = []
    for each in recording.connections:
        edge, rulings = each.edge, list(new.rulings(each))
        reason = next((ruling.denial for ruling in rulings if ruling.denial), "")
        if not reason and not any(ruling.lacks_path for ruling in old.rulings(each)):
            reason = next((ruling.reason for ruling in rulings if not ruling.passes), "")
            if any(old.runs(end) and not new.runs(end) for end in (edge.source, edge.destination)):
                reason = "its port is deleted"
        if reason:
            cut.append(
                CutConnection(
                    source=edge.source.name,
                    destination=edge.destination.name,
                    protocol=edge.protocol,
                    ports=edge.ports_text or None,
                    seen=each.count,
                    last=timestamp_text(each.last),
                    reason=reason,
                )
            )
            what = f"{edge.source.name} -> {edge.destination.name} {edge.protocol} {edge.ports_text}".strip()
            text.append(Headline("cuts", "red", f"{what} ({counted(each.count, 'connection')}): {reason}"))
    connected = {(each.edge.source, each.edge.destination.name) for each in recording.connections}
    lookups = [lookup for lookup in recording.lookups if lookup not in connected]
    for node, name in lookups:
        if reason := new.lookup_denial(node, name):
            last = timestamp_text(recording.ended)
            cut.append(
                CutConnection(
                    source=node.name,
                    destination=name,
                    protocol="dns",
                    ports=None,
                    seen=1,
                    last=last,
                    reason=reason,
                )
            )
            text.append(Headline("cuts", "red", f"{node.name} -> {name} dns (a lookup): {reason}"))
    total = len(recording.connections) + len(lookups)
    return cut, [*text, *coverage(recording), f"{len(cut)} of {total} kinds of connections would be cut"]


class _Replay:
    """A recording in one state of the project. An endpoint without a port has its recorded groups."""

    def __init__(self, recording: Recording, entities: Entities) -> None:
        self._judge = judge = ProjectJudge(entities, own=OwnAddresses(recording.own_addresses))
        self._parties: dict[Node, list[Party]] = {}
        self._running: set[Node] = set()
        for member in (each.member for each in recording.endpoints):
            node = member.node
            own = [judge.ports[node.name]] if node.name in judge.ports else []
            ports = judge.containers.get(node.name, []) if node.kind is Kind.CONTAINER else own
            self._running.update([node] if ports else ())
            groups = (each for each in member.groups if node.name not in recording.groups.get(each, ()))
            self._parties[node] = judge.endpoints(ports) or [judge.stand_in(node.name, groups)]

    def runs(self, node: Node) -> bool:
        return node in self._running

    def lookup_denial(self, node: Node, name: str) -> str:
        return max(self._judge.lookup_denial(party, name) for party in self._parties[node])

    def rulings(self, connection: Connection) -> Iterator[Ruling]:
        edge, version = connection.edge, connection.version
        packets = packets_of(Protocol(edge.protocol), edge.ports if edge.ports[1] else None, version)
        for source, target in product(
            *(self._of(end, connection) for end in (edge.source, edge.destination))
        ):
            yield from self._judge.rulings(source, target, packets, version)

    def _of(self, node: Node, connection: Connection) -> list[Party]:
        if not node.is_outside:
            return self._parties[node]
        domain = node.name if node.kind is Kind.DOMAIN else None
        return [Party(node.name, [Place(each, domain=domain)]) for each in connection.addresses]

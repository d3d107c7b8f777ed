"""Flows with their nodes and remedies, by a directory that is read again as the project changes."""

import math
import time
from collections.abc import Iterator, Sequence

from plait.features.observe.rows import FlowRow
from plait.features.suggest.edges import Node, edge_of, is_conclusive
from plait.features.traffic.directory import Directory, read_directory, read_rules
from plait.features.traffic.remedy import RemedyRow, remedy_of
from plait.features.traffic.rows import MembersRow, NodeFlowRow, NodeRow
from plait.intent import Intent
from plait.model.health.observation import Verdict

MAX_AGE_S = 5.0
REST_PER_READ_S = 20
"""The directory of a large project is not read all the time."""
_MOST_MISSING = 1000
"""Names of deleted ports that are remembered, so that their flows cause no further read."""


class Annotator:
    """Its methods raise StoreError."""

    def __init__(self, intent: Intent) -> None:
        self.directory = Directory((), (), {})
        self._intent = intent
        self._missing: set[str] = set()
        self._remedies: dict[object, RemedyRow] = {}
        self._read_at, self._rest_s = -math.inf, 0.0

    @property
    def nodes(self) -> list[MembersRow]:
        return [{**_node_row(node), "ports": ports} for node, ports in sorted(self.directory.members.items())]

    async def refresh(self, flows: Sequence[FlowRow]) -> bool:
        """Read the directory if it is old, or lacks a port of `flows`; return whether it was read."""
        unknown = {*_ports_of(flows)} - self.directory.ports.keys() - self._missing
        began = time.monotonic()
        if began - self._read_at < max(self._rest_s, 0 if unknown else MAX_AGE_S):
            return False
        self.directory, self._remedies = await read_directory(self._intent), {}
        earlier = self._missing if len(self._missing) < _MOST_MISSING else ()
        self._missing = unknown.union(earlier) - self.directory.ports.keys()
        self._read_at = time.monotonic()
        took_s = self._read_at - began
        self._rest_s = REST_PER_READ_S * took_s if took_s > 0.5 else 0
        return True

    async def rows(self, flows: Sequence[FlowRow]) -> list[NodeFlowRow]:
        drops = [each for each in flows if each["verdict"] == Verdict.DROP]
        await read_rules(self._intent, self.directory, _ports_of(drops))
        return [self._row(each) for each in flows]

    def _row(self, flow: FlowRow) -> NodeFlowRow:
        edge, remedy = edge_of(flow, self.directory.nodes), None
        if flow["verdict"] == Verdict.DROP:
            key = edge, flow["text"], flow["source"]["address"], flow["icmp_type"]
            remedy = self._remedies.get(key) or remedy_of(flow, edge, self.directory, self._intent.project)
            self._remedies[key] = remedy
        return {
            **flow,
            "from_node": _node_row(edge.source),
            "to_node": _node_row(edge.destination),
            "is_final": is_conclusive(flow),
            "remedy": remedy,
        }


def _ports_of(flows: Sequence[FlowRow]) -> Iterator[str]:
    return (name for flow in flows for end in (flow["source"], flow["destination"]) if (name := end["name"]))


def _node_row(node: Node) -> NodeRow:
    return {"kind": node.kind.value, "name": node.name}

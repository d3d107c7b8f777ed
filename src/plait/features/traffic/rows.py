"""The answers of `plait traffic`."""

from typing import Literal, TypedDict

from plait.features.observe.rows import DropsRow, FlowRow, HostsRow
from plait.features.traffic.remedy import RemedyRow


class NodeRow(TypedDict):
    """A `group`, `container`, `service` or `port` of the project; a `domain`, `address` or the `internet`."""

    kind: str
    name: str


class MembersRow(NodeRow):
    """A node of the project, with the names of its ports."""

    ports: list[str]


class NodesRow(TypedDict):
    """All nodes of the project. A later row replaces an earlier one."""

    type: Literal["nodes"]
    nodes: list[MembersRow]


class NodeFlowRow(FlowRow):
    """A flow with its nodes. `is_final`: no verdict of the receiver follows. Only drops have a `remedy`."""

    from_node: NodeRow
    to_node: NodeRow
    is_final: bool
    remedy: RemedyRow | None


class FlowsRow(TypedDict):
    """The flows of the hosts' latest reports. `saturated` hosts had more traffic than they report."""

    type: Literal["flows"]
    flows: list[NodeFlowRow]
    saturated: list[str]


class TrafficAnswer(TypedDict):
    """The whole of an observation without --follow."""

    hosts: HostsRow
    nodes: list[MembersRow]
    flows: list[NodeFlowRow]
    saturated: list[str]
    drops: DropsRow

"""Flows folded into edges between groups, services and names, and the rules that allow an edge. Pure.

    ports --members_of--> members --nodes_of--> nodes --+
                                                        +--fold--> edges --allowing--> rules
    the flows of `plait observe` -----------------------+

Rule 1: a member outlives its ports, because containers are recreated: it is known by its name alone.
Rule 2: a service of Compose is a node of its own, unless a group has no other members. Any other member is
folded into its smallest group, or else into its load balancer.
    `device`: the laptop or phone that has this port beside others.
"""

import shlex
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from hashlib import blake2b
from ipaddress import ip_network
from typing import NamedTuple

import msgspec

from plait.features.devices.model import DEFAULT_GROUP
from plait.features.https.model import DEVICES_GROUP
from plait.features.observe.rows import EndRow, FlowRow
from plait.model import checks, spelling
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.health.observation import Verdict
from plait.model.security import domains
from plait.model.security.policy import CLOSED, IMPLICIT, Direction, Protocol

PRIVATE = tuple(
    map(
        ip_network,
        ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "198.18.0.0/15", "fc00::/7", "fe80::/10"),
    )
)
"""The addresses of networks and of the host uplink (RFC 1918, 2544, 4193, 4291). All others are public."""
_LONGEST_NAME = 63
_OF_DOMAIN_LABEL = "plait-domains-"
"""Such a group is no node: its name changes with the label, and it takes no other rules."""


class Kind(StrEnum):
    """The kinds of nodes. `container`: a service of Compose, or a container. `service`: a load balancer."""

    GROUP = "group"
    CONTAINER = "container"
    SERVICE = "service"
    PORT = "port"
    DOMAIN = "domain"
    ADDRESS = "address"
    INTERNET = "internet"


class Node(msgspec.Struct, frozen=True, order=True, array_like=True, omit_defaults=True):
    """One end of edges. `group`: the security group that has, or is to get, the ports of a node inside."""

    kind: Kind
    name: str
    group: str = ""

    @property
    def is_outside(self) -> bool:
        return self.kind in (Kind.DOMAIN, Kind.ADDRESS, Kind.INTERNET)


INTERNET = Node(Kind.INTERNET, "internet")
"""All public addresses."""


class Member(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The ports of one `Port.workload`, or one port without a workload.

    `groups`: the names of the groups that all its ports are in. `service`: the name of its load balancer.
    `device`: the laptop or phone that has this port beside others.
    """

    node: Node
    groups: tuple[str, ...] = ()
    service: str | None = None
    device: str | None = None

    @property
    def is_of_compose(self) -> bool:
        return "/" in self.node.name


class Edge(msgspec.Struct, frozen=True, order=True):
    """Connections of one protocol. `ports`: a closed range of destination ports; (0, 0): it has none."""

    source: Node
    destination: Node
    protocol: str
    ports: tuple[int, int] = (0, 0)

    @property
    def ports_text(self) -> str:
        """Like "5432" or "32768-65535"; "" for a protocol without ports."""
        first, last = self.ports
        return "" if not last else str(first) if first == last else f"{first}-{last}"


def node_of(port: Port) -> Node:
    """Return the node of a port's member."""
    return Node(Kind.PORT, port.name) if port.workload is None else Node(Kind.CONTAINER, port.workload)


def members_of(
    ports: Iterable[Port], groups: Mapping[str, str], services: Mapping[str, str]
) -> dict[Node, Member]:
    """Return the members by their own nodes. `groups`: names by id. `services`: names by a backend's port id.

    A port's own group does not count, and neither do those that close or log a port, or admit devices.
    """
    alike: defaultdict[Node, list[Port]] = defaultdict(list)
    for port in ports:
        alike[node_of(port)].append(port)
    found = {}
    for node, own in alike.items():
        ids = set(own[0].groups).intersection(*(each.groups for each in own))
        names = (groups[id] for id in ids if id in groups and not id.startswith(IMPLICIT))
        found[node] = Member(
            node=node,
            groups=tuple(
                sorted(each for each in names if not each.startswith((CLOSED, "plait-log-", DEVICES_GROUP)))
            ),
            service=min((services[each.id] for each in own if each.id in services), default=None),
            device=own[0].of_device,
        )
    return found


def nodes_of(members: Collection[Member], groups: Iterable[str]) -> dict[Node, Node]:
    """Return the folded node for each member's own. A new group gets a name that none of `groups` has."""
    sizes = Counter(group for each in members for group in each.groups)
    folded = {each.node: _folded(each, sizes) for each in members}
    taken, named = {*groups, *sizes}, {}
    for node in sorted(set(folded.values())):
        group = node.group or _free_name(node.name.replace("/", "-"), taken)
        taken.add(group)
        named[node] = Node(node.kind, node.name, group)
    return {own: named[node] for own, node in folded.items()}


def _folded(member: Member, sizes: Mapping[str, int]) -> Node:
    own = (each for each in member.groups if not each.startswith(_OF_DOMAIN_LABEL) and each != DEFAULT_GROUP)
    smallest = min(own, key=lambda each: (sizes[each], each), default=None)
    if smallest is not None and (sizes[smallest] == 1 or not member.is_of_compose):
        return Node(Kind.GROUP, smallest, smallest)
    if member.service is not None and not member.is_of_compose:
        return Node(Kind.SERVICE, member.service)
    return member.node if member.device is None else Node(Kind.PORT, member.device)


def _free_name(wanted: str, taken: Collection[str]) -> str:
    name, number = shortened(wanted), 1
    while name in taken:
        number += 1
        name = shortened(f"{wanted}-{number}")
    return name


def shortened(text: str) -> str:
    """Return a valid name: the text itself, or else its valid characters with a digest of it."""
    if checks.is_name(text):
        return text
    digest = blake2b(text.encode(errors="backslashreplace"), digest_size=4).hexdigest()
    stem = "".join(each if checks.is_name(f"x{each}") else "-" for each in text).lstrip("_.-")
    return f"{stem[: _LONGEST_NAME - len(digest) - 1]}-{digest}".lstrip("-")


# -- flows


def is_public(address: str) -> bool:
    return not any(checks.ip(address) in each for each in PRIVATE)


def edge_of(flow: FlowRow, nodes: Mapping[str, Node]) -> Edge:
    """Return the edge of a flow. `nodes`: by the names of ports. Public clients are one node, `INTERNET`."""
    source, destination = (_node(flow[side], nodes) for side in ("source", "destination"))
    if source.kind is Kind.ADDRESS and _is_address(source.name) and is_public(source.name):
        source = INTERNET
    number = flow["destination"]["port"] or 0
    return Edge(source, destination, flow["protocol"].replace("icmpv6", "icmp"), (number, number))


def _node(end: EndRow, nodes: Mapping[str, Node]) -> Node:
    if (name := end["name"]) is not None:
        return nodes.get(name) or Node(Kind.PORT, name, name)
    return Node(Kind.ADDRESS, end["address"]) if end["domain"] is None else Node(Kind.DOMAIN, end["domain"])


def is_conclusive(flow: FlowRow) -> bool:
    """Whether a flow is a drop, or the last verdict of the project: the receiver may overrule the sender."""
    is_final = flow["direction"] != Direction.EGRESS or flow["destination"]["name"] is None
    return flow["verdict"] == Verdict.DROP or is_final


@dataclass(slots=True)
class EdgeCounts:
    """The `allowed` connections of an edge, its `dropped` packets, and its `last` flow."""

    last: FlowRow
    allowed: int = 0
    dropped: int = 0


def fold(flows: Iterable[FlowRow], nodes: Mapping[str, Node]) -> dict[Edge, EdgeCounts]:
    """Return the edges of flows, in which each connection counts once. `nodes`: by the names of ports."""
    found: dict[Edge, EdgeCounts] = {}
    for flow in filter(is_conclusive, flows):
        counts = found.setdefault(edge_of(flow, nodes), EdgeCounts(flow))
        counts.last = flow
        if flow["verdict"] == Verdict.DROP:
            counts.dropped += flow["packets"]
        else:
            counts.allowed += flow["packets"]
    return found


# -- rules


class SuggestedRule(NamedTuple):
    """A rule for a security group, with its fields as a manifest has them."""

    group: str
    direction: Direction
    fields: dict[str, str]

    @property
    def command(self) -> str:
        """The command that adds it to an existing group. Any client stands for the internet there."""
        options = (
            word
            for name, value in self.fields.items()
            if name not in ("direction", "addresses")
            for word in (f"--{name}", value)
        )
        return shlex.join(("plait", "rule", "add", self.group, f"--{self.direction}", *options))


def allowing(edge: Edge) -> Iterator[SuggestedRule]:
    """Yield the narrowest rule for each end inside: the sender's egress, then the receiver's ingress.

    There is none if no rule can name the protocol or the other end. ICMP stands for pings.
    """
    ends = (
        (edge.source, Direction.EGRESS, "to", edge.destination),
        (edge.destination, Direction.INGRESS, "from", edge.source),
    )
    for own, direction, word, other in ends:
        if own.group and (packets := _packets(edge)) and (peer := _peer(other)):
            parts = (word, other.group or other.name, edge.protocol, edge.ports_text)
            name = shortened("-".join(filter(None, parts)).replace(":", ".").replace("/", "_"))
            yield SuggestedRule(own.group, direction, {"name": name, "direction": direction} | packets | peer)


def _packets(edge: Edge) -> dict[str, str]:
    try:
        protocol = spelling.protocol(edge.protocol).protocol
    except Invalid:
        return {}
    if protocol.has_ports:
        return {"protocol": edge.protocol, "port": edge.ports_text} if edge.ports_text else {}
    if protocol is Protocol.ICMP:
        return {"protocol": edge.protocol, "icmp-type": "echo-request"}
    return {} if protocol is Protocol.ANY else {"protocol": edge.protocol}


def _peer(node: Node) -> dict[str, str]:
    match node.kind:
        case Kind.INTERNET:
            return {"addresses": node.name}
        case Kind.ADDRESS:
            return {"cidr": node.name} if _is_address(node.name.partition("/")[0]) else {}
        case Kind.DOMAIN:
            return {"domain": node.name} if domains.is_host_name(node.name) else {}
    return {"group": node.group} if node.group else {}


def _is_address(text: str) -> bool:
    try:
        checks.ip(text)
    except Invalid:
        return False
    return True

"""A recording of a project's connections. Pure.

Rule 1: the size depends on the kinds of connections, not on their number or on the time.
Rule 2: a connection that does not fit is counted as missed.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Annotated, Literal

import msgspec
from msgspec.structs import replace

from plait.features.suggest.edges import INTERNET, Edge, Kind, Member, Node
from plait.intent.errors import counted
from plait.model import checks, formats
from plait.model.checks import Invalid
from plait.model.security import domains
from plait.model.security.policy import Protocol
from plait.runtime.input_file import document_text

MAX_CONNECTIONS, MAX_OF_NODE, MAX_ENDPOINTS = 20_000, 2_000, 10_000
MAX_CLIENTS, MAX_EPHEMERAL, MAX_ADDRESSES = 32, 8, 8
EPHEMERAL = (32768, 65535)
_NO_ROOM = "endpoints beyond the limits of a recording"
UNSEEN = "service without a container: "
"""Before a workload in `Recording.missed`. Stored recordings have it there, and version 0.5.0 reads it."""
Seconds = Annotated[float, msgspec.Meta(ge=0, le=1e11)]
Count = Annotated[int, msgspec.Meta(ge=0)]


class Connection(msgspec.Struct, frozen=True, omit_defaults=True):
    """The connections of an edge in one IP version. `addresses`: some of its outside end.

    `guessed_from`: the source port of a connection that was open already, so its direction is a guess.
    `is_dropped`: none has passed, and `count` is that of the samples.
    """

    edge: Edge
    version: Literal[4, 6]
    count: Count
    last: Seconds
    addresses: tuple[str, ...] = ()
    guessed_from: int = 0
    is_dropped: bool = False

    def __post_init__(self) -> None:
        Protocol(self.edge.protocol)
        checks.in_range(self.edge.ports[0], min(1, self.edge.ports[1]), self.edge.ports[1], "port")
        checks.in_range(self.edge.ports[1], 0, EPHEMERAL[1], "port")
        has_outside_end = self.edge.source.is_outside or self.edge.destination.is_outside
        if {checks.ip(each).version for each in self.addresses} != (
            {self.version} if has_outside_end else set()
        ):
            raise Invalid(f"a connection has IPv{self.version} addresses if, and only if, an end is outside")


class Endpoint(msgspec.Struct, frozen=True, omit_defaults=True):
    """A member in its latest state. `can_close`: its host has reported, and it can join stateful groups.

    `is_gone`: it had no port at the end of the recording.
    """

    member: Member
    network: str
    can_close: bool = True
    is_gone: bool = False

    def __post_init__(self) -> None:
        node = self.member.node
        if node.kind not in (Kind.CONTAINER, Kind.PORT):
            raise Invalid(f"an endpoint is a container or a port, not {node.kind.value!r}")
        if node.kind is Kind.PORT:
            checks.name(node.name, "port")
        else:
            checks.workload(node.name)
        checks.name(self.network, "network")
        for each in filter(None, (node.group, *self.member.groups)):
            checks.name(each, "group")


class Recording(msgspec.Struct, kw_only=True):
    """`groups`: the containers that each group names. `silent_s`: the time without reports, by host.

    `missed`: the numbers of all that was seen and not recorded, by a description of it. `lookups`: the
    names that members resolved. `allowed_lookups`: those that each group had. `own_addresses`: the servers'
    addresses that are Plait's own, each with the TCP ports that a domain opens there.
    """

    format: Literal[1] = 1
    project: str
    began: Seconds
    ended: Seconds
    watched_s: Seconds = 0
    lost_s: Seconds = 0
    silent_s: dict[str, Seconds] = {}
    missed: dict[str, Count] = {}
    groups: dict[str, tuple[str, ...]] = {}
    endpoints: list[Endpoint] = []
    connections: list[Connection] = []
    lookups: list[tuple[Node, str]] = []
    allowed_lookups: dict[str, tuple[str, ...]] = {}
    own_addresses: dict[str, tuple[int, ...]] = {}


def decoded(content: bytes, file: str) -> Recording:
    """Raises Invalid."""
    try:
        return formats.decode(Recording, document_text(content).encode(), repr(file))
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        problem = f"{file!r} is not a recording ({str(error)[:200]})"
        raise Invalid(problem, "name a file of 'plait suggest --record'") from None


def merged(recordings: Iterable[Recording]) -> Recording:
    """Return one recording for several of one project. Raises Invalid.

    For example, Monday's has 3 connections from web to db, and Tuesday's has 2. The result has one entry with
    5, and both endpoints as they were on Tuesday. Anything beyond the limits is counted in `missed`.
    """
    parts = sorted(recordings, key=lambda part: part.ended)
    if len(projects := sorted({part.project for part in parts})) > 1:
        raise Invalid(f"the recordings are of the projects {projects[0]!r} and {projects[1]!r}", "use one's")
    whole = _summed(parts)
    missed = Counter(whole.missed)

    endpoints = _endpoints(parts)
    whole.endpoints = endpoints[:MAX_ENDPOINTS]
    # Not a sum, because the same endpoints may be left out by every merge.
    missed[_NO_ROOM] = max(missed[_NO_ROOM], len(endpoints) - MAX_ENDPOINTS)
    needed = {*parts[-1].groups, *(name for endpoint in whole.endpoints for name in endpoint.member.groups)}
    whole.groups = {name: containers for name, containers in whole.groups.items() if name in needed}

    known = {endpoint.member.node for endpoint in whole.endpoints}
    whole.connections, left_out = _connections(parts, known)
    missed["connections beyond the limits of a recording"] += left_out
    whole.lookups, left_out = _lookups(parts, known)
    missed["lookups beyond the limits of a recording"] += left_out

    for node in known:
        del missed[UNSEEN + node.name]  # Another part has seen a container of this service.
    whole.missed = {what: count for what, count in missed.items() if count > 0}
    return whole


def _summed(parts: Sequence[Recording]) -> Recording:
    """Return a recording with the sums of the parts' times and counts. A later part's settings win."""
    latest = parts[-1]
    whole = Recording(
        project=latest.project,
        began=min(part.began for part in parts),
        ended=latest.ended,
        allowed_lookups=latest.allowed_lookups,
    )
    span_s = max(0, whole.ended - whole.began)
    for part in parts:
        whole.watched_s = min(whole.watched_s + part.watched_s, span_s)  # Parts may overlap.
        whole.lost_s += part.lost_s
        for host, seconds in part.silent_s.items():
            whole.silent_s[host] = whole.silent_s.get(host, 0) + seconds
        for what, count in part.missed.items():
            whole.missed[what] = whole.missed.get(what, 0) + count
        whole.groups |= part.groups
        whole.own_addresses |= part.own_addresses
    return whole


def _connections(parts: Sequence[Recording], known: set[Node]) -> tuple[list[Connection], int]:
    """Return the connections of `known` endpoints that fit into the limits, and the count of all others."""
    exact = _joined(connection for part in parts for connection in part.connections)
    kept: list[Connection] = []
    per_node, left_out = Counter[Node](), 0
    for connection in _joined(_generalised(exact)):  # Generalising makes further edges equal.
        inside = [end for end in (connection.edge.source, connection.edge.destination) if not end.is_outside]
        is_known = bool(inside) and known.issuperset(inside)
        if is_known and len(kept) < MAX_CONNECTIONS and per_node[inside[0]] < MAX_OF_NODE:
            per_node[inside[0]] += 1
            kept.append(connection)
        else:
            left_out += connection.count
    return kept, left_out


def _lookups(parts: Sequence[Recording], known: set[Node]) -> tuple[list[tuple[Node, str]], int]:
    """Return the lookups of `known` endpoints that fit into the limits, and the number that does not."""
    distinct = dict.fromkeys((node, name) for part in parts for node, name in part.lookups if node in known)
    kept: list[tuple[Node, str]] = []
    per_node = Counter[Node]()
    for node, name in distinct:
        if len(kept) < MAX_CONNECTIONS and per_node[node] < MAX_OF_NODE:
            per_node[node] += 1
            kept.append((node, name))
    return kept, len(distinct) - len(kept)


def _endpoints(parts: Sequence[Recording]) -> list[Endpoint]:
    """Return the latest states. A deleted port stays only for its connections.

    A container may return, so it stays while there is room for those that run or have connections.
    """
    found = {each.member.node: replace(each, is_gone=True) for part in parts for each in part.endpoints}
    found |= {each.member.node: each for each in parts[-1].endpoints}
    edges = (each.edge for part in parts for each in part.connections)
    used = {end for each in edges for end in (each.source, each.destination)}
    idle = [node for node, each in found.items() if each.is_gone and node not in used]
    excess = len(found) - MAX_ENDPOINTS
    for number, node in enumerate(sorted(idle, key=lambda each: each.kind is Kind.CONTAINER)):
        if node.kind is Kind.PORT or number < excess:
            del found[node]
    return list(found.values())


def without_drops(recording: Recording) -> Recording:
    passed = [connection for connection in recording.connections if not connection.is_dropped]
    return replace(recording, connections=passed)


def with_drops(recording: Recording, drops: Recording) -> Recording:
    """Return a recording with the hosts' recent `drops`. Ends that it has not observed can't be closed."""
    if drops.project != recording.project:
        raise Invalid(f"the recording is of the project {recording.project!r}", "name it with --project")
    endpoints = {endpoint.member.node: endpoint for endpoint in drops.endpoints}
    for endpoint in recording.endpoints:
        present = endpoints.get(endpoint.member.node, endpoint)
        endpoints[endpoint.member.node] = replace(endpoint, member=present.member)
    return replace(
        recording,
        groups=recording.groups | drops.groups,
        endpoints=list(endpoints.values()),
        connections=_joined((*recording.connections, *drops.connections)),
    )


def has_ports(recording: Recording) -> bool:
    """Whether its rules would name ports, which may have been deleted since."""
    return any(each.member.node.kind is Kind.PORT and not each.is_gone for each in recording.endpoints)


def with_present_ports(recording: Recording, networks: Mapping[str, str]) -> Recording:
    """Return a recording whose ports are as they are now. `networks`: by the names of all ports."""

    def present(endpoint: Endpoint) -> Endpoint:
        if endpoint.member.node.kind is not Kind.PORT:
            return endpoint
        network = networks.get(endpoint.member.node.name)
        return replace(endpoint, is_gone=True) if network is None else replace(endpoint, network=network)

    return merged([replace(recording, endpoints=list(map(present, recording.endpoints)))])


def _joined(connections: Iterable[Connection]) -> list[Connection]:
    found: dict[tuple[Edge, int], Connection] = {}
    for each in connections:
        if (known := found.get((each.edge, each.version))) is not None:
            each = replace(
                each,
                count=known.count + each.count,
                last=max(known.last, each.last),
                addresses=tuple(dict.fromkeys((*known.addresses, *each.addresses)))[:MAX_ADDRESSES],
                guessed_from=known.guessed_from and each.guessed_from,
                is_dropped=known.is_dropped and each.is_dropped,
            )
        found[each.edge, each.version] = each
    return list(found.values())


def _generalised(connections: list[Connection]) -> Iterator[Connection]:
    """Fold many public clients into the internet, and many ephemeral ports into their range.

    A guessed direction is left out if its source port is known as a server's.
    """
    servers = {_server(each.edge) for each in connections if not each.guessed_from}
    clients, ports = Counter[object](), defaultdict[object, set[tuple[int, int]]](set)
    for edge in (each.edge for each in connections if not each.guessed_from):
        if edge.ports[0] >= EPHEMERAL[0]:
            ports[edge.source, edge.destination, edge.protocol].add(edge.ports)
    for each in connections:
        edge = each.edge
        if each.guessed_from and (edge.source, edge.protocol, (each.guessed_from,) * 2) in servers:
            continue
        used = ports[edge.source, edge.destination, edge.protocol]
        if edge.ports[0] >= EPHEMERAL[0] and (len(used) > MAX_EPHEMERAL or EPHEMERAL in used):
            edge = replace(edge, ports=EPHEMERAL)
        if is_public_client(each):
            clients[_server(edge)] += 1
            edge = replace(edge, source=INTERNET) if clients[_server(edge)] > MAX_CLIENTS else edge
        yield replace(each, edge=edge)


def _server(edge: Edge) -> object:
    return edge.destination, edge.protocol, edge.ports


def is_public_client(connection: Connection) -> bool:
    return connection.edge.source.kind is Kind.ADDRESS and any(map(domains.is_public, connection.addresses))


def timestamp_text(seconds: float) -> str:
    """Return a time since 1970 like "2024-05-01T11:07:09Z"."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _mixed_units_text(seconds: float) -> str:
    """Like "2d3h" or "45s"."""
    minutes, rest = divmod(round(seconds), 60)
    amounts = zip((minutes // 1440, minutes // 60 % 24, minutes % 60, rest), "dhms", strict=True)
    return "".join(f"{amount}{unit}" for amount, unit in amounts if amount) or "0s"


def coverage(recording: Recording) -> Iterator[str]:
    """Yield the time that was watched, and all that is known to be missing."""
    yield (
        f"watched project {recording.project} for {_mixed_units_text(recording.watched_s)}, from "
        f"{timestamp_text(recording.began)} to {timestamp_text(recording.ended)}: "
        f"{counted(sum(each.count for each in recording.connections), 'connection')}"
    )
    if recording.lost_s:
        yield f"missed: {_mixed_units_text(recording.lost_s)} without the store or the server"
    for host, seconds in sorted(recording.silent_s.items()):
        span = f"at least {_mixed_units_text(seconds)}" if seconds >= 1 else "a time"
        yield f"missed: host {host} did not report for {span}"
    yield from (
        f"not recorded: {what}: {count}"
        for what, count in sorted(recording.missed.items())
        if not what.startswith(UNSEEN)
    )

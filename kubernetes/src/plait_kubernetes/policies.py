"""NetworkPolicies as security groups and address groups. Pure.

    a policy              an isolated group of the pods that it selects; its `policyTypes` deny by default
    the peers of a rule   an address group, because a port can be in only a few security groups
    a named port          ingress: a group for each number among the selected pods; egress: an address group
                          for each number among the peers
    a node                one more group, which admits the node to its own pods
    an ipBlock            its prefixes, and the addresses in the pods' network of the nodes that it covers

Plait's "one group that denies is enough, and any rule allows" is exactly the meaning of NetworkPolicies.
Source: kubernetes.io/docs/concepts/services-networking/network-policies.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import collapse_addresses, ip_address, ip_network
from typing import Any, NamedTuple

import msgspec

from plait.model.checks import MAX_TITLE, Invalid
from plait.model.security.policy import Direction, Protocol
from plait_kubernetes import names
from plait_kubernetes.objects import (
    Cluster,
    ContainerPort,
    IpBlock,
    NetworkPolicy,
    Peer,
    Pod,
    PolicyPort,
    PolicyRule,
    Ref,
    Refusal,
)

GROUP_LABEL = "plait/group"
"""In the `matchLabels` of a `namespaceSelector`, it selects the members of a security group of Plait."""
MAX_GROUPS = 10
"""The groups of a pod's policies; the last has all further ones. The rest of a port's 16 are for others."""
_EVERYWHERE = (Peer(ip_block=IpBlock("0.0.0.0/0")), Peer(ip_block=IpBlock("::/0")))


class Member(NamedTuple):
    """A pod with a port (its id). `node_addresses`: the source addresses of its kubelet's probes."""

    pod: Pod
    port: str
    addresses: tuple[str, ...]
    node_addresses: tuple[str, ...] = ()


class RuleSpec(NamedTuple):
    """A rule that allows. It names its peer's address group or security group."""

    name: str
    direction: Direction
    protocol: Protocol = Protocol.ANY
    ports: tuple[int, int] | None = None
    address_group: str | None = None
    remote_group: str | None = None
    cidr: str | None = None


@dataclass(frozen=True)
class GroupSpec:
    """A security group, identified by its content. `name` is a wish, and `sources` are for Events."""

    title: str
    denied: frozenset[Direction]
    rules: frozenset[RuleSpec]
    name: str = field(default="", compare=False)
    sources: tuple[Ref, ...] = field(default=(), compare=False)


@dataclass
class Policies:
    """`groups`: by the id of each member's port; None if the port is to be closed. `addresses`: by name."""

    groups: dict[str, tuple[GroupSpec, ...] | None] = field(default_factory=dict)
    addresses: dict[str, frozenset[str]] = field(default_factory=dict)
    refusals: list[Refusal] = field(default_factory=list)


def compile_policies(
    cluster: Cluster, members: Iterable[Member], known_groups: Collection[str], nodes: Mapping[str, str] = {}
) -> Policies:
    """Return the groups of the members. `known_groups`: the names of those that `GROUP_LABEL` may select.

    `nodes`: by the addresses of nodes, those from which they reach pods.
    """
    return _Compiler(cluster, members, known_groups, nodes).run()


class _Alike(NamedTuple):
    """The members of one namespace that no policy can tell apart, such as the pods of a Deployment."""

    labels: dict[str, str]
    named_ports: frozenset[ContainerPort]
    members: list[Member]


class _Compiler:
    def __init__(
        self,
        cluster: Cluster,
        members: Iterable[Member],
        known_groups: Collection[str],
        nodes: Mapping[str, str],
    ) -> None:
        self._nodes = {ip_address(own): as_prefix(inside) for own, inside in nodes.items()}
        # A namespace must not pose as a security group.
        self._labels = {
            each.metadata.name: {
                key: value for key, value in each.metadata.labels.items() if key != GROUP_LABEL
            }
            for each in cluster.namespaces
        }
        self._known_groups = known_groups
        self._policies = defaultdict[str, list[NetworkPolicy]](list)
        for policy in sorted(cluster.networkpolicies, key=lambda each: each.metadata.name):
            self._policies[policy.metadata.namespace].append(policy)
        self._pods = defaultdict[str, dict[object, _Alike]](dict)
        for member in members:
            own, ports = member.pod.metadata, frozenset(member.pod.named_ports())
            key = frozenset(own.labels.items()), ports
            self._pods[own.namespace].setdefault(key, _Alike(own.labels, ports, [])).members.append(member)
        self._groups: dict[object, GroupSpec] = {}
        self._result = Policies()

    def run(self) -> Policies:
        for namespace, pods in self._pods.items():
            for alike in pods.values():
                groups = self._groups_of(alike, self._policies[namespace])
                is_isolated = any(Direction.INGRESS in each.denied for each in groups or ())
                for member in alike.members:
                    of_node = (self._of_node(member),) if is_isolated else ()
                    self._result.groups[member.port] = None if groups is None else (*groups, *of_node)
        return self._result

    def _groups_of(self, alike: _Alike, policies: Sequence[NetworkPolicy]) -> tuple[GroupSpec, ...] | None:
        groups = []
        for policy in (each for each in policies if each.spec.pod_selector.matches(alike.labels)):
            try:
                groups.append(self._of_policy(policy, alike.named_ports))
            except Invalid as error:
                self._result.refusals.append(Refusal(policy.ref, f"its pods are closed, because {error}"))
                return None
        if len(groups) > MAX_GROUPS:
            groups[MAX_GROUPS - 1 :] = [_merged(groups[MAX_GROUPS - 1 :])]
        return tuple(groups)

    def _of_node(self, member: Member) -> GroupSpec:
        node = member.pod.spec.node_name
        key = node, member.node_addresses
        if key not in self._groups:
            rules = frozenset(
                RuleSpec(f"own-node-{number}", Direction.INGRESS, cidr=as_prefix(address))
                for number, address in enumerate(member.node_addresses, 1)
            )
            self._groups[key] = GroupSpec(f"Node {node}"[:MAX_TITLE], frozenset(), rules, names.of_node(node))
        return self._groups[key]

    def _of_policy(self, policy: NetworkPolicy, own_ports: frozenset[ContainerPort]) -> GroupSpec:
        """Raises Invalid."""
        key = policy.ref, own_ports
        if key not in self._groups:
            denied = frozenset(Direction(each.lower()) for each in policy.spec.policy_types)
            written = {Direction.INGRESS: policy.spec.ingress, Direction.EGRESS: policy.spec.egress}
            rules = frozenset(
                each
                for direction in denied
                for number, rule in enumerate(written[direction], 1)
                for each in _numbered(
                    self._rules(policy, rule, direction, own_ports), f"{direction}-{number}"
                )
            )
            title = str(policy.ref)[:MAX_TITLE]
            self._groups[key] = GroupSpec(
                title, denied, rules, names.of_policy(policy.metadata), (policy.ref,)
            )
        return self._groups[key]

    def _rules(
        self,
        policy: NetworkPolicy,
        rule: PolicyRule,
        direction: Direction,
        own_ports: frozenset[ContainerPort],
    ) -> Iterator[RuleSpec]:
        home, peers = policy.metadata.namespace, rule.sources or rule.to
        if not rule.ports:
            yield from self._from_peers(policy, peers, RuleSpec("", direction))
        for port in rule.ports:
            traffic = RuleSpec("", direction, Protocol(port.protocol.lower()))
            if not isinstance(port.port, str):
                numbers = None if port.port is None else (port.port, port.end_port or port.port)
                yield from self._from_peers(policy, peers, traffic._replace(ports=numbers))
            elif direction is Direction.INGRESS:
                for number in _numbers(port, own_ports):
                    yield from self._from_peers(policy, peers, traffic._replace(ports=(number, number)))
            else:
                for number, members in sorted(self._listening(home, peers or _EVERYWHERE, port).items()):
                    name = _set_name(home, peers, port.port, port.protocol, number)
                    self._result.addresses[name] = _prefixes(members)
                    yield traffic._replace(ports=(number, number), address_group=name)

    def _from_peers(
        self, policy: NetworkPolicy, peers: Sequence[Peer], traffic: RuleSpec
    ) -> Iterator[RuleSpec]:
        """Yield the rules that allow some traffic with these peers."""
        if not peers:
            yield traffic
            return
        groups = [_group_of(each) for each in peers]
        for group in filter(None, groups):
            if group in self._known_groups:
                yield traffic._replace(remote_group=group)
            else:
                text = (
                    f"there is no security group {group!r}: run 'plait group create {group} --ingress allow'"
                )
                self._result.refusals.append(Refusal(policy.ref, text, is_warning=True))
        if all(groups):
            return
        home = policy.metadata.namespace
        name = _set_name(home, peers)
        if name not in self._result.addresses:
            blocks = [prefix for each in peers if each.ip_block for prefix in _without(each.ip_block)]
            nodes = (inside for own, inside in self._nodes.items() if any(own in each for each in blocks))
            pods = (member for alike in self._selected(home, peers) for member in alike.members)
            self._result.addresses[name] = _prefixes(pods).union(map(str, blocks), nodes)
        yield traffic._replace(address_group=name)

    def _selected(self, home: str, peers: Sequence[Peer]) -> Iterator[_Alike]:
        """Yield the pods that the peers' selectors match."""
        for peer in peers:
            pods, places = peer.pod_selector, peer.namespace_selector
            if places is not None:
                namespaces = [name for name, labels in self._labels.items() if places.matches(labels)]
            else:
                namespaces = [] if pods is None else [home]
            for namespace in namespaces:
                found = self._pods.get(namespace, {}).values()
                yield from (each for each in found if pods is None or pods.matches(each.labels))

    def _listening(self, home: str, peers: Sequence[Peer], port: PolicyPort) -> dict[int, list[Member]]:
        """Return the peers that have a named port, by its number."""
        found = defaultdict[int, list[Member]](list)
        for alike in self._selected(home, peers):
            for number in _numbers(port, alike.named_ports):
                found[number] += alike.members
        blocks = [prefix for each in peers if each.ip_block for prefix in _without(each.ip_block)]
        for alike in (each for pods in self._pods.values() for each in pods.values()) if blocks else ():
            for number in _numbers(port, alike.named_ports):
                found[number] += (_within(blocks, member) for member in alike.members)
        return found


def _merged(groups: Sequence[GroupSpec]) -> GroupSpec:
    """Return one group with the effect of several. Its rules are named after their policies."""
    sources = tuple(each.sources[0] for each in groups)
    title = f"NetworkPolicies {', '.join(each.name for each in sources)} of {sources[0].namespace}"
    rules = frozenset(
        rule._replace(name=f"{source.name[:40]}_{number}.{rule.name}")
        for number, (source, group) in enumerate(zip(sources, groups, strict=True), 1)
        for rule in group.rules
    )
    denied = frozenset(direction for each in groups for direction in each.denied)
    return GroupSpec(title[:MAX_TITLE], denied, rules, groups[0].name, sources)


def _numbered(rules: Iterable[RuleSpec], name: str) -> Iterator[RuleSpec]:
    for number, rule in enumerate(dict.fromkeys(rules), 1):
        yield rule._replace(name=name if number == 1 else f"{name}.{number}")


def _numbers(port: PolicyPort, declared: Iterable[ContainerPort]) -> list[int]:
    wanted = port.port, port.protocol
    return sorted({each.container_port for each in declared if (each.name, each.protocol) == wanted})


def _group_of(peer: Peer) -> str | None:
    """Return the security group that a peer selects. Its members have no other labels."""
    places, pods = peer.namespace_selector, peer.pod_selector
    if places is None or (group := places.match_labels.get(GROUP_LABEL)) is None:
        return None
    return group if places.matches({GROUP_LABEL: group}) and (pods is None or pods.matches({})) else None


def _set_name(home: str, peers: Sequence[Peer], *port: object) -> str:
    """Return the name of an address group, which exactly the rules with the same peers share."""
    is_at_home = any(each.namespace_selector is None for each in peers)
    selectors = (selector for each in peers for selector in (each.namespace_selector, each.pod_selector))
    values = [value for each in selectors if each for _, value in sorted(each.match_labels.items()) if value]
    hint = ".".join([home] * is_at_home + values[:2]) or "peers"
    identity = msgspec.json.encode([home if is_at_home else "", peers, port], order="deterministic")
    return names.digested(names.OWN + hint, identity)


def _without(block: IpBlock) -> list[Any]:
    """Return the prefixes of a block without its exceptions, because a deny rule would overrule others.

    Raises Invalid.
    """
    try:
        whole, *holes = (ip_network(each, strict=False) for each in (block.cidr, *block.holes))
    except ValueError as error:
        raise Invalid(f"{error}: write its ipBlock like 192.0.2.0/24, without leading zeros") from None
    if any(each.version != whole.version for each in holes):
        raise Invalid(f"ipBlock {block.cidr} has both IP versions: write IPv4 without '::ffff:'")
    parts: list[Any] = [whole]
    for hole in holes:
        parts = [rest for part in parts for rest in ([part] if not part.overlaps(hole) else _cut(part, hole))]
    return list(collapse_addresses(parts))


def _cut(part: Any, hole: Any) -> Iterable[Any]:
    return () if part.subnet_of(hole) else part.address_exclude(hole)


def _within(blocks: Sequence[Any], member: Member) -> Member:
    """Return a member with only those of its addresses that are in the blocks."""
    inside = (each for each in member.addresses if any(block.overlaps(ip_network(each)) for block in blocks))
    return member._replace(addresses=tuple(inside))


def _prefixes(members: Iterable[Member]) -> frozenset[str]:
    return frozenset(as_prefix(address) for each in members for address in each.addresses)


def as_prefix(address: str) -> str:
    return f"{address}/{128 if ':' in address else 32}"

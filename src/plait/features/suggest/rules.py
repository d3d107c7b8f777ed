"""A recording as a manifest with the least rules, each with a comment on its connections. Pure."""

import textwrap
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from ipaddress import IPv4Network
from typing import Any

from msgspec.structs import replace

from plait.features.devices.model import DEFAULT_GROUP
from plait.features.suggest.edges import INTERNET, PRIVATE, Edge, Kind, Node, allowing, nodes_of
from plait.features.suggest.recording import (
    UNSEEN,
    Connection,
    Recording,
    coverage,
    is_public_client,
    timestamp_text,
    with_drops,
    without_drops,
)
from plait.intent.errors import counted, some
from plait.manifest.text.reading import ADDITIVE
from plait.manifest.text.yaml_text import to_yaml
from plait.model.checks import Invalid
from plait.model.security import domains

_OF_PLAIT = "plait-"
_MANY_SIBLINGS = 5


class Suggestion:
    """`document`: the manifest. `lines`: the same with comments. Raises Invalid.

    `compose`: only these Compose projects are closed. Their peers get open groups, by which rules name them.
    `drops`: the hosts' recent drops. With them, the recording's own drops get rules, too, and the
    file only adds rules, because the next one will lack these.
    """

    def __init__(
        self, recording: Recording, compose: Collection[str] = (), *, drops: Recording | None = None
    ) -> None:
        self._is_watched = bool(recording.watched_s or recording.endpoints) or drops is None
        self._observed = {endpoint.member.node for endpoint in recording.endpoints}
        recording = without_drops(recording) if drops is None else with_drops(recording, drops)
        edges = (connection.edge for connection in recording.connections)
        concerned = self._observed.union(*((edge.source, edge.destination) for edge in edges))
        self._chosen = _chosen(recording, compose) & concerned
        self._recording = _around(recording, self._chosen)
        self._nodes = nodes_of([each.member for each in recording.endpoints], recording.groups)
        self._comments: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
        self._notes = list(_unseen(recording, compose))
        self.document: dict[str, Any] = {"groups": {}} if drops is None else {ADDITIVE: True, "groups": {}}
        self._add_groups()
        self._add_rules()
        self._add_lookups()

    def _add_groups(self) -> None:
        recording = self._recording
        open_groups = {
            self._nodes[each.member.node].group
            for each in recording.endpoints
            if not each.can_close or each.member.node not in self._chosen
        }
        for each in sorted(recording.endpoints, key=lambda each: self._nodes[each.member.node].group):
            own, node = each.member.node, self._nodes[each.member.node]
            group = self.document["groups"].setdefault(node.group, {})
            if others := [name for name in each.member.groups if name != node.group]:
                self._comments[node.group, ""].append(f"{own.name} also has the rules of {', '.join(others)}")
            if node.kind is Kind.GROUP:
                group |= {"containers": list(named)} if (named := recording.groups.get(node.group)) else {}
            elif own.kind is Kind.CONTAINER:
                group.setdefault("containers", []).append(own.name)
            elif each.is_gone:
                self._notes.append(f"port {own.name} was deleted: put its successor into group {node.group}")
            elif each.can_close:
                # A device stays closed, because its new group may admit everything.
                kept = [name for name in others if name == DEFAULT_GROUP]
                self.document["groups"] |= {name: {"isolated": True} for name in kept}
                port = {"network": each.network, "groups": [node.group, *kept]}
                self.document.setdefault("ports", {})[own.name] = port
            if node.group not in open_groups and not node.group.startswith(_OF_PLAIT):
                group |= {"isolated": True, "ingress": "deny", "egress": "deny", "rules": []}
            elif node.kind is not Kind.GROUP:
                group |= {"isolated": True, "ingress": "allow"}
            is_unchanged = node.kind is Kind.GROUP and own not in self._observed
            if not each.can_close and own in self._chosen and not is_unchanged:
                self._notes.append(
                    f"not closed: group {node.group}, because {own.name} was not observed, or can't have "
                    "stateful rules"
                )

    def _add_rules(self) -> None:
        edges: defaultdict[Edge, list[Connection]] = defaultdict(list)
        for each in self._recording.connections:
            source = INTERNET if is_public_client(each) else self._folded(each.edge.source)
            edges[replace(each.edge, source=source, destination=self._folded(each.edge.destination))].append(
                each
            )
        for edge, connections in sorted(edges.items(), key=lambda each: each[0]):
            if not (rules := list(allowing(edge))):
                self._notes.append(f"no rule can name {_seen(edge, connections)}")
            for name, _, fields in rules:
                if not name.startswith(_OF_PLAIT) and _is_dropped(connections):
                    self.document["groups"][name].setdefault("rules", [])
                if (listed := self.document["groups"][name].get("rules")) is None:
                    continue
                if self._comments.get((name, fields["name"])):
                    fields["name"] += f"-{len(listed)}"
                listed.append({field: str(value) for field, value in fields.items()})
                self._comments[name, fields["name"]].append(_seen(edge, connections))
                if "addresses" in fields:
                    self.document.setdefault("addresses", {INTERNET.name: _public_prefixes()})

    def _add_lookups(self) -> None:
        """A group that denies egress or has a domain restricts DNS, so it lists its members' other names."""
        resolved = defaultdict[str, set[str]](set)
        for node, name in self._recording.lookups:
            resolved[self._folded(node).group].add(name)
        for group, fields in self.document["groups"].items():
            ruled = {rule["domain"] for rule in fields.get("rules", ()) if "domain" in rule}
            if not ruled and fields.get("egress") != "deny":
                continue
            allowed = self._recording.allowed_lookups.get(group, ())
            missing = sorted(
                name for name in resolved[group] - ruled if set(allowed).isdisjoint(domains.covering(name))
            )
            if lookups := [*allowed, *filter(domains.is_host_name, missing)][: domains.MAX_LOOKUPS]:
                fields["lookups"] = lookups
            if refused := [name for name in missing if name not in lookups]:
                self._notes.append(f"group {group} can't list {some('lookup', refused)}: add a wildcard")
            for parent, count in sorted(
                Counter(name.partition(".")[2] for name in (*ruled, *missing)).items()
            ):
                if count >= _MANY_SIBLINGS and "." in parent:
                    self._notes.append(
                        f"group {group} has {count} names below {parent}: if they change, write '*.{parent}'"
                    )

    def _folded(self, node: Node) -> Node:
        return self._nodes.get(node) or Node(node.kind, node.name)

    def notes(self) -> list[str]:
        """Return the time that was watched, and all that is missing from the rules."""
        if not self._is_watched:
            drops = counted(len(self._recording.connections), "connection")
            return [f"dropped within applications in the last day: {drops}", *self._notes]
        return [*coverage(self._recording), *self._notes]

    def lines(self) -> Iterator[str]:
        yield from map(_comment, self.notes())
        yield from [f"{ADDITIVE}: true"] if ADDITIVE in self.document else ()
        yield "groups:" if self.document["groups"] else "groups: {}"
        for name, group in self.document["groups"].items():
            yield from (f"  {_comment(each)}" for each in self._comments[name, ""])
            settings = {field: value for field, value in group.items() if field != "rules" or not value}
            yield from textwrap.indent(to_yaml({name: settings}), "  ").split("\n")
            yield from ["    rules:"] if group.get("rules") else ()
            for rule in group.get("rules", ()):
                yield from (f"    {_comment(each)}" for each in self._comments[name, rule["name"]])
                port = {"port": int(rule["port"])} if rule.get("port", "").isdigit() else {}
                yield f"    - {to_yaml(rule | port, flow_style=True)}"
        if "ports" in self.document:
            yield from to_yaml({"ports": self.document["ports"]}).split("\n")
        if "addresses" in self.document:
            yield from ("addresses:", "  # All addresses but private ones, which containers have.")
            yield from textwrap.wrap(
                f"{INTERNET.name}: {to_yaml(_public_prefixes(), flow_style=True)}",
                110,
                initial_indent="  ",
                subsequent_indent="    ",
            )


def _chosen(recording: Recording, compose: Collection[str]) -> set[Node]:
    """Return the members of these Compose projects; all members if none is named."""
    members = [each.member for each in recording.endpoints]
    projects = {each.node: each.node.name.partition("/")[0] for each in members if each.is_of_compose}
    for name in set(compose) - set(projects.values()):
        known = ", ".join(sorted(set(projects.values()))) or "none"
        raise Invalid(f"the recording has no Compose project {name!r}", f"it has {known}")
    return {each.node for each in members if not compose or projects.get(each.node) in compose}


def _unseen(recording: Recording, compose: Collection[str]) -> Iterator[str]:
    for workload in sorted(what.removeprefix(UNSEEN) for what in recording.missed if what.startswith(UNSEEN)):
        if not compose or workload.partition("/")[0] in compose:
            yield (
                f"not seen: {workload} did not run in Plait's networks: if it uses them, run it while you "
                "record, or these rules may block it"
            )


def _around(recording: Recording, chosen: set[Node]) -> Recording:
    """Return a recording with only these members, their connections and their peers."""
    connections = [
        each for each in recording.connections if chosen & {each.edge.source, each.edge.destination}
    ]
    ends = chosen.union(*((each.edge.source, each.edge.destination) for each in connections))
    members = [endpoint.member for endpoint in recording.endpoints if endpoint.member.device]
    devices = {member.device for member in members if member.node in ends}
    ends.update(member.node for member in members if member.device in devices)
    return replace(
        recording,
        connections=connections,
        endpoints=[each for each in recording.endpoints if each.member.node in ends],
    )


def _is_dropped(connections: Sequence[Connection]) -> bool:
    return all(connection.is_dropped for connection in connections)


def _seen(edge: Edge, connections: Sequence[Connection]) -> str:
    if not any(each.count for each in connections):
        return f"{edge.source.name} -> {edge.destination.name} tcp {edge.ports_text}: a site without visitors"
    count = counted(sum(connection.count for connection in connections), "connection")
    text = (
        f"{edge.source.name} -> {edge.destination.name} {f'{edge.protocol} {edge.ports_text}'.strip()}: "
        f"{'DROPPED' if _is_dropped(connections) else count}, "
        f"last at {timestamp_text(max(each.last for each in connections))}"
    )
    if edge.source == INTERNET:
        text += f", from {some('address', list({one for each in connections for one in each.addresses}))}"
    return text + (
        "; open already, so the direction is a guess" if all(c.guessed_from for c in connections) else ""
    )


def _comment(text: str) -> str:
    """Return one line of printable ASCII, so that no name can end the comment."""
    return "# " + "".join(each if " " <= each <= "~" else ascii(each)[1:-1] for each in text)


def _public_prefixes() -> list[str]:
    found = [IPv4Network("0.0.0.0/0")]
    for private in (each for each in PRIVATE if isinstance(each, IPv4Network)):
        around = next(each for each in found if private.subnet_of(each))
        found = [*(each for each in found if each != around), *around.address_exclude(private)]
    return [*map(str, sorted(found)), "64:ff9b::/96", "2000::/3"]

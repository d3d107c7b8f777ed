"""The change that would allow a dropped flow, as commands and as a part of a manifest. Pure.

Rule 1: the commands work as they are, so they create a security group for a node that has none of its own.
Rule 2: a remedy allows one edge and no more; its note names all that it opens beyond the flow's two ends.
"""

import shlex
from collections.abc import Iterator
from typing import Any, TypedDict

from msgspec.structs import replace

from plait.diagnose.remedy import by_network_policy
from plait.features.observe.rows import FlowRow
from plait.features.suggest.edges import INTERNET, Edge, Kind, SuggestedRule, allowing
from plait.features.traffic.directory import Directory
from plait.model.checks import Invalid
from plait.model.entities import Port
from plait.model.health.observation import Reason
from plait.model.security.policy import CLOSED, KUBERNETES, MAX_PRIORITY, Direction, Protocol, Rule
from plait.model.security.verdict import ECHO_REQUEST, Attempt, RemoteSets, judge

_HTTPS = 443
_BY_POLICY = (Reason.RULE, Reason.DEFAULT, Reason.NAME_REFUSED)


class RemedyRow(TypedDict):
    """`commands` and `yaml` make the same change. Both are empty if no rule helps; `note` then says why."""

    commands: list[str]
    yaml: str
    note: str


def remedy_of(flow: FlowRow, edge: Edge, directory: Directory, project: str) -> RemedyRow:
    """Return the remedy for a dropped flow. `directory` has the rules of both its ports."""
    if flow["reason"] not in _BY_POLICY:
        return _only("No rule of this project dropped it, so no rule here can allow it.")
    end = flow["source" if flow["direction"] == Direction.EGRESS else "destination"]
    port = directory.ports.get(end["name"] or "")
    if flow["group"] == CLOSED:
        return _only(f"The port is closed, because {port.why_closed}." if port else "The port was closed.")
    if port is not None and port.pod is not None and (flow["group"] or "").startswith(KUBERNETES):
        return _only(
            f"Only {by_network_policy(port.pod, Direction(flow['direction'] or Direction.INGRESS))}."
        )
    notes = []
    if flow["reason"] == Reason.NAME_REFUSED:
        edge = replace(edge, protocol=Protocol.TCP.value, ports=(_HTTPS, _HTTPS))
        notes.append(f"A DNS query names no port: change {_HTTPS} if the client needs another.")
    denials = dict(_denials(flow, directory))
    rules = [each for each in allowing(edge) if each.direction in denials]
    if not rules or flow["icmp_type"] not in (None, *ECHO_REQUEST.values()):
        return _only("No narrow rule can name this traffic: 'plait rule add --help' lists wider ones.")
    for rule in rules:
        if (denial := denials[rule.direction]) is None:
            continue
        if denial.priority == MAX_PRIORITY:
            return _only(
                f"No rule outranks rule {denial.name!r}: remove it, or run 'plait connect' if "
                "'plait disconnect' added it."
            )
        rule.fields["priority"] = str(denial.priority + 1)
        notes.append(f"This overrides rule {denial.name!r}, which denies it on purpose.")
    if edge.source == INTERNET:
        del rules[0].fields["addresses"]
        notes.append(
            f"This admits every client; --cidr {flow['source']['address']} admits only the last one."
        )
    return _change(rules, edge, directory, project, notes)


def _only(note: str) -> RemedyRow:
    return {"commands": [], "yaml": "", "note": note}


def _denials(flow: FlowRow, directory: Directory) -> Iterator[tuple[Direction, Rule | None]]:
    """Yield each direction that denies the flow, with its rule; None stands for a default."""
    sender, receiver = (
        directory.ports.get(end["name"] or "") for end in (flow["source"], flow["destination"])
    )
    direction = Direction(flow["direction"] or Direction.EGRESS)
    filtered = sender if direction is Direction.EGRESS else receiver
    rules = [] if filtered is None else directory.rules_of(filtered)
    named = (each for each in rules if each.name == flow["rule"] and each.direction is direction)
    yield direction, max(named, key=lambda each: each.rank, default=None)
    if direction is Direction.EGRESS and sender is not None and receiver is not None:
        yield from _at_receiver(flow, sender, receiver, directory)


def _at_receiver(
    flow: FlowRow, sender: Port, receiver: Port, directory: Directory
) -> Iterator[tuple[Direction, Rule | None]]:
    """The receiver has not seen a packet that the sender's rules dropped, so its verdict is computed."""
    source, destination = flow["source"], flow["destination"]
    try:
        attempt = Attempt(
            source=source["address"],
            target=destination["address"],
            protocol=Protocol(flow["protocol"].replace("icmpv6", "icmp")),
            number=destination["port"] or 0,
            icmp_type=flow["icmp_type"] or 0,
        )
    except (Invalid, ValueError):
        return
    judgement = judge(
        receiver,
        Direction.INGRESS,
        attempt,
        groups=directory.groups.values(),
        rules=directory.rules_of(receiver),
        sets=RemoteSets({attempt.source: frozenset(sender.groups)}, {}),
    )
    if not judgement.is_allowed:
        yield Direction.INGRESS, judgement.rule


def _change(
    rules: list[SuggestedRule], edge: Edge, directory: Directory, project: str, notes: list[str]
) -> RemedyRow:
    commands: list[str] = []
    groups: dict[str, dict[str, Any]] = {}
    existing = {group.name for group in directory.groups.values()}
    for node in dict.fromkeys((edge.source, edge.destination)):
        if node.group and node.group not in existing:
            # Such a group only names its members, and filters nothing.
            groups[node.group] = {"isolated": True, "ingress": "allow"}
            create = "plait", "group", "create", node.group, "--isolated", "--ingress=allow"
            if node.kind is Kind.CONTAINER:  # Its ports end with each restart.
                groups[node.group]["containers"] = [node.name]
                commands.append(shlex.join((*create, f"--container={node.name}")))
                continue
            members = directory.members.get(node, [node.name])
            commands += map(shlex.join, (create, ("plait", "group", "member", "add", node.group, *members)))
            notes.append(
                f"{node.name} has no security group of its own: add {node.group} to the groups of its ports "
                "in the manifest, or to the label plait.groups of its containers."
            )
    for rule in rules:
        commands.append(rule.command)
        fields = {
            name: int(each) if name in ("port", "priority") else each for name, each in rule.fields.items()
        }
        groups.setdefault(rule.group, {}).setdefault("rules", []).append(fields)
    from plait.manifest.text.yaml_text import to_yaml  # Most importers of this module print no YAML.

    in_project = [each.replace("plait", f"plait -p {shlex.quote(project)}", 1) for each in commands]
    return {"commands": in_project, "yaml": to_yaml({"groups": groups}), "note": " ".join(notes)}

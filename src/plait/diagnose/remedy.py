"""Remedies: the command that lets a refused packet pass, and the faults that agents report. Pure."""

import re
from collections.abc import Iterable, Mapping
from itertools import chain

from plait.diagnose.connection import ConnectionCheck
from plait.diagnose.hooks import FEATURE_DIAGNOSIS
from plait.intent.lookup.stored_view import Stored
from plait.intent.policy.connections import pair_policy
from plait.model.compose.applications import project_option
from plait.model.engines.docker import free_group_name
from plait.model.entities import Health, Port
from plait.model.health.fault_kinds import (
    FIREWALL_DROPS_EGRESS,
    FIREWALL_DROPS_PORT,
    GATEWAY_SILENT,
    TAP_MAC,
    TAP_OFFLOADS,
)
from plait.model.health.faults import FaultKind
from plait.model.routing.host_uplink import EVERY_ADDRESS, Listener, version_of
from plait.model.routing.topology import span
from plait.model.security.openings import opening
from plait.model.security.policy import CLOSED, KUBERNETES, MAX_PRIORITY, Direction, Group
from plait.model.security.verdict import Attempt, Judgement
from plait.model.view.packet_path import PacketPath, no_router_on
from plait.store import keys

_FIX_ADDRESS = (
    ". A rule can't name a security group of another project, so first give that container a fixed address "
    "(--ip, or ipv4_address in Compose), which no later container gets"
)
_CLOSED_PORTS = re.compile(r"published port ([0-9]{1,5})(?:-([0-9]{1,5}))?/(\w+)")
"""The subject of `FIREWALL_DROPS_PORT`."""


def allow_first(stored: Stored, judgements: Iterable[Judgement], attempt: Attempt) -> str:
    """Return the command for the first end that denies an attempt; "" if none does."""
    return next(
        (allow(stored, judgement, attempt) for judgement in judgements if not judgement.is_allowed), ""
    )


def allow(stored: Stored, denial: Judgement, attempt: Attempt) -> str:
    """Return the command that allows an attempt from or to this peer alone.

    A container's address passes to a later container, so its rules name a security group.
    """
    if other_remedy := _instead_of_rule(stored, denial):
        return other_remedy
    check, port = ConnectionCheck(stored, {}), denial.port
    holders = check.holders(
        (id, attempt.other(denial.direction)) for id in sorted(check.joined(port.network))
    )
    peer = next((holder for holder in holders if holder.workload and holder.project == port.project), None)
    if peer is None or attempt.domain:
        option = _peer_option(stored, attempt, denial.direction)
        is_dynamic = not peer and option.startswith("--cidr") and any(each.workload for each in holders)
        return f"'{_add_rule(stored, denial, attempt, option)}' allows it{_FIX_ADDRESS if is_dynamic else ''}"
    denials, notes = [(denial, peer)], []
    if denial.direction is Direction.EGRESS and not (inward := check.ingress(port, peer, attempt)).is_allowed:
        if other_remedy := _instead_of_rule(stored, inward):
            notes.append(f" at the sender; at the receiver, {other_remedy}")
        else:
            denials.append((inward, port))
    commands = []
    for judgement, named in denials:
        if not named.workload:
            option = _peer_option(stored, attempt, judgement.direction)
        elif group := _group_of_service(stored, named, judgement.port):
            option = f"--group {group.name}"
            notes += [] if group.containers == (named.workload,) else [f", for all members of {group.name}"]
        else:
            # An existing group of the workload's name may close it.
            taken = stored.below(keys.name.prefix(Group.kind, named.project))
            name = free_group_name(named.workload, taken)
            member = f"--container {named.workload}{project_option(named.project)}"
            commands.append(f"plait group create {name} --isolated --ingress allow {member}")
            option = f"--group {name}"
        commands.append(_add_rule(stored, judgement, attempt, option))
    return f"'{' && '.join(dict.fromkeys(commands))}' allows it{''.join(notes)}"


def allow_everybody(stored: Stored, denial: Judgement, attempt: Attempt) -> str:
    """Return the command that admits an attempt from every address of its IP version."""
    command = _add_rule(stored, denial, attempt, f"--cidr {EVERY_ADDRESS[attempt.family]}/0")
    return _instead_of_rule(stored, denial) or f"'{command}' allows it for every client, also those inside"


def _group_of_service(stored: Stored, port: Port, other: Port) -> Group | None:
    """Return a group that names only the workload of a port, or else one that sets it apart from `other`."""
    groups = [stored.groups[id] for id in port.groups if id in stored.groups]
    own = (group for group in groups if group.containers == (port.workload,))
    apart = (
        group
        for group in groups
        if not (group.is_implicit or group.name.startswith("plait-"))
        and (group.id not in other.groups or port.workload == other.workload)
    )
    return next(chain(own, apart), None)


def _deciding_group(stored: Stored, denial: Judgement) -> str:
    default = denial.port.groups[0] if denial.group is None else denial.group.id
    return stored.name_of("group", default if denial.rule is None else denial.rule.group)


def _instead_of_rule(stored: Stored, denial: Judgement) -> str:
    """Return the remedy for a denial that no new rule overrides; "" if one does."""
    rule, name = denial.rule, _deciding_group(stored, denial)
    project = project_option(denial.port.project)
    if name == CLOSED:
        return f"no rule opens the port while {denial.port.why_closed}"
    if rule is None and denial.port.pod is not None and name.startswith(KUBERNETES):
        return by_network_policy(denial.port.pod, denial.direction)
    if rule is not None and rule.remote_group is not None and pair_policy(rule) is not None:
        other = stored.name_of("group", rule.remote_group)
        return f"'plait connect {name} {other}{project}' lets them reach each other"
    if rule is not None and rule.priority == MAX_PRIORITY:
        return f"'plait rule remove {name} {rule.name}{project}' removes that rule"
    return ""


def _add_rule(stored: Stored, denial: Judgement, attempt: Attempt, peer_option: str) -> str:
    rule = denial.rule
    options = [
        *(["--egress"] if denial.direction is Direction.EGRESS else []),
        *([] if rule is None else [f"--priority {rule.priority + 1}"]),
        f"--protocol {attempt.protocol}",
        *([f"--port {attempt.number}"] if attempt.protocol.has_ports else []),
        peer_option + project_option(denial.port.project),
    ]
    return f"plait rule add {_deciding_group(stored, denial)} {' '.join(options)}"


def _peer_option(stored: Stored, attempt: Attempt, direction: Direction) -> str:
    address = attempt.other(direction)
    if attempt.domain and direction is Direction.EGRESS:
        is_opened = opening(address, None, stored.own_addresses()).admits(attempt.tcp_port)
        return f"--domain {attempt.domain}" + ("" if is_opened else f" --cidr {address}")
    holders = (port for port in stored.ports.values() if address in port.ips)
    groups = (feature.group_of(port) for port in holders for feature in FEATURE_DIAGNOSIS)
    return next((f"--group {group}" for group in groups if group), f"--cidr {address}")


def by_network_policy(pod: str, direction: Direction) -> str:
    """Return the remedy for a pod (`Port.pod`), whose controller would remove a rule that Plait was given."""
    return f"an {direction} rule in a NetworkPolicy of pod {pod.rpartition('/')[0]} allows it"


def route(path: PacketPath, target: str) -> str:
    """Return how a router gets a route to `target`, to which `path` found none."""
    assert path.router is not None
    name, project = path.router.name, project_option(path.router.project)
    return path.explanation or (
        f"'plait router route add {name} {target} --next-hop ADDRESS{project}' adds a route, and "
        f"'plait router set-gateway {name} NETWORK{project}' an external gateway"
    )


def share_network(stored: Stored, sender: Port, receiver: Port) -> str:
    """Return how two services of Compose get a common network; "" for other ports."""
    if not (sender.application and receiver.application and sender.project == receiver.project):
        return ""
    network = stored.name_of("network", receiver.network)
    return f"add {network} to 'networks:' of {sender.workload} in its Compose file"


def join(stored: Stored, one: Port, other: Port) -> str:
    """Return how to join the networks of two ports, which no router joins yet."""
    if one.project != other.project:
        return "'plait router peer add' joins routers of two projects, once both ask for it"
    if by_compose := share_network(stored, one, other):
        return by_compose
    ends = [stored.networks[port.network] for port in (one, other) if port.network in stored.networks]
    internal = next((network for network in ends if network.is_internal), None)
    if internal is not None:
        return no_router_on(internal)[1]
    near, far = ([span(subnet.prefix) for subnet in stored.subnets_of(port.network)] for port in (one, other))
    if any(prefix.overlaps(theirs) for prefix in near for theirs in far):
        return "a router joins networks, but these have overlapping subnets: give one of them another subnet"
    names = " ".join(f"--network {network.name}" for network in ends)
    return f"'plait router interface add ROUTER {names}{project_option(one.project)}' joins them"


class Reports:
    """The reports in the health of some hosts. Each method returns one with its remedy, or "".

    They are the faults on a connection's path that no record of intent shows, and that only agents see.
    """

    def __init__(self, healths: Mapping[str, Health]) -> None:
        self._healths = healths

    def of_container(self, port: Port, kind: FaultKind) -> str:
        """The container at a port has this fault. Its name is the port's first alias."""
        return self._find_report(port.host or "", kind, container=(*port.aliases, port.name)[0])

    def of_machine(self, port: Port) -> str:
        """The virtual machine at a port has an interface that loses packets."""
        host = port.host or ""
        return self._find_report(host, TAP_MAC, id=port.id) or self._find_report(
            host, TAP_OFFLOADS, id=port.id
        )

    def of_gateway(self, host: str, network: str, address: str) -> str:
        """The gateway of an external network, by its name, does not answer a host."""
        report = self._find_report(host, GATEWAY_SILENT, gateway=address, network=network)
        return report and f"on host {host!r}, {report}"

    def of_listener(self, host: str, asked: Listener) -> str:
        """A host can't take a published port, for example because one of its programs has it."""
        listeners = asked, asked._replace(address=EVERY_ADDRESS[4])
        beginnings = tuple(f"port {listener} of this host can't be published" for listener in listeners)
        partly = f"port {asked.number}/{asked.protocol} of this host is published only"
        places = asked.place, asked._replace(address=EVERY_ADDRESS[version_of(asked.address)]).place
        states = self._healths[host].components if host in self._healths else ()
        for report in (part for _, state in states for part in state.split("; ")):
            is_left_out = report.startswith(partly) and any(f", and not {at}," in report for at in places)
            # If two published ports have one number, the host refuses one and serves the other.
            if (is_left_out or report.startswith(beginnings)) and "a container uses it" not in report:
                return f"on host {host!r}, {report}"
        return ""

    def of_closed_port(self, host: str, asked: Listener) -> str:
        """A host's firewall closes a published port."""
        for problem in self._healths[host].problems if host in self._healths else ():
            if problem.code == FIREWALL_DROPS_PORT.code and (ports := _CLOSED_PORTS.match(problem.subject)):
                first, last, protocol = ports.groups()
                if protocol == asked.protocol and int(first) <= asked.number <= int(last or first):
                    return problem.text
        return ""

    def of_egress(self, host: str) -> str:
        """A host's firewall blocks egress by the host uplink."""
        return self._find_report(host, FIREWALL_DROPS_EGRESS)

    def _find_report(self, host: str, kind: FaultKind, **subject: str) -> str:
        health = self._healths.get(host)
        if health is None:
            return ""
        for problem in (*health.details, *health.problems):
            if (problem.code, problem.subject) == (kind.code, kind.subject.format(**subject)):
                return problem.text
        return ""

"""The published ports that are older than their host's host uplink, and that its firewall closes. Pure.

DNAT evades the input chains. So `plait host add --replace --docker` would open each port that all hosts
publish. Such a port waits until the input chains admit it, or until it is published again.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from plait.agent.host_uplink.desired import HostPort
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.messages import abridged
from plait.model.routing.host_uplink import version_of
from plait.net.firewall import moves
from plait.net.firewall.listing import Table
from plait.net.firewall.matches import ACCEPT, STRANGER, Condition, Packet
from plait.net.firewall.rules import decisions

_OF_SOME_CLIENTS = re.compile(r"(-[sdi]|ip6? [sd]addr|iif(name)?) (?!!=|127\.|::1\b)|-m set --match-set ")
"""A match for sources, a device, or an address of the host. Rules against forged loopback addresses and
other malformed packets refuse no client."""


def closed_ports(
    ports: Iterable[HostPort], tables: Sequence[Table], devices: Mapping[int, str]
) -> dict[HostPort, Fault]:
    """Return the closed ones of these earlier ports. `devices` lead to the internet, by IP version."""
    closed = {}
    for port in (port for port in ports if not port.listener.address.startswith("127.")):
        (protocol, _, number), version = port.listener, version_of(port.listener.address)
        packet = Packet(
            protocol, number, devices.get(version), STRANGER[version], version, original_port=number
        )
        if rule := next(filter(None, _closing_rules(tables, packet)), None):
            closed[port] = fault_kinds.PORT_KEPT_CLOSED(
                port=f"{number}/{protocol}", version=version, rule=abridged(rule, 300)
            )
    return closed


def _closing_rules(tables: Sequence[Table], stranger: Packet) -> Iterator[str | None]:
    yield from (table.error for table in tables)
    yield moves.closes_input(tables, stranger)
    any_client = replace(stranger, device=None, source=None, departure="")
    for table in (table for table in tables if stranger.version in table.versions):
        for decision in (each for base in table.at("input") for each in decisions(table, base, any_client)):
            if decision.verdict != ACCEPT and all(map(_selects_clients, decision.conditions)):
                yield decision.rule


def _selects_clients(condition: Condition) -> bool:
    return condition.is_likely or bool(_OF_SOME_CLIENTS.match(condition.text))

"""The flows for the plugins' rules. A port without such rules has none, and its packets skip both tables.

    RESOLVE, in place of its miss --> PLUGIN_EGRESS, once for each plugin --> SERVICE
    DELIVER                       --> PLUGIN_INGRESS, once for each plugin --> DELIVER, marked as screened

Rule 1: a packet is dropped, or continues where it left the pipeline, with the same addresses and ports.
"""

from collections.abc import Iterator
from ipaddress import ip_network

from plait.features.plugins.priorities import InDeliver, InPluginEgress, InPluginIngress, InResolve
from plait.features.plugins.view import outcomes
from plait.flows.address_numbers import prefix_match
from plait.flows.flow import Flow
from plait.flows.matches import ETH_TYPES, ICMP, IP_TYPES, LATER_FRAGMENT, Fields
from plait.flows.pipeline import Table
from plait.flows.registers import OUT_PORT, PASSED_PLUGINS, PLUGIN
from plait.model.policy import Protocol
from plait.model.view.lens import Lens
from plait.plugin import MAX_RULES, Action, Rule, Stage
from plait.wire.openflow.actions import apply, goto, instructions, resubmit, set_field
from plait.wire.openflow.oxm import match

TABLES = {Stage.EGRESS: Table.PLUGIN_EGRESS, Stage.INGRESS: Table.PLUGIN_INGRESS}
_PRIORITIES: dict[Stage, type[InPluginEgress] | type[InPluginIngress]] = {
    Stage.EGRESS: InPluginEgress,
    Stage.INGRESS: InPluginIngress,
}
_ONWARD = {
    Stage.EGRESS: resubmit(Table.SERVICE),
    # The next copy of a multicast packet has the same registers.
    Stage.INGRESS: PASSED_PLUGINS.set(1) + resubmit(Table.DELIVER) + PASSED_PLUGINS.set(0),
}


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of all plugins for a port that is plugged in here."""
    if not (found := outcomes(lens, id)) or (ofport := lens.ofport(id)) is None:
        return
    for stage, table in TABLES.items():
        of_port: Fields = {"in_port": ofport} if stage is Stage.EGRESS else {**OUT_PORT.is_(ofport)}
        onward, first = _ONWARD[stage], None
        for number, outcome in reversed(list(enumerate(found))):
            if rules := [(index, each) for index, each in enumerate(outcome.rules) if each.stage == stage]:
                scope = of_port | PLUGIN.is_(number)
                for index, rule in rules:
                    mark = b"" if rule.dscp is None else set_field("ip_dscp", rule.dscp)
                    done = apply(mark, onward) if rule.action == Action.PASS else b""
                    priority = _PRIORITIES[stage].RULE.at(MAX_RULES - 1 - index)
                    for fields in _matches(rule):
                        yield priority.flow(match(**scope, **fields), done)
                yield _PRIORITIES[stage].NO_RULE.flow(match(**scope), apply(onward))
                onward, first = PLUGIN.set(number) + resubmit(table), number
        if first is not None:
            yield from _diversion(lens, stage, of_port, first)


def _diversion(lens: Lens, stage: Stage, of_port: Fields, first: int) -> Iterator[Flow]:
    """Send a port's IP packets to its first plugin, but not those of the host's DNS and health checks."""
    divert = instructions(apply(PLUGIN.set(first)), goto(TABLES[stage]))
    for eth_type in IP_TYPES:
        packets = of_port | {"eth_type": eth_type}
        if stage is Stage.EGRESS:
            yield InResolve.TO_PLUGINS.flow(match(**packets), divert)
        else:
            yield InDeliver.TO_PLUGINS.flow(match(**packets, **PASSED_PLUGINS.is_(0)), divert)
    if stage is Stage.INGRESS and (services := lens.host_services()) is not None and services.ofport:
        from_host = match(in_port=services.ofport, **of_port)
        yield InPluginIngress.HOST_SERVICES.flow(from_host, apply(_ONWARD[stage]))


def _matches(rule: Rule) -> Iterator[Fields]:
    is_sent = rule.stage == Stage.EGRESS
    remote = None if rule.remote is None else ip_network(str(rule.remote))
    ports = zip(("src", "dst") if is_sent else ("dst", "src"), (rule.port, rule.remote_port), strict=True)
    at_ports: Fields = {f"{rule.protocol}_{end}": number for end, number in ports if number}
    for version in ETH_TYPES if remote is None else (remote.version,):
        fields: Fields = {"eth_type": ETH_TYPES[version]}
        if remote is not None:
            fields |= prefix_match(str(remote), "dst" if is_sent else "src")
        if rule.protocol is None:
            yield fields
            continue
        protocol = ICMP[version] if rule.protocol == "icmp" else {"ip_proto": Protocol(rule.protocol).number}
        yield fields | protocol | at_ports
        if rule.action == Action.PASS:
            yield fields | LATER_FRAGMENT  # It has no ports, so the first fragment decides for the datagram.

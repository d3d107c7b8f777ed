"""The flows for plugins' rules. A port without such rules has no flows, and its packets skip both tables.

    RESOLVE, in place of its miss --> PLUGIN_EGRESS, once for each plugin --> SERVICE
    DELIVER                       --> PLUGIN_INGRESS, once for each plugin --> DELIVER, with PASSED_PLUGINS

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
from plait.model.security.policy import Protocol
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
    # PASSED_PLUGINS is cleared afterwards, because the next copy of a multicast packet shares the registers.
    Stage.INGRESS: PASSED_PLUGINS.set(1) + resubmit(Table.DELIVER) + PASSED_PLUGINS.set(0),
}


def endpoint_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that apply all plugins' egress and ingress rules to a local port's IP packets.

    The plugins run in order. Within a plugin, the first matching rule drops the packet, or passes it to the
    next plugin and may set its DSCP. A packet that matches no rule passes.
    """
    if not (plugin_outcomes := outcomes(lens, id)) or (ofport := lens.ofport(id)) is None:
        return
    for stage, table in TABLES.items():
        port_match: Fields = {"in_port": ofport} if stage is Stage.EGRESS else {**OUT_PORT.is_(ofport)}
        onward, first_plugin = _ONWARD[stage], None
        for number, outcome in reversed(list(enumerate(plugin_outcomes))):
            if rules := [(index, rule) for index, rule in enumerate(outcome.rules) if rule.stage == stage]:
                scope = port_match | PLUGIN.is_(number)
                for index, rule in rules:
                    set_dscp = b"" if rule.dscp is None else set_field("ip_dscp", rule.dscp)
                    rule_instructions = apply(set_dscp, onward) if rule.action == Action.PASS else b""
                    priority = _PRIORITIES[stage].RULE.at(MAX_RULES - 1 - index)
                    for fields in _rule_matches(rule):
                        yield priority.flow(match(**scope, **fields), rule_instructions)
                yield _PRIORITIES[stage].NO_RULE.flow(match(**scope), apply(onward))
                onward, first_plugin = PLUGIN.set(number) + resubmit(table), number
        if first_plugin is not None:
            yield from _diversion_flows(lens, stage, port_match, first_plugin)


def _diversion_flows(lens: Lens, stage: Stage, port_match: Fields, first_plugin: int) -> Iterator[Flow]:
    """Yield the flows that divert a port's IP packets to the first plugin with rules for `stage`.

    The host's own DNS and health check packets bypass the plugins.
    """
    divert = instructions(apply(PLUGIN.set(first_plugin)), goto(TABLES[stage]))
    for eth_type in IP_TYPES:
        packets = port_match | {"eth_type": eth_type}
        if stage is Stage.EGRESS:
            yield InResolve.TO_PLUGINS.flow(match(**packets), divert)
        else:
            yield InDeliver.TO_PLUGINS.flow(match(**packets, **PASSED_PLUGINS.is_(0)), divert)
    if stage is Stage.INGRESS and (services := lens.host_services()) is not None and services.ofport:
        from_host = match(in_port=services.ofport, **port_match)
        yield InPluginIngress.HOST_SERVICES.flow(from_host, apply(_ONWARD[stage]))


def _rule_matches(rule: Rule) -> Iterator[Fields]:
    """Yield the matches for a plugin rule's remote prefix, protocol and L4 ports, in each IP version to which
    the rule applies."""
    is_egress = rule.stage == Stage.EGRESS
    remote = None if rule.remote is None else ip_network(str(rule.remote))
    ports = zip(("src", "dst") if is_egress else ("dst", "src"), (rule.port, rule.remote_port), strict=True)
    l4_ports: Fields = {f"{rule.protocol}_{end}": number for end, number in ports if number}
    for version in ETH_TYPES if remote is None else (remote.version,):
        fields: Fields = {"eth_type": ETH_TYPES[version]}
        if remote is not None:
            fields |= prefix_match(str(remote), "dst" if is_egress else "src")
        if rule.protocol is None:
            yield fields
            continue
        protocol = ICMP[version] if rule.protocol == "icmp" else {"ip_proto": Protocol(rule.protocol).number}
        yield fields | protocol | l4_ports
        if rule.action == Action.PASS:
            # A later fragment has no L4 ports, so the first fragment decides for the whole datagram.
            yield fields | LATER_FRAGMENT

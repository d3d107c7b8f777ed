"""A line for each logged packet: the first ones of connections, and denied ones.

A line names the packet's sender and receiver, never its content. A meter of the switch limits their rate.
"""

import structlog

from plait.agent.punts.dispatch import Punted
from plait.flows.pipeline import Table
from plait.model.security.policy import Direction, Protocol, Rule
from plait.model.view.view import View
from plait.wire.conversation import decode_conversation

log = structlog.get_logger("plait.policy")


def log_verdict(view: View, packet: Punted) -> None:
    """Write the line. Raises MalformedMessage.

    The note of the flow is the rule's id, or GROUP/ACTION where the default of a group decides.
    """
    seen = decode_conversation(packet.frame)
    decider, _, default = packet.note.rstrip(b"\0").decode(errors="replace").partition("/")
    rule = view.get(Rule, decider)
    if rule is None and not default:
        return  # The rule has gone since.
    is_arriving = packet.table in (Table.INGRESS_RULES, Table.INGRESS_LOG)
    port = view.port_at(packet.out_port if is_arriving else packet.ofport)
    details = {
        "source_port": seen.source_port,
        "destination_port": seen.destination_port,
        "icmp_type": seen.icmp_type,
        "icmp_code": seen.icmp_code,
    }
    log.info(
        "policy verdict",
        action=default if rule is None else rule.action.value,
        rule=None if rule is None else rule.name,
        rule_id=None if rule is None else rule.id,
        group=decider if rule is None else rule.group,
        port=port,
        direction=(Direction.INGRESS if is_arriving else Direction.EGRESS).value,
        protocol=_name_of(seen.protocol),
        source=seen.source,
        destination=seen.destination,
        **{name: value for name, value in details.items() if value is not None},
    )


def _name_of(protocol: str) -> str:
    """Return the name that rules have for a protocol whose number stands in a packet."""
    return str(Protocol(protocol)) if protocol.isdigit() else protocol

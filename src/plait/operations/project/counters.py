"""Counters of rules and of rate limits on this host, as its agent reads them from the switch."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, TypedDict

import click

from plait.fields.policy import RuleRow
from plait.operations.operation import Context
from plait.operations.results import Columns, Row

if TYPE_CHECKING:
    from plait.intent.networks.qos import Limited

RULE_COLUMNS = Columns(
    ("name", "direction", "action", "priority", "family", "protocol", "ports", "other_side", "log"),
    wide=("id",),
    spare=("log", "priority"),
)
_PATIENCE_S = 3.0
"""How long the output waits for the agent's counters."""


class LimitCounters(TypedDict, total=False):
    """One host's packets since the limits changed; None if the host has nothing that is limited."""

    ingress_packets: int | None
    ingress_dropped: int | None
    egress_packets: int | None
    egress_dropped: int | None


def with_counters(columns: Columns) -> Columns:
    """Return the columns of rules with those of their counters."""
    return columns._replace(always=(*columns.always, "packets", "bytes"))


async def counted(context: Context, rules: Sequence[RuleRow]) -> list[RuleRow]:
    """Return rows of rules with `packets` and `bytes`, which are None if this host lacks the rule.

    Raises ClickException when no agent answers.
    """
    counters = (await context.ask("rule_counters"))["rules"]
    found = ((rule, counters.get(rule["id"], {})) for rule in rules)
    return [{**rule, "packets": of.get("packets"), "bytes": of.get("bytes")} for rule, of in found]


async def limit_counters(context: Context, things: "Sequence[Limited]") -> LimitCounters:
    """Return `packets` and `dropped` in each direction; None if no limited object is on this host.

    Raises ClickException when no agent answers.
    """
    from plait.model.entities import Port
    from plait.model.qos import Way
    from plait.model.view.metering import of_floating, of_port

    limits = (await context.ask("limit_counters"))["limits"]

    def total(way: Way, what: str) -> int | None:
        owners = [(of_port if isinstance(each, Port) else of_floating)(each.id, way) for each in things]
        counts = [limits[owner][what] for owner in owners if owner in limits]
        return sum(counts) if counts else None

    return {
        "ingress_packets": total(Way.INGRESS, "packets"),
        "ingress_dropped": total(Way.INGRESS, "dropped"),
        "egress_packets": total(Way.EGRESS, "packets"),
        "egress_dropped": total(Way.EGRESS, "dropped"),
    }


async def port_counters(context: Context, port: str) -> tuple[dict[str, Any] | None, dict[str, Any] | None]:
    """Return a port's dropped packets, by reason, and the traffic that took the fast path.

    Both are None unless its agent answers here.
    """
    from plait.agent.api.calls import CallFailed, call

    try:
        answer = await call(context.agent_socket, "drop_counters", port=port, timeout_s=_PATIENCE_S)
    except CallFailed:
        return None, None
    return answer["dropped"], answer.get("past_switch")


def drops_text(drops: Row) -> str:
    """Return drops by reason as text. If ports share a count, name the number of these ports."""
    counts = dict(drops)
    ports = counts.pop("denied_for_ports")
    if ports > 1:
        counts["denied_by_default"] = (
            f"{counts['denied_by_default']} (all {ports} ports here with its groups)"
        )
    return counts_text(counts)


def counts_text(counts: Row) -> str:
    return ", ".join(f"{what}={count}" for what, count in counts.items())


counters_option = click.option(
    "--counters",
    is_flag=True,
    help="Add the packets and bytes that each rule matched on this host, in both directions.",
)

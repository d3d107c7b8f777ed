"""Counters of rules and of ports on this host, as its agent reads them from the switch."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from plait.operations.operation import Context
from plait.operations.results import Columns, Row

if TYPE_CHECKING:
    from plait.fields.policy import RuleRow

RULE_COLUMNS = Columns(
    ("name", "direction", "action", "priority", "family", "protocol", "ports", "other_side", "log"),
    wide=("id",),
    spare=("log", "priority"),
)
_PATIENCE_S = 3.0
"""How long the output waits for the agent's counters."""


def with_counters(columns: Columns) -> Columns:
    """Return the columns of rules with those of their counters."""
    return columns._replace(always=(*columns.always, "packets", "bytes"))


async def counted(context: Context, rules: "Sequence[RuleRow]") -> "list[RuleRow]":
    """Return rows of rules with `packets` and `bytes`, which are None if this host lacks the rule.

    Raises ClickException when no agent answers.
    """
    counters = (await context.ask("rule_counters"))["rules"]
    found = ((rule, counters.get(rule["id"], {})) for rule in rules)
    return [{**rule, "packets": of.get("packets"), "bytes": of.get("bytes")} for rule, of in found]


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

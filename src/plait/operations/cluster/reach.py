"""`plait gossip`: that reach plane, as this host's agent sees it."""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypedDict

import click

from plait.operations.lists import Listing, ListOf, list_options
from plait.operations.operation import CommandError, Context, Operations, agent_socket, timeout_option
from plait.operations.results import Columns, Result, tabulated
from plait.runtime.retry import Retry

if TYPE_CHECKING:
    from plait.intent.cluster.gossip_keys import Held

KEY_COLUMNS = Columns(("key", "seals", "held_by", "missing_on"))


class GossipMemberRow(TypedDict):
    """A host that gossips, with the number of its networks and the names of its keys."""

    name: str
    state: str
    address: str
    networks: int
    keys: list[str]


class GossipReport(TypedDict):
    """The members that a host knows, and the packets that it refused, by reason."""

    host: str
    address: str | None
    members: list[GossipMemberRow]
    refused: dict[str, int]


class KeyRow(TypedDict):
    """A key's name, with the number of live hosts that have it."""

    key: str
    seals: bool
    held_by: int
    missing_on: list[str]


MEMBERS = ListOf(
    GossipMemberRow,
    Columns(("name", "state", "address", "networks", "keys")),
    filters={"state": ("state",)},
    states=("alive", "resting", "dead"),
    key=("name",),
)


gossip = Operations(
    "gossip", 'Show the gossip between hosts, as this host\'s agent sees it (reach = "gossip").'
)


@gossip.operation("members", "plait gossip members")
@agent_socket
@list_options(MEMBERS)
async def members(listed: Listing) -> Result[GossipReport]:
    """List the hosts that gossip, and count the packets that this one refused.

    The state 'resting' means that the host's agent was stopped on purpose and its switch still forwards.
    """
    context, report = listed.context, dict[str, Any]()

    async def rows() -> list[GossipMemberRow]:
        report.update(latest := await _report(context))
        return latest["members"]

    listed.document = lambda members: {**report, "members": members}
    result = await listed.ask(rows)
    refused = [f"{count} {what}" for what, count in sorted(report["refused"].items()) if count]
    return result.followed_by(f"refused: {', '.join(refused)}") if refused else result


@gossip.operation("keys", "plait gossip keys", "plait gossip keys --rotate")
@agent_socket
@click.option(
    "--rotate", is_flag=True, help="Create a new key, and remove the old one once all hosts have the new one."
)
@timeout_option(60, "How long to wait for the rotation.")
async def keys(context: Context, rotate: bool, timeout_s: float) -> Result[list[KeyRow]]:
    """List the names of the keys that encrypt gossip, and which hosts have them.

    SEALS marks the key with which hosts encrypt the packets that they send.
    """
    from plait.intent.cluster import gossip_keys

    async def until(what: str, holds: "Callable[[Held], bool]") -> None:
        waited_for.append(what)
        context.activity = f"waiting until {what}"
        async for _ in Retry(last_s=0.1):
            if holds(await _held(context)):
                return

    waited_for = ["the store answers"]
    try:
        if rotate:
            async with asyncio.timeout(timeout_s):
                await gossip_keys.rotate(context.store, until)
        ring, held = await gossip_keys.ring(context.store), await _held(context)
    except TimeoutError:
        raise CommandError(
            f"{timeout_s:g} s were not enough until {waited_for[-1]}",
            "see `plait gossip members`; nothing is lost, run this again later",
        ) from None
    rows: list[KeyRow] = []
    for number, id in enumerate(ring.ids):
        missing = sorted(host for host, ids in held.items() if id not in ids)
        rows.append(
            {"key": id, "seals": number == 0, "held_by": len(held) - len(missing), "missing_on": missing}
        )
    return tabulated(rows, KEY_COLUMNS, of="key")


async def _held(context: Context) -> "Held":
    """Return the keys of each live host. A dead or resting host reads the keys when it returns."""
    rows = (await _report(context))["members"]
    return {row["name"]: row["keys"] for row in rows if row["state"] == "alive"}


async def _report(context: Context) -> GossipReport:
    report: GossipReport = await context.ask("gossip")
    return report

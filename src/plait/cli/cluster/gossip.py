"""`plait gossip`."""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypedDict

import click

from plait.cli.declare import answers, examples
from plait.cli.lists import Listing, ListOf, list_options
from plait.cli.rendering.output import Columns
from plait.cli.session import Session, shared_options, socket_option

if TYPE_CHECKING:
    from plait.intent import Intent
    from plait.intent.cluster.gossip_keys import Held
    from plait.reach.gossip.ring import KeyRing

KEY_COLUMNS = Columns(("key", "seals", "held_by", "missing_on"))
_PAUSE_S = 0.1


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


@click.group()
def gossip() -> None:
    """Show the gossip between hosts, as this host's agent sees it (reach = "gossip")."""


@gossip.command(epilog=examples("plait gossip members"))
@shared_options
@socket_option
@answers(GossipReport)
@list_options(MEMBERS)
def members(listed: Listing) -> None:
    """List the hosts that gossip, and count the packets that this one refused.

    The state 'resting' means that the host's agent was stopped on purpose and its switch still forwards.
    """
    session, report = listed.session, dict[str, Any]()

    async def rows() -> list[GossipMemberRow]:
        report.update(latest := await _report(session))
        return latest["members"]

    listed.document = lambda members: {**report, "members": members}
    listed.ask(rows)
    refused = [f"{count} {what}" for what, count in sorted(report["refused"].items()) if count]
    if refused and not session.is_json:
        session.printer.lines([f"refused: {', '.join(refused)}"])


@gossip.command(epilog=examples("plait gossip keys", "plait gossip keys --rotate"))
@shared_options
@socket_option
@click.option(
    "--rotate", is_flag=True, help="Create a new key, and remove the old one once all hosts have the new one."
)
@click.option(
    "--timeout",
    "timeout_s",
    type=float,
    default=60,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for the rotation.",
)
@answers(list[KeyRow])
@click.pass_obj
def keys(session: Session, rotate: bool, timeout_s: float) -> None:
    """List the names of the keys that encrypt gossip, and which hosts have them.

    SEALS marks the key with which hosts encrypt the packets that they send.
    """
    from plait.intent.cluster import gossip_keys

    async def work(intent: "Intent") -> tuple["KeyRing", "Held"]:
        if rotate:
            async with asyncio.timeout(timeout_s):
                await gossip_keys.rotate(intent.store, until)
        return await gossip_keys.ring(intent.store), await _held(session)

    async def until(what: str, holds: "Callable[[Held], bool]") -> None:
        waited_for.append(what)
        session.activity = f"waiting until {what}"
        while not holds(await _held(session)):  # noqa: ASYNC110 (another process is asked)
            await asyncio.sleep(_PAUSE_S)

    waited_for = ["the store answers"]
    try:
        ring, held = session.run(work)
    except TimeoutError:
        raise click.ClickException(
            f"{timeout_s:g} s were not enough until {waited_for[-1]}: "
            "see `plait gossip members`; nothing is lost, run this again later"
        ) from None
    rows: list[KeyRow] = []
    for number, id in enumerate(ring.ids):
        missing = sorted(host for host, ids in held.items() if id not in ids)
        rows.append(
            {"key": id, "seals": number == 0, "held_by": len(held) - len(missing), "missing_on": missing}
        )
    session.printer.listing(rows, KEY_COLUMNS, of="key")


async def _held(session: Session) -> "Held":
    """Return the keys of each live host. A dead or resting host reads the keys when it returns."""
    rows = (await _report(session))["members"]
    return {row["name"]: row["keys"] for row in rows if row["state"] == "alive"}


async def _report(session: Session) -> GossipReport:
    report: GossipReport = await session.ask("gossip")
    return report

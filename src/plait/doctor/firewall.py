"""Findings about lost packets, with the rule of this host's firewall that drops them, and the commands.

Only a lost packet makes a finding, because `net/firewall/rules.py` gives no more than an estimate.
"""

import asyncio

from plait.cluster.files import Files
from plait.doctor import openings
from plait.doctor.facts import Facts
from plait.doctor.finding import Finding, error
from plait.net.firewall import listing
from plait.net.firewall.openings import Block, Opening, blocks, commands

OPEN = "plait cluster firewall"
"""The command that opens a host's firewall, or prints the commands."""


async def between_hosts(facts: Facts, problem: str, remedy: str, *ports: Opening) -> Finding:
    """Return the error for packets between hosts; `remedy` applies unless this host's firewall drops them.

    `ports`: those of the packets. With encryption they travel inside the mesh, so its openings count instead.
    """

    def find() -> list[Block]:
        tables = listing.read()
        if facts.is_encrypted:
            found = blocks(tables, openings.needs(facts.config, list(facts.living.values())))
        else:
            found = blocks(tables, openings.on_underlay(facts.config, ports))
        # A new firewall spares the open connections to a manager, so its closed ports fail only at a restart.
        if found and Files().is_manager:
            found += blocks(tables, openings.on_underlay(facts.config, openings.OF_MANAGERS))
        return found

    return _finding(problem, remedy, await asyncio.to_thread(find))


async def to_server(facts: Facts, problem: str, remedy: str, port: int) -> Finding:
    """Return the error for a TCP port that this host can't connect to."""

    def find() -> list[Block]:
        return blocks(listing.read(), openings.on_underlay(facts.config, [Opening("tcp", port)]))

    return _finding(
        problem, remedy, [each for each in await asyncio.to_thread(find) if each.drop.is_outgoing]
    )


def _finding(problem: str, remedy: str, blocked: list[Block]) -> Finding:
    if not blocked:
        return error(problem, remedy)
    drop = blocked[0].drop
    allowed = ", ".join(dict.fromkeys(str(each.opening) for each in blocked))
    is_saved = all(each.is_ufw or each.is_firewalld for each in blocked)
    return error(
        f"{problem}; this host's firewall has '{drop.rule}' ({drop.table.tool}, table {drop.table.name})",
        f"allow {allowed} on this host{'' if is_saved else ', also in the saved rules'}: "
        + "; ".join(commands(blocked)),
    )

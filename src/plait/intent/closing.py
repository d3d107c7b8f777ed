"""Ports that are closed until their filter is known.

A closed port is in a group of its project that denies everything above all other rules. So `plait why` and
`plait trace` can explain it, and agents of any version apply it. The port keeps its other groups.
"""

from collections.abc import Collection
from contextlib import suppress

from plait.intent.errors import NotFound, Taken
from plait.intent.intent import Intent
from plait.intent.ports.port_spec import MAX_POLICY_GROUPS
from plait.model.entities import Port
from plait.model.security.policy import CLOSED, IMPLICIT, MAX_PRIORITY, Action, Direction


async def close(intent: Intent, port: Port, *, restored: Collection[str] = ()) -> None:
    """Block all traffic of a port, even if it has no port security or can't join another group.

    A full port leaves one group, if possible one of `restored` (ids), which the caller adds when it opens the
    port again. Raises NotFound (the port), StoreError.
    """
    group = await closed_group(intent)
    if group not in port.groups:
        kept = sorted(named_groups(port), key=lambda each: each in restored)
        if len(port.groups) >= MAX_POLICY_GROUPS:
            kept.pop()
        await intent.ports.set(port.id, security=True, groups=(*kept, group))


async def closed_group(intent: Intent) -> str:
    """Return the id of the group that closes ports; it is made if there is none. Raises StoreError."""
    with suppress(Taken):
        # A port is often closed only for a moment, and a program that gets NXDOMAIN then may give up.
        await intent.groups.create(CLOSED, isolated=True, egress=Action.DENY, restrict_dns=False)
    group = await intent.groups.get(CLOSED)
    has = {rule.name for rule in await intent.rules.list(group.id)}
    for direction in Direction:
        if (name := f"no-{direction}") not in has:
            with suppress(Taken):
                await intent.rules.add(
                    group.id, direction, name=name, action=Action.DENY, priority=MAX_PRIORITY
                )
    return group.id


async def open_groups(intent: Intent, port: Port) -> tuple[str, ...]:
    """Return the groups of a port without the one that closes it. Raises StoreError."""
    groups = named_groups(port)
    if groups:
        with suppress(NotFound):
            closed = (await intent.groups.get(CLOSED)).id
            return tuple(group for group in groups if group != closed)
    return groups


def named_groups(port: Port) -> tuple[str, ...]:
    """Return the groups that the port was added to, without those of pair policies."""
    return tuple(group for group in port.groups if not group.startswith(IMPLICIT))

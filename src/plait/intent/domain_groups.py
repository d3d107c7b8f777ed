"""The security group behind the label `plait.domains`, which allows egress to these domains alone.

Its name follows from the label, so containers with equal labels share it on all hosts. Like a label's service
it outlasts its containers, until a network of the project is removed.
"""

import hashlib
from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from plait.intent.errors import InUse, NotFound, Taken
from plait.intent.intent import Intent
from plait.model import domains, spelling
from plait.model.policy import Action, Direction, Protocol

PREFIX = "plait-domains-"


class Destination(NamedTuple):
    """A domain, and the packets that may go there."""

    domain: str
    protocol: Protocol
    ports: tuple[int, int] | None


def destination(text: str) -> Destination:
    """Read `DOMAIN[:PORT[-LAST][/PROTOCOL]]`. Raises Invalid."""
    name, colon, ports = (text, "", "") if "://" in text else text.partition(":")
    domain = domains.domain(name)
    (packets,) = spelling.packets(None, ports if colon else None, of_domain=True)
    return Destination(domain, packets.known.protocol, packets.ports)


def group_name(destinations: Collection[Destination]) -> str:
    return PREFIX + _digest(destinations)


async def groups_for(intent: Intent, destinations: Collection[Destination]) -> tuple[str, ...]:
    """Return the id of the group for these destinations, which is created if needed; none without any.

    Raises IntentError, StoreError.
    """
    if not destinations:
        return ()
    wanted = {_digest([allowed]): allowed for allowed in destinations}
    name = group_name(destinations)
    try:
        group = await intent.groups.get(name)
    except NotFound:
        with suppress(Taken):
            await intent.groups.create(
                name, isolated=True, ingress=Action.ALLOW, egress=Action.DENY, restrict_dns=True
            )
        group = await intent.groups.get(name)
    for rule in wanted.keys() - {existing.name for existing in await intent.rules.list(group.id)}:
        domain, protocol, ports = wanted[rule]
        with suppress(Taken):
            await intent.rules.add(
                group.id, Direction.EGRESS, name=rule, domain=domain, protocol=protocol, ports=ports
            )
    return (group.id,)


async def remove_unused(intent: Intent) -> None:
    """Delete the groups of labels that no port is in. Raises StoreError."""
    for group in await intent.groups.list():
        if group.name.startswith(PREFIX):
            with suppress(InUse, NotFound):
                await intent.groups.delete(group.id)


def _digest(destinations: Collection[Destination]) -> str:
    text = ",".join(sorted({f"{to.domain} {to.protocol} {to.ports}" for to in destinations}))
    return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()

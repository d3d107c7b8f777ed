"""The security group behind the label `plait.domains`, which allows egress to these domains alone.

Its name follows from the label, so containers with equal labels share it on all hosts. Like a label's service
it ends after its last container (`label_objects.py`).
"""

import hashlib
from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from plait.intent.errors import NotFound, Taken
from plait.intent.intent import Intent
from plait.model import spelling
from plait.model.security import domains
from plait.model.security.policy import Action, Direction, Group, Protocol, Rule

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


def is_as_labelled(group: Group, rules: Collection[Rule]) -> bool:
    """Whether a group has only settings and rules that `groups_for` gives it."""

    def plain(rule: Rule) -> Rule:
        to = Destination(rule.domain or "", rule.protocol, rule.ports)
        egress = Rule(id=rule.id, name=_digest([to]), group=group.id, direction=Direction.EGRESS)
        return replace(
            egress, domain=rule.domain, protocol=rule.protocol, ports=rule.ports, schema=rule.schema
        )

    created = Group(
        id=group.id, name=group.name, project=group.project, ingress=Action.ALLOW, egress=Action.DENY
    )
    created = replace(
        created, restrict_dns=True, schema=group.schema, barrier=group.barrier, awaited=group.awaited
    )
    return group == created and all(rule == plain(rule) for rule in rules)


def _digest(destinations: Collection[Destination]) -> str:
    text = ",".join(sorted({f"{to.domain} {to.protocol} {to.ports}" for to in destinations}))
    return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()

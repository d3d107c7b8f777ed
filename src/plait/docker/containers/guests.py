"""Guests: containers in the network namespace of another one, their owner (`--network container:NAME`)."""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from plait.docker.containers.describing import is_labelled, member_of
from plait.docker.containers.identities import Inspected
from plait.frontends.engines.containers import Container as Record
from plait.frontends.engines.containers import Member
from plait.model.services import Readiness
from plait.net.docker.containers import Container
from plait.net.docker.engine import DockerEngine


class Guest(NamedTuple):
    """A labelled container in the network namespace of `owner` (an id)."""

    owner: str
    member: Member
    labels: tuple[str, ...] = ()


class Guests:
    """The labelled guests. They begin as recorded, or an owner that is inspected first loses their labels."""

    def __init__(self, engine: DockerEngine, records: Mapping[str, Record]) -> None:
        self._engine = engine
        self.by_id = {
            member.id: Guest(id, member) for id, record in records.items() for member in record.members[1:]
        }

    def of_owner(self, id: str) -> list[Guest]:
        return [guest for guest in self.by_id.values() if guest.owner == id]

    async def note(
        self, id: str, inspected: Inspected | None, readiness: Callable[[Container], Readiness]
    ) -> list[str]:
        """Take an inspection. Return the former and the present owner if it is a labelled guest."""
        before, owner = self.by_id.get(id), None
        if inspected is not None and inspected.container.owner and is_labelled(inspected.identity):
            owner = await self.owner_of(inspected.container)
        if inspected is not None and owner is not None:
            container = inspected.container
            member = member_of(container, inspected.identity, {}, readiness(container))
            self.by_id[id] = Guest(owner.id, member, tuple(container.labels))
        else:
            self.by_id.pop(id, None)
        return [guest.owner for guest in (before, self.by_id.get(id)) if guest]

    async def owner_of(self, guest: Container) -> Container | None:
        """Return the container that has a guest's network namespace. A guest may name another guest."""
        owner: Container | None = guest
        seen = {guest.id}
        while owner is not None and owner.owner is not None and owner.owner not in seen:
            seen.add(owner.owner)
            owner = await self._engine.container(owner.owner)
        return owner if owner is not None and owner.owner is None else None

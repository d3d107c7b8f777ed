"""Functions, and the chains that steer packets through them."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Self

from plait.intent import Intent
from plait.intent.chains.chains import Course
from plait.intent.chains.functions import Settings
from plait.manifest.kinds import values
from plait.manifest.kinds.entities import Entities
from plait.manifest.kinds.fields import REQUIRED, option
from plait.manifest.kinds.objects import Key, NamedObject, World
from plait.model import chains, spelling
from plait.model.chains import Chain, Function, Mode, OnFailure
from plait.model.entities import Port
from plait.model.policy import Group


def _member(text: str) -> str:
    return ":".join(chains.member_ports(text))


def _ports(text: str) -> str:
    return str(chains.port_range(spelling.unambiguous_ports(text)))


@dataclass(frozen=True, kw_only=True)
class FunctionObject(NamedObject):
    """A firewall or another function that a chain steers packets through."""

    kind, section = "function", "functions"

    members: tuple[str, ...] = option(
        (), "INGRESS:EGRESS, the ports by which requests enter and leave.", _member
    )
    mode: Mode = option(Mode.BRIDGE, "In router mode, frames are addressed to its ports' MACs.")
    on_failure: OnFailure = option(OnFailure.DROP, "Action for packets while no member is alive.")
    probe: str | None = option(None, "Time between two probes through each member.", values.duration)
    controller: str | None = option(None, "OpenFlow controller of the members' bridges.", chains.controller)

    def _references(self) -> Iterator[tuple[Key, str]]:
        return ((Key("port", port), "members") for pair in self._pairs() for port in pair)

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Function):
            members = (
                ":".join(entities.name(Port, port) for port in member.ports) for member in each.members
            )
            yield cls(
                name=each.name,
                members=tuple(sorted(members)),
                mode=each.mode,
                on_failure=each.on_failure,
                probe=None if each.probe_ms is None else values.duration_text(each.probe_ms),
                controller=each.controller,
            )

    def canonical(self, world: World) -> Self:
        return replace(self, members=tuple(sorted(self.members)))

    def without(self, port: str) -> Self:
        """Return the function as the deletion of a port leaves it."""
        return replace(self, members=tuple(":".join(pair) for pair in self._pairs() if port not in pair))

    async def create(self, intent: Intent) -> None:
        await intent.functions.create(self.name, self._pairs(), **self._settings())

    async def update(self, intent: Intent, before: Self) -> None:
        await intent.functions.set(self.name, members=self._pairs(), **self._settings())

    async def delete(self, intent: Intent) -> None:
        await intent.functions.delete(self.name)

    def _pairs(self) -> list[tuple[str, str]]:
        return [chains.member_ports(each) for each in self.members]

    def _settings(self) -> Settings:
        probe_ms = None if self.probe is None else values.milliseconds(self.probe)
        return Settings(
            mode=self.mode, on_failure=self.on_failure, probe_ms=probe_ms, controller=self.controller
        )


@dataclass(frozen=True, kw_only=True)
class ChainObject(NamedObject):
    """The packets between groups that pass functions."""

    kind, section = "chain", "chains"

    from_: tuple[str, ...] = option(
        REQUIRED, "Security groups that send the requests.", values.name, refers_to="group"
    )
    to: tuple[str, ...] = option(
        REQUIRED, "Security groups that receive the requests.", values.name, refers_to="group"
    )
    ports: tuple[str, ...] = option((), "PORT[-LAST][/PROTOCOL] of the requests [all IP packets].", _ports)
    through: tuple[str, ...] = option(REQUIRED, "Functions, in order.", values.name, refers_to="function")
    position: int | None = option(
        None, "The matching chain with the lowest position applies.", is_chosen=True
    )

    @classmethod
    def stored(cls, entities: Entities) -> Iterator[Self]:
        for each in entities.own(Chain):
            yield cls(
                name=each.name,
                from_=tuple(entities.name(Group, id) for id in each.sources),
                to=tuple(entities.name(Group, id) for id in each.targets),
                ports=tuple(map(str, each.ports)),
                through=tuple(entities.name(Function, id) for id in each.functions),
                position=each.position,
            )

    def claims(self) -> list[tuple[str, str]]:
        return [] if self.position is None else [("", f"position {self.position}")]

    async def create(self, intent: Intent) -> None:
        await intent.chains.create(self.name, position=self.position, **self._course())

    def can_update(self, before: Self) -> bool:
        return self.position == before.position

    async def update(self, intent: Intent, before: Self) -> None:
        await intent.chains.set(self.name, **self._course())

    async def delete(self, intent: Intent) -> None:
        await intent.chains.delete(self.name)

    def _course(self) -> Course:
        ports = [chains.port_range(each) for each in self.ports]
        return Course(sources=self.from_, targets=self.to, functions=self.through, ports=ports)

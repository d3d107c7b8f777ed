"""The user's arguments of a move, and the command lines that messages suggest. Pure."""

import shlex
from collections.abc import Collection
from dataclasses import dataclass
from enum import Enum, auto
from os.path import normpath


class Choice(Enum):
    """The meaning of the services that a move names."""

    AS_BEFORE = auto()
    ALL = auto()
    EXACTLY = auto()
    ADD = auto()
    REMOVE = auto()


_FLAGS = {Choice.ALL: ["--all"], Choice.ADD: ["--add"], Choice.REMOVE: ["--remove"]}


@dataclass(frozen=True, slots=True)
class Request:
    """`accepted_data`: each is SERVICE or SERVICE:PATH. `is_only`: the other services stay as they are.

    `has_copied`: files count as a copy where the former host has recorded none to compare.
    `project_options` select the project on any host. `flags`: the other options, as they were typed.
    """

    choice: Choice = Choice.AS_BEFORE
    named: frozenset[str] = frozenset()
    starts: bool = True
    accepted_data: frozenset[str] = frozenset()
    removes_orphans: bool = False
    project_options: tuple[str, ...] = ()
    flags: tuple[str, ...] = ()
    is_only: bool = False
    has_copied: bool = False
    verb: str = "move"

    @property
    def accepted_services(self) -> set[str]:
        """The services of which any data is accepted."""
        return {word.partition(":")[0] for word in self.accepted_data}

    def accepted_paths(self, service: str) -> set[str]:
        words = (word.partition(":") for word in self.accepted_data)
        return {normpath(path) for name, colon, path in words if colon and name == service}

    def accepts(self, service: str, path: str) -> bool:
        return service in self.accepted_data or path in self.accepted_paths(service)

    def other(self, choice: Choice = Choice.AS_BEFORE, named: Collection[str] = ()) -> "Request":
        """Return another move of the same project, which touches only the services that it names."""
        return Request(choice, frozenset(named), project_options=self.project_options, is_only=bool(named))

    def command(self, *more: str) -> str:
        words = [*self.project_options, *self.flags, *_FLAGS.get(self.choice, ()), *sorted(self.named)]
        words += ["--only"] * self.is_only + ["--copied"] * self.has_copied
        for accepted in sorted(self.accepted_data):
            words += ("--accept-data", accepted)
        return shlex.join(("plait", "docker", self.verb, *words, *more))

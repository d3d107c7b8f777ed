"""The steps of an adoption, and all that speaks against them."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Literal

from plait.docker.adoption.records import Adoption, FilesRead
from plait.model.checks import Invalid

Action = Literal["adopt", "join", "create", "change", "renumber", "undo", "delete"]
Finding = Invalid | str
"""An obstacle, or a warning."""


class Risk(Invalid):
    """An obstacle that the operator may accept by its `id`. All obstacles `about` one rule share that id."""

    def __init__(self, problem: str, remedy: str, *, about: str = "") -> None:
        self.id = sha256((about or problem).encode()).hexdigest()[:6]
        self.consequence = problem
        super().__init__(problem, f"{remedy}; or give 'plait docker adopt' the option '--accept {self.id}'")


@dataclass(frozen=True, slots=True)
class Step:
    """The replacement of one network, under these `containers` (names)."""

    action: Action
    adoption: Adoption
    containers: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return self.adoption.name


@dataclass(slots=True)
class Plan:
    """`networks`: the names in Plait by those in Docker, also of the networks that need no step."""

    steps: list[Step] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    obstacles: list[Invalid] = field(default_factory=list)
    networks: dict[str, str] = field(default_factory=dict)
    has_host_uplink: bool = True
    differences: list[str] = field(default_factory=list)
    """A line for each setting that a project's files change."""
    readings: list[FilesRead] = field(default_factory=list)
    """The files that are in force after the steps."""

    def note(self, findings: Iterable[Finding]) -> None:
        """Add each finding once."""
        for finding in findings:
            if isinstance(finding, Invalid):
                self.obstacles += [] if str(finding) in map(str, self.obstacles) else [finding]
            elif finding not in self.warnings:
                self.warnings.append(finding)

    def accept(self, ids: Collection[str]) -> None:
        """Turn the risks with these ids into warnings."""
        accepted = [risk for risk in self.obstacles if isinstance(risk, Risk) and risk.id in ids]
        self.obstacles = [obstacle for obstacle in self.obstacles if obstacle not in accepted]
        self.note(f"{risk.consequence} (accepted)" for risk in accepted)
        unused = sorted(set(ids).difference(risk.id for risk in accepted))
        self.note(f"--accept {id!r} has no effect, because no obstacle has that id" for id in unused)

    def check(self) -> None:
        """Raise the first obstacle."""
        for obstacle in self.obstacles:
            raise obstacle

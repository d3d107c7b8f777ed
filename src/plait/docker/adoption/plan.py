"""The steps of an adoption, and all that speaks against them."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Literal

from plait.docker.adoption.records import Adoption
from plait.model.checks import Invalid

Action = Literal["adopt", "join", "create", "renumber", "undo"]
Finding = Invalid | str
"""An obstacle, or a warning."""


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

    def note(self, findings: Iterable[Finding]) -> None:
        """Add each finding once."""
        for finding in findings:
            if isinstance(finding, Invalid):
                self.obstacles += [] if str(finding) in map(str, self.obstacles) else [finding]
            elif finding not in self.warnings:
                self.warnings.append(finding)

    def check(self) -> None:
        """Raise the first obstacle."""
        for obstacle in self.obstacles:
            raise obstacle

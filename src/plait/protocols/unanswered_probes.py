"""The targets that have left a series of probes unanswered. No sockets, no clock: time passes in rounds.

Rule 1: a target that has never answered counts like one that has stopped.
Rule 2: an answer counts whenever it arrives, so a slow target is not taken for a silent one.
"""

from collections.abc import Hashable, Iterable
from typing import Generic, TypeVar

T = TypeVar("T", bound=Hashable)


class UnansweredProbes(Generic[T]):
    """A target is silent after `limit` probes in a row without an answer."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._counts: dict[T, int] = {}

    def sent(self, targets: Iterable[T]) -> None:
        """Count a probe to each target, before it is sent; forget all other targets."""
        self._counts = {each: self._counts.get(each, 0) + 1 for each in targets}

    def answered(self, target: T) -> None:
        """Take an answer."""
        self._counts.pop(target, None)

    @property
    def suspects(self) -> list[T]:
        """The targets whose last probe has no answer."""
        return list(self._counts)

    @property
    def silent(self) -> list[T]:
        """The targets that have reached the limit."""
        return [each for each, count in self._counts.items() if count >= self._limit]

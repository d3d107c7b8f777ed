"""A change that consists of several writes, of which Plait may refuse some."""

from collections.abc import Iterator
from contextlib import contextmanager

from plait.intent import IntentError, NotFound
from plait.model.checks import Invalid


class Parts:
    """Collects refusals, so that a refused part never delays one that blocks traffic."""

    def __init__(self) -> None:
        self._refusals: list[IntentError | Invalid] = []

    @contextmanager
    def one(self) -> Iterator[None]:
        """Write one part. If Plait refuses it, continue behind the block."""
        try:
            yield
        except (IntentError, Invalid) as error:
            self._refusals.append(error)

    def raise_refusal(self) -> None:
        """Raise the first refusal, if there was one. NotFound has priority, because `settle` can fix it."""
        if self._refusals:
            raise min(self._refusals, key=lambda each: not isinstance(each, NotFound))

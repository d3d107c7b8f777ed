"""Unreadable records and routes: each is logged once, and reported until it is replaced or removed."""

from collections.abc import Callable
from typing import TypeVar

import structlog

from plait.model import codec
from plait.model.checks import Invalid
from plait.model.entities import Entity
from plait.model.messages import abridged

log = structlog.get_logger(__name__)

_REMEMBERED = 1000
_LONGEST_TEXT = 220

E = TypeVar("E", bound=Entity)


class Refusals:
    """Decodes records; a bad one affects no other. `count` is how many were refused so far.

    `on_change` gets `text` after each change.
    """

    def __init__(self, on_change: Callable[[str], None] = lambda text: None) -> None:
        self.count = 0
        self._on_change = on_change
        self._logged: set[str] = set()
        self._present: dict[str, str] = {}

    @property
    def text(self) -> str:
        """A line about the records that are refused at present; "" if there are none."""
        if not self._present:
            return ""
        key, reason = next(iter(self._present.items()))
        more = f", and {len(self._present) - 1} more" if len(self._present) > 1 else ""
        return f"{_escaped(key)} is refused ({reason}){more}"

    def decode(self, kind: type[E], key: str, value: bytes | None) -> E | None:
        """Return the record under `key`, or None if it is refused or removed."""
        try:
            record = None if value is None else codec.decode(kind, value)
        except Invalid as error:
            self.refuse(key, str(error))
            return None
        self.forget(key)
        return record

    def refuse(self, key: str, reason: str) -> None:
        """Log the record under `key` as refused, and report it."""
        self.log(key, reason)
        self.report(key, reason)

    def log(self, key: str, reason: str) -> None:
        """Count a refusal, and log the first one for `key`."""
        self.count += 1
        if key not in self._logged and len(self._logged) < _REMEMBERED:
            self._logged.add(key)
            log.warning("record refused, skipping it", key=_escaped(key), reason=_escaped(reason))

    def report(self, key: str, reason: str) -> None:
        """Report the record under `key` until it is decoded or forgotten."""
        self._present[key] = _escaped(reason)
        self._on_change(self.text)

    def forget(self, key: str) -> None:
        """Stop reporting a record, because it is replaced or removed."""
        if self._present.pop(key, None) is not None:
            self._on_change(self.text)

    def forget_all(self, prefix: str) -> None:
        """Stop reporting the records below `prefix`, because they are read anew or not followed any more."""
        for key in [key for key in self._present if key.startswith(prefix)]:
            self.forget(key)


def _escaped(text: str) -> str:
    """Return text from outside in a form that may reach a log or a terminal."""
    return abridged(ascii(text)[1:-1], _LONGEST_TEXT)

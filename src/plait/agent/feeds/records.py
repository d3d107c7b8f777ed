"""Decoding of the store's records. An unreadable record is logged once, and the previous one stays."""

import structlog

from plait.agent.faults import Faults
from plait.model.checks import Invalid
from plait.model.codec import decode
from plait.model.entities import Entity
from plait.model.view.records import Change

log = structlog.get_logger("plait.intent")

_REMEDY = "upgrade this host, or repair the record ('plait audit')"


class Records:
    """Decodes records. `refused`: the unreadable ones in the store, with the reason; `faults` gets them."""

    def __init__(self, faults: Faults | None = None) -> None:
        self._faults = faults
        self.refused: dict[str, str] = {}

    def change(self, kind: type[Entity], id: str, value: bytes | None) -> Change | None:
        """Return the change of the view that follows from a record; None if there is none."""
        if value is None:
            self.forget(kind, id)
            return Change(kind, id, None)
        name = f"{kind.kind} {id}"
        try:
            entity = decode(kind, value)
            if (own := getattr(entity, "id", None)) != id:
                raise Invalid(f"it describes {kind.kind} {own!r}: write it under its own key")
        except Invalid as error:
            if self.refused.get(name) != str(error):
                self.refused[name] = str(error)
                log.error("record refused, keeping the former one", record=name, reason=str(error))
                if self._faults is not None:
                    self._faults.set(
                        f"record {name}", f"the record of {name} is refused ({error}): {_REMEDY}"
                    )
            return None
        self.forget(kind, id)
        return Change(kind, id, entity)

    def forget(self, kind: type[Entity], id: str) -> None:
        """Drop a record's error, because it is removed or not followed any more."""
        name = f"{kind.kind} {id}"
        if self.refused.pop(name, None) is not None and self._faults is not None:
            self._faults.clear(f"record {name}")

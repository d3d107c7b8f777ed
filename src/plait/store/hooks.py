"""The features' additions to the store."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from plait.features import RECORDS, SOURCES, Hook

if TYPE_CHECKING:
    from plait.store.kinds import RecordKind
    from plait.store.view_loader import Source

FEATURE_RECORDS: "Hook[Sequence[RecordKind]]" = Hook(RECORDS)
FEATURE_SOURCES: "Hook[type[Source]]" = Hook(SOURCES)

"""The features' additions to diagnosis."""

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING

from plait.features import DIAGNOSIS, STATUS, Hook

if TYPE_CHECKING:
    from plait.diagnose.extension import Diagnosis, ObjectOverview
    from plait.store.api import Store

FEATURE_DIAGNOSIS: "Hook[Diagnosis]" = Hook(DIAGNOSIS)
FEATURE_STATUS: "Hook[Callable[[Store], Awaitable[Sequence[ObjectOverview]]]]" = Hook(STATUS)

"""The feature's keys. The kinds have no type, so that no event and no audit log decodes their values."""

from plait.store import keys
from plait.store.kinds import BUNDLED, LOCAL, NONE, RecordKind, whole_record

RECEIVERS = keys.SECRETS + "alerts"
"""The `Receivers`."""
JOURNAL = keys.ROOT + "alerts/journal"
"""The `JournalRecord` of the verdict."""


def outages_key(host: str) -> str:
    """Return the key of the `JournalRecord` with the store's outages that a host has reported."""
    return keys.report(host, "outages")


KINDS = (
    RecordKind(RECEIVERS, NONE),
    RecordKind(JOURNAL, LOCAL | BUNDLED),
    RecordKind(outages_key("{host}"), LOCAL | BUNDLED, screen=whole_record),
)

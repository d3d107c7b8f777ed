"""The record of a guest's metadata in the store: `metadata/<port>/info`."""

from collections.abc import Container, Iterator, Sequence

from plait.features.metadata.model import Metadata
from plait.model.entities import Entity, Port
from plait.store import keys
from plait.store.kinds import BUNDLED, INTENT, RecordKind


def _faults(objects: Sequence[Entity], stored: Container[str]) -> Iterator[str]:
    marked = {each.id for each in objects if isinstance(each, Port) and each.has_metadata}
    for each in objects:
        if isinstance(each, Metadata) and each.port not in marked:
            yield f"{METADATA.key(each.port)} is of a port that does not exist or has no metadata"


METADATA = RecordKind(
    keys.annex(Metadata.kind, "{port}"), INTENT | BUNDLED, Metadata, faults=_faults, view_id="{port}"
)
KINDS = (METADATA,)

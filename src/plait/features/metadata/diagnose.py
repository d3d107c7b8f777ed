"""Metadata in events."""

from plait.diagnose.extension import Diagnosis
from plait.diagnose.live.summaries import RecordLens, Summary, identity, port_key
from plait.features import Placed
from plait.features.metadata.model import Metadata
from plait.model.entities import Entity, Port


class MetadataSummary(Summary, frozen=True, kw_only=True, tag="metadata"):
    """The metadata of the port with this name. Its content may be secret, and is left out."""


class _Metadata(Diagnosis):
    summaries = (Placed(MetadataSummary, before="service"),)

    def describe(self, lens: RecordLens, record: Entity) -> MetadataSummary | None:
        port = lens.get(Port, port_key(record.port)) if isinstance(record, Metadata) else None
        return None if port is None else MetadataSummary(**identity(port))


DIAGNOSIS = _Metadata()

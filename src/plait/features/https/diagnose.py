"""HTTP routes in events."""

from plait.diagnose.extension import Diagnosis
from plait.diagnose.live.summaries import RecordLens, Summary, identity
from plait.features import Placed
from plait.features.https.model import HttpRoute
from plait.model.entities import Entity
from plait.store import keys


class HttpRouteSummary(Summary, frozen=True, kw_only=True, tag="http-route"):
    """A host name, and the service that receives its requests."""

    service: str
    port: int | None


class _HttpRoutes(Diagnosis):
    summaries = (Placed(HttpRouteSummary),)

    def describe(self, lens: RecordLens, record: Entity) -> HttpRouteSummary | None:
        if not isinstance(record, HttpRoute):
            return None
        service = lens.name(keys.service(record.service), record.project)
        return HttpRouteSummary(**identity(record), service=service, port=record.port)


DIAGNOSIS = _HttpRoutes()

"""HTTP routes in events and in `plait why`."""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from plait.diagnose.extension import Diagnosis
from plait.diagnose.live.summaries import RecordLens, Summary, identity
from plait.features import Placed
from plait.features.https.model import GROUP, HttpRoute
from plait.features.https.paths import read_backends, sites_of
from plait.model.entities import Entity, Port
from plait.model.security.sites import Site
from plait.model.services import Service
from plait.store import keys
from plait.store.api import Store

if TYPE_CHECKING:
    from plait.diagnose.why import Question, WhyVerdict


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

    def group_of(self, port: Port) -> str:
        return GROUP if port.is_auxiliary else ""

    def sites(self, records: Callable[[type[Any]], Iterable[Any]]) -> Iterable[Site]:
        return sites_of(records(HttpRoute), records(Service))

    async def sites_at(self, store: Store, port: Port) -> Iterable[tuple[Site, int]]:
        return [
            (site, number) for site, id, number in await read_backends(store, port.project) if id == port.id
        ]

    async def why_name(
        self, store: Store, project: str, name: str, question: "Question", *, source: str, client: str | None
    ) -> "WhyVerdict | None":
        from plait.features.https.why import why_site  # Events need none of `plait why`.

        return await why_site(store, project, name, question, source=source, client=client)


DIAGNOSIS = _HttpRoutes()

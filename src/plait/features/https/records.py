"""The records of HTTP routes in the store. Only hosts with a proxy follow them.

http-route/<r>/info      a route
alloc/hostname/<name>    the claim of its host name, which is the same key in all projects; also NAME/PATH
report/<host>/proxy      the results of a proxy's checks
"""

from collections.abc import Iterator, Sequence

from plait.features.https.model import HttpRoute, ProxyReport
from plait.intent.commit.transactions import gone, updated
from plait.intent.lookup.names import network_of_port
from plait.store import keys
from plait.store.api import Revision, Write
from plait.store.kinds import BUNDLED, INTENT, LOCAL, RecordKind, no_record, records_of
from plait.store.relations import Derived

_WORD = "http-route"
hostname_claim = keys.KeyPattern[str]("alloc/hostname/{name}")


def _derived(route: HttpRoute) -> Derived:
    """Its names, and its uses of its service and of its containers' ports."""
    yield from ((hostname_claim(name), route.id) for name in (route.name, *sorted(route.claimed_redirects)))
    yield from ((keys.used(each, _WORD, route.id), route.id) for each in (route.service, *route.containers))


def _needs(route: HttpRoute) -> Iterator[str]:
    yield keys.service(route.service)
    yield from (keys.port(network_of_port(each) or "", each) for each in route.containers)


def _release(route: HttpRoute, deleted: str, revision: Revision) -> Sequence[Write]:
    """A route is deleted with its service, and a declared one that nothing holds also with its last port."""
    others = {id: port for id, port in route.asked_ports.items() if id != deleted}
    if deleted == route.service or (route.is_declared and not others and not route.held):
        return gone(records_of(route))
    return updated(route, route.with_containers(others), revision)[1]


ROUTE = RecordKind(
    keys.ROOT + "http-route/{id}/info",
    INTENT | BUNDLED,
    HttpRoute,
    names=_WORD,
    command="http",
    derived=_derived,
    needs=_needs,
    used_as=_WORD,
    release=_release,
)
REPORT = RecordKind(keys.report("{host}", "proxy"), LOCAL | BUNDLED, ProxyReport, screen=no_record)
KINDS = ROUTE, REPORT

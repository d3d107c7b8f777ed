"""The fields and the row of an HTTP route."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypedDict

from plait.features.https.model import HttpRoute
from plait.fields import table
from plait.fields.table import REQUIRED, Flag, option, row_of
from plait.intent import Intent
from plait.intent.lookup.names import network_of_port
from plait.model.entities import Port
from plait.model.services import Service
from plait.store import keys
from plait.store.reads import read_objects


@dataclass(frozen=True, kw_only=True)
class HttpRouteFields:
    service: str = option(
        REQUIRED,
        "Service that receives the requests.",
        table.name,
        Flag("--service SERVICE", "The service that receives the requests.", is_required=True),
        refers_to="service",
    )
    port: int | None = option(
        None,
        "The service's port [its only one, or 80].",
        Flag(
            "--port PORT",
            "The service's TCP port for plain HTTP [default: its only one, or 80].",
            clear=("--default-port", "Use the service's only TCP port, or 80."),
        ),
    )


class HttpRouteRow(TypedDict):
    """A host name with its service. `containers` are the ports whose labels declare it."""

    name: str
    id: str
    project: str
    service: str
    port: int | None
    containers: list[str]


async def route_rows(intent: Intent, routes: Sequence[HttpRoute]) -> list[HttpRouteRow]:
    """Return routes with the names of their services and containers."""
    services = await read_objects(intent.store, Service, {keys.service(each.service) for each in routes})
    wanted = {keys.port(network_of_port(id) or "", id) for each in routes for id in each.containers}
    called = {each.id: each.name for each in services}
    called |= {each.id: each.name for each in await read_objects(intent.store, Port, wanted)}
    return [
        row_of(HttpRouteRow, HttpRouteFields, route)
        | {
            "service": called.get(route.service, route.service),
            "containers": sorted(called.get(id, id) for id in route.containers),
        }
        for route in routes
    ]

"""The fields and the row of an HTTP route."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypedDict

from plait.features.https import syntax
from plait.features.https.model import BackendProtocol, HttpRoute, port_of, tcp_port
from plait.features.https.states import read_reports, state_of
from plait.fields import table
from plait.fields.table import REQUIRED, Flag, Notation, option, row_of
from plait.intent import Intent
from plait.intent.cluster.silent_hosts import utc_text
from plait.intent.lookup.names import network_of_port
from plait.model.checks import Invalid
from plait.model.engines.containers import listed_name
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
    allow: tuple[str, ...] = option(
        (),
        "Its only clients: addresses, prefixes or devices [all].",
        Notation(syntax.client, str),
        Flag("--allow CLIENTS", "An address, a prefix, 'devices' or 'all'; repeatable.", takes_commas=True),
        stored="own_options.allow",
    )
    users: tuple[str, ...] = option(
        (),
        "Users who may log in, as NAME:HASH with a bcrypt hash [no login].",
        Notation(syntax.user, str),
        Flag(
            "--user NAME:HASH",
            "Require this login, with a hash of 'caddy hash-password'; repeatable.",
            clear=("--no-users", "Require no login."),
            takes_commas=True,
        ),
        stored="own_options.users",
    )
    redirects: tuple[str, ...] = option(
        (),
        "Other host names that redirect to it.",
        Notation(syntax.host_name, str),
        Flag(
            "--redirect NAME",
            "Another host name that redirects to this one; repeatable.",
            clear=("--no-redirects", "Remove all redirects."),
            takes_commas=True,
        ),
        stored="own_options.redirects",
    )
    backend: BackendProtocol = option(
        BackendProtocol.HTTP,
        "Protocol of the backends.",
        Flag("--backend", "The protocol of the backends [default: http]."),
        stored="own_options.backend",
    )
    sticky: bool = option(
        False,
        "A cookie keeps each browser at its backend.",
        Flag("--sticky/--no-sticky", "Keep each browser at its backend, by a cookie."),
        stored="own_options.sticky",
    )
    strip: bool = option(
        False,
        "The route's path is removed from requests.",
        Flag("--strip/--no-strip", "Remove the route's path from requests."),
        stored="own_options.strip",
    )


class HttpRouteRow(TypedDict):
    """A host name with its service. `containers` are the ports whose labels declare it.

    `state`: ok, unknown, or the code of a fault that a proxy's checks have found. `expires`: the earliest
    expiry of the proxies' certificates. `error_percent`: the share of 5xx among the backends' answers in the
    last five minutes, at the proxy with the highest one; null if no proxy counts them. It is also null
    for a failing site without recent errors, as after a quiet night or a restart of the agent.
    """

    name: str
    id: str
    project: str
    service: str
    port: int | None
    containers: list[str]
    allow: list[str]
    users: list[str]
    redirects: list[str]
    backend: str
    sticky: bool
    strip: bool
    backend_port: int | None
    state: str
    error_percent: int | None
    expires: str | None


async def route_rows(intent: Intent, routes: Sequence[HttpRoute]) -> list[HttpRouteRow]:
    """Return routes with the names of their services and containers."""
    services = await read_objects(intent.store, Service, {keys.service(each.service) for each in routes})
    wanted = {keys.port(network_of_port(id) or "", id) for each in routes for id in each.containers}
    called = {each.id: each.name for each in services}
    called |= {each.id: listed_name(each) for each in await read_objects(intent.store, Port, wanted)}
    reports, by_id = await read_reports(intent.store), {service.id: service for service in services}

    def row(route: HttpRoute) -> HttpRouteRow:
        options, service = route.options, by_id.get(route.service)
        expiries = (report.certificates.get(route.host) for report in reports)
        percents = (
            report.error_percents[route.name] for report in reports if route.name in report.error_percents
        )
        if any(route.name in report.failing for report in reports):
            percents = (percent for percent in percents if percent)
        return row_of(HttpRouteRow, HttpRouteFields, route) | {
            "service": called.get(route.service, route.service),
            "containers": sorted(called.get(id, id) for id in route.containers),
            "allow": list(options.allow),
            "users": options.user_names,
            "redirects": list(options.redirects),
            "backend": str(options.backend),
            "sticky": options.sticky,
            "strip": options.strip,
            "backend_port": None if service is None else _backend_port(route, service),
            "state": state_of(route, reports),
            "error_percent": max(percents, default=None),
            "expires": utc_text(min(filter(None, expiries), default=None)),
        }

    return list(map(row, await intent.http_routes.as_served(routes)))


def _backend_port(route: HttpRoute, service: Service) -> int | None:
    try:
        return tcp_port(service, port_of(service, route.port)).target
    except Invalid:
        return None

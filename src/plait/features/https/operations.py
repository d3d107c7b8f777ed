"""`plait http` and `plait proxy list`, and their REST resources."""

from typing import TypedDict

import click

from plait.api.resource import ApiExtension, P, Resource, collection
from plait.cli.commands import extended
from plait.features.https import commands
from plait.features.https.fields import HttpRouteFields, HttpRouteRow, route_rows
from plait.features.https.model import HttpRoute
from plait.features.https.states import proxies
from plait.operations.lists import ListOf
from plait.operations.objects import Collection, Settings, create_flags, replaces_lists, set_flags
from plait.operations.operation import Context, Operations, UsageError
from plait.operations.results import Columns, Result, tabulated

LIST = ListOf(
    HttpRouteRow,
    Columns(
        ("name", "service", "port", "containers", "backend_port", "state", "expires", "error_percent"),
        if_any=("allow", "users"),
        wide=("redirects", "id"),
    ),
)

http = Operations(
    "http",
    "Manage the host names at which the proxies serve services by HTTPS.",
    "ROUTE is a host name, NAME/PATH or an id. Containers get a host name by the label plait.http.",
)
ROUTES = Collection(
    http,
    HttpRoute,
    lambda intent: intent.http_routes,
    route_rows,
    HttpRouteRow,
    argument="route",
    noun=HttpRoute.kind,
)


@http.operation("create", "plait http create shop.example.com --service shop")
@click.argument("name")
@create_flags(HttpRouteFields)
async def create(context: Context, name: str, settings: Settings) -> Result[HttpRouteRow]:
    """Route a host name, or NAME/PATH, to a service. The proxies obtain its certificate."""
    return await ROUTES.named(context, await context.intent.http_routes.create(name, **settings))


@replaces_lists(ROUTES.read)
@http.operation("set", "plait http set shop.example.com --service shop-v2")
@ROUTES.argument
@set_flags(HttpRouteFields)
async def set_(context: Context, route: str, settings: Settings) -> Result[HttpRouteRow]:
    """Change a route; requests that are under way are completed."""
    if not settings:
        raise UsageError("nothing to change", "give --service or another option")
    return await ROUTES.named(context, await context.intent.http_routes.set(route, **settings))


@http.operation("release", "plait http release shop.example.com")
@ROUTES.argument
async def release(context: Context, route: str) -> Result[HttpRouteRow]:
    """Take a host name and its restrictions from the containers that are stopped, or on dead hosts.

    The name is free unless other containers run with it. A container asks for it again at its next start.
    """
    return await ROUTES.named(context, await context.intent.http_routes.release(route))


ROUTES.plain_list("List the project's host names.", LIST, "plait http list")
ROUTES.plain_show("Show one route.", "plait http show shop.example.com")
ROUTES.plain_delete("Delete routes, and free their host names.", "plait http delete shop.example.com")


class ProxyRow(TypedDict):
    """A host that runs a proxy, and the proxy's public port in the project `plait`."""

    host: str | None
    port: str


_proxy = Operations("proxy", "Run Caddy on this host, to serve all host names of 'plait http' by HTTPS.")


@_proxy.operation("list", "plait proxy list")
async def list_(context: Context) -> Result[list[ProxyRow]]:
    """List the hosts that have a proxy. 'plait status' shows their problems."""
    rows: list[ProxyRow] = [{"host": each.host, "port": each.name} for each in await proxies(context.store)]
    return tabulated(rows, Columns(("host", "port")), of="host")


proxy = extended(_proxy, commands.setup, commands.configure, commands.remove)

API = ApiExtension(
    [
        *collection(P + "/http-routes/{route}", http),
        Resource("POST", P + "/http-routes/{route}/release", http["release"]),
        Resource("GET", "/proxies", _proxy["list"]),
    ],
    "export",
)

"""All routes of the server: the operations' resources, those of its own, and the web UI."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from functools import cached_property, partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Match, Route, WebSocketRoute
from starlette.types import Scope

from plait.api import protocol
from plait.api.access.audit import AuditLog
from plait.api.access.authentication import Authenticator
from plait.api.access.tokens import Caller
from plait.api.http import (
    COOKIE,
    SESSION,
    AdmittedRequest,
    Handler,
    PathEndpoint,
    error_response,
    is_encrypted,
    json_response,
)
from plait.api.live import LiveTopology
from plait.api.problems import Malformed
from plait.api.resources import RESOURCES, ROOT
from plait.api.rest import handlers, openapi
from plait.api.rest.operations import RestOperation
from plait.api.running.job import OperationRunner, Terminals
from plait.api.streams import FEATURE_STREAMS
from plait.api.websocket import FEATURE_WEBSOCKETS, SocketEndpoint, refuse_plain_request
from plait.intent.errors import NotFound
from plait.operations.operation import Context
from plait.store.api import Store

HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-store",
    "X-Accel-Buffering": "no",
}
"""Headers of every response. A port's state changes without its ETag, so nothing may be cached."""

_PAGE = Path(__file__).with_name("page")
_MEDIA_TYPES = {".html": "text/html", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml"}


class Api:
    """The state that the socket and the port share. Setting `stopping` ends all streams."""

    def __init__(
        self, settings: Context, terminals: Terminals, store: Store, audit: AuditLog, rate: int
    ) -> None:
        self.runner = OperationRunner(settings, store, audit)
        self.stopping = asyncio.Event()
        self._terminals = terminals
        self._authenticator = Authenticator(store, rate)
        self._live = LiveTopology(store)
        self._operations = [RestOperation(each) for each in RESOURCES]
        self._websockets = [handler(settings, store, audit) for handler in FEATURE_WEBSOCKETS]
        self._streams = [handler(settings, store, audit) for handler in FEATURE_STREAMS]

    async def run(self) -> None:
        """Follow the store, for ever."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._authenticator.run())
            tasks.create_task(self._live.run())

    def app(self, anonymous: Caller | None) -> Starlette:
        """Return the application for a socket. `anonymous`: the caller of requests without a token."""
        paths = defaultdict[str, dict[str, Handler]](dict)
        for each in self._operations:
            paths[ROOT + each.resource.path][each.resource.method] = partial(
                handlers.resource, self.runner, each
            )
        paths[protocol.PATH] = {"POST": partial(handlers.command_line, self.runner, self._terminals)}
        paths[SESSION] = {"GET": _caller, "POST": _sign_in, "DELETE": _sign_out}
        paths[f"{ROOT}/topology"] = {"GET": self._topology}
        paths[f"{ROOT}/problems"] = {"GET": self._problems}
        paths[f"{ROOT}/events"] = {"GET": self._events}
        paths.update({each.path: {"GET": each.respond} for each in self._streams})
        paths.update({each.path: {"GET": refuse_plain_request} for each in self._websockets})
        routes: list[BaseRoute] = [
            _Route(path, PathEndpoint(methods, self._authenticator, anonymous, self.stopping))
            for path, methods in paths.items()
        ]
        routes += [
            WebSocketRoute(each.path, SocketEndpoint(each, self._authenticator, anonymous, self.stopping))
            for each in self._websockets
        ]
        routes += [Route(f"{ROOT}/openapi.json", self._openapi), *_page()]
        app = Starlette(routes=routes, exception_handlers={404: _unknown_path, Exception: _fault})
        app.router.redirect_slashes = False
        return app

    async def _topology(self, admitted: AdmittedRequest) -> Response:
        handlers.refuse_misplaced(admitted)
        return await self._live.topology(admitted.request, admitted.caller.project)

    async def _problems(self, admitted: AdmittedRequest) -> Response:
        handlers.refuse_misplaced(admitted)
        return await self._live.problems(admitted.caller.project)

    async def _events(self, admitted: AdmittedRequest) -> Response:
        handlers.refuse_misplaced(admitted, query=("after",))
        if len(set(admitted.request.query_params.getlist("after"))) > 1:
            raise Malformed("field 'after' is given twice", "give it once")
        return await self._live.events(admitted.request, admitted.caller.project)

    async def _openapi(self, request: Request) -> Response:
        return json_response(self._description)

    @cached_property
    def _description(self) -> dict[str, Any]:
        return openapi.document(self._operations)


async def _caller(admitted: AdmittedRequest) -> Response:
    return json_response(admitted.caller)


async def _sign_in(admitted: AdmittedRequest) -> Response:
    response = await _caller(admitted)
    if admitted.token is not None:
        is_tls = is_encrypted(admitted.request)
        response.set_cookie(
            COOKIE, admitted.token, path=None, secure=is_tls, httponly=True, samesite="strict"
        )
    return response


async def _sign_out(admitted: AdmittedRequest) -> Response:
    response = await _caller(admitted)
    response.set_cookie(COOKIE, max_age=0, path=None)
    return response


def _page() -> list[Route]:
    """Return a route for each file of the web UI. They are read now, because an upgrade replaces them."""

    def served(file: Path) -> Callable[[Request], Awaitable[Response]]:
        content = file.read_bytes()

        async def answer(request: Request) -> Response:
            return Response(content, media_type=_MEDIA_TYPES[file.suffix])

        return answer

    files = (each for each in _PAGE.rglob("*") if each.suffix in _MEDIA_TYPES)
    return [Route(f"/{each.relative_to(_PAGE)}".removesuffix("index.html"), served(each)) for each in files]


class _Route(Route):
    """A route whose parameter `port` or `route` may have an encoded slash, as in `shop%2Fapi`."""

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        raw = scope.get("raw_path") or b""
        name = next((name for name in ("port", "route") if name in self.param_convertors), None)
        if name is None or b"%2f" not in raw.lower():
            return super().matches(scope)
        path = "/".join(unquote(each).replace("/", "%2F") for each in raw.split(b"/"))
        match, found = super().matches({**scope, "path": path})
        if match is not Match.NONE:
            found["path_params"][name] = found["path_params"][name].replace("%2F", "/")
        return match, found


async def _unknown_path(request: Request, error: Exception) -> Response:
    path = request.scope["path"][:200]
    return error_response(
        NotFound(f"there is no resource {path!r}", f"{ROOT}/openapi.json lists those that exist")
    )


async def _fault(request: Request, error: Exception) -> Response:
    return error_response(error)

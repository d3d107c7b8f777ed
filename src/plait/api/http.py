"""The steps that all requests share: the token, a bounded body, errors as problems, and an end in time.

A browser may carry its token in a cookie. The cookie counts only for GET, so no other site can make a change.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Mapping
from contextlib import ExitStack, aclosing, suppress
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any, TypeVar, cast

import msgspec
from starlette.requests import ClientDisconnect, HTTPConnection, Request
from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from plait.api import problems
from plait.api.access.authentication import Authenticator
from plait.api.access.tokens import Caller, Role
from plait.api.problems import Problem, Refusal, TooLarge, TooSlow, WrongMethod
from plait.api.resources import ROOT

R = TypeVar("R")

MAX_BODY_BYTES = 16 << 20
BODY_TIMEOUT_S = 60
COOKIE = "plait_token"
SESSION = f"{ROOT}/session"
OWNER = Caller("(socket)", Role.ADMIN, None)
"""The caller at the unix socket, which only the server's own user can open."""


@dataclass(frozen=True, slots=True)
class AdmittedRequest:
    """A request that was admitted. `token` is its text."""

    request: Request
    body: bytes
    caller: Caller
    address: str
    token: str | None


Handler = Callable[[AdmittedRequest], Awaitable[Response]]


class PathEndpoint:
    """The ASGI application of one path. `anonymous`: the caller of requests without a token."""

    def __init__(
        self,
        handlers: Mapping[str, Handler],
        authenticator: Authenticator,
        anonymous: Caller | None,
        stopping: asyncio.Event,
    ) -> None:
        self._handlers = handlers
        self._authenticator = authenticator
        self._anonymous = anonymous
        self._stopping = stopping

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        text, address = _token(request), client_address(request)
        with suppress(ClientDisconnect), ExitStack() as stack:
            token = None
            try:
                handle = self._handler(request)
                if text is not None or (caller := self._anonymous) is None:
                    token = await self._authenticator.admit(text, address)
                    stack.enter_context(self._authenticator.opened(token))
                    caller = token.caller
                admitted = AdmittedRequest(request, await _body(request), caller, address, text)
                response = await _first(handle(admitted), _departure(receive))
            except problems.EXPECTED as error:
                response = error_response(error)
            if not isinstance(response, StreamingResponse):
                await response(scope, receive, send)
                return
            ends = [self._stopping.wait(), _departure(receive)]
            if token and text:
                ends.append(self._authenticator.outlive(token, text))
            await _stream(response, send, *ends, is_head=request.method == "HEAD")

    def _handler(self, request: Request) -> Handler:
        method = _method(request)
        if method not in self._handlers:
            allowed = ", ".join(self._handlers)
            refusal = WrongMethod(f"this resource has no {request.method}", f"use {allowed}")
            refusal.headers = {"Allow": allowed.replace("GET", "GET, HEAD")}
            raise refusal
        return self._handlers[method]


def json_response(content: Any, status: int = 200, *, media_type: str = "application/json") -> Response:
    return Response(msgspec.json.encode(content) + b"\n", status, media_type=media_type)


def problem_response(problem: Problem) -> Response:
    return json_response(problem, problem["status"], media_type=problems.MEDIA_TYPE)


def error_response(error: Exception) -> Response:
    response = problem_response(problems.problem_of(error))
    response.headers.update(error.headers if isinstance(error, Refusal) else {})
    return response


def is_encrypted(request: Request) -> bool:
    """Whether the client uses TLS, to this server or to a proxy in front of it."""
    return request.scope["scheme"] == "https" or _forwarded(request, "X-Forwarded-Proto").lower() == "https"


def client_address(request: HTTPConnection) -> str:
    """Return the client's address, also behind a proxy."""
    if request.client is None:
        return "socket"
    try:
        return str(ip_address(_forwarded(request, "X-Forwarded-For").partition("%")[0]))
    except ValueError:
        return request.client.host


def _forwarded(request: HTTPConnection, header: str) -> str:
    """Return the entry that a proxy on this machine appended to a header; earlier ones are the client's.

    Only a port without TLS has such a proxy, because `--no-tls` listens on loopback alone.
    """
    if request.client is None or request.scope["scheme"] not in ("http", "ws"):
        return ""
    return ",".join(request.headers.getlist(header)).rpartition(",")[2].strip()


def _method(request: Request) -> str:
    """HEAD is answered as GET; the HTTP server leaves the body out (RFC 9110, 9.3.2)."""
    return "GET" if request.method == "HEAD" else request.method


def bearer_token(request: HTTPConnection) -> str | None:
    """Return the token in the header `Authorization`; None without that header."""
    if (header := request.headers.get("Authorization")) is None:
        return None
    scheme, _, text = header.partition(" ")
    return text.strip() if scheme.lower() == "bearer" else ""


def _token(request: Request) -> str | None:
    if (text := bearer_token(request)) is not None:
        return text
    is_signing_out = request.method == "DELETE" and request.scope["path"] == SESSION
    return request.cookies.get(COOKIE) if _method(request) == "GET" or is_signing_out else None


async def _body(request: Request) -> bytes:
    body = bytearray()
    try:
        async with asyncio.timeout(BODY_TIMEOUT_S):
            async for part in request.stream():
                body += part
                if len(body) > MAX_BODY_BYTES:
                    raise TooLarge(
                        f"the request has more than {MAX_BODY_BYTES >> 20} MiB", "send it in parts"
                    )
    except TimeoutError:
        raise TooSlow(f"the request was not complete after {BODY_TIMEOUT_S} s", "send it again") from None
    return bytes(body)


async def _stream(
    response: StreamingResponse, send: Send, *ends: Coroutine[Any, Any, Any], is_head: bool
) -> None:
    """Send a stream until it is over, or one of `ends` is."""

    async def pass_on() -> None:
        async with aclosing(cast(AsyncGenerator[bytes, None], response.body_iterator)) as parts:
            async for part in parts:
                if is_head:
                    break
                await send({"type": "http.response.body", "body": part, "more_body": True})

    await send(
        {"type": "http.response.start", "status": response.status_code, "headers": response.raw_headers}
    )
    with suppress(Refusal):
        await _first(pass_on(), *ends)
    await send({"type": "http.response.body"})


async def _departure(receive: Receive) -> Any:
    """Raise ClientDisconnect when the client has left."""
    while (await receive())["type"] != "http.disconnect":
        pass
    raise ClientDisconnect


async def _first(*work: Awaitable[R]) -> R:
    """Return or raise as the first of `work` to end does; cancel the others."""
    tasks = [asyncio.ensure_future(each) for each in work]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in tasks if task.done()).result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

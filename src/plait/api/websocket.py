"""The WebSockets of features, which have the tokens, rates and problem details of requests.

Only the header `Authorization` counts, because a browser sends its cookie with any site's WebSocket.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar

from starlette.responses import Response
from starlette.types import Receive, Scope, Send
from starlette.websockets import WebSocket

from plait.api.access.audit import AuditLog
from plait.api.access.authentication import Authenticator
from plait.api.access.tokens import Caller, Token
from plait.api.http import AdmittedRequest, bearer_token, client_address, error_response
from plait.api.problems import EXPECTED, Malformed, Unavailable
from plait.features import WEBSOCKETS, Hook
from plait.operations.operation import Context
from plait.runtime.tasks import until_one_ends
from plait.store.api import Store

MAX_MESSAGE_BYTES = 1 << 17


@dataclass(frozen=True, slots=True)
class AdmittedSocket:
    """A handshake that was admitted. `outlive` raises Refusal when the token ends, or the server stops."""

    websocket: WebSocket
    caller: Caller
    address: str
    outlive: Callable[[], Coroutine[Any, Any, None]]


class SocketHandler(ABC):
    """A feature's WebSockets at `path`. `settings` are those of `plait api` itself."""

    path: ClassVar[str]

    def __init__(self, settings: Context, store: Store, audit: AuditLog) -> None:
        self.settings = settings
        self.store = store
        self.audit = audit

    @abstractmethod
    async def handle(self, admitted: AdmittedSocket) -> None:
        """Accept the WebSocket and serve it. Before that, an error of `EXPECTED` refuses the handshake."""


class SocketEndpoint:
    """The ASGI application of one handler. `anonymous`: the caller of handshakes without a token."""

    def __init__(
        self,
        handler: SocketHandler,
        authenticator: Authenticator,
        anonymous: Caller | None,
        stopping: asyncio.Event,
    ) -> None:
        self._handler = handler
        self._authenticator = authenticator
        self._anonymous = anonymous
        self._stopping = stopping

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        websocket = WebSocket(scope, receive, send)
        text, address = bearer_token(websocket), client_address(websocket)
        try:
            with ExitStack() as stack:
                token = None
                if text is not None or (caller := self._anonymous) is None:
                    token = await self._authenticator.admit(text, address)
                    stack.enter_context(self._authenticator.opened(token))
                    caller = token.caller
                outlive = partial(self._outlive, token, text or "")
                await self._handler.handle(AdmittedSocket(websocket, caller, address, outlive))
        except EXPECTED as error:
            with suppress(OSError):  # The client has disconnected.
                await websocket.send_denial_response(error_response(error))

    async def _outlive(self, token: Token | None, text: str) -> None:
        of_token = [] if token is None else [self._authenticator.outlive(token, text)]
        await until_one_ends(self._stop(), *of_token)

    async def _stop(self) -> None:
        await self._stopping.wait()
        raise Unavailable("the server is stopping", "connect again")


async def refuse_plain_request(admitted: AdmittedRequest) -> Response:
    """Answer a request at the path of a WebSocket."""
    raise Malformed(
        "the request is no WebSocket handshake", "let the proxy pass the headers Upgrade and Connection"
    )


FEATURE_WEBSOCKETS: Hook[type[SocketHandler]] = Hook(WEBSOCKETS)

"""Metadata requests that are proxied to OpenStack's Nova, signed so that Nova trusts the instance id.

Nothing of the guest's own headers is passed on: Nova trusts those that name the instance.
Source: nova/api/metadata/handler.py, `_handle_instance_id_request`.
"""

import asyncio
import hashlib
import hmac
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from urllib.parse import urlsplit

import h11
import msgspec
import structlog

from plait.net.http_server import HttpResponse
from plait.net.http_stream import HttpStream, TooLong

log = structlog.get_logger("plait.metadata")

ANSWERS_WITHIN_S = 30.0
MAX_ANSWER_BYTES = 1 << 20
_FORBIDDEN = 403


class NovaInstance(msgspec.Struct, frozen=True):
    """The asking guest, as Nova knows it: the ids of the instance and its tenant, and its address."""

    id: str
    tenant: str
    address: str


class Nova:
    """Nova's metadata API at `url`, which has the same shared `secret`.

    `on_state` gets "ok", or the problem and its remedy.
    """

    def __init__(
        self,
        url: str,
        secret: str,
        on_state: Callable[[str], None],
        *,
        answers_within_s: float = ANSWERS_WITHIN_S,
    ) -> None:
        self._url = url
        self._parts = urlsplit(url)
        self._secret = secret.encode()
        self._on_state = on_state
        self._state = "ok"
        self._answers_within_s = answers_within_s
        # Lookups of a name that no server knows take long: they keep no other thread of the agent busy.
        self._lookups = ThreadPoolExecutor(1, thread_name_prefix="plait-nova")
        on_state(self._state)

    async def ask(self, method: bytes, target: bytes, body: bytes, instance: NovaInstance) -> HttpResponse:
        """Return Nova's response to a guest's request, or an error response with the reason."""
        try:
            async with asyncio.timeout(self._answers_within_s):
                answer = await self._exchange(method, target, body, instance)
        except TimeoutError:
            self._note(f"{self._url} does not answer within {self._answers_within_s:g} s")
            return HttpResponse(504, b"metadata service does not answer: try again")
        except OSError as error:
            self._note(f"{self._url} can't be reached: {error.strerror or error}")
            return HttpResponse(503, b"metadata service can't be reached: try again")
        except (h11.ProtocolError, TooLong) as error:
            self._note(f"{self._url} sends an invalid response: {error}")
            return HttpResponse(502, b"metadata service gives no proper answer")
        if answer.status == _FORBIDDEN:
            self._note(
                f"{self._url} refuses this host's signature: give option metadata_proxy_secret the value of "
                "metadata_proxy_shared_secret in nova.conf"
            )
        else:
            self._note("ok")
        return answer

    async def _exchange(
        self, method: bytes, target: bytes, body: bytes, instance: NovaInstance
    ) -> HttpResponse:
        """Raises OSError, ProtocolError, TooLong."""
        reader, writer = await self._connect()
        try:
            stream = HttpStream(h11.CLIENT, reader, writer)
            request = h11.Request(method=method, target=target, headers=self._headers(body, instance))
            stream.send(request, *([h11.Data(data=body)] if body else []), h11.EndOfMessage())
            if (head := await stream.response()) is None:
                raise h11.RemoteProtocolError("it closes the connection without a response")
            type = dict(head.headers).get(b"content-type", b"text/plain").decode("latin-1")
            return HttpResponse(head.status_code, await stream.body(MAX_ANSWER_BYTES), type)
        finally:
            writer.transport.abort()

    async def _connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        is_secure = self._parts.scheme == "https"
        host, port = self._parts.hostname or "", self._parts.port or (443 if is_secure else 80)
        look_up = partial(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM)
        found = await asyncio.get_running_loop().run_in_executor(self._lookups, look_up)
        for last, (*_, address) in enumerate(found, 1 - len(found)):
            try:
                return await asyncio.open_connection(
                    str(address[0]), port, ssl=is_secure or None, server_hostname=host if is_secure else None
                )
            except OSError:
                if not last:
                    raise
        raise OSError(f"{host} has no address")

    def _headers(self, body: bytes, instance: NovaInstance) -> list[tuple[str, str]]:
        signature = hmac.new(self._secret, instance.id.encode(), hashlib.sha256).hexdigest()
        length = [("Content-Length", str(len(body)))] if body else []
        return [
            ("Host", self._parts.netloc),
            ("Connection", "close"),
            ("X-Instance-ID", instance.id),
            ("X-Tenant-ID", instance.tenant),
            ("X-Instance-ID-Signature", signature),
            ("X-Forwarded-For", instance.address),
            *length,
        ]

    def _note(self, state: str) -> None:
        """Report a state when it changes."""
        if state == self._state:
            return
        self._state = state
        self._on_state(state)
        if state == "ok":
            log.info("Nova answers for metadata again", url=self._url)
        else:
            log.warning("guests get no metadata from Nova", reason=state)

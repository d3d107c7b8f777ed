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

import msgspec
import structlog

from plait.net.http import http_client
from plait.net.http.http_server import HttpResponse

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
        except http_client.InvalidResponse as error:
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
        """Raises OSError, InvalidResponse."""
        async with http_client.request(
            method.decode(),
            self._parts,
            target=target,
            headers=self._headers(instance),
            body=body,
            addresses=await self._addresses(),
        ) as response:
            type = response.headers.get(b"content-type", b"text/plain").decode("latin-1")
            return HttpResponse(response.status, await response.body(MAX_ANSWER_BYTES), type)

    async def _addresses(self) -> list[str]:
        look_up = partial(socket.getaddrinfo, self._parts.hostname, None, type=socket.SOCK_STREAM)
        found = await asyncio.get_running_loop().run_in_executor(self._lookups, look_up)
        return [str(address[0]) for *_, address in found]

    def _headers(self, instance: NovaInstance) -> dict[str, str]:
        signature = hmac.new(self._secret, instance.id.encode(), hashlib.sha256).hexdigest()
        return {
            "X-Instance-ID": instance.id,
            "X-Tenant-ID": instance.tenant,
            "X-Instance-ID-Signature": signature,
            "X-Forwarded-For": instance.address,
        }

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

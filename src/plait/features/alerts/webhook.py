"""One HTTP request to a secret URL.

Rule 1: no error has a part of the URL, or of the response, which may quote it.
Rule 2: a redirection is not followed, because it would pass the message to another party.
"""

import asyncio
import os
import socket
import ssl
import time
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from email.utils import parsedate_to_datetime
from importlib import import_module
from typing import NamedTuple
from urllib.parse import SplitResult, quote, unquote_to_bytes, urlsplit

from plait import __version__
from plait.model.checks import Invalid

TIMEOUT_S = 15.0
MAX_URL = 2000
MAX_RETRY_AFTER_S = 3600.0
_BODY_S, _BODY_BYTES = 2.0, 100
_AS_WRITTEN = "%/?:@!$&'()*+,;=[]"


class Request(NamedTuple):
    """`query` is added to that of the URL. `refusals`: short bodies that mean a failure."""

    method: str
    headers: Mapping[str, str] = {}
    body: bytes = b""
    query: str = ""
    refusals: tuple[bytes, ...] = ()


class Undelivered(Exception):
    """The receiver has not confirmed a request. `retry_after_s`: the pause that it asks for."""

    def __init__(self, reason: str, retry_after_s: float = 0) -> None:
        super().__init__(reason)
        self.retry_after_s = retry_after_s


class UnknownCheck(Undelivered):
    """The receiver has answered with one of the request's `refusals`."""


def parse(url: str) -> SplitResult:
    """Return the parts of a URL. Raises Invalid."""
    remedy = "write it like https://ntfy.sh/TOPIC"
    if len(url) > MAX_URL:
        raise Invalid(f"the URL has more than {MAX_URL} characters", remedy)
    if not url.isprintable() or " " in url:
        raise Invalid("the URL has a space or a control character", remedy)
    if "#" in url:
        raise Invalid("the URL has a '#', and the rest would not be sent", "write it as %23")
    if not url.lower().startswith(("http://", "https://")):
        raise Invalid("the URL does not begin with https:// or http://", remedy)
    with suppress(ValueError):
        parts = urlsplit(url)
        if parts.hostname and parts.port != 0 and _authority(parts):
            return parts
    raise Invalid("the URL has no valid host and port", remedy)


async def send(url: str, request: Request) -> None:
    """Return when the receiver has answered with a success. Raises Undelivered."""
    # An agent without a receiver saves the client's memory. The import takes 0.1 s, so it has a thread.
    await asyncio.to_thread(import_module, "plait.net.http.http_client")
    from plait.net.http import http_client

    try:
        parts, body = parse(url), b""
        exchange = http_client.request(
            request.method,
            parts._replace(netloc=_authority(parts)),
            target=_target(parts, request),
            headers=_headers(parts, request),
            body=request.body,
        )
        async with asyncio.timeout(TIMEOUT_S), exchange as response:
            if request.refusals:
                # If the body is long, late or cut off, the status decides.
                with suppress(OSError, http_client.InvalidResponse):
                    body = await asyncio.wait_for(response.body(_BODY_BYTES), _BODY_S)
    except Invalid as error:
        raise Undelivered(str(error)) from None
    except OSError as error:
        raise Undelivered(_reason(error)) from None
    except http_client.InvalidResponse:
        raise Undelivered("the receiver sends no HTTP response") from None
    if body.strip() in request.refusals:
        raise UnknownCheck("the receiver does not know this check")
    if not 200 <= response.status < 300:
        pause = response.headers.get(b"retry-after", b"").decode("latin-1")
        raise Undelivered(f"HTTP status {response.status}", retry_after_s(pause, time.time()))


def retry_after_s(header: str, now: float) -> float:
    """Return the pause of a Retry-After, which has seconds or a date (RFC 9110, 10.2.3); 0 if unreadable."""
    try:
        pause_s = float(header)
    except ValueError:
        try:
            pause_s = parsedate_to_datetime(header).timestamp() - now
        except (ValueError, OverflowError):
            return 0
    return min(pause_s, MAX_RETRY_AFTER_S) if pause_s > 0 else 0


def _headers(url: SplitResult, request: Request) -> dict[str, str]:
    headers = {"User-Agent": f"Plait/{__version__}", **request.headers}
    if url.username is not None:
        credentials = unquote_to_bytes(f"{url.username}:{url.password or ''}")
        headers["Authorization"] = f"Basic {b64encode(credentials).decode()}"
    return headers


def _target(url: SplitResult, request: Request) -> bytes:
    target = url.path or "/"
    if query := "&".join(filter(None, (url.query, request.query))):
        target += f"?{query}"
    return quote(target, _AS_WRITTEN).encode()


def _authority(url: SplitResult) -> str:
    """Return the value of the header Host. Raises ValueError."""
    host = (url.hostname or "").encode("idna").decode()
    if ":" in host:
        host = f"[{host}]"
    return f"{host}:{url.port}" if url.port else host


def _reason(error: OSError) -> str:
    match error:
        case TimeoutError():
            return f"no response within {TIMEOUT_S:g} s"
        case socket.gaierror():
            return "the receiver's name can't be resolved"
        case ssl.SSLCertVerificationError():
            return "the receiver's certificate is expired, for another name, or of an unknown CA"
        case ssl.SSLError():
            return "the TLS handshake has failed"
    return os.strerror(error.errno).lower() if error.errno else "the connection has failed"

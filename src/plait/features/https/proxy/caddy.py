"""The running Caddy, as the agent sees it: its admin socket, its TLS handshakes, and its failed orders."""

import asyncio
import os
import socket
import ssl
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from typing import NamedTuple

import msgspec
from cryptography import x509

from plait.features.https.model import HTTPS_PORT
from plait.features.https.proxy import caddy_config
from plait.features.https.proxy.caddy_config import Sites
from plait.features.https.settings import ProxySettings
from plait.frontends.http import HttpError, listen, whole

_ANSWERS_WITHIN_S = 20.0
_HANDSHAKE_S = 2.0
_LOG_TAIL_BYTES = 256 * 1024
_LONGEST_REASON = 300


class Validity(NamedTuple):
    """The lifetime of a certificate."""

    first: datetime
    last: datetime

    def is_overdue(self, now: datetime) -> bool:
        """Whether a renewal has failed for a while: Caddy begins when a third of the lifetime is left."""
        return self.last - now < (self.last - self.first) / 4


class _Failure(msgspec.Struct):
    """A line of Caddy's log. Source: certmagic, config.go, "could not get certificate from issuer"."""

    identifier: str
    error: str


async def load(settings: ProxySettings, sites: Sites) -> bool:
    """Give Caddy its configuration; return False if it has it already. Raises OSError, HttpError."""
    newer, older = (caddy_config.serving(settings, sites, keeps_streams=each) for each in (True, False))
    with suppress(msgspec.DecodeError):
        if msgspec.json.decode(await _call(settings, "GET", "/config/")) in (newer, older):
            return False
    is_older = not await _knows_streams(settings)
    await _call(settings, "POST", "/load", msgspec.json.encode(older if is_older else newer))
    return True


async def _knows_streams(settings: ProxySettings) -> bool:
    """Ask Caddy's parser, because its API has no version, and a refused load disturbs Caddy 2.6."""
    text = f":80 {{\n reverse_proxy localhost {{\n {caddy_config.STREAMS_OUTLIVE_RELOAD} 1h\n }}\n}}\n"
    try:
        await _call(settings, "POST", "/adapt", text.encode(), "text/caddyfile")
    except HttpError:
        return False
    return True


async def stop(settings: ProxySettings) -> None:
    """End Caddy, so that systemd starts it again."""
    with suppress(OSError, HttpError):
        await _call(settings, "POST", "/stop")


async def _call(
    settings: ProxySettings, method: str, target: str, body: bytes = b"", kind: str = "application/json"
) -> bytes:
    async with asyncio.timeout(_ANSWERS_WITHIN_S):
        return await whole(listen(settings.admin_socket, method, target, body, content_type=kind), target)


def certificates(names: Iterable[str]) -> dict[str, Validity | None]:
    """Return the lifetime of the certificate that Caddy presents for each name; None if it has none.

    Blocks, and has to run in the proxy's namespace. Raises ConnectionRefusedError if Caddy is not there.
    """
    socket.create_connection(("127.0.0.1", HTTPS_PORT), _HANDSHAKE_S).close()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    found: dict[str, Validity | None] = {}
    for name in names:
        try:
            with (
                socket.create_connection(("127.0.0.1", HTTPS_PORT), _HANDSHAKE_S) as plain,
                context.wrap_socket(plain, server_hostname=name) as secure,
            ):
                leaf = x509.load_der_x509_certificate(secure.getpeercert(binary_form=True) or b"")
            found[name] = Validity(leaf.not_valid_before_utc, leaf.not_valid_after_utc)
        except (OSError, ValueError):
            found[name] = None
    return found


def failures(settings: ProxySettings) -> dict[str, str]:
    """Return the reason of the last failed order for each name, as one line of printable text."""
    try:
        # The folder belongs to Caddy, which must not make the agent read another file, or wait at a pipe.
        with open(os.open(settings.failure_log, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - _LOG_TAIL_BYTES))
            lines = file.read(_LOG_TAIL_BYTES).splitlines()
    except OSError:
        return {}
    found = {}
    for line in lines:
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            failure = msgspec.json.decode(line, type=_Failure)
            found[failure.identifier] = printable(failure.error)
    return found


def printable(reason: str) -> str:
    """Return the end of a reason, which has its cause. It may quote the answer of any web server."""
    text = "".join(each if each.isprintable() else " " for each in reason.strip()[-_LONGEST_REASON:])
    return f"…{text}" if len(reason) > _LONGEST_REASON else text

"""The running Caddy, as the agent sees it: its admin socket, its TLS handshakes, and its failed orders."""

import asyncio
import os
import socket
import ssl
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from typing import NamedTuple

import msgspec
from cryptography import x509

from plait.features.https.model import HTTPS_PORT
from plait.features.https.proxy import caddy_config
from plait.features.https.proxy.caddy_config import (
    FINDS_CLIENTS,
    STREAMS_OUTLIVE_RELOAD,
    Configuration,
)
from plait.features.https.settings import ProxySettings
from plait.frontends.http import HttpError, listen, whole

RATE_LIMITED = "urn:ietf:params:acme:error:rateLimited"
_ANSWERS_WITHIN_S = 20.0
_HANDSHAKE_S = 2.0
_LOG_TAIL_BYTES = 256 * 1024
_LONGEST_REASON = 300
_LONGEST_NOTICE = timedelta(days=23)
"""A quarter of Let's Encrypt's lifetime. An own certificate may last for years."""
_USES = {
    STREAMS_OUTLIVE_RELOAD: f":80 {{\n reverse_proxy localhost {{\n {STREAMS_OUTLIVE_RELOAD} 1h\n }}\n}}\n",
    FINDS_CLIENTS: f"{{\n servers {{\n {FINDS_CLIENTS}\n }}\n}}\n:80 {{\n}}\n",
}
"""A Caddyfile for each field that an old Caddy lacks."""


class Validity(NamedTuple):
    """The lifetime of a certificate."""

    first: datetime
    last: datetime

    def is_overdue(self, now: datetime) -> bool:
        """Whether a renewal has failed for a while: Caddy begins when a third of the lifetime is left."""
        return self.last - now < min((self.last - self.first) / 4, _LONGEST_NOTICE)


class _AcmeProblem(msgspec.Struct):
    """Source: RFC 8555, section 6.7."""

    detail: str = ""


class _Failure(msgspec.Struct):
    """A line of Caddy's log: a challenge has failed with a `problem`, and then the order with an `error`."""

    identifier: str
    error: str = ""
    problem: _AcmeProblem | None = None


class Loader:
    """Gives Caddy its configuration. `refused`: by host name, why Caddy refuses a site's own directives."""

    def __init__(self) -> None:
        self.refused: dict[str, str] = {}
        self._fields: list[str] = []

    async def load(self, wanted: Configuration) -> bool:
        """Return False if Caddy has the configuration already. Raises OSError, HttpError."""
        settings, actual = wanted.settings, None

        def desired(*closed: str) -> caddy_config.Json:
            return replace(wanted, fields=self._fields, closed={*self.refused, *closed}).json()

        async def post(*closed: str) -> None:
            await _call(settings, "POST", "/load", msgspec.json.encode(desired(*closed)))

        with suppress(msgspec.DecodeError):
            actual = msgspec.json.decode(await _call(settings, "GET", "/config/"))
        if actual == desired():
            return False
        self._fields = [field for field, text in _USES.items() if await _parses(settings, text)]
        if actual == desired():
            return False
        try:
            await post()
        except HttpError:
            # Validated directives may still fail in Caddy's sandbox, or after its upgrade.
            if not (suspects := sorted(settings.custom.keys() - self.refused.keys())):
                raise
            await post(*suspects)
            while suspects:
                name = suspects.pop()
                try:
                    await post(*suspects)
                except HttpError as error:
                    self.refused[name] = printable(str(error))
        return True


async def _parses(settings: ProxySettings, text: str) -> bool:
    """Ask Caddy's parser, because its API has no version, and a refused load disturbs Caddy 2.6."""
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
    """Return the reason of the last failed order for each name. It may not be `printable`."""
    try:
        # The folder belongs to Caddy, which must not make the agent read another file, or wait at a pipe.
        with open(os.open(settings.failure_log, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - _LOG_TAIL_BYTES))
            lines = file.read(_LOG_TAIL_BYTES).splitlines()
    except OSError:
        return {}
    found, of_challenges = {}, {}
    for line in lines:
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            failure = msgspec.json.decode(line, type=_Failure)
            if failure.problem is not None:
                of_challenges[failure.identifier] = found[failure.identifier] = failure.problem.detail
            elif failure.error:
                # After a failed challenge, the order's own error only says that no other one is left.
                detail = of_challenges.pop(failure.identifier, "")
                found[failure.identifier] = (
                    failure.error if RATE_LIMITED in failure.error else detail or failure.error
                )
    return found


def printable(reason: str) -> str:
    """Return the end of a reason, which has its cause. It may quote the answer of any web server."""
    text = "".join(each if each.isprintable() else " " for each in reason.strip()[-_LONGEST_REASON:])
    return f"…{text}" if len(reason) > _LONGEST_REASON else text

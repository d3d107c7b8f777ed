"""The running Caddy, as the agent sees it: its admin socket, its TLS handshakes, and its failed orders."""

import asyncio
import os
import re
import socket
import ssl
import struct
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from cryptography import x509

from plait.features.https.model import HTTPS_PORT
from plait.features.https.proxy import caddy_config
from plait.features.https.proxy.caddy_config import (
    FINDS_CLIENTS,
    STREAMS_OUTLIVE_RELOAD,
    Configuration,
    OwnCertificate,
)
from plait.features.https.proxy.certificates import UnusableCertificate, parse
from plait.features.https.settings import ProxySettings
from plait.net.http.unix_http import HttpError, listen, whole
from plait.net.processes.process_id import ProcessId
from plait.net.processes.watchdog import Helper, ask_at

RATE_LIMITED = "urn:ietf:params:acme:error:rateLimited"
_ANSWERS_WITHIN_S = 20.0
_HANDSHAKE_S = 2.0
_LOG_TAIL_BYTES = 256 * 1024
_LONGEST_REASON = 300
_CHALLENGE = re.compile(r"/\.well-known/acme-challenge/[\w-]*")
_REQUEST = re.compile(r'Get "[^"]*/\.well-known/acme-challenge/[\w-]*": ')
"""Go's HTTP client puts this before each of its errors."""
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
    """A line of Caddy's log: a challenge has failed with a `problem`, and then the order with an `error`.

    Debian's Caddy 2.6 logs a challenge with `problem_type` and `error`, and once more as its authorization.
    """

    identifier: str
    msg: str = ""
    error: str = ""
    problem: _AcmeProblem | None = None
    problem_type: str = ""


_Input = str | OwnCertificate
"""The additions of an admin to the configuration: the directives of a host name, or a certificate."""


class Loader:
    """Gives Caddy its configuration, without the inputs that it refuses.

    `refused`: Caddy's reason for each. `certificates`: the own ones that Caddy has.
    """

    def __init__(self) -> None:
        self.refused: dict[_Input, str] = {}
        self.certificates: list[OwnCertificate] = []
        self._fields: list[str] = []

    async def load(self, wanted: Configuration) -> bool:
        """Return False if Caddy has the configuration already. Raises OSError, HttpError."""
        settings, actual = wanted.settings, None
        with suppress(msgspec.DecodeError):
            actual = msgspec.json.decode(await _call(settings, "GET", "/config/"))
        held = list(_held_certificates(settings, actual))
        inputs: list[_Input] = [*wanted.certificates, *sorted(settings.custom)]
        self.refused = {each: reason for each, reason in self.refused.items() if each in inputs}

        def desired(withheld: Collection[_Input] = ()) -> Configuration:
            left_out = {*self.refused, *withheld}
            by_file = {own.file: own for own in (*held, *wanted.certificates) if own not in left_out}
            certificates = [by_file[file] for file in sorted(by_file)]
            closed = [name for name in settings.custom if name in left_out]
            return replace(wanted, fields=self._fields, closed=closed, certificates=certificates)

        async def post(withheld: Collection[_Input]) -> None:
            await _call(settings, "POST", "/load", msgspec.json.encode(desired(withheld).json()))

        if is_stale := actual != desired().json():
            self._fields = [field for field, text in _USES.items() if await _parses(settings, text)]
            if is_stale := actual != desired().json():
                await self._isolate(post, [each for each in inputs if each not in (*self.refused, *held)])
        self.certificates = list(desired().certificates)
        return is_stale

    async def _isolate(
        self, post: Callable[[Collection[_Input]], Awaitable[None]], suspects: list[_Input]
    ) -> None:
        """Post without ever more suspects until Caddy accepts, and then add these one by one.

        Certificates come first, because a site answers 503 without its directives. Validated directives may
        still fail in Caddy's sandbox, or after its upgrade.
        """
        for count in sorted({0, sum(isinstance(each, OwnCertificate) for each in suspects), len(suspects)}):
            try:
                await post(withheld := suspects[:count])
                break
            except HttpError:
                if count == len(suspects):
                    raise
        while withheld:
            suspect = withheld.pop()
            try:
                await post(withheld)
            except HttpError as error:
                self.refused[suspect] = printable(str(error))


def _held_certificates(settings: ProxySettings, actual: Any) -> Iterator[OwnCertificate]:
    """Yield Caddy's certificate for each file. It stays while the file is unusable, as during a renewal."""
    files = {caddy_config.tag_of(file): file for file, _ in settings.certificates}
    with suppress(LookupError, TypeError, AttributeError, UnusableCertificate):
        for entry in actual["apps"]["tls"]["certificates"]["load_pem"]:
            if file := files.get(entry["tags"][0]):
                yield parse(file, entry["certificate"].encode(), entry["key"].encode())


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


def helper(settings: ProxySettings) -> Helper:
    """Return Caddy for a watchdog. It sends systemd no heartbeats, but systemd starts it again."""

    def find() -> ProcessId | None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
            client.connect(str(settings.admin_socket))
            (pid,) = struct.unpack("=i", client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 4))
        # The folder belongs to Caddy, which must not make the agent kill another program.
        return ProcessId.of(pid) if Path(f"/proc/{pid}/comm").read_text() == "caddy\n" else None

    # Go's server answers this itself. The API waits for a reload, which may wait for a CA while Caddy serves.
    request = b"OPTIONS * HTTP/1.0\r\n\r\n"
    return Helper("the proxy's Caddy", partial(ask_at, settings.admin_socket, request), find)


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
            if failure.problem is not None or failure.problem_type:
                detail = failure.error if failure.problem is None else failure.problem.detail
                of_challenges[failure.identifier] = found[failure.identifier] = detail
            elif failure.error and failure.msg != "validating authorization":
                # After a failed challenge, the order's own error only says that no other one is left.
                detail = of_challenges.pop(failure.identifier, "")
                found[failure.identifier] = (
                    failure.error if RATE_LIMITED in failure.error else detail or failure.error
                )
    return found


def without_challenge(reason: str) -> str:
    """Return a CA's reason without the challenge's path, which is long and new in each order."""
    return _CHALLENGE.sub("", _REQUEST.sub("", reason))


def printable(reason: str) -> str:
    """Return the end of a reason, which has its cause. It may quote the answer of any web server."""
    text = "".join(each if each.isprintable() else " " for each in reason.strip()[-_LONGEST_REASON:])
    return f"…{text}" if len(reason) > _LONGEST_REASON else text

"""The version of the Engine API that each request names.

Docker answers a request without a version in its newest one, which may lack a field that Plait reads. For
example, 1.52 does not show whether a container's MAC address is fixed.

Rule 1: requests name the newest version that Docker offers and Plait has tested.
Rule 2: without such a version they name the nearest one that Docker offers, after a warning.
Rule 3: the version is chosen again whenever Docker may have been replaced.
Rule 4: a container is connected by version 1.54 if Docker offers it, because earlier ones drop its MAC.

Source: moby, daemon/server/middleware/version.go and api/docs/CHANGELOG.md.
"""

import asyncio
import logging
import re
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from functools import cache
from http import HTTPStatus
from typing import NamedTuple

import msgspec

from plait.net.docker.objects import EngineObject
from plait.net.http.unix_http import HttpError, whole

# Commands don't configure structlog, which would then write into their results on standard output.
log = logging.getLogger("plait.docker")

Listen = Callable[[str, str, bytes], AsyncGenerator[bytes, None]]
"""As `unix_http.listen`, with a method, a target and a body."""


class ApiVersion(NamedTuple):
    major: int
    minor: int

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}"


OLDEST_TESTED = ApiVersion(1, 41)
NEWEST_TESTED = ApiVersion(1, 51)
"""Before you raise it, compare the API's changelog with this package's fields, and run `make engines`."""
_CONNECTS_WITH_MAC = ApiVersion(1, 54)


class _Offer(EngineObject, frozen=True, kw_only=True):
    api_version: str = ""
    min_api_version: str = msgspec.field(name="MinAPIVersion", default="")


def choose_version(answer: bytes, wanted: ApiVersion = NEWEST_TESTED) -> ApiVersion | None:
    """Return the version of rules 1 and 2 for Docker's answer to /version; None if that names none."""
    try:
        offer = msgspec.json.decode(answer, type=_Offer)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return None
    oldest, newest = _parse(offer.min_api_version), _parse(offer.api_version)
    if newest is None:
        return None
    if oldest is not None and oldest > wanted:
        return oldest
    return min(newest, wanted)


def _parse(text: str) -> ApiVersion | None:
    match = re.fullmatch(r"([0-9]{1,4})\.([0-9]{1,4})", text)
    return ApiVersion(int(match[1]), int(match[2])) if match else None


class VersionedApi:
    """Sends requests to one Docker, with the version in front of each target."""

    def __init__(self, listen: Listen) -> None:
        self._listen = listen
        self._prefix: str | None = None
        self._offer = b""
        self._choosing = asyncio.Lock()

    async def listen(self, method: str, target: str, body: bytes = b"") -> AsyncGenerator[bytes, None]:
        """As `unix_http.listen`."""
        try:
            async with aclosing(await self._begin(method, target, body)) as portions:
                yield b""
                async for portion in portions:
                    yield portion
        except OSError:
            self._prefix = None
            raise
        finally:
            if target.startswith("/events"):  # This stream ends when Docker does.
                self._prefix = None

    async def _begin(self, method: str, target: str, body: bytes) -> AsyncGenerator[bytes, None]:
        """Return the portions of an answer that has begun."""
        prefix = await self._chosen_prefix(target)
        portions = self._listen(method, prefix + target, body)
        try:
            await anext(portions)
        except HttpError as error:
            if error.status != HTTPStatus.BAD_REQUEST or "API version" not in str(error):
                raise
            # Docker refuses a version before it acts, so any request can be repeated.
            self._prefix = None
            portions = self._listen(method, await self._chosen_prefix(target) + target, body)
            await anext(portions)
        return portions

    async def _chosen_prefix(self, target: str) -> str:
        async with self._choosing:
            if self._prefix is None:
                self._offer = await self._request_offer()
                version = choose_version(self._offer)
                if version is None or not OLDEST_TESTED <= version <= NEWEST_TESTED:
                    _warn_once(version)
                self._prefix = "" if version is None else f"/v{version}"
            if (
                target.endswith("/connect")
                and choose_version(self._offer, _CONNECTS_WITH_MAC) == _CONNECTS_WITH_MAC
            ):
                return f"/v{_CONNECTS_WITH_MAC}"
            return self._prefix

    async def _request_offer(self) -> bytes:
        try:
            return await whole(self._listen("GET", "/version", b""), "/version")
        except HttpError as error:
            # A proxy or an authorization plugin may refuse this request, and permit the others.
            if error.status in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
                return b""
            raise


@cache
def _warn_once(version: ApiVersion | None) -> None:
    if version is None:
        log.warning(
            "Docker does not show its API versions, so Plait uses its default and may miss settings: "
            "permit GET /version at Docker's socket"
        )
        return
    log.warning(
        "Docker offers none of the tested API versions %s to %s, so Plait uses %s and may miss settings: %s",
        OLDEST_TESTED,
        NEWEST_TESTED,
        version,
        "upgrade Docker" if version < OLDEST_TESTED else "upgrade Plait",
    )

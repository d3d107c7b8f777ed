"""Containers' logs, as the bytes that Docker sends. Source: Docker Engine API, ContainerLogs."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from http import HTTPStatus
from pathlib import Path
from urllib.parse import quote, urlencode

import msgspec

from plait.net.docker.activation import EngineSocket
from plait.net.docker.objects import EngineObject
from plait.net.http.unix_http import HttpError, whole

_PING_S = 10.0


class _Config(EngineObject, frozen=True, kw_only=True):
    tty: bool = False


class CheckRun(EngineObject, frozen=True, kw_only=True):
    """One run of a health check. Docker keeps the first 4,096 bytes of its `output`."""

    end: str = ""
    exit_code: int = 0
    output: str = ""


class _Health(EngineObject, frozen=True, kw_only=True):
    failing_streak: int = 0
    log: list[CheckRun] | None = None


class _State(EngineObject, frozen=True, kw_only=True):
    running: bool = False
    health: _Health | None = None


class Inspection(EngineObject, frozen=True, kw_only=True):
    """`config.tty`: the container has a terminal, so its log has no frames."""

    config: _Config
    state: _State = _State()

    @property
    def failed_check(self) -> CheckRun | None:
        """The last run of a check that fails now. Docker counts no failure within the start period."""
        health = self.state.health
        return (
            health.log[-1] if self.state.running and health and health.failing_streak and health.log else None
        )


class DockerLogs:
    """The logs of the Docker at a socket of this machine. Every method raises `engine.TROUBLE`."""

    def __init__(self, path: Path) -> None:
        # Docker makes a chunk of each line of a log, and each would cost as much as a whole portion.
        self._socket = EngineSocket(path, allows_chunks=False)

    async def inspect(self, id: str) -> Inspection:
        target = f"/containers/{quote(id)}/json"
        answer = await whole(self._socket.listen("GET", target), target)
        return msgspec.json.decode(answer, type=Inspection)

    async def read(
        self,
        id: str,
        *,
        follows: bool,
        tail: int | None,
        since_ns: int,
        has_timestamps: bool,
        until_ns: int = 0,
    ) -> AsyncGenerator[bytes, None]:
        """Yield both streams of a log in portions: first an empty one, when the answer has begun."""
        query = {
            "stdout": 1,
            "stderr": 1,
            "follow": int(follows),
            "timestamps": int(has_timestamps),
            "tail": "all" if tail is None else tail,
            "since": _unix_time(since_ns),
            "until": _unix_time(until_ns),
        }
        target = f"/containers/{quote(id)}/logs?{urlencode(query)}"
        async with aclosing(self._socket.listen("GET", target)) as portions:
            async for portion in portions:
                yield portion
        # The death of dockerd ends an answer without chunks as the end of the log does.
        async with asyncio.timeout(_PING_S):
            await whole(self._socket.listen("GET", "/_ping"), "/_ping")


def _unix_time(moment_ns: int) -> str:
    """Docker takes "0" as no limit."""
    return "{}.{:09}".format(*divmod(moment_ns, 10**9)) if moment_ns else "0"


def refusal_of(error: Exception) -> str:
    """Return the problem and the remedy for an error of `DockerLogs`."""
    if not isinstance(error, HttpError) or not error.status:
        return "Docker does not answer: see 'systemctl status docker' on that host"
    if error.status in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
        return "it was removed, and its log with it: see 'plait ps'"
    if error.status == HTTPStatus.NOT_IMPLEMENTED:
        return "its logging driver does not support reading: create it with the driver json-file or local"
    reason = str(error)
    with suppress(msgspec.DecodeError, KeyError):
        reason = msgspec.json.decode(reason, type=dict[str, str])["message"]
    return f"Docker has refused ({' '.join(reason.split())[:300]}): try 'docker logs' on that host"

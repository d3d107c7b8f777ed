"""The Docker that a command uses.

The user's `docker` follows DOCKER_HOST and its context, which may name another host. The agent uses the
socket of its option `docker_engine`. A command that mixed them would apply one host's placement to another.

Rule 1: on a host with an agent, commands and Compose use the agent's socket.
Rule 2: they refuse to run if the user's `docker` reaches another daemon, because the user means that one.
Rule 3: without an agent, they use the daemon of the user's `docker`.
"""

import asyncio
import os
from collections.abc import AsyncGenerator
from contextlib import aclosing

from plait.model.checks import Invalid
from plait.net.docker.api_version import VersionedApi
from plait.net.docker.engine import TIMEOUT_S, TROUBLE, DockerEngine
from plait.net.http.unix_http import listen
from plait.net.processes import programs

_SELECTORS = ("DOCKER_HOST", "DOCKER_CONTEXT")
_TLS = ("DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH")
_BUILT_IN = ("bridge", "host", "none")
_AT_ONCE = 8
"""By default, sshd begins to drop logins when ten are under way."""


class _UsersClient:
    """Connections by `docker system dial-stdio`, which knows contexts, TLS and SSH."""

    def __init__(self) -> None:
        self._places = asyncio.Semaphore(_AT_ONCE)

    async def listen(self, method: str, target: str, body: bytes = b"") -> AsyncGenerator[bytes, None]:
        async with self._places:
            with programs.connected("docker", "system", "dial-stdio") as connection:
                async with aclosing(listen(connection, method, target, body)) as portions:
                    async for portion in portions:
                        yield portion


def users_engine() -> DockerEngine:
    """Return the engine of rule 3."""
    client = VersionedApi(_UsersClient().listen)
    return DockerEngine(client.listen, client, timeout_s=TIMEOUT_S)


async def agents_engine(path: str) -> DockerEngine:
    """Return the engine at the agent's socket. Raises Invalid by rule 2, and if it does not answer."""
    engine = DockerEngine.at(path)
    try:
        identity = await _identity(engine)
    except TROUBLE as error:
        raise Invalid(f"Docker does not answer at {path} ({error})", "start it") from None
    if os.environ.get("DOCKER_HOST") == f"unix://{path}":
        return engine
    variable = next(filter(os.environ.get, _SELECTORS), None)
    try:
        is_same = await _identity(users_engine()) == identity
    except TROUBLE:
        is_same = variable is None  # The user has no client, or nothing listens at its default socket.
    if is_same:
        return engine
    choice = f"{variable}={os.environ[variable]}" if variable else "Docker's current context"
    raise Invalid(
        f"{choice} does not lead to the Docker of this host's agent",
        f"run this on the host that you mean, or set DOCKER_HOST=unix://{path}",
    )


def environment_for(path: str) -> dict[str, str]:
    """Return this process's environment, in which `docker` and Compose use the socket at `path`."""
    others = {name: value for name, value in os.environ.items() if name not in (*_SELECTORS, *_TLS)}
    return others | {"DOCKER_HOST": f"unix://{path}"}


async def _identity(engine: DockerEngine) -> set[str]:
    """Return the ids of Docker's own networks. Cloned servers share the engine's id, but not the bridge's."""
    return {network.id for network in await engine.networks() if network.name in _BUILT_IN}

"""The operations that a controller may request on a host for Docker. It can't run or read anything else."""

import asyncio
import re
from collections.abc import AsyncGenerator
from itertools import count
from pathlib import Path

from plait.controller.docker.channel import MAX_OPEN_CALLS, Handlers
from plait.frontends.docker.activation import EngineSocket
from plait.frontends.http import HttpError
from plait.net.host_links import HostLinks
from plait.net.isolation import seal
from plait.net.links import LinkUnusable, Reached

_DEVICE = re.compile(r"[pc][0-9a-f]{4}-[0-9a-f]{9}")
"""The two ends of an attachment's link (`frontends/attachments.py`)."""
_PREFIX = re.compile(r"p[0-9a-f]{4}-")
_REQUEST = re.compile(
    r"GET /(containers/(\w+/)?json|networks(/\w+)?|swarm|services|events)(\?[\w=%.]+)?"
    r"|POST /containers/\w+/start"
)
"""The requests of `frontends/docker/engine.py`."""


class HostSide:
    """The calls of one controller's connection; Docker answers at the socket `engine`."""

    def __init__(self, engine: Path) -> None:
        self._engine = EngineSocket(engine)
        self._links = HostLinks()
        self._numbers = count()
        self._answers: dict[int, AsyncGenerator[bytes, None]] = {}

    def handlers(self) -> Handlers:
        of_links = self.exists, self.make_veth, self.set_alias, self.set_mtu, self.remove, self.aliases
        of_engine = self.begin_request, self.read_answer, self.end_request
        return {each.__name__: each for each in (*of_links, self.reached, *of_engine)}

    async def close(self) -> None:
        """End the requests that the controller has left open."""
        for request in list(self._answers):
            await self.end_request(request)

    # -- links

    async def exists(self, device: str) -> bool:
        return await self._links.exists(device)

    async def make_veth(self, device: str, interface: str, alias: str, offload: bool) -> None:
        """Create a veth pair, and isolate the host's end before the other end can send anything."""
        await self._links.make_veth(_ours(device), _ours(interface), alias, None, offload)
        for reason in (await asyncio.to_thread(seal, [device])).values():
            await self._links.remove(device)
            raise LinkUnusable(f"device {device!r} can't be isolated from its host: {reason}")

    async def set_alias(self, device: str, alias: str) -> None:
        await self._links.set_alias(_ours(device), alias)

    async def set_mtu(self, interface: str, mtu_bytes: int) -> None:
        await self._links.set_mtu(_ours(interface), mtu_bytes)

    async def remove(self, device: str) -> bool:
        return await self._links.remove(_ours(device))

    async def aliases(self, prefix: str) -> dict[str, str]:
        return await self._links.aliases(_ours(prefix, _PREFIX))

    async def reached(self) -> list[Reached]:
        return await self._links.reached()

    # -- Docker

    async def begin_request(self, method: str, target: str) -> int:
        """Return a number for the request, once Docker's answer has begun. Raises OSError, HttpError."""
        if not _REQUEST.fullmatch(f"{method} {target}") or len(self._answers) >= MAX_OPEN_CALLS:
            raise HttpError(403, f"the relay does not pass on {method} {target[:80]}")
        answer = self._engine.listen(method, target)
        await anext(answer)
        self._answers[request := next(self._numbers)] = answer
        return request

    async def read_answer(self, request: int) -> bytes:
        """Return the next portion of the answer; nothing at its end."""
        answer = self._answers.get(request)
        return b"" if answer is None else await anext(answer, b"")

    async def end_request(self, request: int) -> None:
        """End a request. One that is being read stays until its connection ends."""
        answer = self._answers.get(request)
        if answer is not None and not answer.ag_running:  # type: ignore[attr-defined]
            await self._answers.pop(request).aclose()


def _ours(name: str, form: re.Pattern[str] = _DEVICE) -> str:
    if not form.fullmatch(name):
        raise LinkUnusable(f"device {name[:20]!r} does not belong to Plait: the relay does not change it")
    return name

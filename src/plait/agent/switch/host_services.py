"""The namespace of this host's own services, which the agent repairs for as long as it runs.

    before the bridge --ensure--> its device, for the bridge to have as a port
    something in it changes (netlink) --ensure--> missing parts are recreated

The namespace stays when the agent ends: other processes in it keep running, and the next agent uses it as it
is.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import TypeVar

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.net.devices import namespaces
from plait.net.devices.host_services import Place, ensure
from plait.net.devices.namespaces import NamespaceUnusable
from plait.net.ip import netlink
from plait.runtime.retry import Reconnect, Retry
from plait.runtime.threads import to_its_end

log = structlog.get_logger("plait.services")

T = TypeVar("T")

RETRY_S = 3.0
"""The longest pause between attempts to create the missing parts."""


class HostServicesPlace(Part):
    """The services' namespace.

    `repairs` counts repairs of missing parts: packets under way may have been lost in each. `next_repair` is
    set at the next one: sockets that were opened before may be in a namespace that is gone.
    """

    def __init__(self, engine: Engine, place: Place) -> None:
        self._engine = engine
        self.place = place
        self.repairs = 0
        self.next_repair = asyncio.Event()
        self._is_there = asyncio.Event()
        self._ensuring = asyncio.Lock()
        self._entered: ThreadPoolExecutor | None = None

    async def ensure(self) -> str | None:
        """Return the namespace's device, and create it if it is missing; None if that fails."""
        async with self._ensuring:
            try:
                is_made = await to_its_end(partial(ensure, self.place))
            except NamespaceUnusable as error:
                self._engine.faults.set_state("host services", str(error))
                if self._is_there.is_set():
                    log.warning(
                        "namespace for host services can't be repaired, trying again", reason=str(error)
                    )
                return None
            if is_made:
                self.repairs += 1
                log.info("namespace for host services is set up", namespace=self.place.namespace)
                self._leave_namespace()
                if self._is_there.is_set():
                    self.next_repair.set()
                    self.next_repair = asyncio.Event()
            self._is_there.set()
            self._engine.faults.set_state("host services", "ok")
            return self.place.device

    async def device(self) -> str:
        """Return the namespace's device as soon as it is connected."""
        await self._is_there.wait()
        return self.place.device

    async def inside(self, work: Callable[[], T]) -> T:
        """Run `work` in a thread inside the namespace, one call after the other, and return its result.

        Raises OSError. Sockets that `work` opens can be used from every thread.
        """
        await self._is_there.wait()
        if self._entered is None:
            self._entered = ThreadPoolExecutor(1, thread_name_prefix=self.place.namespace)
            name = self.place.namespace
            await asyncio.get_running_loop().run_in_executor(self._entered, namespaces.enter, name)
        return await asyncio.get_running_loop().run_in_executor(self._entered, work)

    async def run(self) -> None:
        """Run for ever: after every change in the namespace, check that it is still set up as desired."""
        try:
            reconnect = Reconnect()
            await self._ensure_eventually()
            while True:
                with suppress(OSError):
                    await self._wait_until_broken()
                await reconnect.pause()
                if await self.ensure() is not None:
                    reconnect.connected()
        finally:
            self._leave_namespace()

    async def _ensure_eventually(self) -> None:
        """Retry until the namespace exists, because a missing permission or tool may be added later."""
        retry = Retry(first_s=RETRY_S, last_s=RETRY_S, wake=self._is_there)
        await retry.pause()
        while not self._is_there.is_set():
            await self.ensure()
            await retry.pause()

    async def _wait_until_broken(self) -> None:
        """Return when the namespace was replaced or is misconfigured."""
        loop = asyncio.get_running_loop()
        with await self.inside(netlink.subscribe) as changes:
            at = self._entered
            while self._entered is at:
                with suppress(OSError):  # ENOBUFS: more changes than the socket holds
                    await loop.sock_recv(changes, 1 << 16)
                with suppress(BlockingIOError):
                    while changes.recv(1 << 16):
                        pass
                if await self.ensure() is None:
                    return

    def _leave_namespace(self) -> None:
        """Leave the namespace. The next call enters it again."""
        if self._entered is not None:
            self._entered.shutdown(wait=False)
            self._entered = None

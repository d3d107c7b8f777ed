"""A host's links, for callers in an event loop. A subclass may ask another machine instead of this kernel."""

import asyncio
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from plait.net.devices import link_notices, links
from plait.net.devices.links import Reached
from plait.net.docker import default_routes
from plait.runtime.threads import to_its_end


class HostLinks:
    """The links of this process's host. Each method is the function of its name in `links.py`."""

    async def exists(self, device: str) -> bool:
        return links.exists(device)

    async def make_veth(
        self,
        device: str,
        interface: str,
        alias: str,
        namespace: str | None,
        offload: bool,
        mtu_bytes: int | None = None,
    ) -> None:
        """`mtu_bytes` only saves the switch work, so the caller still has to set it."""
        await to_its_end(
            partial(
                links.make_veth,
                device,
                interface,
                alias=alias,
                namespace=namespace,
                offload=offload,
                mtu_bytes=mtu_bytes,
            )
        )

    async def set_alias(self, device: str, alias: str) -> None:
        await to_its_end(partial(links.set_alias, device, alias))

    async def set_mtu(self, interface: str, mtu_bytes: int) -> None:
        links.set_mtu(interface, mtu_bytes)

    async def peer_name(self, device: str) -> str | None:
        """Raises NotImplementedError for a host whose relay is too old."""
        return await asyncio.to_thread(links.peer_name, device)

    async def remove(self, device: str) -> bool:
        return links.exists(device) and await to_its_end(partial(links.remove, device))

    async def aliases(self, prefix: str) -> dict[str, str]:
        return await asyncio.to_thread(links.aliases, prefix)

    async def reached(self) -> list[Reached]:
        return await asyncio.to_thread(links.reached)

    async def default_gateways(self, sandbox: str) -> dict[int, str]:
        """See `default_routes.gateways`."""
        return await asyncio.to_thread(default_routes.gateways, sandbox)

    async def add_default_route(self, sandbox: str, gateway: str) -> None:
        """See `default_routes.add`."""
        await to_its_end(partial(default_routes.add, sandbox, gateway))

    @contextmanager
    def watching(self, on_removed: Callable[[list[str] | None], None]) -> Iterator[None]:
        """Report removed devices inside the block, or None if the kernel's notifications overflowed."""

        def read(changes: socket.socket) -> None:
            try:
                on_removed(links.gone(changes))
            except OSError:
                on_removed(None)

        loop = asyncio.get_running_loop()
        with links.subscribe() as changes:
            link_notices.keep_only_removals(changes)
            loop.add_reader(changes, read, changes)
            try:
                yield
            finally:
                loop.remove_reader(changes)

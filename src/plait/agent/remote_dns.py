"""The DNS servers of a driver's host, if that is another machine."""

from collections.abc import Callable

from plait.agent.part import Part
from plait.wire.resolv_conf import Server, ServerOptions

Servers = tuple[tuple[Server, ...], ServerOptions]


class RemoteDns(Part):
    """`on_servers` gets the host's servers after each change; None if its relay is too old to ask them."""

    on_servers: Callable[[Servers | None], None]

    async def exchange(self, server: str, message: bytes, *, by_tcp: bool) -> bytes:
        """As `dns_client.exchange`, from that host."""
        raise NotImplementedError

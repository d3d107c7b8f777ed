"""A bad way to a server."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from tests.support.daemons.databases import Deployment


class Proxy:
    """Delays each piece by `delay_s`. After a request with `cut_after` in it, the answer is lost."""

    def __init__(self, database: Deployment, delay_s: float) -> None:
        self.url = ""
        self.cut_after: bytes | None = None
        self._address = database.servers[0].member.address
        self._delay_s = delay_s

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_server, to_server = await asyncio.open_connection(*self._address)
        is_cut = False

        async def pour(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
            nonlocal is_cut
            with suppress(OSError):
                while (data := await source.read(1 << 15)) and not (is_cut and sink is writer):
                    if self.cut_after and self.cut_after in data:
                        is_cut, self.cut_after = True, None
                    await asyncio.sleep(self._delay_s)
                    sink.write(data)
            sink.close()

        await asyncio.gather(pour(reader, to_server), pour(from_server, writer))


@asynccontextmanager
async def proxied(database: Deployment, *, delay_s: float = 0) -> AsyncIterator[Proxy]:
    proxy = Proxy(database, delay_s)
    server = await asyncio.start_server(proxy.carry, "127.0.0.1", 0)
    proxy.url = f"{database.kind}://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    try:
        yield proxy
    finally:
        server.close()

"""`plait docker relay`: Docker's plugin on a host without an agent, which forwards calls to the pool.

It connects to the same controllers as the host's Open vSwitch, with the same certificate. The controller that
drives the host announces itself, and gets Docker's calls from then on.
"""

import asyncio
import signal
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from pathlib import Path

import structlog

from plait.controller.docker.channel import PROTOCOL, Channel
from plait.controller.docker.host_side import HostSide
from plait.frontends.docker import protocol
from plait.frontends.docker.protocol import MEDIA_TYPE
from plait.frontends.http import serving
from plait.net.http_server import HttpResponse
from plait.net.notify import Notifier
from plait.net.ovsdb import ConnectionLost, OvsdbConnection
from plait.net.stream import TlsFiles, Unreachable, dial, notice_silence
from plait.retry import Reconnect
from plait.wire.ovsdb.operations import OvsdbError
from plait.wire.ovsdb.replica import Replica

log = structlog.get_logger("plait.docker")

PATIENCE_S = 25.0
"""How long a call waits for a controller: longer than a takeover, shorter than Docker's own 30 s."""
_TABLES = {"Manager": ("target",), "SSL": ("ca_cert", "certificate", "private_key")}
_NOBODY = "no controller serves Docker on this host: see 'plait status', and 'plait host add --docker'"


class Relay:
    """Relays for the Docker at the socket `engine`; the switch's database is at `ovsdb`."""

    def __init__(self, ovsdb: str, engine: Path, *, patience_s: float = PATIENCE_S) -> None:
        self._ovsdb = ovsdb
        self._engine = engine
        self._patience_s = patience_s
        self._driving: Channel | None = None
        self._has_driver = asyncio.Event()

    async def answer(self, path: str, body: bytes) -> HttpResponse:
        """Return the reply to one of Docker's calls. A call is repeated after a takeover, as Docker may."""
        if path in protocol.FIXED:
            return protocol.encoded(protocol.FIXED[path])
        due_at = asyncio.get_running_loop().time() + self._patience_s
        with suppress(TimeoutError):
            while True:
                async with asyncio.timeout_at(due_at):
                    await self._has_driver.wait()
                if (driving := self._driving) is not None:
                    try:
                        return HttpResponse(
                            200, await driving.call("docker", path, body, returns=bytes), MEDIA_TYPE
                        )
                    except OSError:
                        self._lose(driving)
        return protocol.encoded(protocol.refusal(path, _NOBODY))

    async def run(self) -> None:
        """Run for ever: keep one connection to each of the switch's managers."""
        calls: dict[tuple[str, TlsFiles], asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks, aclosing(_pools(self._ovsdb)) as pools:
            async for pool in pools:
                for former in calls.keys() - pool:
                    calls.pop(former).cancel()
                for new in pool - calls.keys():
                    calls[new] = tasks.create_task(self._call(*new))

    async def _call(self, target: str, tls: TlsFiles) -> None:
        async for reconnect in Reconnect(first_s=0.1, last_s=4.0):
            try:
                reader, writer = await dial(target, tls, alpn=PROTOCOL)
            except Unreachable as error:
                if reconnect.is_new(str(error)):
                    log.warning("controller unavailable, trying again", reason=str(error))
            else:
                reconnect.connected()
                notice_silence(writer.transport)
                await self._serve(Channel(reader, writer), target)

    async def _serve(self, channel: Channel, target: str) -> None:
        async def ask_here() -> None:
            log.info("controller serves Docker", at=target)
            self._driving = channel
            self._has_driver.set()

        host_side = HostSide(self._engine)
        channel.handlers = {**host_side.handlers(), "ask_here": ask_here}
        try:
            await channel.run()
        finally:
            self._lose(channel)
            await host_side.close()

    def _lose(self, channel: Channel) -> None:
        channel.close()
        if self._driving is channel:
            self._driving = None
            self._has_driver.clear()


async def _pools(ovsdb: str) -> AsyncGenerator[set[tuple[str, TlsFiles]], None]:
    """Yield the switch's controllers and its TLS files, now and after each change."""
    async for reconnect in Reconnect(first_s=0.1, last_s=4.0):
        try:
            database = await OvsdbConnection.connect(ovsdb)
            try:
                replica = await database.monitor(_TABLES)
                reconnect.connected()
                yield _pool_in(replica)
                async for _ in database.changes():
                    yield _pool_in(replica)
            finally:
                await database.close()
        except (Unreachable, ConnectionLost, OvsdbError) as error:
            if reconnect.is_new(str(error)):
                log.warning("switch unavailable, trying again", reason=str(error))


def _pool_in(replica: Replica) -> set[tuple[str, TlsFiles]]:
    targets = [str(row.get("target")) for row in replica.rows("Manager").values()]
    return {
        (target, TlsFiles(*(str(row.get(column)) for column in _TABLES["SSL"])))
        for row in replica.rows("SSL").values()
        for target in targets
        if target.startswith("ssl:")
    }


async def run(*, ovsdb: str, plugins: Path, engine: Path) -> None:
    """Run until SIGTERM or SIGINT. Raises SocketUnusable."""
    relay = Relay(ovsdb, engine)
    async with serving(plugins / protocol.SOCKET, relay.answer):
        Notifier().ready()
        calling = asyncio.create_task(relay.run())
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, calling.cancel)
        with suppress(asyncio.CancelledError):
            await calling

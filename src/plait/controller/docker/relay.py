"""`plait docker relay`: Docker's plugin on a host without an agent, which forwards calls to the pool.

It connects to the same controllers as the host's Open vSwitch, with the same certificate. The controller that
drives the host announces itself, and gets Docker's calls from then on. The relay also keeps the
host uplink, by that controller's orders.

The relay has no access to the store. If it ran the frontend itself, each such host would hold a member's
rights.
"""

import asyncio
import re
import signal
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from itertools import count
from math import inf
from pathlib import Path

import structlog

from plait.controller.docker import outside_names, saved_containers
from plait.controller.docker.channel import MAX_OPEN_CALLS, MAX_ORDER_BYTES, PROTOCOL, Channel, Handlers
from plait.controller.docker.host_uplink import ORDER_FILE, RelaysUplink, relays_machine
from plait.controller.docker.other_containers import DnsTranslation
from plait.docker.driver import protocol
from plait.docker.driver.protocol import MEDIA_TYPE, PortBinding
from plait.migrations import gateway_bridge
from plait.model.engines.docker import is_sandbox
from plait.net.devices.host_links import HostLinks
from plait.net.devices.isolation import seal
from plait.net.devices.links import LinkUnusable, Reached
from plait.net.docker.activation import EngineSocket
from plait.net.docker.containers import ListedContainer
from plait.net.docker.engine import DockerEngine
from plait.net.http.http_server import HttpResponse
from plait.net.http.unix_http import HttpError, serving
from plait.net.ovs.ovsdb import ConnectionLost, OvsdbConnection
from plait.net.processes.notify import Notifier
from plait.net.transport.stream import TlsFiles, Unreachable, dial, notice_silence
from plait.runtime.retry import Reconnect
from plait.runtime.tasks import closed_after
from plait.wire.ovsdb.operations import OvsdbError
from plait.wire.ovsdb.replica import Replica

log = structlog.get_logger("plait.docker")

PATIENCE_S = 25.0
"""How long the calls of one outage wait together: longer than a takeover, shorter than Docker's own 30 s."""
HUNG_FILE = "hung"
"""The unit touches it when systemd's watchdog has killed the relay."""
_PREPARES_WITHIN_S = 5.0
"""Docker asks about endpoints at its own start, too, and that answer needs no controller."""
_TABLES = {"Manager": ("target",), "SSL": ("ca_cert", "certificate", "private_key")}
_NOBODY = (
    "no controller serves Docker on this host: on a manager, see 'plait status' and 'plait host add --docker'"
)
_LATER = f"; Plait starts it when a controller is back, {protocol.PROMISE}"

_DEVICE = re.compile(r"[pc][0-9a-f]{4}-[0-9a-f]{9}")
"""The two ends of an attachment's link (`frontends/attachments.py`)."""
_PREFIX = re.compile(r"p[0-9a-f]{4}-")
_REQUEST = re.compile(
    r"GET /(containers/(\w+/)?json|networks(/\w+)?|swarm|services|events)(\?[\w=%.]+)?"
    r"|GET /images/sha256%3A[0-9a-f]{64}/json"
    r"|GET /images/\w[\w.%-]*/json\?manifests=1"
    r"|POST /containers/\w+/start"
)
"""The requests of `net/docker/engine.py` that a controller needs."""
_RECONNECT = re.compile(r"POST /containers/(\w+)/reconnect")


class Relay:
    """Relays for the Docker at the socket `engine`; the switch's database is at `ovsdb`."""

    def __init__(self, ovsdb: str, engine: Path, state_dir: Path, *, patience_s: float = PATIENCE_S) -> None:
        self._ovsdb = ovsdb
        self._engine = engine
        self._patience_s = patience_s
        self._driving: Channel | None = None
        self._has_driver = asyncio.Event()
        self._waits_until = inf
        """The deadline of the first call that has found no controller in this outage."""
        self.translation = DnsTranslation()
        machine = relays_machine(state_dir)
        self._uplink = RelaysUplink(machine, state_dir / ORDER_FILE)
        with suppress(OSError):
            machine.watchdog.note_replaced("the relay for Docker", (state_dir / HUNG_FILE).stat().st_mtime)

    async def answer(self, path: str, body: bytes) -> HttpResponse:
        """Return the reply to one of Docker's calls. A call is repeated after a takeover, as Docker may."""
        if path == protocol.ENDPOINT_INFO and self._driving is not None:
            with suppress(OSError):
                async with asyncio.timeout(_PREPARES_WITHIN_S):
                    await self._driving.call("docker", path, body, returns=bytes)
        if path in protocol.FIXED:
            return protocol.encoded(protocol.FIXED[path])
        due_at = asyncio.get_running_loop().time() + self._patience_s
        with suppress(TimeoutError):
            while True:
                if self._driving is None:
                    self._waits_until = min(self._waits_until, due_at)
                    async with asyncio.timeout_at(self._waits_until):
                        await self._has_driver.wait()
                if (driving := self._driving) is not None:
                    try:
                        return HttpResponse(
                            200, await driving.call("docker", path, body, returns=bytes), MEDIA_TYPE
                        )
                    except OSError:
                        self._lose(driving)
        return protocol.encoded(
            protocol.refusal(path, _NOBODY + _LATER if path in protocol.OF_STARTS else _NOBODY)
        )

    async def run(self) -> None:
        """Run for ever: keep one connection to each of the switch's managers."""
        calls: dict[tuple[str, TlsFiles], asyncio.Task[None]] = {}
        self._uplink.recall()
        async with asyncio.TaskGroup() as tasks, aclosing(_pools(self._ovsdb)) as pools:
            tasks.create_task(Notifier().run())
            tasks.create_task(self.translation.run())
            tasks.create_task(self._uplink.run())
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
                await self._serve(Channel(reader, writer, max_bytes=MAX_ORDER_BYTES), target)

    async def _serve(self, channel: Channel, target: str) -> None:
        async def ask_here() -> None:
            log.info("relay is connected, and passes Docker's calls to the controller", at=target)
            self._driving, self._waits_until = channel, inf
            self._has_driver.set()

        host_side = HostSide(self._engine)
        of_uplink = self._uplink.handlers(lambda: self._driving is channel)
        channel.handlers = {
            **host_side.handlers(),
            **of_uplink,
            **outside_names.relays_handlers(),
            "ask_here": ask_here,
        }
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
    wake = asyncio.Event()
    async for reconnect in Reconnect(first_s=0.1, last_s=4.0):
        try:
            async with closed_after(await OvsdbConnection.connect(ovsdb)) as database:
                replica = await database.monitor(_TABLES, listener=lambda _: wake.set())
                database.when_lost(wake.set)
                reconnect.connected()
                while database.lost_reason is None:
                    wake.clear()
                    yield _pool_in(replica)
                    await wake.wait()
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


async def run(*, ovsdb: str, plugins: Path, engine: Path, state_dir: Path) -> None:
    """Run until SIGTERM or SIGINT. Raises SocketUnusable."""
    relay = Relay(ovsdb, engine, state_dir)
    async with serving(plugins / protocol.SOCKET, relay.answer):
        gateway_bridge.remove_guard()
        relay.translation.reconcile()  # Docker starts its containers next.
        Notifier().ready()
        calling = asyncio.create_task(relay.run())
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, calling.cancel)
        with suppress(asyncio.CancelledError):
            await calling


class HostSide:
    """The calls of one controller, which can't run or read anything else. Docker answers at `engine`."""

    def __init__(self, engine: Path) -> None:
        self._engine = EngineSocket(engine)
        self._links = HostLinks()
        self._numbers = count()
        self._answers: dict[int, AsyncGenerator[bytes, None]] = {}

    def handlers(self) -> Handlers:
        of_links = self.exists, self.make_veth, self.set_alias, self.set_mtu, self.remove, self.aliases
        of_engine = self.fixed_addresses, self.begin_request, self.read_answer, self.end_request
        of_gateway = self.set_gateway_link, self.rules_for_gateway
        of_host = self.reached, self.peer_name, self.default_gateways, self.saved_container
        return {each.__name__: each for each in (*of_links, *of_host, *of_gateway, *of_engine)}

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

    async def peer_name(self, device: str) -> str:
        return await self._links.peer_name(_ours(device)) or ""

    async def remove(self, device: str) -> bool:
        return await self._links.remove(_ours(device))

    async def aliases(self, prefix: str) -> dict[str, str]:
        return await self._links.aliases(_ours(prefix, _PREFIX))

    async def reached(self) -> list[Reached]:
        return await self._links.reached()

    async def default_gateways(self, sandbox: str) -> dict[int, str]:
        return await self._links.default_gateways(sandbox) if is_sandbox(sandbox) else {}

    # -- Docker's gateway bridge, by the calls of version 0.5.0

    async def set_gateway_link(self, device: str, is_up: bool) -> bool:
        """Detach all containers, and so return False. Docker attaches one again when it leaves a network."""
        await asyncio.to_thread(gateway_bridge.detach_containers)
        return False

    async def rules_for_gateway(self, prefixes: list[str], ports: list[PortBinding]) -> list[str]:
        """Without this answer, a controller of version 0.5.0 starts containers without egress."""
        return []

    # -- Docker

    async def saved_container(self, sandbox: str) -> ListedContainer | None:
        return await asyncio.to_thread(saved_containers.saved_container, sandbox)

    async def fixed_addresses(self) -> list[str]:
        return await asyncio.to_thread(saved_containers.fixed_addresses)

    async def begin_request(self, method: str, target: str) -> int:
        """Return a number for the request, once Docker's answer has begun. Raises OSError, HttpError."""
        if reconnected := _RECONNECT.fullmatch(f"{method} {target}"):
            engine = DockerEngine(self._engine.listen, self._engine)
            if container := await engine.container(reconnected[1]):
                await engine.reconnect(container)
            return next(self._numbers)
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

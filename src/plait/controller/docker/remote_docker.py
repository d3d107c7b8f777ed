"""Docker's frontend for a host without an agent. It reaches the links and the engine through the relay."""

import asyncio
import dataclasses
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TypeVar, cast

import structlog

from plait.agent.frontend import Site
from plait.agent.part import Part
from plait.controller.docker.channel import Channel, is_unknown_call
from plait.controller.docker.host_uplink import RelayedMachine
from plait.controller.listener import HostConnections
from plait.docker.driver.plugin import DockerPlugin
from plait.docker.traefik.provider import TraefikProvider
from plait.frontends.attachments import Attachments
from plait.intent import IntentError
from plait.model.engines.container_records import DOCKER
from plait.model.messages import Message
from plait.net.devices.host_links import HostLinks
from plait.net.devices.links import Reached
from plait.net.docker.containers import ListedContainer
from plait.runtime.retry import Retry
from plait.store.api import StoreError

log = structlog.get_logger("plait.docker")

T = TypeVar("T")

COMPONENT = "docker"


class _RelayedLinks(HostLinks):
    """The links of the host on `line`. Every method raises OSError while its relay is disconnected."""

    def __init__(self, line: HostConnections) -> None:
        self._line = line

    async def exists(self, device: str) -> bool:
        return await self._line.need_relay().call("exists", device, returns=bool)

    async def make_veth(
        self,
        device: str,
        interface: str,
        alias: str,
        namespace: str | None,
        offload: bool,
        mtu_bytes: int | None = None,
    ) -> None:
        await self._line.need_relay().call("make_veth", device, interface, alias, offload)

    async def set_alias(self, device: str, alias: str) -> None:
        await self._line.need_relay().call("set_alias", device, alias)

    async def set_mtu(self, interface: str, mtu_bytes: int) -> None:
        await self._line.need_relay().call("set_mtu", interface, mtu_bytes)

    async def peer_name(self, device: str) -> str | None:
        try:
            return await self._line.need_relay().call("peer_name", device, returns=str) or None
        except OSError as error:
            if is_unknown_call(error):
                raise NotImplementedError from None  # A relay of version 0.5 lacks the call.
            raise

    async def remove(self, device: str) -> bool:
        return await self._line.need_relay().call("remove", device, returns=bool)

    async def aliases(self, prefix: str) -> dict[str, str]:
        return await self._line.need_relay().call("aliases", prefix, returns=dict[str, str])

    async def reached(self) -> list[Reached]:
        return await self._line.need_relay().call("reached", returns=list[Reached])

    async def default_gateways(self, sandbox: str) -> dict[int, str]:
        try:
            return await self._line.need_relay().call("default_gateways", sandbox, returns=dict[int, str])
        except OSError as error:
            if is_unknown_call(error):
                return {}  # A relay of version 0.5 lacks the call.
            raise

    async def add_default_route(self, sandbox: str, gateway: str) -> None:
        raise PermissionError("a relay enters no container")

    @contextmanager
    def watching(self, on_removed: Callable[[list[str] | None], None]) -> Iterator[None]:
        """Report nothing, because leftovers are searched for whenever the relay or Docker starts."""
        yield


class _Relay:
    """The `Relay` of the host on `line`."""

    def __init__(self, line: HostConnections) -> None:
        self._line = line

    async def ask_docker(self, method: str, target: str) -> AsyncGenerator[bytes, None]:
        relay = self._line.need_relay()
        request = await relay.call("begin_request", method, target, returns=int)
        try:
            yield b""
            while portion := await relay.call("read_answer", request, returns=bytes):
                yield portion
        finally:
            with suppress(OSError):
                await relay.call("end_request", request)

    async def saved_container(self, sandbox: str) -> ListedContainer | None:
        saved = cast(type[ListedContainer], ListedContainer | None)
        return await self._line.need_relay().call("saved_container", sandbox, returns=saved)

    async def detach_from_gateway_bridge(self, device: str) -> None:
        await self._line.need_relay().call("set_gateway_link", device, False, returns=bool)


class RemoteDocker(Part):
    """Serves the relay of the host on `line`, each time that it connects."""

    def __init__(self, site: Site, line: HostConnections, machine: RelayedMachine) -> None:
        self._machine = machine
        self._site = site = dataclasses.replace(site, links=_RelayedLinks(line), relay=_Relay(line))
        self._line = line
        self._attachments = Attachments(site)
        self._docker = DockerPlugin(site, self._attachments)
        self.subparts = (TraefikProvider(site, self._attachments.containers),)
        self._knows_fixed_addresses = False

    async def run(self) -> None:
        """Run for ever."""
        while True:
            self._site.engine.faults.set_state(
                COMPONENT, Message("its relay is not connected", "start 'plait docker relay' there")
            )
            self._site.own.containers.note_silence(DOCKER)
            await self._site.engine.gate.opened()
            relay = await self._line.next_relay()
            try:
                await self._serve(relay)
            except* OSError as errors:
                log.warning(
                    "connection to a host's relay for Docker was lost, waiting for a new one",
                    reason=str(errors.exceptions[0]),
                )
            finally:
                # The relay then asks whichever controller drives the host next.
                relay.close()

    async def _serve(self, relay: Channel) -> None:
        await self._docker.parts.endpoints.remember()
        await self._close_earlier_ports()
        self._knows_fixed_addresses = False
        relay.handlers = {"docker": self._answer}
        await relay.call("ask_here")
        self._site.engine.faults.set_state(COMPONENT, "ok")
        async with asyncio.TaskGroup() as tasks:
            works = (
                self._attachments.run(),
                self._attachments.containers.run(),
                self._docker.follow(),
                self._machine.serve(relay),
            )
            parts = [tasks.create_task(work) for work in works]
            await relay.ended.wait()
            for part in parts:
                part.cancel()

    async def _close_earlier_ports(self) -> None:
        """This comes before the first order of the host uplink, and needs the store only once."""
        async for retry in Retry():
            try:
                if self._docker.parts.without_uplink is not None:
                    await self._docker.parts.without_uplink.close_ports()
                break
            except (IntentError, StoreError) as error:
                if retry.is_new(str(error)):
                    self._site.engine.faults.set_state(COMPONENT, f"its ports can't be upgraded: {error}")

    async def _answer(self, path: str, body: bytes) -> bytes:
        # Only now is it certain that dockerd runs, by which the relay finds its files.
        if path == "/IpamDriver.RequestAddress" and not self._knows_fixed_addresses:
            with suppress(OSError):
                fixed = await self._line.need_relay().call("fixed_addresses", returns=frozenset[str])
                self._site.own.addresses.withheld = fixed
            self._knows_fixed_addresses = True
        return (await self._docker.answer(path, body)).body

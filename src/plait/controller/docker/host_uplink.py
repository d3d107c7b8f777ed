"""The host uplink of a host without an agent: the controller has the view's half, and the relay the machine.

    HostUplink --> RelayedMachine --orders--> RelaysUplink --> UplinkMachine
                                  <--reports--             +--> a file

Rule 1: the relay keeps its last order in force without a controller, also after a restart or a boot.
Rule 2: only the controller that has announced itself last gives orders. Any may end the host uplink of a
host that has lost `--docker`: that gives it a new certificate, which an outdated controller refuses.
Rule 3: an order reaches nftables and the disk, so the relay takes only addresses and numbers that the kernel
can have. A saved order that raised an exception would end the relay at each start.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import cast

import msgspec
import structlog
from msgspec.structs import replace

from plait.agent.host_uplink.firewall import HostFirewall
from plait.agent.host_uplink.kernel import KernelUplink
from plait.agent.host_uplink.machine import UplinkMachine
from plait.agent.host_uplink.orders import Order, Report
from plait.agent.host_uplink.ports import HeldPorts, Refusal
from plait.controller.docker.channel import Channel, Handlers, is_unknown_call
from plait.controller.listener import HostConnections
from plait.model import checks, formats
from plait.model.checks import Invalid
from plait.model.engines.docker import GATEWAY_BRIDGE
from plait.model.entities import MAX_UDP_PORT
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.routing.host_uplink import Listener, version_of
from plait.net.disk.files import write_secret
from plait.runtime.tasks import until_one_ends
from plait.runtime.threads import to_its_end

log = structlog.get_logger("plait.uplink")

ORDER_FILE = "host-uplink.json"
_OF_OLD_RELAY = Report(
    versions=(), fault="the relay of this host is older than 0.5.0: upgrade it to 0.5.0 first, by that manual"
)
_RECALLS_WITHIN_S = 2.0
_SAVES_AGAIN_S = 5.0


def relays_machine(state_dir: Path) -> UplinkMachine:
    """Return the machine's half for the relay with this folder."""
    ports = HeldPorts(state_dir / "ports.sock", state_dir, {})
    return UplinkMachine(
        ports, KernelUplink("host uplink of the relay", None), HostFirewall([GATEWAY_BRIDGE])
    )


def remove(state_dir: Path) -> None:
    """Remove all that a stopped relay has left of the host uplink. Blocks; raises `UNUSABLE`."""
    (state_dir / ORDER_FILE).unlink(missing_ok=True)
    relays_machine(state_dir).leave()


def check(order: Order) -> None:
    """Apply rule 3. Raises ValueError."""
    if (desired := order.desired) is None:
        return
    prefixes = [subnet.prefix for subnet in order.container_subnets]
    prefixes += (subnet.prefix for subnet in desired.routed)
    addresses = [*desired.exits.values(), *(subnet.gateway for subnet in desired.routed)]
    numbers = [*desired.tunnel_ports, desired.mtu_bytes]
    for port in desired.ports:
        listener, relayed, target = port.listener, port.relayed, port.target
        prefixes += target.routed_from
        addresses += listener.address, target.address, target.gateway, relayed.address, relayed.target
        addresses += relayed.from_host, relayed.from_others or relayed.from_host
        numbers += listener.number, relayed.number, relayed.target_number, target.number
    for parse, texts in ((ip_network, prefixes), (ip_address, addresses)):
        for text in set(texts):
            parse(text.replace("%", " "))  # The scope of an IPv6 address may be any text.
    if not all(0 <= number <= MAX_UDP_PORT for number in numbers):
        raise ValueError("a port or the MTU is out of range")
    if not {*desired.forwarded} <= {4, 6} or any(v != version_of(ip) for v, ip in desired.exits.items()):
        raise ValueError("an IP version is wrong")


def read_order(file: Path) -> Order:
    """Return a saved order. Raises OSError, ValueError, msgspec.DecodeError, NewerFormat."""
    check(order := formats.decode(Order, file.read_bytes(), file))
    return order


class RelaysUplink:
    """The relay's side. It keeps the last order in `file`."""

    def __init__(self, machine: UplinkMachine, file: Path) -> None:
        self._machine = machine
        self._file = file
        self._order: Order | None = None
        self._needs_saving = asyncio.Event()
        self._unsaved: tuple[Fault, ...] = ()
        self._has_news = asyncio.Event()
        machine.on_report = self._on_report

    def handlers(self, is_driving: Callable[[], bool]) -> Handlers:
        """Return the calls of one controller."""
        sent: Report | None = None

        async def uplink_order(order: Order) -> None:
            check(order)
            if is_driving():
                self._obey(order)

        async def uplink_end() -> None:
            self._obey(Order(desired=None))

        async def uplink_report(only_news: bool) -> Report:
            nonlocal sent
            while only_news and self._report == sent:
                await self._has_news.wait()
            return (sent := self._report)

        async def port_refusal(listeners: list[Listener]) -> Refusal | None:
            return await self._machine.port_refusal(listeners, ())

        calls = uplink_order, uplink_end, uplink_report, port_refusal, self._machine.reached_otherwise
        return {each.__name__: each for each in calls}

    def _obey(self, order: Order) -> None:
        if order != self._order:
            self._order = order
            self._machine.obey(order)
            self._needs_saving.set()

    def recall(self) -> None:
        """Obey the order on the disk, if there is one."""
        try:
            order = read_order(self._file)
        except FileNotFoundError:
            return
        except (OSError, ValueError, msgspec.DecodeError, formats.NewerFormat) as error:
            log.info("last host uplink can't be read, waiting for a controller", reason=str(error))
            return
        self._order = order
        self._machine.obey(order)

    async def run(self) -> None:
        """Run for ever."""
        await until_one_ends(self._machine.run(), self._keep_saved())

    async def _keep_saved(self) -> None:
        while True:
            await self._needs_saving.wait()
            self._needs_saving.clear()
            try:
                await to_its_end(self._save)
                self._unsaved = ()
            except OSError as error:
                self._unsaved = (fault_kinds.UPLINK_UNSAVED(file=self._file, reason=error.strerror),)
                asyncio.get_running_loop().call_later(_SAVES_AGAIN_S, self._needs_saving.set)
            self._on_report()

    def _save(self) -> None:
        try:
            write_secret(self._file, formats.encode(self._order or Order(desired=None)))
        except OSError:
            with suppress(OSError):  # A former order would publish ports again that are closed now.
                self._file.unlink()
            raise

    @property
    def _report(self) -> Report:
        report = self._machine.report
        return replace(report, warnings=(*report.warnings, *self._unsaved))

    def _on_report(self) -> None:
        self._has_news.set()
        self._has_news = asyncio.Event()


class RelayedMachine:
    """The controller's side: the `Machine` of the host on `line`."""

    def __init__(self, line: HostConnections) -> None:
        self.report: Report | None = None
        self.on_report: Callable[[], None] = lambda: None
        self._line = line
        self._order: Order | None = None
        self._has_order = asyncio.Event()

    async def recall(self) -> None:
        """Read the first report before the driver starts, so that a takeover changes no flow."""
        with suppress(OSError):
            async with asyncio.timeout(_RECALLS_WITHIN_S):
                self.report = await _read_report(self._line.need_relay(), only_news=False)

    def obey(self, order: Order) -> None:
        self._order = order
        self._has_order.set()

    async def reached_otherwise(self) -> list[str]:
        reached = await self._line.need_relay().call("reached_otherwise", returns=list[str])
        try:
            return [str(ip_network(prefix, strict=False)) for prefix in reached]
        except ValueError as error:
            raise OSError(f"the host's routes can't be read: {error}") from None

    async def port_refusal(self, listeners: Sequence[Listener], engines: Collection[str]) -> Refusal | None:
        refusal = cast(type[Refusal], Refusal | None)
        return await self._line.need_relay().call("port_refusal", listeners, returns=refusal)

    async def run(self) -> None:
        """Wait for ever: `serve` does the work, for each connection of the relay."""
        await asyncio.Event().wait()

    async def serve(self, relay: Channel) -> None:
        """Send the orders and read the reports, until cancelled. Raises OSError."""
        self.report = await _read_report(relay, only_news=False)
        self.on_report()
        if self.report is not _OF_OLD_RELAY:
            await until_one_ends(self._send_orders(relay), self._read_reports(relay))

    async def _send_orders(self, relay: Channel) -> None:
        while True:
            self._has_order.clear()
            if self._order is not None:
                await relay.call("uplink_order", self._order)
            await self._has_order.wait()

    async def _read_reports(self, relay: Channel) -> None:
        while True:
            self.report = await _read_report(relay, only_news=True)
            self.on_report()


async def end_host_uplink(line: HostConnections) -> None:
    """Run for ever: revoke the last order of a relay that still runs on a host without `--docker`."""
    while True:
        relay = await line.next_relay()
        with suppress(OSError):
            await relay.call("uplink_end")
        await relay.ended.wait()


async def _read_report(relay: Channel, *, only_news: bool) -> Report:
    try:
        report = await relay.call("uplink_report", only_news, returns=Report)
        for address in (*report.addresses, *report.link_local):
            checks.address(address)
    except Invalid as error:
        raise OSError(f"the report of the host uplink can't be read: {error}") from None
    except OSError as error:
        if not is_unknown_call(error):
            raise
        return _OF_OLD_RELAY
    return report

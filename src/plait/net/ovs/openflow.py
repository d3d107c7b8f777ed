"""A connection to a switch: its requests and its events.

It does not reconnect. When it is lost, every open call raises SwitchUnavailable and `events()` ends. The
owner then opens a new connection (with a `Redial`) and compares the flows again.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Final, TypeVar

from plait.net.ovs.openflow_link import (
    EventsLost,
    Link,
    SwitchRefused,
    SwitchUnavailable,
)
from plait.net.transport.stream import DIAL_TIMEOUT_S, TlsFiles, Unreachable, attach, hand_over
from plait.wire.openflow.batch import ModError
from plait.wire.openflow.framing import MessageType
from plait.wire.openflow.messages import AsyncConfig, Features, Plain, Role, RoleKind
from plait.wire.openflow.mods import FlowMod, GroupMod, Mod
from plait.wire.openflow.multipart import (
    DESC_REQUEST,
    GROUP_REQUEST,
    FlowStats,
    GroupDesc,
    MeterConfig,
    MeterStats,
    SwitchDesc,
    flow_request,
    meter_request,
    meter_stats_request,
)
from plait.wire.openflow.packets import PacketIn, PacketOut, Resume
from plait.wire.openflow.ports import ALL_TABLES, CONTROLLER
from plait.wire.openflow.session import PROBE_S, SwitchEvent

T = TypeVar("T")

FLOWS_AT_ONCE: Final = 2000
"""The flows in one request, about: they take 2 ms of the switch's main thread."""

_NO_GENERATION: Final = 0xFFFF_FFFF_FFFF_FFFF
_STALE: Final = "OFPRRFC_STALE"
_ROLE_ATTEMPTS: Final = 5


class OpenFlowConnection:
    """Requests to a switch, and its events.

    Every call raises SwitchUnavailable once the connection is lost.
    """

    def __init__(self, link: Link, target: str) -> None:
        self._link = link
        self._target = target

    @classmethod
    async def connect(
        cls,
        target: str,
        *,
        ssl: TlsFiles | None = None,
        timeout_s: float = DIAL_TIMEOUT_S,
        probe_s: float = PROBE_S,
    ) -> "OpenFlowConnection":
        """Connect to `unix:/path`, `tcp:host:port` or `ssl:host:port`, and agree on OpenFlow 1.4.

        After `probe_s` of silence an echo asks the switch, and after as long again the connection is lost.
        Raises SwitchUnavailable.
        """
        try:
            _, link = await attach(target, lambda: Link(target, probe_s), ssl, timeout_s=timeout_s)
        except Unreachable as error:
            raise SwitchUnavailable(target, error.reason) from error
        return await cls._greeted(link, target, timeout_s)

    @classmethod
    async def over(cls, transport: asyncio.Transport, target: str, *, probe_s: float) -> "OpenFlowConnection":
        """As `connect`, by a connection that the switch at `target` has opened; see `hand_over`."""
        link = Link(target, probe_s)
        hand_over(transport, link)
        return await cls._greeted(link, target, DIAL_TIMEOUT_S)

    @classmethod
    async def _greeted(cls, link: Link, target: str, timeout_s: float) -> "OpenFlowConnection":
        try:
            async with asyncio.timeout(timeout_s):
                await link.ready
        except TimeoutError:
            link.abort("it does not answer OpenFlow's hello")
            raise SwitchUnavailable(target, f"no OpenFlow hello within {timeout_s} s") from None
        except asyncio.CancelledError:
            link.abort("the connection attempt was abandoned")
            raise
        return cls(link, target)

    @property
    def target(self) -> str:
        """The switch's address, as given to `connect`."""
        return self._target

    @property
    def features(self) -> Features:
        """The switch's features: datapath id, number of tables."""
        return self._link.ready.result()

    async def dump_flows(
        self, *, cookie: int = 0, cookie_mask: int = 0, table: int = ALL_TABLES, match: bytes = b""
    ) -> list[FlowStats]:
        """The flows whose cookie equals `cookie` under `cookie_mask`, in `table`."""
        request = flow_request(cookie=cookie, cookie_mask=cookie_mask, table=table, match=match)
        flows: list[FlowStats] = await self._link.ask(request)
        return flows

    async def dump_many_flows(self, expected: int, keep: Callable[[FlowStats], T]) -> list[T]:
        """Return `keep` of all flows, about `expected` many, asked for in parts by their cookies' low bits.

        A switch whose main thread forwards does nothing else while it answers, and its queues overflow:
        20,000 flows at once take 33 ms, in parts 5 ms each. The parts are no snapshot: `monitor` reports
        changes in between.
        """
        parts = 1
        while parts * FLOWS_AT_ONCE < expected:
            parts *= 2
        flows: list[T] = []
        for part in range(parts):
            flows += map(keep, await self.dump_flows(cookie=part, cookie_mask=parts - 1))
        return flows

    async def dump_groups(self) -> list[GroupDesc]:
        """All groups."""
        groups: list[GroupDesc] = await self._link.ask(GROUP_REQUEST)
        return groups

    async def dump_meters(self) -> list[MeterConfig]:
        """All meters."""
        meters: list[MeterConfig] = await self._link.ask(meter_request())
        return meters

    async def dump_meter_stats(self) -> list[MeterStats]:
        """Return the counters of all meters."""
        meters: list[MeterStats] = await self._link.ask(meter_stats_request())
        return meters

    async def describe(self) -> SwitchDesc:
        """Manufacturer, software and version."""
        descriptions: list[SwitchDesc] = await self._link.ask(DESC_REQUEST)
        return descriptions[0]

    async def commit(self, mods: Sequence[FlowMod | GroupMod]) -> list[ModError]:
        """Carry out all of `mods`, in order and at once: one bundle.

        An empty list means: done, and the switch has confirmed it. Otherwise each error names the
        modification that caused it, and the others were carried out without these, or none was. If the caller
        is cancelled meanwhile, the bundle may still be carried out.
        """
        return await self._link.run(mods, is_bundle=True)

    async def send(self, mods: Sequence[Mod]) -> list[ModError]:
        """Carry out `mods` one after the other; those that the errors don't name were done."""
        return await self._link.run(mods, is_bundle=False)

    async def barrier(self) -> None:
        """Return when the switch has processed all messages sent before."""
        await self._link.ask(Plain(MessageType.BARRIER_REQUEST))

    async def packet_out(self, data: bytes, actions: bytes, in_port: int = CONTROLLER) -> None:
        """Send a packet through `actions`, as if it had come in by `in_port`.

        A packet of nearly 64 KiB does not fit into a message beside its actions, so it is lost, as on a wire.
        """
        message = PacketOut(data=data, actions=actions, in_port=in_port)
        if message.fits:
            await self._link.post(message)

    async def resume(self, packet: PacketIn) -> None:
        """Resume a paused packet. Its data and metadata may have been replaced."""
        await self._link.post(Resume(packet))

    async def monitor(self) -> None:
        """From now on, report other clients' changes of flows, groups and meters as events."""
        await self._link.watch()

    async def generation(self) -> int:
        """Return the latest generation that the switch has seen in a request for a role; 0 without any."""
        role: Role = await self._link.ask(Role(RoleKind.NOCHANGE))
        return 0 if role.generation == _NO_GENERATION else role.generation

    async def lead(self, generation: int) -> bool:
        """Become the only controller that may change the switch; False if it has seen a later generation."""
        return await self._take_role(RoleKind.MASTER, generation)

    async def stand_by(self) -> None:
        """Become a controller that changes nothing, and gets no events."""
        await self._link.post(AsyncConfig(0, 0, 0, 0, is_for_slave=True))
        for _ in range(_ROLE_ATTEMPTS):
            # Another controller may bring a later generation between the two requests.
            if await self._take_role(RoleKind.SLAVE, await self.generation()):
                return
        raise SwitchRefused(self._target, _STALE)

    async def _take_role(self, role: RoleKind, generation: int) -> bool:
        try:
            await self._link.ask(Role(role, generation))
        except SwitchRefused as refusal:
            if _STALE not in refusal.error:
                raise
            return False
        return True

    async def wait_lost(self) -> None:
        """Return when the connection is closed."""
        await self._link.wait_closed()

    async def events(self) -> AsyncIterator[SwitchEvent | EventsLost]:
        """Yield the switch's own messages, for one reader, until the connection is lost."""
        while (event := await self._link.next_event()) is not None:
            yield event

    async def close(self) -> None:
        """Close the connection. Open calls raise SwitchUnavailable."""
        await self._link.close()

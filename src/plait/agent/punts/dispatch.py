"""Packets that flows can't answer come here, are answered by the service for their reason, and counted."""

import asyncio
from collections.abc import Callable, Mapping
from ipaddress import ip_address

import msgspec
import structlog

from plait.agent.faults import OnFailure, raise_again
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import HAS_ICMP_MTU, ICMP_MTU, LOOKUP, NETWORK, NEXT_HOP, OUT_PORT, ROUTER
from plait.flows.zones import LAST_PORT, nat_zone
from plait.model.entities import Port
from plait.model.view.view import View
from plait.net.ovs.openflow import OpenFlowConnection
from plait.wire.errors import MalformedMessage
from plait.wire.internet import ETH_IPV4
from plait.wire.openflow.actions import CONTROLLER, ct, nat, output
from plait.wire.openflow.oxm import decode_match
from plait.wire.openflow.packets import PacketIn

log = structlog.get_logger("plait.punts")

PORTION = 16
"""Packets taken in one turn, about half a millisecond: flows and the store have turns between."""

_NEXT_HOP_V6_PARTS = ("reg12", "reg13", "reg14", "reg15")

_ERRORS_TO_SENDERS = frozenset({Punt.TOO_BIG, Punt.TTL_EXPIRED, Punt.NO_ROUTE, Punt.NO_HOST})
"""Reasons for which the sender gets an ICMP error about its packet."""


class Punted(msgspec.Struct, frozen=True, gc=False):
    """A packet from the switch: its input port, the VNI of its network, and its first bytes.

    `note`: the note in the flow of `table` that sent it to the agent. `router`: the VNI of the router that
    handled it. `out_port`: the port that it was to be delivered to (0: none yet). `next_hop` and
    `next_hop_v6`: its next hop, as a number. `icmp_mtu_bytes`: the MTU noted from an error
    (`apps/nat_exceptions.py`). `ct_mark`: the mark of its connection. `question`: the register
    QUESTION of a packet that waits. `vtep`: the far end of the tunnel that it came from, if any.
    `registers`: the name and value of each register that is not 0, and of the tunnel's key.
    """

    ofport: int
    vni: int
    frame: bytes
    note: bytes = b""
    router: int = 0
    table: int = 0
    out_port: int = 0
    next_hop: int = 0
    next_hop_v6: int = 0
    icmp_mtu_bytes: int = 0
    ct_mark: int = 0
    question: int = 0
    vtep: str = ""
    registers: tuple[tuple[str, int], ...] = ()

    def sender(self, view: View) -> Port | None:
        """Return the port of this host that the packet came by; None for tunnels and uplinks."""
        return view.get(Port, view.port_at(self.ofport) or "")


class Onward(msgspec.Struct, frozen=True, gc=False):
    """A packet that goes on, by these actions, instead of an answer; as if it came by a port."""

    frame: bytes
    actions: bytes
    in_port: int = CONTROLLER


PuntService = Callable[[Punted], bytes | tuple[bytes, ...] | Onward | None]
"""Returns its answer or answers, or the packet itself. Raises MalformedMessage."""


class Punts:
    """Bad packets are counted and never logged as they are. `on_sample` gets those of observations.

    `on_paused` gets those that wait in the switch's pipeline. `on_punt` gets the reason and the port of each.
    """

    def __init__(self, services: Mapping[Punt, PuntService]) -> None:
        self._services = {int(reason): [service] for reason, service in services.items()}
        self.on_sample: Callable[[PacketIn], None] = lambda packet: None
        self.on_paused: Callable[[OpenFlowConnection, PacketIn, Punted], None] = lambda *_: None
        self.on_punt: Callable[[int, int], None] = lambda reason, ofport: None
        self.on_failure: OnFailure = raise_again
        self._taken = 0
        self.answered = 0
        self.refused = 0

    def serve(self, reason: Punt, service: PuntService) -> None:
        """Add a service. All services for a reason get each packet."""
        self._services.setdefault(reason, []).append(service)

    def answer(self, reason: int, punted: Punted) -> bytes | tuple[bytes, ...] | Onward | None:
        """Return the first answer of the services for a reason. Raises MalformedMessage."""
        if reason not in self._services:
            raise MalformedMessage("userdata", 0, "no reason that is known")
        answers = [service(punted) for service in self._services[reason]]
        return next((answer for answer in answers if answer), None)

    async def take(self, connection: OpenFlowConnection, packet: PacketIn) -> None:
        self._taken += 1
        if self._taken % PORTION == 0:
            await asyncio.sleep(0)
        try:
            if packet.table == Table.SAMPLE:
                self.on_sample(packet)
                return
            punted = _decode_punt(packet)
            reason = packet.userdata[0] if packet.userdata else 0
            self.on_punt(reason, punted.ofport)
            if packet.continuation is not None:
                self.on_paused(connection, packet, punted)
                return
            answer = self.answer(reason, punted)
        except MalformedMessage as error:
            self.refused += 1
            log.debug("packet refused", reason=str(error))
            return
        except Exception as error:
            self.on_failure(self, error)
            return
        if isinstance(answer, Onward):
            self.answered += 1
            await connection.packet_out(answer.frame, answer.actions, answer.in_port)
        elif answer:
            self.answered += 1
            for frame in (answer,) if isinstance(answer, bytes) else answer:
                await connection.packet_out(frame, reply_actions(reason, frame, punted.ofport))


def _decode_punt(packet: PacketIn) -> Punted:
    metadata = decode_match(packet.metadata)
    # Packets that this host sent back in came by no port.
    ofport, vni = metadata.get("in_port", 0), metadata.get(NETWORK.field)
    if not isinstance(ofport, int) or not isinstance(vni, int):
        raise MalformedMessage("metadata", 0, "no port or no network")
    router = metadata.get(ROUTER.field, 0)
    if not isinstance(router, int):
        raise MalformedMessage("metadata", 0, "not the whole of a router's number")
    out_port = metadata.get(OUT_PORT.field, 0)
    if not isinstance(out_port, int):
        raise MalformedMessage("metadata", 0, "not the whole of a port's number")
    return Punted(
        ofport,
        vni,
        packet.data,
        packet.userdata[1:],
        router,
        packet.table,
        out_port,
        _unmasked(metadata.get(NEXT_HOP.field, 0)),
        _next_hop_v6(metadata),
        _unmasked(metadata.get(ICMP_MTU.field, 0)) & ~HAS_ICMP_MTU,
        _unmasked(metadata.get("ct_mark", 0)),
        _unmasked(metadata.get(LOOKUP.field, 0)),
        _vtep(metadata),
        tuple(
            (name, value) for name, value in metadata.items() if _is_register(name) and isinstance(value, int)
        ),
    )


def _is_register(name: str) -> bool:
    """The tunnel's key counts, because later tables drop packets from the border by it."""
    return name.startswith("reg") or name in (ICMP_MTU.field, "tun_id")


def _vtep(metadata: Mapping[str, object]) -> str:
    number = metadata.get("tun_src") or metadata.get("tun_ipv6_src")
    return str(ip_address(number)) if isinstance(number, int) else ""


def _next_hop_v6(metadata: Mapping[str, object]) -> int:
    """Join a 128-bit register from its four parts. The switch leaves out parts that are 0."""
    number = 0
    for part in _NEXT_HOP_V6_PARTS:
        number = number << 32 | _unmasked(metadata.get(part, 0))
    return number


def _unmasked(value: object) -> int:
    if not isinstance(value, int):
        raise MalformedMessage("metadata", 0, "not the whole of a register")
    return value


def reply_actions(reason: int, answer: bytes, ofport: int) -> bytes:
    """Return the actions that send an answer to the port `ofport`.

    The quoted packet may have been translated. Sending the answer through the packet's connection
    restores the addresses that the sender used. IPv6 answers have them already (`icmp_errors.py`).
    """
    is_v4 = int.from_bytes(answer[12:14], "big") == ETH_IPV4
    if reason not in _ERRORS_TO_SENDERS or not is_v4 or ofport > LAST_PORT:
        return output(ofport)
    # A Linux kernel translates an error about answers only with `commit`. No connection comes of an error.
    return OUT_PORT.set(ofport) + ct(nat(), commit=True, zone=nat_zone(ofport), table=Table.DELIVER)

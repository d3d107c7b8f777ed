"""A shared router's packet for an address that a foreign machine or a port may hold."""

from ipaddress import ip_address
from time import monotonic
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from tests.trace.scenes.routed_scene import VNI, A, B, M, gateway_mac, records
from tests.trace.test_border import ALL, INSIDE, PORT, QUIET
from tests.unit.agent.punts.test_icmp_errors import v4
from tests.unit.agent.punts.test_next_hops import flooded, learn
from tests.unit.agent.punts.test_repeated_requests import confirm

from plait.agent.engine import Engine
from plait.agent.punts.dispatch import Punts
from plait.agent.punts.next_hops import NextHops
from plait.agent.punts.wiring import PacketServices
from plait.features.border.neighbours import ForeignNeighbours
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK, NEXT_HOP, ROUTER
from plait.model.entities import Port
from plait.model.view.records import Change
from plait.wire.openflow.actions import set_field
from plait.wire.openflow.oxm import match

FRAME = v4(B.ip, QUIET.ip, bytes(8))
ROUTED = FRAME[:6] + bytes.fromhex(gateway_mac("web", 4).replace(":", "")) + FRAME[12:]


class Host:
    """The parts of h1 that get such a packet. Its port M has unknown addresses."""

    def __init__(self) -> None:
        self.engine = engine = Engine("h1")
        engine.change([*records(), *INSIDE, *ALL])
        port = replace(engine.view.get(Port, M.name), has_unknown_addresses=True)
        engine.change([Change(Port, M.name, port)])
        engine.open_gate()
        confirm(engine)
        self.sent: list[bytes] = []
        services = PacketServices(engine, SimpleNamespace(put_out=self._send))
        self.next_hops = next(part for part in services.subparts if isinstance(part, NextHops))
        self.border = ForeignNeighbours(engine, self._send)
        self.punts = Punts(services.punts())
        for reason, service in self.border.punts().items():
            self.punts.serve(reason, service)

    async def _send(self, frame: bytes, actions: bytes) -> None:
        self.sent.append(frame)

    async def punt(self, **ingress: int) -> None:
        registers = NETWORK.is_(100) | ROUTER.is_(VNI["r1"]) | NEXT_HOP.is_(int(ip_address(QUIET.ip)))
        whole = {name: value[0] if isinstance(value, tuple) else value for name, value in registers.items()}
        packet = SimpleNamespace(
            table=Table.NEIGHBOUR,
            metadata=match(**whole, **ingress),
            data=ROUTED,
            userdata=bytes([Punt.FOREIGN_HOP]),
            continuation=None,
        )
        await self.punts.take(None, packet)

    async def errors(self) -> int:
        """Let all requests time out, and return the number of ICMP errors."""
        for seconds in range(1, 6):
            self.sent += (frame for frame, _ in self.next_hops.due(monotonic() + 2 * seconds))
            self.border._neighbours.tick(monotonic() + 2 * seconds)
            for output in self.border._neighbours.take_output():
                await self.border._apply(output)
        return sum(frame[12:14] == b"\x08\x00" for frame in self.sent)


@pytest.fixture
async def host() -> Host:
    return Host()


async def test_a_port_that_replies_gets_the_packet_and_the_sender_no_error(host):
    await host.punt(in_port=A.ofport)
    assert [address for _, address in flooded(host.next_hops, 0.0)] == [QUIET.ip]
    learn(host.engine, QUIET.ip)
    confirm(host.engine)
    assert [onward.frame for onward in host.next_hops.answerable()] == [ROUTED]
    assert await host.errors() == 0


async def test_the_sender_gets_one_error_if_nobody_replies(host):
    await host.punt(in_port=A.ofport)
    assert await host.errors() == 1


async def test_a_foreign_packet_goes_on_with_the_port_and_the_vni_by_which_hosts_are_closed(host):
    await host.punt(in_port=PORT, tun_id=200)
    learn(host.engine, QUIET.ip)
    confirm(host.engine)
    (onward,) = host.next_hops.answerable()
    assert onward.in_port == PORT
    assert set_field("tun_id", 200) in onward.actions

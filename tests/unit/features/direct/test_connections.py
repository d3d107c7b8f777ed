"""An agent's part in numbering connections: it waits for its switch, and checks what other hosts offer."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from msgspec.structs import replace
from tests.trace.scenes.direct_scene import link_of, with_host

from plait.agent.engine import Engine
from plait.agent.punts.dispatch import Punted
from plait.features.direct.agent import NumberedConnections
from plait.features.direct.numbering import Accept, Message, Offer, decode_message, encode_message
from plait.flows.address_numbers import packed
from plait.flows.punt import Punt
from plait.model.entities import Endpoint, LiveHost, Network, Port
from plait.model.networks.segments import DirectRange
from plait.model.underlay.direct import MESSAGE_PORT, DirectConnection
from plait.model.view.records import Attachment, Change, DirectHere, Uplinks
from plait.wire.datagram import Datagram, decode_datagram, encode_datagram

OFFER = Offer(50001, "tcp", "red3", 1000, "red1", 80)


class Host:
    """h1, whose switch confirms flows when the test says so. h3 has one address."""

    def __init__(self) -> None:
        stored = with_host(
            "h3", direct=replace(link_of(3), ranges=(DirectRange("172.16.0.97/32", "172.16.0.254"),))
        )
        view = stored.view("h1")
        self.engine = Engine("h1")
        self.engine.change(
            [
                *(Change(LiveHost, id, each) for id, each in stored.hosts.items()),
                *(Change(Network, each.id, each) for each in view.all(Network)),
                *(Change(Port, each.id, each) for each in view.all(Port)),
                *(Change(Attachment, each.port, each) for each in view.all(Attachment)),
                *(Change(Endpoint, each.port, each) for each in view.all(Endpoint)),
                Change(Uplinks, "", view.get(Uplinks, "")),
                Change(DirectHere, "", view.get(DirectHere, "")),
            ]
        )
        self.engine.open_gate()
        self.told: list[Message] = []
        self.numbered = NumberedConnections(self.engine, self._send, self._dump, is_wanted=True)

    async def _send(self, frame: bytes, actions: bytes) -> None:
        self.told.append(decode_message(decode_datagram(frame).payload))

    async def _dump(self, cookie: int, mask: int) -> None: ...

    async def receive(self, offer: Offer) -> None:
        ends = packed("172.16.0.97"), packed("172.16.0.33"), MESSAGE_PORT, MESSAGE_PORT
        frame = encode_datagram(Datagram(bytes(6), bytes(6), *ends, encode_message(offer)))
        self.numbered.punts()[Punt.DIRECT_MESSAGE](Punted(0, 0, frame, note=b"h3"))
        await self._rest()

    async def confirm(self) -> None:
        while self.engine.switch.take(10_000):
            self.engine.switch.committed()
        self.numbered.confirmed()
        await self._rest()

    async def _rest(self) -> None:
        for _ in range(10):
            await asyncio.sleep(0)


@pytest.fixture
async def host() -> AsyncIterator[Host]:
    made = Host()
    running = asyncio.create_task(made.numbered.run())
    yield made
    running.cancel()
    await asyncio.wait([running])


async def test_an_offer_is_accepted_only_when_the_switch_has_its_flows(host: Host) -> None:
    await host.receive(OFFER)
    assert (host.engine.view.count(DirectConnection), host.told) == (1, [])

    await host.confirm()

    assert host.told == [Accept(OFFER)]


@pytest.mark.parametrize(
    "wrong",
    [
        {"client": "red2"},
        {"client": "red1"},
        {"client": "none"},
        {"server": "red2"},
        {"number": 50000},
        {"number": 23},
    ],
    ids=str,
)
async def test_an_offer_for_others_endpoints_or_numbers_is_ignored(
    host: Host, wrong: dict[str, object]
) -> None:
    await host.receive(replace(OFFER, **wrong))
    await host.confirm()

    assert (host.engine.view.count(DirectConnection), host.told) == (0, [])

"""Questions by TCP, however they are cut and whatever is between them."""

import asyncio
import random
import socket
from typing import Any, cast

import dns.message
import dns.rdatatype
import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.features.dns import servers
from plait.features.dns.resolver.entries import Client, EntryChange, NamedEndpoint, NamedNetwork
from plait.features.dns.resolver.resolver import Resolver, Settings
from plait.features.dns.resolver.upstream import Reply
from plait.features.dns.servers import TcpServer
from plait.flows.alias import alias_v4

PORT = 7
QUESTION = dns.message.make_query("db.plait.internal", "A").to_wire()
FOREIGN = dns.message.make_query("www.example", "A").to_wire()
ENTRIES = [
    EntryChange("client", str(PORT), Client("n")),
    EntryChange("network", "n", NamedNetwork("blue", "p")),
    EntryChange("endpoint", "e", NamedEndpoint("n", ("db",), ("10.0.0.2",))),
]


class Peer:
    """The far end of a connection: takes what is written, and says where it comes from."""

    def __init__(self, address: str) -> None:
        self._address = address
        self.received = b""
        self.is_aborted = False
        self.transport = self

    def get_extra_info(self, what: str) -> tuple[str, int]:
        assert what == "peername"
        return self._address, 40000

    def write(self, data: bytes) -> None:
        self.received += data

    async def drain(self) -> None:
        await asyncio.sleep(0)

    def is_closing(self) -> bool:
        return self.is_aborted

    def close(self) -> None:
        pass

    async def wait_closed(self) -> None:
        pass

    def abort(self) -> None:
        self.is_aborted = True

    @property
    def answers(self) -> list[bytes]:
        left, found = self.received, []
        while left:
            end = 2 + int.from_bytes(left[:2], "big")
            assert len(left) >= end
            found.append(left[2:end])
            left = left[end:]
        return found


def framed(data: bytes) -> bytes:
    return len(data).to_bytes(2, "big") + data


class Door:
    def __init__(self, *, servers_take_s: float = 0.0) -> None:
        self._servers_take_s = servers_take_s
        self.resolver = Resolver(random.Random(1).getrandbits)
        self.resolver.configure(Settings(servers=("192.0.2.53",)), 0.0)
        self.resolver.replace(ENTRIES)
        self.streams = TcpServer(self.resolver, self._turn)

    def _turn(self) -> None:
        """Nobody outside answers; every flight fails, at once or a little later."""
        if self._servers_take_s:
            asyncio.get_running_loop().call_later(self._servers_take_s, self._fail)
        else:
            self._fail()

    def _fail(self) -> None:
        forwarding = self.resolver.forwarding
        for id in list(forwarding._tries):
            forwarding.failed(id, 0.0)
        for output in self.resolver.take_output():
            if isinstance(output, Reply):
                servers.reply(output.token, output.data)

    async def converse(self, chunks: list[bytes], address: str = str(alias_v4(PORT, 0))) -> Peer:
        reader, peer = asyncio.StreamReader(), Peer(address)
        task = asyncio.create_task(self.streams._converse(reader, cast(Any, peer)))
        for chunk in chunks:
            reader.feed_data(chunk)
            await asyncio.sleep(0)
        reader.feed_eof()
        await asyncio.wait_for(task, 5)
        return peer


def deserves_an_answer(data: bytes) -> bool:
    return len(data) >= 12 and not data[2] & 0x80


def in_pieces(data: bytes, cuts: list[int]) -> list[bytes]:
    places = sorted({cut % (len(data) + 1) for cut in cuts})
    return [data[a:b] for a, b in zip([0, *places], [*places, len(data)], strict=True)]


messages = st.one_of(st.just(QUESTION), st.just(FOREIGN), st.binary(max_size=80))


@given(st.lists(messages, max_size=8), st.lists(st.integers(0, 2000), max_size=8), st.binary(max_size=20))
def test_tcp_questions_before_garbage_are_answered(sent: list[bytes], cuts: list[int], tail: bytes) -> None:
    data = b"".join(map(framed, sent)) + (framed(bytes(30))[: len(tail)] if tail else b"")
    peer = asyncio.run(Door().converse(in_pieces(data, cuts)))
    expected = next((n for n, each in enumerate(sent) if not deserves_an_answer(each)), len(sent))
    answers = peer.answers
    assert len(answers) == expected
    assert peer.is_aborted
    for question, answer in zip(sent, answers, strict=False):
        assert answer[:2] == question[:2]
    assert sum(1 for each in answers if each[2:4] == b"\x85\x80") >= sum(
        each == QUESTION for each in sent[:expected]
    )


@given(st.lists(st.binary(max_size=60), max_size=10))
def test_any_bytes_end_a_connection_and_no_more(chunks: list[bytes]) -> None:
    door = Door()
    assert asyncio.run(door.converse(chunks)).is_aborted
    assert not door.streams._of_client


async def test_a_client_has_a_few_connections_and_a_stranger_none() -> None:
    door = Door()
    readers = [asyncio.StreamReader() for _ in range(servers.MAX_OF_CLIENT)]
    tasks = [
        asyncio.create_task(door.streams._converse(each, cast(Any, Peer(str(alias_v4(PORT, 0))))))
        for each in readers
    ]
    await asyncio.sleep(0)
    assert (await door.converse([framed(QUESTION)], str(alias_v4(PORT, 1)))).answers == []
    assert (await door.converse([framed(QUESTION)], "192.0.2.1")).answers == []
    for each in readers:
        each.feed_eof()
    await asyncio.gather(*tasks)
    assert len((await door.converse([framed(QUESTION)])).answers) == 1


async def test_serving_ends_while_a_client_stays_connected(monkeypatch: pytest.MonkeyPatch) -> None:
    """Python 3.12.1 and newer wait for clients where a server is left as a context, or by `serve_forever`."""
    monkeypatch.setattr(servers, "ofport_of_alias", lambda address: PORT)
    opened = socket.create_server(("127.0.0.1", 0))
    serving = asyncio.create_task(Door().streams.serve(opened))
    reader, writer = await asyncio.open_connection(*opened.getsockname())
    writer.write(framed(QUESTION))
    assert await reader.readexactly(2)
    serving.cancel()
    await asyncio.wait({serving}, timeout=10)
    assert serving.cancelled()
    writer.close()


async def test_tcp_client_that_closes_its_sending_half_gets_the_answers() -> None:
    door = Door(servers_take_s=0.05)
    peer = await door.converse([framed(FOREIGN) + framed(QUESTION)])
    codes = sorted(dns.message.from_wire(each).rcode() for each in peer.answers)
    assert codes == [0, 2]

"""A relay between a real TCP socket and a peer that the test plays."""

import asyncio
import random
import socket
from collections.abc import AsyncIterator
from typing import NamedTuple

import pytest
from tests.support.tiers import sized

from plait.features.forward import relay
from plait.features.forward.relay import DATA, END, EOF, HEARTBEAT, Broken, Relay, StreamChannel


class Ends(NamedTuple):
    program: socket.socket
    peer: StreamChannel
    wire: socket.socket
    reason: asyncio.Task[str]


def tcp_pair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        pair = socket.create_connection(listener.getsockname()), listener.accept()[0]
    for each in pair:
        each.setblocking(False)
    return pair


@pytest.fixture
async def ends(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> AsyncIterator[Ends]:
    for name, value in getattr(request, "param", {}).items():
        monkeypatch.setattr(relay, name, value)
    (program, relayed), wires = tcp_pair(), tcp_pair()
    own, peer = [StreamChannel("the peer", *await asyncio.open_connection(sock=each)) for each in wires]
    with program:
        yield Ends(program, peer, wires[1], task := asyncio.create_task(Relay(relayed, "db", own).run()))
    own.close()
    peer.close()
    await task


async def read(program: socket.socket) -> bytes:
    return await asyncio.get_running_loop().sock_recv(program, 99)


async def test_one_direction_goes_on_after_the_other_has_ended(ends: Ends) -> None:
    await ends.peer.send(EOF)
    assert await read(ends.program) == b""
    ends.program.send(b"late")
    ends.program.close()
    assert [await ends.peer.receive() for _ in range(3)] == [(DATA, b"late"), (EOF, b""), (END, b"")]
    await ends.peer.send(END)
    assert await ends.reason == ""


@pytest.mark.parametrize("reason", ["it broke", ""])
async def test_an_early_end_delivers_the_last_bytes_and_then_a_reset(ends: Ends, reason: str) -> None:
    await ends.peer.send(DATA, b"last")
    await ends.peer.end(reason)
    assert await ends.reason == (reason or "the peer has ended the connection early")
    assert await read(ends.program) == b"last"
    with pytest.raises(ConnectionResetError):
        await read(ends.program)


@pytest.mark.parametrize("ends", [{"HEARTBEAT_S": 0.01, "SILENCE_S": 0.3}], indirect=True)
async def test_a_silent_peer_gets_heartbeats_until_it_counts_as_dead(ends: Ends) -> None:
    assert await ends.peer.receive() == (HEARTBEAT, b"")
    assert "has been silent" in await ends.reason
    with pytest.raises(ConnectionResetError):
        await read(ends.program)


@pytest.mark.parametrize("wire", [b"\xff\xff\xff\xff", b"\0\0\0\0", b"\0\0\0\1?"])
async def test_a_malformed_message_resets_the_connection(ends: Ends, wire: bytes) -> None:
    ends.wire.send(wire)
    assert await ends.peer.receive() == (END, b"the peer has sent a malformed message")
    with pytest.raises(ConnectionResetError):
        await read(ends.program)


@pytest.mark.parametrize("seed", range(sized(25)))
async def test_messages_survive_any_split_of_their_bytes_and_cancelled_reads(seed: int) -> None:
    chance, reader = random.Random(seed), asyncio.StreamReader()
    payloads = [chance.randbytes(chance.randrange(20)) for _ in range(10)]
    wire = b"".join((1 + len(each)).to_bytes(4) + DATA + each for each in payloads)
    channel, received = StreamChannel("the peer", reader, None), []
    while len(received) < len(payloads):
        size = chance.randrange(8)
        reader.feed_data(wire[:size])
        wire, attempt = wire[size:], asyncio.create_task(channel.receive())
        await asyncio.sleep(0)
        if not attempt.cancel():
            received.append(attempt.result()[1])
        await asyncio.wait([attempt])
    assert received == payloads
    reader.feed_eof()
    with pytest.raises(Broken, match="has disconnected"):
        await channel.receive()

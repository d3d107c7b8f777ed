"""Both sides of the exchanges of a test, by the kernel's sockets as any container would use them.

Each function of the client returns once the right answer has arrived, and else waits: its caller sets the
time. All raise OSError and WrongAnswer.

Each server answers with a receipt: its host's number, and the bytes received. A published port makes the
servers reachable from outside, so connections are bounded in number, size and time.
"""

import asyncio
import secrets
import socket
from collections.abc import Callable
from contextlib import suppress
from struct import Struct

from plait.model.checks import packed
from plait.net.devices.namespaces import PrivateNamespace
from plait.protocols.identity import link_local
from plait.wire import dhcp, dhcpv6, dns
from plait.wire.datagram import Datagram, decode_datagram, encode_datagram
from plait.wire.errors import MalformedMessage
from plait.wire.internet import (
    ECHO_REPLY,
    ECHO_REPLY_V6,
    ECHO_REQUEST,
    ECHO_REQUEST_V6,
    ETH_IPV4,
    ETH_IPV6,
)
from plait.wire.ip_packet import with_checksum

INTERFACE = "eth0"

_IP_MTU_DISCOVER, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE = 10, 23, 3
"""ip(7): never fragment, and ignore the path MTU that errors have taught."""
_ANSWER_BYTES = 2048
_DHCPV6_SERVERS, _DHCPV6_SERVERS_MAC = "ff02::1:2", bytes.fromhex("333300010002")

RECEIPT = Struct("!HI")
STREAM_BYTES = 128 * 1024
"""Enough for segments that the sender leaves to its host to cut."""

_MAX_CONNECTIONS = 256
_CONNECTION_S = 10.0
_CHUNK_BYTES = 65536


class WrongAnswer(Exception):
    """An answer arrived, and is not the expected one."""


async def connect(namespace: PrivateNamespace, address: str, port: int) -> socket.socket:
    """Return a TCP connection."""
    connection = await namespace.socket(_family(address), socket.SOCK_STREAM)
    try:
        _limit_retransmission(connection)
        await asyncio.get_running_loop().sock_connect(connection, (address, port))
    except BaseException:
        connection.close()
        raise
    return connection


async def stream(namespace: PrivateNamespace, address: str, port: int, number: int, size_bytes: int) -> None:
    """Send bytes by TCP to the server on host `number`."""
    loop = asyncio.get_running_loop()
    with await connect(namespace, address, port) as connection:
        await loop.sock_sendall(connection, bytes(size_bytes))
        connection.shutdown(socket.SHUT_WR)
        if await loop.sock_recv(connection, _ANSWER_BYTES) != RECEIPT.pack(number, size_bytes):
            raise WrongAnswer("another server answered")


async def datagram(
    namespace: PrivateNamespace, address: str, port: int, number: int, size_bytes: int
) -> None:
    """Send one IP packet of that size, in one piece, by UDP to the server on host `number`."""
    payload = bytes(size_bytes - (48 if ":" in address else 28))
    with await namespace.socket(_family(address), socket.SOCK_DGRAM) as client:
        if ":" in address:
            client.setsockopt(socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE)
        else:
            client.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_PROBE)
        client.connect((address, port))
        await _exchange(client, payload, lambda answer: answer == RECEIPT.pack(number, len(payload)))


async def ping(namespace: PrivateNamespace, address: str) -> None:
    """Send an echo request."""
    is_v6, rest = ":" in address, secrets.token_bytes(12)
    kind, reply = (ECHO_REQUEST_V6, ECHO_REPLY_V6) if is_v6 else (ECHO_REQUEST, ECHO_REPLY)
    # The kernel replaces the checksum of ICMPv6 (RFC 3542, 3.1).
    request = with_checksum(bytes((kind, 0, 0, 0)) + rest)
    protocol = socket.IPPROTO_ICMPV6 if is_v6 else socket.IPPROTO_ICMP
    with await namespace.socket(_family(address), socket.SOCK_RAW, protocol) as client:
        client.connect((address, 0))
        await _exchange(
            client, request, lambda answer: answer.endswith(rest) and answer[-len(request)] == reply
        )


async def resolve(namespace: PrivateNamespace, resolver: str, name: str, address: str) -> None:
    """Ask the resolver for a name that has `address`."""
    id, kind = secrets.token_bytes(2), dns.Type.AAAA if ":" in address else dns.Type.A
    counts = (dns.RD, 1, 0, 0, 0)
    query = (
        id + _pack_uint16(*counts) + dns.encode_labels(dns.labels_of(name) or ()) + _pack_uint16(kind, dns.IN)
    )
    with await namespace.socket(_family(resolver), socket.SOCK_DGRAM) as client:
        client.connect((resolver, dns.PORT))
        answer = await _exchange(client, query, lambda answer: answer.startswith(id))
    if packed(address) not in answer[len(query) :]:
        raise WrongAnswer("the resolver does not know the name")


async def lease(namespace: PrivateNamespace, mac: str, address: str) -> None:
    """Ask DHCP or DHCPv6 for an offer, which has to be `address`."""
    own_mac, is_v6 = bytes.fromhex(mac.replace(":", "")), ":" in address
    question = _solicit(own_mac) if is_v6 else _discover(own_mac)

    def is_offer(frame: bytes) -> bool:
        with suppress(MalformedMessage):
            return decode_datagram(frame).source_port == question.destination_port
        return False

    with await namespace.socket(socket.AF_PACKET, socket.SOCK_RAW) as client:
        client.bind((INTERFACE, ETH_IPV6 if is_v6 else ETH_IPV4))
        offer = decode_datagram(await _exchange(client, encode_datagram(question), is_offer))
    if packed(address) not in offer.payload:
        raise WrongAnswer(f"the offer is not for {address}")


def _discover(mac: bytes) -> Datagram:
    message = dhcp.encode_message(
        dhcp.DhcpMessageType.DISCOVER, b"", xid=secrets.token_bytes(4), mac=mac, is_request=True
    )
    return Datagram(mac, b"\xff" * 6, bytes(4), b"\xff" * 4, dhcp.CLIENT_PORT, dhcp.SERVER_PORT, message)


def _solicit(mac: bytes) -> Datagram:
    options = (
        dhcpv6.encode_option(dhcpv6.Option.CLIENT_ID, dhcpv6.link_layer_duid(mac)),
        dhcpv6.encode_association(dhcpv6.Association(dhcpv6.Option.IA_NA, bytes(4)), b""),
    )
    message = dhcpv6.encode_message(dhcpv6.Dhcpv6MessageType.SOLICIT, secrets.token_bytes(3), options)
    source, servers = link_local(mac), packed(_DHCPV6_SERVERS)
    return Datagram(
        mac, _DHCPV6_SERVERS_MAC, source, servers, dhcpv6.CLIENT_PORT, dhcpv6.SERVER_PORT, message
    )


async def _exchange(client: socket.socket, question: bytes, is_answer: Callable[[bytes], bool]) -> bytes:
    loop = asyncio.get_running_loop()
    await loop.sock_sendall(client, question)
    while True:
        if is_answer(answer := await loop.sock_recv(client, _ANSWER_BYTES)):
            return answer


def _limit_retransmission(tcp: socket.socket) -> None:
    """End a connection whose peer is silent; accepted sockets inherit this. Source: tcp(7).

    A closed socket would repeat its FIN for minutes, and keep its namespace and endpoint for as long.
    """
    tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(_CONNECTION_S * 1000))


def _pack_uint16(*numbers: int) -> bytes:
    return b"".join(number.to_bytes(2, "big") for number in numbers)


def _family(address: str) -> int:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


async def listen(namespace: PrivateNamespace, kind: int, port: int) -> socket.socket:
    """Return a TCP or UDP socket at a port of both families. Raises OSError."""
    listener = await namespace.socket(socket.AF_INET6, kind)
    listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    listener.bind(("::", port))
    if kind == socket.SOCK_STREAM:
        _limit_retransmission(listener)
        listener.listen(_MAX_CONNECTIONS)
    return listener


async def serve(listener: socket.socket, number: int) -> None:
    """Answer until cancelled."""
    await (_serve_streams if listener.type == socket.SOCK_STREAM else _serve_datagrams)(listener, number)


async def _serve_datagrams(listener: socket.socket, number: int) -> None:
    loop = asyncio.get_running_loop()
    while True:
        with suppress(OSError):
            data, sender = await loop.sock_recvfrom(listener, _CHUNK_BYTES)
            await loop.sock_sendto(listener, RECEIPT.pack(number, len(data)), sender)
        await asyncio.sleep(0)  # A socket that is ready does not yield to the agent's other tasks.


async def _serve_streams(listener: socket.socket, number: int) -> None:
    loop, room = asyncio.get_running_loop(), asyncio.Semaphore(_MAX_CONNECTIONS)

    async def answer(connection: socket.socket) -> None:
        with connection, suppress(OSError):
            async with asyncio.timeout(_CONNECTION_S):
                received = 0
                while received <= STREAM_BYTES and (data := await loop.sock_recv(connection, _CHUNK_BYTES)):
                    received += len(data)
                await loop.sock_sendall(connection, RECEIPT.pack(number, received))
        room.release()

    async with asyncio.TaskGroup() as tasks:
        while await room.acquire():
            tasks.create_task(answer((await loop.sock_accept(listener))[0]))

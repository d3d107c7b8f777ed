"""The connection to a GoBGP daemon, version 3 or 4, over gRPC.

Plait uses GoBGP, because FRR learns MACs only from kernel bridges and has no interface for foreign routes.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Sequence
from contextlib import aclosing, suppress
from typing import Any, TypeVar

import msgspec
from google.protobuf.message import Message

from plait.model.messages import PlaitError
from plait.reach.evpn.gobgp_pb import gobgp_pb2 as pb
from plait.reach.evpn.wrapping import InAny, InOneof, Wrapping
from plait.runtime.tasks import closed_after
from plait.store.etcd.quiet_grpc import grpc

END_OF_INIT = 2
"""WatchEventResponse.PeerEvent.Type: the list of neighbours is complete."""
NAMELESS = ("", "<nil>", "invalid IP")
"""The neighbour that GoBGP 3 and 4 report for the routes that were added through their API."""

_ADJ_IN = 2
"""TableType, counted from the global table."""
_PATHS_AT_ONCE = 500
_EVENTS_AT_ONCE = 1000
_TIMEOUT_S = 30.0
_FOR_EVER_S = 86_400
_UNLIMITED = (("grpc.max_receive_message_length", -1),)
"""The first event has the whole table, about 1 KB a route."""

M = TypeVar("M", bound=Message)
T = TypeVar("T")


class GobgpError(PlaitError):
    """The daemon can't be reached, or ended the connection; the message has the reason."""


class Version(msgspec.Struct, frozen=True):
    """Differences between GoBGP's versions: the service's name, the wrapping of messages, and enumerations.

    `first` is the first number of three enumerations. It stands for the filter for best paths, the global
    table, and a neighbour that is administratively up.
    """

    service: str
    wrapping: Wrapping
    first: int


VERSIONS = (Version("apipb.GobgpApi", InAny(), 0), Version("api.GoBgpService", InOneof(), 1))


async def wait_for_answer(address: str) -> None:
    """Return when a daemon's main loop answers, or when the connection is refused or lost."""
    with suppress(GobgpError):
        async with closed_after(Gobgp(address, timeout_s=_FOR_EVER_S)) as gobgp:
            await gobgp.open()


class Gobgp:
    """One connection, to be opened before use and closed afterwards. Methods raise GobgpError."""

    def __init__(self, address: str, *, timeout_s: float = _TIMEOUT_S) -> None:
        self._timeout_s = timeout_s
        self.asn = 0
        self.router_id = ""
        self._address = address
        connects_within = "grpc.min_reconnect_backoff_ms", int(timeout_s * 1000)
        self._channel = grpc.aio.insecure_channel(address, options=(*_UNLIMITED, connects_within))
        self._version = VERSIONS[0]

    @property
    def wrapping(self) -> Wrapping:
        """How this daemon's version wraps messages."""
        return self._version.wrapping

    def is_enabled(self, peer: pb.PeerState) -> bool:
        """Whether the daemon tries to connect to this neighbour."""
        return bool(peer.admin_state == self._version.first)

    async def open(self) -> None:
        """Connect, and find out the daemon's version."""
        for version in VERSIONS:
            self._version = version
            try:
                reply = await self._call("GetBgp", pb.GetBgpResponse)(
                    pb.GetBgpRequest(), timeout=self._timeout_s
                )
            except grpc.aio.AioRpcError as error:
                if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
                    raise self._error(error) from None
                continue
            self.asn, self.router_id = reply.bgp.asn, reply.bgp.router_id
            if not self.asn:
                raise GobgpError(
                    f"GoBGP at {self._address} has no AS number", "configure it ([global.config])"
                )
            return
        raise GobgpError(
            f"the server at {self._address} is not GoBGP version 3 or 4", "is the address right?"
        )

    async def ping(self) -> None:
        """Wait for the daemon's main loop to answer."""
        try:
            await self._call("GetBgp", pb.GetBgpResponse)(pb.GetBgpRequest(), timeout=self._timeout_s)
        except grpc.aio.AioRpcError as error:
            raise self._error(error) from None

    async def close(self) -> None:
        await self._channel.close()

    async def events(self) -> AsyncGenerator[Sequence[pb.WatchEventResponse], None]:
        """Yield all neighbours, then the whole table of best paths in one event, then changes.

        Events that arrive while the caller is busy are yielded together. Ends by an error.
        """
        best = pb.WatchEventRequest.Filter(type=self._version.first, init=True)
        table = pb.WatchEventRequest.Table(filters=[best])
        request = pb.WatchEventRequest(peer=pb.WatchEventRequest.Peer(), table=table)
        call = self._stream("WatchEvent", pb.WatchEventResponse)(request)
        try:
            async with aclosing(gathered(call, _EVENTS_AT_ONCE)) as arrivals:
                async for arrived in arrivals:
                    yield arrived
        except grpc.aio.AioRpcError as error:
            raise self._error(error) from None
        finally:
            call.cancel()
        raise GobgpError(f"GoBGP at {self._address} ended the connection")

    async def send(self, paths: Sequence[pb.Path]) -> list[tuple[pb.Path, str]]:
        """Add or withdraw `paths`; return the refused ones, each with the reason."""
        add = self._channel.stream_unary(self._path("AddPathStream"), request_serializer=_serialize)
        refused = []
        portions = [paths[start : start + _PATHS_AT_ONCE] for start in range(0, len(paths), _PATHS_AT_ONCE)]
        while portions:
            portion = portions.pop()
            request = pb.AddPathStreamRequest(table_type=self._version.first, paths=portion)
            try:
                await add(iter((request,)), timeout=self._timeout_s)
            except grpc.aio.AioRpcError as error:
                if error.code() is not grpc.StatusCode.UNKNOWN:
                    raise self._error(error) from None
                # A refused path makes GoBGP refuse the whole message: halve it until the path is found.
                if len(portion) == 1:
                    refused.append((portion[0], _reason(error)))
                else:
                    middle = len(portion) // 2
                    portions += [portion[:middle], portion[middle:]]
        return refused

    async def neighbours(self, address: str = "", *, counts_advertised: bool = False) -> list[pb.Peer]:
        """Return the daemon's configured neighbours, or only the one with `address`.

        With `counts_advertised`, the daemon walks its whole table for each neighbour.
        """
        request = pb.ListPeerRequest(address=address, enable_advertised=counts_advertised)
        call = self._stream("ListPeer", pb.ListPeerResponse)(request, timeout=self._timeout_s)
        try:
            return [reply.peer async for reply in call]
        except grpc.aio.AioRpcError as error:
            raise self._error(error) from None

    async def received(self, address: str, family: pb.Family) -> AsyncGenerator[pb.Path, None]:
        """Yield the paths that a neighbour has sent, also those that the daemon rejects."""
        request = pb.ListPathRequest(table_type=self._version.first + _ADJ_IN, name=address, family=family)
        call = self._stream("ListPath", pb.ListPathResponse)(request, timeout=_FOR_EVER_S)
        try:
            async for reply in call:
                for path in reply.destination.paths:
                    yield path
        except grpc.aio.AioRpcError as error:
            if error.code() is not grpc.StatusCode.UNKNOWN:  # The neighbour was just removed.
                raise self._error(error) from None
        finally:
            call.cancel()

    def _call(self, method: str, answer: type[M]) -> Any:
        return self._channel.unary_unary(
            self._path(method), request_serializer=_serialize, response_deserializer=answer.FromString
        )

    def _stream(self, method: str, answer: type[M]) -> Any:
        return self._channel.unary_stream(
            self._path(method), request_serializer=_serialize, response_deserializer=answer.FromString
        )

    def _path(self, method: str) -> str:
        return f"/{self._version.service}/{method}"

    def _error(self, error: grpc.aio.AioRpcError) -> GobgpError:
        return GobgpError(f"GoBGP at {self._address}: {_reason(error)}")


def _reason(error: grpc.aio.AioRpcError) -> str:
    """Return the reason in a few words, and without control characters."""
    details = error.details() or "no reason given"
    for known in ("Connection refused", "No such file or directory", "No route to host"):
        if known in details:
            return known.lower()
    if error.code() is grpc.StatusCode.UNAVAILABLE:
        return "the connection was lost"
    return ascii(details)[1:-1][:200]


def _serialize(message: Message) -> bytes:
    data: bytes = message.SerializeToString()
    return data


async def gathered(stream: AsyncIterable[T], most: int) -> AsyncGenerator[list[T], None]:
    """Yield the items that have arrived since the last turn, in their order: at least one, at most `most`.

    Ends as `stream` does, after its last item. Buffers at most `most` items while the consumer is busy.
    """
    arrived: list[T] = []
    has_arrived, room = asyncio.Event(), asyncio.Event()

    async def pour() -> None:
        try:
            async for one in stream:
                arrived.append(one)
                has_arrived.set()
                while len(arrived) >= most:
                    room.clear()
                    await room.wait()
        finally:
            has_arrived.set()

    pouring = asyncio.create_task(pour())
    try:
        while True:
            if arrived:
                portion, arrived[:] = arrived[:], []
                room.set()
                yield portion
            elif pouring.done():
                pouring.result()
                return
            else:
                has_arrived.clear()
                await has_arrived.wait()
    finally:
        pouring.cancel()
        await asyncio.gather(pouring, return_exceptions=True)

"""GoBGP 4, which Debian 12 does not have: a stand-in that has its service's names and numbers, and no BGP.

`make speakers` tests with real ones. Source: osrg/gobgp, proto/api/gobgp.proto (version 4).
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest

from plait.model.entities import LiveHost
from plait.reach.evpn.gobgp_pb import gobgp_pb2 as pb
from plait.reach.evpn.plane import EvpnReach
from plait.reach.evpn.routes import Segment
from plait.reach.evpn.segments import Segments
from plait.reach.hosts import HostsKnown, HostUp
from plait.store.etcd.quiet_grpc import grpc

from .reach_clusters import endpoint

TYPE_BEST = 1
TABLE_TYPE_GLOBAL = 1
ADMIN_STATE_UP, ADMIN_STATE_DOWN = 1, 2
SESSION_STATE_ACTIVE = 3
HOSTS = {host: LiveHost(name=host, vtep=f"172.16.0.{number}") for number, host in enumerate("ab", 1)}


class StandIn:
    """Keeps paths by their routes, and tells every watcher of them."""

    def __init__(self) -> None:
        self.paths: dict[bytes, pb.Path] = {}
        self._watchers: list[asyncio.Queue[list[pb.Path]]] = []

    def handlers(self) -> grpc.GenericRpcHandler:
        def serialize(message: pb.GetBgpResponse) -> bytes:
            return message.SerializeToString()

        methods = {
            "GetBgp": grpc.unary_unary_rpc_method_handler(self.get_bgp, response_serializer=serialize),
            "WatchEvent": grpc.unary_stream_rpc_method_handler(
                self.watch, pb.WatchEventRequest.FromString, serialize
            ),
            "AddPathStream": grpc.stream_unary_rpc_method_handler(
                self.add, pb.AddPathStreamRequest.FromString, lambda nothing: b""
            ),
        }
        return grpc.method_handlers_generic_handler("api.GoBgpService", methods)

    async def get_bgp(self, request: bytes, context: object) -> pb.GetBgpResponse:
        return pb.GetBgpResponse(bgp=pb.Global(asn=65000, router_id="192.0.2.1"))

    async def watch(
        self, request: pb.WatchEventRequest, context: object
    ) -> AsyncIterator[pb.WatchEventResponse]:
        (best,) = request.table.filters
        assert (best.type, best.init) == (TYPE_BEST, True)
        news: asyncio.Queue[list[pb.Path]] = asyncio.Queue()
        news.put_nowait(list(self.paths.values()))
        self._watchers.append(news)
        state = pb.PeerState(
            neighbor_address="192.0.2.9", session_state=SESSION_STATE_ACTIVE, admin_state=ADMIN_STATE_DOWN
        )
        yield pb.WatchEventResponse(peer=pb.WatchEventResponse.PeerEvent(type=1, peer=pb.Peer(state=state)))
        while True:
            paths = await news.get()
            yield pb.WatchEventResponse(table=pb.WatchEventResponse.TableEvent(paths=paths))

    async def add(self, requests: AsyncIterator[pb.AddPathStreamRequest], context: object) -> None:
        async for request in requests:
            assert request.table_type == TABLE_TYPE_GLOBAL
            for path in request.paths:
                path.neighbor_ip = "invalid IP"
                if path.is_withdraw:
                    self.paths.pop(path.nlri, None)
                else:
                    self.paths[path.nlri] = path
            for watcher in self._watchers:
                watcher.put_nowait(list(request.paths))


@pytest.fixture
async def address(tmp_path: Path) -> AsyncIterator[str]:
    server = grpc.aio.server()
    server.add_generic_rpc_handlers((StandIn().handlers(),))
    address = f"unix:{tmp_path}/api.sock"
    server.add_insecure_port(address)
    await server.start()
    yield address
    await server.stop(grace=None)


async def living() -> AsyncIterator[HostUp | HostsKnown]:
    for host in HOSTS.values():
        yield HostUp(host)
    yield HostsKnown()
    await asyncio.Event().wait()


async def test_hosts_exchange_endpoints_by_version_4_as_well(address: str, listen) -> None:
    segments = Segments()
    segments.set({"n": Segment(vni=5000)})
    hosts = (HOSTS["a"], HOSTS["b"], HOSTS["a"])
    planes = [EvpnReach(address, host, segments, living) for host in hosts]  # type: ignore[arg-type]
    running = [asyncio.create_task(plane.run()) for plane in planes[:2]]
    try:
        listener = listen(planes[1], "n")
        await listener.until_in_sync("n")
        await planes[0].announce(endpoint("p", "a"))
        await listener.until_known(endpoint("p", "a"))
        running.append(asyncio.create_task(planes[2].run()))
        assert await planes[2].own_records() == {("n", "p"): endpoint("p", "a")}, "as after a restart"
        await planes[0].withdraw(endpoint("p", "a"))
        await listener.until_known()
    finally:
        for task in running:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

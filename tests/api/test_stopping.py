"""The end of the server, as the client of a WebSocket sees it."""

import asyncio
import socket
from contextlib import closing

from starlette.websockets import WebSocket
from wsproto import ConnectionType, WSConnection, events

from plait.api.server import _Server


async def test_a_handler_sends_its_last_message_before_the_server_closes_the_websocket():
    async def app(scope, receive, send):
        websocket = WebSocket(scope, receive, send)
        await websocket.accept()
        server.should_exit = True
        while server.servers[0].is_serving():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await websocket.send_bytes(b"the server is stopping")

    server = _Server(app, None)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        reader, writer = await asyncio.open_connection(*listener.getsockname())
        with closing(writer):
            writer.write(WSConnection(ConnectionType.CLIENT).send(events.Request("localhost", "/")))
            await server.serve([listener])
            assert b"the server is stopping" in await reader.read()

"""Queries for the state of endpoints that a host otherwise learns only from their announcements.

    which multicast groups do you want?       IGMP and MLD queries --> reports (`memberships.py`)
    do you have this address of your pairs?   ARP and ND probes    --> answers (`claims.py`)

A virtual machine that migrates while it runs announces neither to its new host, and announcements are lost
while the agent or the switch is down. So an endpoint is queried when it is plugged in, and all are when the
switch connects.
"""

import asyncio
from collections.abc import Iterator
from itertools import islice

from plait.agent.engine import Engine
from plait.agent.part import ConnectionPart
from plait.agent.punts.router_advertisements import Send
from plait.model.entities import Port
from plait.model.view.records import Attachment, Key
from plait.protocols.identity import link_local, service_mac
from plait.wire.membership import igmp_query, mld_query
from plait.wire.openflow.actions import output
from plait.wire.resolution import Sender, encode_question

TIMES = 3
"""How often an endpoint is asked: it may not run yet, and its flows may not be installed yet."""
PORTS_AT_ONCE = 20
PAUSE_S = 1.0
"""Between rounds of so many, whose answers stay within the meter of reports."""


class EndpointQueries(ConnectionPart):
    """Schedules and sends the queries to this host's endpoints."""

    def __init__(self, engine: Engine, send: Send) -> None:
        self._engine = engine
        self._send = send
        self._left: dict[str, int] = {}
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty, "ofport", "port")

    def switch_connected(self) -> None:
        """Ask all endpoints: the switch is connected, or again."""
        for attachment in self._engine.view.all(Attachment):
            self._schedule_queries(attachment.port)

    async def run(self) -> None:
        """Run for ever."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            while self._left:
                await self._engine.switch_idle()
                for id in list(islice(self._left, PORTS_AT_ONCE)):
                    if (left := self._left.pop(id) - 1) > 0:
                        self._left[id] = left
                    await self._send_queries(id)
                await asyncio.sleep(PAUSE_S)

    def _on_dirty(self, dirty: set[Key]) -> None:
        for key in dirty:
            if key.kind == "ofport" and (port := self._engine.view.port_at(int(key.id))) is not None:
                self._schedule_queries(port)
            elif key.kind == "port" and self._engine.view.get(Port, key.id) is None:
                self._left.pop(key.id, None)

    def _schedule_queries(self, port: str) -> None:
        self._left[port] = TIMES
        self._wake.set()

    async def _send_queries(self, id: str) -> None:
        port, endpoint = self._engine.view.get(Port, id), self._engine.view.endpoint(id)
        if port is not None and endpoint is not None and endpoint.ofport is not None:
            for question in questions(port):
                await self._send(question, output(endpoint.ofport))


def questions(port: Port) -> Iterator[bytes]:
    """Yield the frames that ask a port's endpoint for its groups, and for addresses that it may share."""
    mac = service_mac(port.network)
    if any(":" not in address for address in port.ips):
        yield igmp_query(mac)
    if any(":" in address for address in port.ips):
        yield mld_query(mac, link_local(mac))
    for address in port.shared_ips:
        yield encode_question(Sender(mac.hex(":"), "::" if ":" in address else "0.0.0.0"), address)

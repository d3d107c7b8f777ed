"""Flows that change while something else goes on, and how long that takes."""

import asyncio
import time
from collections.abc import Sequence

from frame.figures import percentile
from frame.plait import Plait
from frame.record import Record
from plait.flows.address_numbers import ipv4_number
from plait.intent import Intent
from plait.model import codec
from plait.model.entities import Endpoint, LiveHost
from plait.net.ovs.openflow import OpenFlowConnection
from plait.reach.watch import WatchReach
from plait.store import keys
from plait.store.api import Put
from plait.wire.openflow.monitor import ForeignFlowChange
from plait.wire.openflow.oxm import decode_match

CHANGE_EVERY_S = 0.02
STUB = "stub-changing"
LEASE_S = 3600


class Changes:
    """An endpoint on a stub host whose address changes, and the switch of h1 that receives the change."""

    def __init__(self, contender: Plait, network: str) -> None:
        self._lab = contender.lab
        self._network = network
        self._number = 0

    def begin(self) -> None:
        async def stub(intent: Intent) -> None:
            lease = await intent.store.grant(LEASE_S)
            host = LiveHost(name=STUB, vtep="172.16.100.250")
            await intent.store.commit([], [Put(keys.host(STUB), codec.encode(host), lease)])

        self._lab.frontend.run(stub)
        self.latencies_ms(5)

    def latencies_ms(self, count: int) -> list[float]:
        return self._lab.frontend.run(lambda intent: self._measure(intent, count), timeout_s=120)

    async def _measure(self, intent: Intent, count: int) -> list[float]:
        plane = WatchReach(intent.store, STUB)
        switch = await OpenFlowConnection.connect(f"unix:{self._lab.host('h1').switch.rundir}/br-int.mgmt")
        try:
            await switch.monitor()
            events = switch.events()
            took = []
            for _ in range(count):
                self._number += 1
                address = f"10.0.{200 + self._number // 250 % 50}.{1 + self._number % 250}"
                wanted = ipv4_number(address)
                endpoint = Endpoint(
                    network=self._network,
                    port="changing",
                    mac="0a:03:00:00:00:01",
                    host=STUB,
                    ips=(address,),
                    sequence=self._number,
                )
                began = time.monotonic()
                await plane.announce(endpoint)
                async for event in events:
                    if isinstance(event, ForeignFlowChange) and wanted == _number(event):
                        break
                took.append(1000 * (time.monotonic() - began))
                await asyncio.sleep(CHANGE_EVERY_S)
            return took
        finally:
            await switch.close()


def _number(event: ForeignFlowChange) -> object:
    return None if event.kind == "removed" else decode_match(event.match).get("arp_tpa")


def record_updates(
    record: Record, quiet: Sequence[float], loaded: Sequence[float], *, at_rest: str, at: str
) -> None:
    """Record how long changes took, in ms, at rest and beside `at`."""
    before, beside = percentile(quiet, 99), percentile(loaded, 99)
    record.add("flow update", quiet, at=at_rest)
    record.add("flow update", loaded, at=at)
    record.add("flow update, p99", [before], at=at_rest)
    record.add("flow update, p99", [beside], at=at)
    record.add("flow update, later at p99", [beside - before], at=at)

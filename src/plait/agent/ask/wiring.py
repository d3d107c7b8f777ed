"""The wiring of the parts for on-demand lookup."""

from collections.abc import Mapping
from typing import Any

from plait.agent.api.calls import Handler
from plait.agent.ask.hints import Hints
from plait.agent.ask.idle import Idle
from plait.agent.ask.inquiries import Inquiries
from plait.agent.ask.listing import Listing
from plait.agent.ask.networks import AskedNetworks
from plait.agent.ask.recall import recall
from plait.agent.ask.waiting import WaitingPackets
from plait.agent.engine import Engine
from plait.agent.feeds.known_store import KnownStore
from plait.agent.feeds.reach import ReachFeed
from plait.agent.options.cluster import ClusterOptions
from plait.agent.part import Part
from plait.agent.switch.link import SwitchLink
from plait.model.entities import ASKS
from plait.net.openflow import OpenFlowConnection
from plait.reach.opening import Plane


class Ask(Part):
    """On-demand lookup. Its `subparts` must start in their order."""

    def __init__(
        self,
        engine: Engine,
        store: KnownStore,
        reach: ReachFeed,
        options: ClusterOptions,
        switch: SwitchLink,
    ) -> None:
        self._engine = engine
        is_in_store = Plane.WATCH in options.reach
        # The store has no endpoints that only BGP announces.
        may_ask = is_in_store and Plane.EVPN not in options.reach
        self.abilities = (ASKS,) if is_in_store else ()
        self.inquiries = Inquiries(engine, store, reach)
        self.networks = AskedNetworks(engine, self.inquiries, reach, may_ask=may_ask)
        self.idle = Idle(engine, store, self.inquiries, switch=switch, idle_s=options.ask_idle_s)
        self.hints = Hints(engine, self.inquiries.locations, switch.put_out)
        self.packets = WaitingPackets(engine, self.inquiries, self.hints)
        listing = Listing(engine, store, ttl_s=max(options.stopped_ttl_s, options.lease_ttl_s))
        self.subparts = (self.inquiries, self.networks, self.idle, self.packets, self.hints, listing)

    async def prepare(self, connection: OpenFlowConnection) -> None:
        await recall(self._engine, self.inquiries, connection)

    def handlers(self) -> Mapping[str, Handler]:
        return {"asked": self._report}

    async def _report(self, request: dict[str, Any]) -> dict[str, Any]:
        """Answer a call: how many ports are followed, questions are open, and packets have waited."""
        return {
            "ports": len(self.inquiries.locations.used_at),
            "questions": len(self.inquiries.all),
            "resumed": self.packets.resumed,
            "dropped": self.packets.dropped,
        }

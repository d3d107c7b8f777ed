"""Expire the endpoints, services and open lookups whose flows have counted no packet for a while.

Nothing expires while the store is unavailable, because it could not be looked up again.

Use is read from counters, because idle timeouts would let the switch remove flows that the agent wants.
Connections on the fast path pass the switch again within 20 s, which is often enough.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from time import monotonic

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.switch.access import SwitchLink
from plait.apps.catalogue import LOOKUP_CACHES, SERVICES
from plait.compile import cookies_of
from plait.features.on_demand.inquiries import Inquiries
from plait.flows.flow import flow_key
from plait.flows.pipeline import Table
from plait.flows.registers import NETWORK
from plait.model.entities import Endpoint, Network
from plait.model.networks.lookups import LookupKind, OnDemandNetwork, Question
from plait.model.services import Service
from plait.model.view.records import Change, Key
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.reach.api import Place
from plait.store import keys
from plait.store.api import Store, StoreError
from plait.wire.openflow.oxm import match

UNKNOWN_IDLE_S = 60.0
"""How long an unused question stays open, or a port without an endpoint is followed.

Guests keep a neighbour's MAC for up to 50 s (RFC 4861, section 10), and learn of a new holder meanwhile.
"""


class IdleExpiry(Part):
    """The task that expires idle lookups. `idle_s` is how long an unused endpoint or service is watched."""

    def __init__(
        self,
        engine: Engine,
        store: Store,
        inquiries: Inquiries,
        *,
        switch: SwitchLink,
        idle_s: float,
    ) -> None:
        self._engine = engine
        self._store = store
        self._inquiries = inquiries
        self._locations = inquiries.locations
        self._switch = switch
        self._idle_s = idle_s
        self._unknown_s = min(idle_s, UNKNOWN_IDLE_S)
        self._packets: Counter[Key] = Counter()

    async def run(self) -> None:
        """Run for ever."""
        while True:
            await asyncio.sleep(self._unknown_s / 2)
            if self._engine.view.count(OnDemandNetwork) and (switch := self._switch.connection) is not None:
                with suppress(SwitchUnavailable, SwitchRefused, StoreError):
                    await self.forget(await self._used(switch), monotonic())

    async def forget(self, used: set[Key], now: float) -> None:
        """Note the owners of flows that packets have used, and forget the idle ones. Raises StoreError."""
        for question, inquiry in self._inquiries.all.items():
            if _owner_of(question) in used:
                inquiry.used_at = now
        used_at = self._locations.used_at
        used_at.update({place: now for place in used_at if Key("station", place[1]) in used})
        if any(self._idle(now)):
            await self._store.get([keys.STORE_IDENTITY])
            questions, places = self._idle(now)
            self._locations.forget(places)
            gone = [Change(Endpoint, port, None) for network, port in places if self._locations.owns(network)]
            self._engine.change([*self._inquiries.close(questions), *gone])

    async def _used(self, switch: OpenFlowConnection) -> set[Key]:
        """Return the owners whose flows have counted packets since the last call."""
        view, flows = self._engine.view, []
        for network in [view.get(Network, each.network) for each in view.all(OnDemandNetwork)]:
            if network is not None:
                flows += await switch.dump_flows(table=Table.L2, match=match(**NETWORK.is_(network.vni)))
        has_services = any(each.about is LookupKind.SERVICE for each in self._inquiries.all)
        for app in (*LOOKUP_CACHES, SERVICES) if has_services else LOOKUP_CACHES:
            cookie, mask = cookies_of(app.number)
            flows += await switch.dump_flows(cookie=cookie, cookie_mask=mask)
        before, self._packets = self._packets, Counter()
        for each in flows:
            if entry := self._engine.compiler.flows.get(flow_key(each.table, each.priority, each.match)):
                self._packets[entry.owner] += each.n_packets
        return {owner for owner, packets in self._packets.items() if packets != before[owner]}

    def _idle(self, now: float) -> tuple[list[Question], list[Place]]:
        """Return the questions and ports to forget. Those without an endpoint or service go sooner."""
        view, standing = self._engine.view, self._inquiries.standing

        def is_idle(used_at: float, known: Endpoint | Service | None) -> bool:
            return now - used_at >= (self._unknown_s if known is None else self._idle_s)

        questions, needed = [], set(standing.places)
        for question, inquiry in self._inquiries.all.items():
            if question not in standing.questions and is_idle(
                inquiry.used_at, view.get(Service, question.subject)
            ):
                questions.append(question)
            else:
                needed |= inquiry.places
        unneeded = ((place, at) for place, at in self._locations.used_at.items() if place not in needed)
        return questions, [place for place, at in unneeded if is_idle(at, view.get(Endpoint, place[1]))]


def _owner_of(question: Question) -> Key:
    """Return the owner of the flows that count a question's packets."""
    return (
        Key("service", question.subject)
        if question.about is LookupKind.SERVICE
        else Key("question", question.id)
    )

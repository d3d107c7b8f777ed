"""List this host's endpoints under the addresses and MACs that their ports do not claim.

Other hosts find a port by its claims. They can't find these that way: learned addresses, addresses of pairs,
machines behind a bridge, and subscribers of multicast groups.

Rule 1: the keys are under a lease that outlasts a stopped agent, so those of a dead host expire.
Rule 2: a key that is left over costs its readers a watch, and misleads none (`lookups.py`).
"""

import asyncio
from collections.abc import Iterator

import structlog

from plait.agent.ask.lookups import listed_prefix, subnets_with
from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.model.asking import About, Question
from plait.model.entities import Port, ReachMode
from plait.model.view.autoconfiguration import is_link_local
from plait.model.view.records import Key, ResolvedEndpoint
from plait.model.view.view import View
from plait.retry import Retry
from plait.store.api import Delete, LeaseLost, Put, Store, StoreError
from plait.store.lease import LeaseKeeper
from plait.store.moving.records import commits
from plait.tasks import wait_at_most

log = structlog.get_logger("plait.ask")

_RENEWED_EVERY_S = 30.0
"""The longest interval between renewals, because a store that has lost the lease has lost the keys."""


class Listing(Part):
    """The task that writes these keys. `ttl_s` is how long the host counts as alive without its agent."""

    def __init__(self, engine: Engine, store: Store, *, ttl_s: float) -> None:
        self._engine = engine
        self._store = store
        self._lease = LeaseKeeper(store, ttl_s, renewals=3)
        self._written: set[str] = set()
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty, endpoints=False)

    async def run(self) -> None:
        """Run for ever."""
        await self._engine.gate.opened()
        while True:
            async for retry in Retry():
                self._wake.clear()
                try:
                    await self._write(listed_keys(self._engine.view))
                    break
                except LeaseLost:
                    self._lease.forget()
                    self._written = set()
                    self._wake.set()
                    break
                except StoreError as error:
                    log.log(retry.level, "addresses can't be listed, trying again", reason=str(error))
            interval_s = min(self._lease.interval_s, _RENEWED_EVERY_S)
            await wait_at_most(self._wake, interval_s if self._written else None)

    def _on_dirty(self, dirty: set[Key]) -> None:
        has_work = self._written or self._engine.view.sets("reach")
        if has_work and any(key.kind in ("plugged in", "reach", "subnets") for key in dirty):
            self._wake.set()

    async def _write(self, wanted: set[str]) -> None:
        if not wanted and not self._written:
            return
        lease = await self._lease.ensure()
        await self._lease.renew()
        puts = [Put(key, b"", lease) for key in wanted - self._written]
        for writes in commits([*puts, *map(Delete, self._written - wanted)]):
            # A removal that fails may have been done: the key counts as missing from now on.
            self._written -= {write.key for write in writes}
            await self._store.commit([], writes)
            self._written |= {write.key for write in writes} & wanted


def listed_keys(view: View) -> set[str]:
    """Return the keys that list this host's endpoints in networks with on-demand lookup."""
    networks = view.members("reach", ReachMode.ASK)
    endpoints = (each for network in networks for each in view.members("plugged in", network).values())
    return {
        f"{listed_prefix(question)}{endpoint.id}/{view.host}"
        for endpoint in endpoints
        if isinstance(endpoint, ResolvedEndpoint)
        for question in _unclaimed(view, endpoint)
    }


def _unclaimed(view: View, endpoint: ResolvedEndpoint) -> Iterator[Question]:
    """Yield the questions that an endpoint answers, and its port's claims do not."""
    network, port = endpoint.network, view.get(Port, endpoint.id)
    further = [each for each in endpoint.ips if port is not None and each not in port.ips]
    yield from (Question(network, About.ADDRESS, address) for address in further)
    yield from (Question(network, About.MAC, mac) for _, mac in endpoint.macs)
    # Packets wait for rules only if their other side is in a subnet, or link-local.
    is_outside = any(not is_link_local(each) and not subnets_with(view, network, each) for each in further)
    if endpoint.multicast or is_outside:
        yield Question(network, About.COMMON)

"""The ports that may answer a question, found by keys that the store has anyway.

    address   its claim, else `listed/`; one that follows from a MAC also by the claim of the MAC
    MAC       its claim, else `listed/`
    name      its claim, and `called/`
    service   the backends in the view

These keys are hints. Only a port's record in `reach/` decides what the port has, and where it lives.

A forged claim therefore redirects nothing. A separate index would cost each endpoint four more keys.
"""

import asyncio
from collections.abc import Iterator
from contextlib import aclosing
from typing import NamedTuple, assert_never

import structlog

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.intent.lookup import names
from plait.model.entities import MORE_ALIASES, Network, Port, ReachMode, Subnet
from plait.model.networks.lookups import LookupKind, Question
from plait.model.routing.topology import span
from plait.model.services import Backend
from plait.model.view.autoconfiguration import is_link_local, mac_of_link_local
from plait.model.view.records import Key, ResolvedEndpoint
from plait.model.view.view import View
from plait.reach.api import Place
from plait.runtime.retry import Retry
from plait.runtime.tasks import until_one_ends, wait_at_most
from plait.store import keys
from plait.store.api import ABSENT, Delete, LeaseLost, Put, Revision, Store, StoreError
from plait.store.lease import LeaseKeeper
from plait.store.moving.records import commits

log = structlog.get_logger("plait.ask")

_RENEWED_EVERY_S = 30.0
"""The longest interval between renewals, because a store that has lost the lease has lost the keys."""


class FoundPorts(NamedTuple):
    """The ports that a lookup found, as of `revision`."""

    places: frozenset[Place]
    revision: Revision


class Lookup(NamedTuple):
    """The keys that answer a question about `network`.

    The value of each of `claims` is a port, and so is the first part of each key below one of `prefixes`.
    `is_shared`: both count; otherwise a claim excludes all other ports. `known`: ports that need no reading.
    """

    network: str
    claims: tuple[str, ...] = ()
    prefixes: tuple[str, ...] = ()
    is_shared: bool = False
    known: frozenset[Place] = frozenset()

    async def read(self, store: Store) -> FoundPorts:
        """Raises StoreError."""
        places, revisions = set(self.known), []
        if self.claims:
            claimed = await store.get(self.claims)
            revisions.append(claimed.revision)
            places |= self._places({item.value.decode(errors="replace") for item in claimed.items.values()})
        if self.prefixes and (self.is_shared or not places):
            for prefix, listed in zip(self.prefixes, await store.snapshots(self.prefixes), strict=True):
                revisions.append(listed.revision)
                places |= self._places({key.removeprefix(prefix).partition("/")[0] for key in listed.items})
        return FoundPorts(frozenset(places), min(revisions, default=ABSENT))

    async def changed(self, store: Store, after: Revision, *, or_else: asyncio.Event) -> None:
        """Return when one of the keys has changed, or the event is set. Raises StoreError."""

        async def watch(prefix: str) -> None:
            async with aclosing(store.watch(prefix, after)) as batches:
                async for batch in batches:
                    # The claim of 10.0.0.1 is a prefix of the claim of 10.0.0.10.
                    if prefix in self.prefixes or any(change.key == prefix for change in batch.changes):
                        return

        async def wait() -> None:
            await or_else.wait()

        await until_one_ends(wait(), *map(watch, (*self.claims, *self.prefixes)))

    def _places(self, owners: set[str]) -> set[Place]:
        """Return the network's ports among the owners; routers and services have claims, too."""
        return {(self.network, id) for id in owners if names.network_of_port(id) == self.network}


def lookup_of(view: View, question: Question) -> Lookup:
    """Return the lookup that answers a question."""
    network, subject = question.network, question.subject
    listed = (listed_prefix(question),)
    match question.about:
        case LookupKind.ADDRESS:
            claims = [keys.address(subnet.id, subject) for subnet in subnets_with(view, network, subject)]
            if (mac := mac_of_link_local(subject)) is not None:
                return lookup_of(view, Question(network, LookupKind.MAC, mac))
            return Lookup(network, tuple(claims), listed)
        case LookupKind.MAC:
            return Lookup(network, (keys.mac(network, subject),), listed)
        case LookupKind.NAME:
            owner = view.get(Network, network)
            claims = [] if owner is None else [names.name_key(Port, owner.project, subject)]
            called = keys.called.prefix(network, subject), keys.called.prefix(network, MORE_ALIASES)
            return Lookup(network, tuple(claims), called, is_shared=True)
        case LookupKind.SERVICE:
            backends = (
                each for each in view.members("backends", subject).values() if isinstance(each, Backend)
            )
            return Lookup(network, known=frozenset(each.place for each in backends if each.place))
        case LookupKind.COMMON:
            return Lookup(network, prefixes=listed)
        case _:
            assert_never(question.about)


def listed_prefix(question: Question) -> str:
    """Return the prefix below which hosts list the ports that answer a question."""
    return keys.listed.prefix(question.network, question.subject or question.about)


def subnets_with(view: View, network: str, address: str) -> list[Subnet]:
    """Return the subnets of a network whose prefix has an address."""
    subnets = (each for each in view.members("subnets", network).values() if isinstance(each, Subnet))
    return [each for each in subnets if span(each.prefix).covers(span(address))]


class AddressListing(Part):
    """Lists this host's endpoints under the addresses and MACs that their ports do not claim.

    Those are learned addresses, addresses of pairs, machines behind a bridge, and subscribers of multicast
    groups. The keys are under a lease of `ttl_s`, which outlasts a stopped agent, so those of a dead host
    expire. A key that is left over costs its readers a watch, and misleads none.
    """

    def __init__(self, engine: Engine, store: Store, *, ttl_s: float) -> None:
        self._engine = engine
        self._store = store
        self._lease = LeaseKeeper(store, ttl_s, renewals=3)
        self._written: set[str] = set()
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty, "plugged in", "reach", "subnets")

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
                    log.log(
                        retry.level,
                        "addresses can't be published for on-demand lookup, trying again",
                        reason=str(error),
                    )
            interval_s = min(self._lease.interval_s, _RENEWED_EVERY_S)
            await wait_at_most(self._wake, interval_s if self._written else None)

    def _on_dirty(self, dirty: set[Key]) -> None:
        if self._written or self._engine.view.sets("reach"):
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
    yield from (Question(network, LookupKind.ADDRESS, address) for address in further)
    yield from (Question(network, LookupKind.MAC, mac) for _, mac in endpoint.macs)
    # Packets wait for rules only if their other side is in a subnet, or link-local.
    is_outside = any(not is_link_local(each) and not subnets_with(view, network, each) for each in further)
    if endpoint.multicast or is_outside:
        yield Question(network, LookupKind.COMMON)

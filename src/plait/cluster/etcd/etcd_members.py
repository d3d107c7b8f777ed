"""A manager's connections to etcd, each of which stays with one member.

A client for several members may change between them at any time. But a lost manager that returns after a
recovery knows members of two clusters, and must not write to one what it has read from the other.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass

from plait.cluster.etcd import etcd
from plait.cluster.files import Files
from plait.store import keys
from plait.store.api import Store, StoreError
from plait.store.etcd.admin import EtcdAdmin

HEAD_START_S = 1.0
"""How long only this manager's own member is tried."""


@dataclass(frozen=True, slots=True)
class EtcdMember:
    """The store and the administration at one member, with an administrator's rights."""

    store: Store
    admin: EtcdAdmin


@dataclass(frozen=True, slots=True)
class EtcdMembers:
    """This manager's member, and those that may serve while it is down."""

    own: EtcdMember
    fallbacks: Sequence[EtcdMember] = ()

    async def choose(self) -> EtcdMember:
        """Return a member that has a quorum, preferably this manager's. Raises that member's StoreError."""
        probes = [asyncio.create_task(_probe(self.own))]
        try:
            if (await asyncio.wait(probes, timeout=HEAD_START_S))[0]:
                with suppress(StoreError):
                    return probes[0].result()
            probes += [asyncio.create_task(_probe(member)) for member in self.fallbacks]
            for probe in asyncio.as_completed(probes):
                with suppress(StoreError):
                    return await probe
            return probes[0].result()
        finally:
            for probe in probes:
                probe.cancel()
            await asyncio.gather(*probes, return_exceptions=True)


async def _probe(member: EtcdMember) -> EtcdMember:
    await member.store.get([keys.SETTINGS])
    return member


@asynccontextmanager
async def open_members(files: Files) -> AsyncIterator[EtcdMembers]:
    """Yield the members of this manager's store URL. Each connects at its first use."""
    async with AsyncExitStack() as stack:

        async def member_at(endpoint: str) -> EtcdMember:
            return EtcdMember(
                await stack.enter_async_context(etcd.store(files, endpoint)),
                await stack.enter_async_context(etcd.administration(files, endpoint)),
            )

        fallbacks = [await member_at(etcd.endpoint(files, address)) for address in files.read().managers]
        yield EtcdMembers(await member_at(etcd.endpoint(files)), fallbacks)

"""Addresses that a swarm's managers give to tasks and services, before these have a host.

    manager   RequestPool, AllocateNetwork, RequestAddress   an address belongs to the swarm
    host      CreateNetwork, RequestAddress for that one     it belongs to a port, as everywhere

The store records the given addresses for the swarm's next leader. A new leader requests again all that
its swarm has, and gets it. A service's virtual address is stored with the service that answers there
(virtual.py), and removed with it.

Limit: these addresses are not compared with ports that others create. After a clash the task is refused, and
the swarm tries again.
"""

import random
from collections.abc import Mapping
from contextlib import suppress

from plait.agent.frontend import Site
from plait.frontends.docker import pools
from plait.frontends.docker.networks import GivenPool
from plait.frontends.docker.protocol import NetworkRequest, PoolRequest
from plait.frontends.engines import options
from plait.frontends.engines.provisioning import propose_prefix
from plait.intent import Full, Intent, IntentError, NotFound
from plait.intent.commit.allocation import Search, SpaceExhausted
from plait.intent.commit.transactions import Failed, Plan, carry_out, remove_all
from plait.model import addresses, checks
from plait.model.entities import Subnet
from plait.model.services import Service
from plait.net.host_links import HostLinks
from plait.store import keys
from plait.store.api import ABSENT, Compare, Item, KeyAt, Put, Store


def is_swarm_s(pool: str) -> bool:
    """Whether a pool's id is that of a manager's pool."""
    return pool.startswith(pools.OF_SWARM)


class SwarmPools:
    """Pools and addresses that all managers together have given."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._chance = random.Random()

    async def pool(self, wanted: PoolRequest) -> GivenPool:
        """The prefix that was asked for, or one that no other network of the swarm has.

        Raises Invalid, StoreError.
        """
        if wanted.pool:
            prefix = str(checks.prefix(wanted.pool))
        else:
            given = (await self._store.snapshot(keys.SWARM)).items
            taken = {keys.swarm_pool(key) for key in given}
            prefix = await propose_prefix(6 if wanted.v6 else 4, taken, self._chance, HostLinks())
        # A new leader requests the pools of existing networks again, and those must keep working.
        if not (await self._store.first(keys.swarm_prefix(prefix), 1)).items:
            pools.refuse_range(wanted.sub_pool)
            options.read(wanted.options or {})
        return GivenPool(pools.OF_SWARM + prefix, prefix, "")

    async def request(self, pool: str, address: str) -> str:
        """`address` (the swarm knows that it has it), or one that is free; with its prefix length.

        Raises Full, Invalid, StoreError.
        """
        subnet = _subnet(pool)
        asked = str(checks.ip(address)) if address else None
        search = Search(
            self._store,
            addresses.space(subnet),
            name=_cursor(subnet),
            claims=keys.swarm_prefix(subnet.prefix),
            key=lambda number: keys.swarm(subnet.prefix, addresses.text(subnet, number)),
            number=addresses.number,
        )
        search.begin((await self._store.get([search.cursor_key])).items.get(search.cursor_key))
        last: int | None = None

        async def make(failed: Failed) -> Plan[str]:
            nonlocal last
            if asked is not None:
                key = keys.swarm(subnet.prefix, asked)
                is_given = bool((await self._store.get([key])).items)
                return Plan(asked, (), () if is_given else (Put(key, b""),))
            if last is not None and failed:
                await search.collided(last)
            try:
                last = await search.propose()
            except SpaceExhausted as error:
                raise Full(
                    f"pool {subnet.prefix} is full: {error.size} of {error.size} addresses in use",
                    "create the network with a larger --subnet",
                ) from None
            chosen = addresses.text(subnet, last)
            key = keys.swarm(subnet.prefix, chosen)
            free: Compare = KeyAt(key, ABSENT)
            return Plan(chosen, (free,), (Put(key, b""), search.cursor()))

        given = await carry_out(self._store, make, f"an address of pool {subnet.prefix}")
        return f"{given}/{checks.prefix(subnet.prefix).prefixlen}"

    async def release(self, pool: str, address: str) -> None:
        """With the service that answers there. Raises StoreError."""
        key = keys.swarm(_subnet(pool).prefix, address)
        await self._release((await self._store.get([key])).items)

    async def release_pool(self, pool: str) -> None:
        """With all addresses that are still given. Raises StoreError."""
        subnet = _subnet(pool)
        await self._release((await self._store.snapshot(keys.swarm_prefix(subnet.prefix))).items)
        await remove_all(self._store, [keys.cursor(_cursor(subnet))])

    async def _release(self, given: Mapping[str, Item]) -> None:
        for item in given.values():
            project, _, service = item.value.decode().partition("/")
            if service:
                with suppress(NotFound):
                    await Intent(self._store, project=project).services.delete(service, cascade=True)
        await remove_all(self._store, list(given))


async def note(store: Store, prefix: str, address: str, service: Service) -> None:
    """Record the service at an address that a manager gave; if it has been released, the service goes at
    once.

    Raises StoreError.
    """
    key = keys.swarm(prefix, address)
    noted = f"{service.project}/{service.id}".encode()

    async def make(failed: Failed) -> Plan[bool]:
        item = (await store.get([key])).items.get(key)
        if item is None or item.value == noted:
            return Plan(item is not None, (), ())
        return Plan(True, (KeyAt(key, item.revision),), (Put(key, noted),))

    if not await carry_out(store, make, f"address {address} of service {service.name!r}"):
        await Intent(store, project=service.project).services.delete(service.id, cascade=True)


async def check(site: Site, request: NetworkRequest) -> None:
    """Raises IntentError, Invalid if hosts could not have the network: managers refuse it at once."""
    requested = options.read(request.options or {})
    if requested.network is None:
        return
    try:
        there = [each.prefix for each in await site.intent(requested.project).subnets.list(requested.network)]
    except NotFound:
        return
    missing = [each.pool for each in request.pools if each.pool not in there]
    if there and missing:
        raise IntentError(
            f"network {requested.network!r} has the subnet {', '.join(there)}, not {missing[0]}",
            "give that by --subnet",
        )


def _cursor(subnet: Subnet) -> str:
    return f"swarm-{subnet.prefix.replace('/', '_')}"


def _subnet(pool: str) -> Subnet:
    prefix = pools.prefix_of(pool)
    gateway = addresses.default_gateway(checks.prefix(prefix))
    return Subnet(id="swarm", name="swarm", network="swarm", prefix=prefix, gateway=gateway)

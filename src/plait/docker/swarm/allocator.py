"""The pools and addresses that a swarm's leader requests. None of its requests needs the store.

Only the leader allocates, and a new leader first repeats all that the swarm has. So the swarm's log is the
record, and each manager keeps a copy on its disk. Source: swarmkit, manager/allocator/network.go.

Rule 1: a request that names its address is granted.
Rule 2: the swarm's reserve is a subnet without its last eighth, which is for Plait's own ports and services.
Rule 3: addresses are given in turn, because clients may remember a released one.
Rule 4: the copy follows the swarm, because another leader allocates, too, and Docker never repeats a release.
Rule 5: subnets come from the end of the operator's pools, because Docker gives overlays theirs from the
beginning, and does not know those of other drivers.
Rule 6: if those pools are full or unknown, a network gets another private subnet, and a notice says so.
"""

import asyncio
import random
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Network, ip_address, ip_network
from itertools import chain
from time import monotonic

from plait.agent.frontend import Site
from plait.docker.driver.networks import OF_SWARM, GivenPool, prefix_of
from plait.docker.driver.protocol import AddressRequest, NetworkRequest, PoolRequest
from plait.frontends.engines import options
from plait.frontends.engines.provisioning import beside_swarm, propose_prefix
from plait.intent import Full, IntentError, NotFound
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import LiveHost
from plait.model.health import fault_kinds
from plait.model.networks import addresses
from plait.model.underlay.mesh import Encryption
from plait.net.docker.engine import TROUBLE, DockerEngine
from plait.net.docker.swarm import AddressPools
from plait.store import keys
from plait.store.api import StoreError

LISTED_WITHIN_S = 120.0
"""The swarm lists an address so long after its request at the latest: it gives up a commit much earlier."""
_ANSWERS_WITHIN_S = 5.0
_SHOWN_REFUSALS = 3
_NOTES, _OUTSIDE = "swarm pool", "outside the swarm's pools"
_ENCRYPTED = "encrypted"
"""An option of Docker's overlay, whose value does not count."""


class SwarmAllocator:
    """`refusals`: the reasons for refused requests in the last round. `requests` counts them all."""

    def __init__(self, site: Site, engine: DockerEngine) -> None:
        self.refusals: list[str] = []
        self._is_new_round = False
        self.requests = 0
        self._site = site
        self._engine = engine
        self._records = site.own.records
        self._chance = random.Random()
        noted = self._records.notes(_NOTES, list[str])
        self._given = {prefix: dict.fromkeys(given, monotonic()) for prefix, given in noted.items()}
        """By prefix, the time at which each address was last requested or listed."""
        self._last: dict[str, int] = {}
        self._outside = self._records.notes(_OUTSIDE, str)
        """By prefix, why it is not from the operator's pools."""

    def begin_round(self) -> None:
        """Note that the swarm repeats all that waits, so the next refusal replaces the former ones."""
        self._is_new_round = True

    def note_refusal(self, reason: str) -> None:
        former = () if self._is_new_round else self.refusals
        self.refusals = sorted({*former, reason})[:_SHOWN_REFUSALS]
        self._is_new_round = False

    async def pool(self, wanted: PoolRequest) -> GivenPool:
        """Return the requested prefix, or one that no other network has. Raises Invalid, OSError."""
        taken = {*self._given, *(pool.prefix for docker in self._records.dockers() for pool in docker.pools)}
        prefix = (
            str(checks.prefix(wanted.prefix)) if wanted.prefix else await self._free_prefix(wanted, taken)
        )
        # A new leader requests the pools of existing networks again, and those must keep working.
        if prefix not in taken:
            options.read(wanted.options or {})
        # Each request names the pool's id, so that carries `--ip-range`.
        within = f"#{checks.prefix(wanted.sub_pool)}" if wanted.sub_pool else ""
        return GivenPool(OF_SWARM + prefix + within, prefix, "")

    async def network(self, request: NetworkRequest) -> dict[str, str]:
        """Return a network's options for its nodes. Raises IntentError, Invalid if they would refuse it."""
        given = request.options or {}
        passed = {name: value for name, value in given.items() if name != _ENCRYPTED}
        if any(docker.id == request.network_id for docker in self._records.dockers()):
            return passed
        if _ENCRYPTED in given and self._site.config.encryption is Encryption.OFF:
            raise Invalid(
                f"option {_ENCRYPTED} needs an encrypted cluster",
                "see docs/how-to/encryption.md, or leave it out",
            )
        requested, there = options.read(passed), []
        if (name := requested.network) is not None:
            with suppress(NotFound, StoreError):  # Each node checks this again.
                subnets = await self._site.transact(
                    requested.project, lambda intent: intent.subnets.list(name)
                )
                there = [subnet.prefix for subnet in subnets]
        for pool in request.pools:
            if there and pool.pool not in there:
                raise IntentError(
                    f"network {name!r} has the subnet {', '.join(there)}, not {pool.pool}",
                    "give that by --subnet",
                )
        return passed

    async def address(self, request: AddressRequest) -> str:
        """Return the requested address or a free one, with its prefix length. Raises Full, Invalid."""
        prefix = prefix_of(request.pool_id)
        subnet = checks.prefix(prefix)
        if request.address:
            address = str(checks.ip(request.address))
        elif request.is_for_gateway:
            address = addresses.default_gateway(subnet) or str(subnet.network_address)
        else:
            address = await self._free_address(prefix, request.pool_id.partition("#")[2] or prefix)
        self._save(prefix, {**self._given.get(prefix, {}), address: monotonic()})
        return f"{address}/{subnet.prefixlen}"

    def release(self, pool: str, address: str) -> None:
        """Free an address. A pool ends with its last one. Raises Invalid."""
        prefix = prefix_of(pool)
        self._save(
            prefix, {other: at for other, at in self._given.get(prefix, {}).items() if other != address}
        )

    def follow(self, listed: Mapping[str, Collection[str]], listed_at: float) -> None:
        """Take over the addresses by prefix that the swarm had at a monotonic time."""
        for prefix in {*self._given, *listed}:
            given = self._given.get(prefix, {})
            recent = {address: at for address, at in given.items() if listed_at - at < LISTED_WITHIN_S}
            self._save(prefix, recent | dict.fromkeys(listed.get(prefix, ()), listed_at))
        self._site.engine.faults.set(
            _OUTSIDE,
            *(
                fault_kinds.SWARM_OUTSIDE_POOL(prefix=prefix, reason=reason)
                for prefix, reason in self._outside.items()
                if prefix in self._given
            ),
        )

    async def _free_prefix(self, wanted: PoolRequest, taken: set[str]) -> str:
        reason = None
        try:
            async with asyncio.timeout(_ANSWERS_WITHIN_S):
                pools = AddressPools() if wanted.v6 else await self._engine.swarm_pools()
        except TROUBLE as error:
            pools, reason = AddressPools(), f"Docker did not show them ({str(error) or 'no answer'})"
        if pools.chosen:
            length = wanted.length or pools.subnet_size
            if prefix := await self._prefix_in(pools.chosen, length, taken):
                return prefix
            reason = f"{', '.join(pools.chosen)} had no free /{length}"
        site, version = self._site, 6 if wanted.v6 else 4
        prefix = await propose_prefix(
            version, taken, self._chance, site.links, site.engine.view, length=wanted.length
        )
        if reason is not None:
            self._outside.put(prefix, reason)
        return prefix

    async def _prefix_in(self, pools: Sequence[str], length: int, taken: set[str]) -> str | None:
        # A wider route, such as a VPN's, does not overrule the operator's choice.
        routes = [
            route.prefix
            for route in await self._site.links.reached()
            if route.is_on_link or ip_network(route.prefix).prefixlen >= length
        ]
        hosts = self._site.engine.view.all(LiveHost)
        used = *taken, *routes, *(address for host in hosts for address in (host.vtep, *host.addresses))
        return next(filter(None, (_last_subnet(pool, length, used) for pool in reversed(pools))), None)

    async def _free_address(self, prefix: str, within: str) -> str:
        subnets = {
            pool.subnet: docker.network
            for docker in self._records.dockers()
            for pool in docker.pools
            if pool.prefix == prefix
        }
        view = self._site.engine.view
        for address in self._candidates(prefix, within):
            if address in self._given.get(prefix, ()) or any(
                view.endpoint_at(id, address) for id in subnets.values()
            ):
                continue
            is_claimed = await self._site.own.is_claimed([keys.address(id, address) for id in subnets])
            if not is_claimed and address not in self._given.get(prefix, ()):
                self._last[prefix] = addresses.number(address)
                return address
        option = "--subnet" if within == prefix else "--ip-range"
        raise Full(f"pool {within} is full", f"create the network with a larger {option}")

    def _candidates(self, prefix: str, within: str) -> Iterator[str]:
        """Yield the reserve from the last given address on, and then Plait's part, both `within` a range."""
        first = int(checks.prefix(prefix).network_address) + 2  # The usual gateway comes first.
        own, allowed = beside_swarm(prefix), checks.prefix(within)
        low, end = max(first, int(allowed.network_address)), int(allowed.broadcast_address) + 1
        reserve, of_plait = range(low, min(end, own.start)), range(max(low, own.start), min(end, own.stop))
        highest = max(map(addresses.number, self._given.get(prefix, ())), default=0)
        turn = max(0, self._last.get(prefix, highest) + 1 - reserve.start)
        return (str(ip_address(number)) for number in chain(reserve[turn:], reserve[:turn], of_plait))

    def _save(self, prefix: str, given: dict[str, float]) -> None:
        self._given[prefix] = given
        if not given:
            del self._given[prefix]
            self._last.pop(prefix, None)
            self._outside.put(prefix, None)
        self._records.note(_NOTES, prefix, sorted(given) or None)


def _last_subnet(pool: str, length: int, used: Iterable[str]) -> str | None:
    """Return the last subnet of an IPv4 pool that overlaps none of the `used` prefixes and addresses."""
    whole = ip_network(pool, strict=False)
    if whole.version != 4 or not whole.prefixlen <= length <= whole.max_prefixlen:
        return None
    others = [other for other in map(ip_network, used) if isinstance(other, IPv4Network)]
    last = int(whole.broadcast_address)
    while last >= int(whole.network_address):
        subnet = IPv4Network((last, length), strict=False)
        if not (overlapping := list(filter(subnet.overlaps, others))):
            return str(subnet)
        last = min(int(prefix.network_address) for prefix in (subnet, *overlapping)) - 1
    return None

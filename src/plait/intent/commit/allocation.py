"""Finding a free number of a space whose claims are in a store: an address of a subnet, or a VNI.

Networks, routers and other objects have their VNIs of one space: each is chosen, or taken as asked for.

Rule 1: a choice is only a proposal; the transaction that claims it decides.
Rule 2: a search begins at a cursor that the last one left: the usual case reads one key, whatever is claimed.
Rule 3: all claims are read only at the end of the space, or when a whole run of numbers was taken; and then
once for all numbers of a request.
Rule 4: a subnet without a free address frees that of the service that has ended first, and then asks hosts.
"""

import random
from collections.abc import Callable, Iterable, Sequence

from plait.intent.commit import spares
from plait.intent.commit.address_holders import AddressHolders, address_holders, in_pool
from plait.intent.commit.transactions import Failed
from plait.intent.errors import Full, Taken
from plait.model.checks import IPAddress
from plait.model.codec import decode
from plait.model.entities import Network, Subnet
from plait.model.networks import addresses
from plait.model.numbers import Space
from plait.store import keys
from plait.store.api import MAX_COMMIT_OPS, Item, Put, Reader, Store, Write
from plait.store.kinds import OBJECT, kinds_with
from plait.store.reads import Items, read_all, read_item

_RUN = MAX_COMMIT_OPS
"""How many claims are looked at after a collision, in one read. The cursor is that of the last commit, not of
the furthest: it may lag by the claims of a request's pending commits."""


class SpaceExhausted(Exception):
    """All `size` numbers of the space are claimed; the caller knows the space's name."""

    def __init__(self, size: int) -> None:
        super().__init__(f"all {size} are in use")
        self.size = size


class NumberSearch:
    """Proposes numbers of one space, each once; several tasks may share it."""

    def __init__(
        self,
        store: Store,
        space: Space,
        *,
        name: str,
        claims: str,
        key: Callable[[int], str],
        number: Callable[[str], int],
    ) -> None:
        """`name`: the cursor's; `claims`: prefix of all; `key` and `number`: to and from a claim's key."""
        self._store = store
        import asyncio  # Listings import this module, and start faster without it.

        self._space = space
        self._claims = claims
        self._key = key
        self._number = number
        self.cursor_key = keys.cursor(name)
        self._position: int | None = None
        self._mine: set[int] = set()
        self._claimed: set[int] = set()
        self._unavailable: set[int] = set()
        self._collisions = 0
        self._spares: list[str] = []
        """One spare address of each host that has any."""
        self._ended: dict[int, str] = {}
        """The addresses of ended services with the keys of their claims, the newest first."""
        self._is_fresh = False
        """All claims were read since the last proposal."""
        self.may_recall = True
        self._lock = asyncio.Lock()

    @property
    def is_at_end(self) -> bool:
        """Whether no number is left above the cursor: a free one is found by reading all claims only."""
        return self._space.after(self._position) is None

    def begin(self, cursor: Item | None) -> None:
        """Continue where the last search of anybody ended; without a cursor, at the space's first number."""
        try:
            self._position = None if cursor is None else int(cursor.value)
        except ValueError:
            self._position = None

    def avoid(self, number: int) -> None:
        """Never propose `number`: the same request asks for it elsewhere."""
        self._mine.add(number)
        self._unavailable.add(number)

    def step_over(self, last: int) -> None:
        """Propose the numbers above `last` next."""
        self._position = last

    def cursor(self) -> Write:
        """Return the write of the cursor, a hint for the next search, to be committed with a claim."""
        return Put(self.cursor_key, b"%d" % (self._space.first if self._position is None else self._position))

    async def propose(self) -> int:
        """Return a number without a known claim. Raises SpaceExhausted, with all claims just read."""
        async with self._lock:
            number = self._space.after(self._position, self._unavailable)
            if number is None:
                if not (self._is_fresh and self._ended):
                    await self._read_all()
                number = self._space.after(None, self._unavailable)
            self._is_fresh = False
            if number is None and self._ended:
                number, claim = self._ended.popitem()
                await spares.release(self._store, [spares.spare_key(spares.ENDED, claim)])
                self._claimed.discard(number)
            if number is None and self._spares and self.may_recall:
                await spares.recall(self._store, self._spares)
                await self._read_all()
                number = self._space.after(None, self._unavailable)
            if number is None:
                self._position = self._space.last
                raise SpaceExhausted(self._space.size)
            self._mine.add(number)
            self._unavailable.add(number)
            self._position = number
            return number

    async def collided(self, number: int) -> None:
        """Another writer took `number`: read which later numbers are taken, and skip ahead of that writer."""
        async with self._lock:
            self._mine.discard(number)
            if number in self._claimed:
                return  # a collision before this one has read it
            self._collisions += 1
            run = self._space.run_after(number, _RUN)
            claimed = (await self._store.get([self._key(each) for each in run])).items if run else {}
            self._claimed.update(each for each in run if self._key(each) in claimed)
            self._unavailable |= self._claimed
            free = [each for each in run if each not in self._unavailable]
            if free:
                self._position = free[random.randrange(min(len(free), 2 ** (self._collisions - 1)))] - 1
                return
            await self._read_all()
            self._position = number

    async def _read_all(self) -> None:
        claimed = (await self._store.snapshot(self._claims)).items
        by_number = {self._number(key.removeprefix(self._claims)): key for key in claimed}
        self._claimed = set(by_number)
        self._unavailable = self._mine | self._claimed
        self._is_fresh = True
        held = {
            number: key
            for number, key in by_number.items()
            if spares.holder(claimed[key].value) and number in self._space
        }
        ended = [number for number, key in held.items() if claimed[key].value == spares.ENDED_OWNER]
        ended.sort(key=lambda number: claimed[held[number]].revision, reverse=True)
        self._ended = {number: held[number] for number in ended if number not in self._mine}
        self._spares = list({claimed[key].value: key for key in held.values()}.values())


def address_search(store: Store, subnet: Subnet) -> NumberSearch:
    """A search among the addresses of `subnet`."""
    return NumberSearch(
        store,
        addresses.space(subnet),
        name=subnet.id,
        claims=keys.address.prefix(subnet.id),
        key=lambda number: keys.address(subnet.id, addresses.text(subnet, number)),
        number=addresses.number,
    )


class AddressSearches(dict[Subnet, NumberSearch]):
    """The searches of one request, one for each subnet as it is now: another gateway makes another space."""

    def __init__(self, store: Store, *, may_recall: bool = True) -> None:
        """`may_recall`: hosts are asked for their spare addresses when a subnet has no other."""
        self._store = store
        self._may_recall = may_recall

    async def holders(self, subnet: Subnet) -> AddressHolders:
        """Return the holders of a subnet's addresses."""
        claims = (await self._store.snapshot(keys.address.prefix(subnet.id))).items
        return await address_holders(self._store, subnet, in_pool(subnet, claims))

    async def begin(self, subnets: Iterable[Subnet], avoided: Sequence[IPAddress] = ()) -> None:
        """Add the subnets that were not searched yet, with one read for their cursors."""
        new = [each for each in subnets if each not in self]
        cursors = await read_all(self._store, [keys.cursor(each.id) for each in new])
        for subnet in new:
            self.add(subnet, cursors, avoided)

    def add(self, subnet: Subnet, cursors: Items, avoided: Iterable[IPAddress]) -> None:
        """Add a search that begins at its cursor, and never proposes one of the `avoided` addresses."""
        search = self[subnet] = address_search(self._store, subnet)
        search.may_recall = self._may_recall
        search.begin(cursors.get(search.cursor_key))
        for address in avoided:
            if address.version == subnet.version:
                search.avoid(int(address))

    def cursors(self, subnets: Iterable[Subnet]) -> list[Write]:
        """Return the writes of their cursors, each once: a subnet that has changed keeps its cursor."""
        return list({subnet.id: self[subnet].cursor() for subnet in subnets}.values())


class VniChoice:
    """The VNI of a network or router that is being created; it is kept between attempts."""

    def __init__(self, store: Store, vnis: Space, asked_for: int | None) -> None:
        self._store = store
        self._vnis = vnis
        self._asked_for = asked_for
        self._proposed = asked_for
        self._search = NumberSearch(store, vnis, name="vni", claims=keys.VNIS, key=keys.vni, number=int)
        self._has_begun = False

    async def number(self, failed: Failed) -> int:
        """Return the next VNI to try. Raises Taken if the requested one is claimed; Full."""
        if self._asked_for is not None:
            await self._refuse_taken(self._asked_for, failed)
            return self._asked_for
        if not self._has_begun:
            cursor = self._search.cursor_key
            self._search.begin(await read_item(self._store, cursor))
            self._has_begun = True
        if self._proposed is None or keys.vni(self._proposed) in failed:
            self._proposed = await self._next()
        return self._proposed

    def cursor(self) -> list[Write]:
        """Return the write of the cursor, to be committed with the claim."""
        return [] if self._asked_for is not None else [self._search.cursor()]

    async def _next(self) -> int:
        try:
            if self._proposed is not None:
                await self._search.collided(self._proposed)
            return await self._search.propose()
        except SpaceExhausted as error:
            raise Full(
                f"no VNI is free, all {error.size} from {self._vnis.first} to {self._vnis.last} are in use",
                "delete networks or routers, widen the range, or choose a --vni outside of it",
            ) from None

    async def _refuse_taken(self, vni: int, failed: Failed) -> None:
        if keys.vni(vni) not in failed:
            return
        claim = await read_item(self._store, keys.vni(vni))
        if claim is not None:
            holder = await self._holder(claim.value.decode())
            raise Taken(f"VNI {vni} is taken by {holder}", "choose another or leave it out")

    async def _holder(self, id: str) -> str:
        """Name the owner by its id alone, because it may belong to another project.

        Its record is read, so that the API can conceal the id, too.
        """
        kinds = {
            kind.key(id): kind.type.kind
            for kind in kinds_with(OBJECT)
            if kind.type is not None and "vni" in kind.type.__struct_fields__
        }
        found = (await self._store.get(list(kinds))).items
        return f"{next((kinds[key] for key in found), Network.kind)} {id}"


async def address_usage(store: Reader) -> dict[str, float]:
    """Return the claimed share of each subnet's pool, 0 to 1, by the subnet's id.

    Addresses outside of a pool do not count against its capacity, and subnets without any address to give are
    left out.
    """
    networks, claims = await store.snapshots([keys.NETWORKS, keys.ADDRESSES])
    subnets = (decode(Subnet, item.value) for key, item in networks.items.items() if keys.is_subnet(key))
    pools = {subnet.id: pool for subnet in subnets if (pool := addresses.space(subnet)).size}
    used = dict.fromkeys(pools, 0)
    for key in claims.items.keys() - spares.spares_among(claims.items).keys():
        subnet, _, address = key.removeprefix(keys.ADDRESSES).partition("/")
        if subnet in pools and addresses.number(address) in pools[subnet]:
            used[subnet] += 1
    return {subnet: count / pools[subnet].size for subnet, count in used.items()}

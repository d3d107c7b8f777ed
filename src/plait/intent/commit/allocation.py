"""Finding a free number of a space whose claims are in a store.

Rule 1: a choice is only a proposal; the transaction that claims it decides.
Rule 2: a search begins at a cursor that the last one left: the usual case reads one key, whatever is claimed.
Rule 3: all claims are read only at the end of the space, or when a whole run of numbers was taken; and then
once for all numbers of a request.
"""

import asyncio
import random
from collections.abc import Callable, Iterable, Sequence

from plait.model import addresses
from plait.model.checks import IPAddress
from plait.model.entities import Subnet
from plait.model.numbers import Space
from plait.store import keys
from plait.store.api import MAX_COMMIT_OPS, Item, Put, Store, Write
from plait.store.reads import Items, read_all

_RUN = MAX_COMMIT_OPS
"""How many claims are looked at after a collision, in one read. The cursor is that of the last commit, not of
the furthest: it may lag by the claims of a request's pending commits."""


class SpaceExhausted(Exception):
    """All `size` numbers of the space are claimed; the caller knows the space's name."""

    def __init__(self, size: int) -> None:
        super().__init__(f"all {size} are in use")
        self.size = size


class Search:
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
        self._claimed = {self._number(key.removeprefix(self._claims)) for key in claimed}
        self._unavailable = self._mine | self._claimed


def address_search(store: Store, subnet: Subnet) -> Search:
    """A search among the addresses of `subnet`."""
    return Search(
        store,
        addresses.space(subnet),
        name=subnet.id,
        claims=keys.address.prefix(subnet.id),
        key=lambda number: keys.address(subnet.id, addresses.text(subnet, number)),
        number=addresses.number,
    )


class AddressSearches(dict[Subnet, Search]):
    """The searches of one request, one for each subnet as it is now: another gateway makes another space."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def begin(self, subnets: Iterable[Subnet], avoided: Sequence[IPAddress] = ()) -> None:
        """Add the subnets that were not searched yet, with one read for their cursors."""
        new = [each for each in subnets if each not in self]
        cursors = await read_all(self._store, [keys.cursor(each.id) for each in new])
        for subnet in new:
            self.add(subnet, cursors, avoided)

    def add(self, subnet: Subnet, cursors: Items, avoided: Iterable[IPAddress]) -> None:
        """Add a search that begins at its cursor, and never proposes one of the `avoided` addresses."""
        search = self[subnet] = address_search(self._store, subnet)
        search.begin(cursors.get(search.cursor_key))
        for address in avoided:
            if address.version == subnet.version:
                search.avoid(int(address))

    def cursors(self, subnets: Iterable[Subnet]) -> list[Write]:
        """Return the writes of their cursors, each once: a subnet that has changed keeps its cursor."""
        return list({subnet.id: self[subnet].cursor() for subnet in subnets}.values())

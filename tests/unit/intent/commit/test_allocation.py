from msgspec.structs import replace

from plait.intent.commit.allocation import AddressSearches
from plait.model.entities import Subnet
from plait.store.memory import MemoryStore

BEFORE = Subnet(id="n-s", name="s", network="n", prefix="10.0.0.0/24", gateway="10.0.0.1")


async def test_a_subnet_that_changed_meanwhile_has_one_cursor(store: MemoryStore) -> None:
    after, searches = replace(BEFORE, gateway="10.0.0.2"), AddressSearches(store)
    await searches.begin([BEFORE, after])
    for search in searches.values():
        await search.propose()
    assert searches.cursors([BEFORE, after]) == [searches[after].cursor()]

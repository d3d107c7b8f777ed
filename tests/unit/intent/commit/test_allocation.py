from msgspec.structs import replace

from plait.intent.commit.allocation import address_search, cursors_of
from plait.model.entities import Subnet
from plait.store.memory import MemoryStore

BEFORE = Subnet(id="n-s", name="s", network="n", prefix="10.0.0.0/24", gateway="10.0.0.1")


async def test_a_subnet_that_changed_meanwhile_has_one_cursor(store: MemoryStore) -> None:
    searches = [address_search(store, each) for each in (BEFORE, replace(BEFORE, gateway="10.0.0.2"))]
    for search in searches:
        await search.propose()
    assert cursors_of(searches) == [searches[1].cursor()]

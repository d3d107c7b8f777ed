"""A host takes no endpoints from two stores that are in use."""

import pytest

from plait.reach.gossip.stores import FollowedStores


def following(is_reached: bool | None, **cards: bytes) -> FollowedStores:
    stores = FollowedStores()
    stores.follow("own", is_reached=is_reached)
    for host, card in cards.items():
        stores.note(host, card)
    return stores


@pytest.mark.parametrize(
    ("is_reached", "cards", "foreign"),
    [
        (True, {"h2": b"+new", "h3": b"new", "h4": b"+own"}, {"h2", "h3"}),
        (True, {"h2": b"old"}, set()),
        (True, {"dead": b"+old", "h2": b"old"}, set()),
        (False, {"h2": b"+new"}, set()),
        (False, {"h2": b"+new", "h3": b"+own"}, {"h2"}),
        (False, {"h2": b"+new", "h3": b"+newer"}, {"h2", "h3"}),
        (None, {"h2": b"+new"}, {"h2"}),
    ],
)
def test_hosts_are_foreign_only_if_two_stores_are_in_use(is_reached, cards, foreign) -> None:
    assert following(is_reached, **cards).foreign_hosts({"h2", "h3", "h4"}) == foreign


def test_a_host_stays_foreign_without_its_store_until_it_joins() -> None:
    stores = following(True)
    for card, foreign in ((b"+new", {"h2"}), (b"new", {"h2"}), (b"+own", set())):
        stores.note("h2", card)
        assert stores.foreign_hosts({"h2"}) == foreign

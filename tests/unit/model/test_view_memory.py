"""The view holds no second copy of an endpoint that the reach plane holds."""

from msgspec.structs import replace

from plait.model.entities import Endpoint
from plait.model.view.records import Change
from plait.model.view.view import View


def test_an_announcement_replaces_its_equal_from_the_state_cache_and_changes_nothing() -> None:
    view, recalled = View("h1"), Endpoint(network="n", port="p", mac="02:00:00:00:00:01", host="h2")
    view.apply([Change(Endpoint, "p", recalled)])
    announced = replace(recalled)
    assert view.apply([Change(Endpoint, "p", announced)]) == set()
    assert view.get(Endpoint, "p") is announced
    assert view.members("endpoints", "n")["p"] is announced

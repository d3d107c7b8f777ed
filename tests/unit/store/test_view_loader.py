"""A record that moves from one source of a view to another."""

from itertools import permutations

import pytest

from plait.model.codec import encode
from plait.model.routing.external import FloatingAddress
from plait.model.view.view import View
from plait.store.view_loader import NetworkSource, ViewLoader

FREE = {
    "id": "f",
    "name": "f",
    "network": "wan",
    "subnet": "s",
    "address": "192.0.2.9",
    "mac": "02:00:00:00:00:09",
}
SHARED = FloatingAddress(**FREE, router="r")
ASSIGNED = FloatingAddress(**FREE, port="p", port_network="web", inside="10.0.0.9")
MOVE = (("wan", SHARED), ("wan", None), ("web", ASSIGNED))


@pytest.mark.parametrize(
    "order", [each for each in permutations(MOVE) if each.index(MOVE[0]) < each.index(MOVE[1])]
)
def test_a_floating_ip_stays_whichever_of_its_networks_reports_its_move_first(order) -> None:
    view = View("h1")
    loader = ViewLoader(view)
    sources = {each.id: each for each in loader.open((NetworkSource, id) for id in ("wan", "web"))}
    for network, floating in order:
        sources[network].take({"floating/f": floating and encode(floating)}, is_full=False)
        view.apply(sources[network].release(lambda _: True))
    assert view.get(FloatingAddress, "f") == ASSIGNED
    view.apply(sources["web"].leave())
    assert view.get(FloatingAddress, "f") is None

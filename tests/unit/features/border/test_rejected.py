"""The readings of the routes that GoBGP has rejected. `contract/test_evpn_border.py` has a real one."""

import asyncio
from collections.abc import AsyncIterator
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace
from tests.unit.features.border.test_imports import OF_RACK, SHARED, UNDERLAY, numbered

from plait.features.border import rejected
from plait.features.border.imports import Scope
from plait.reach.evpn.codec import Provenance
from plait.reach.evpn.gobgp_pb import gobgp_pb2 as pb
from plait.reach.evpn.routes import PrefixRoute, Route, RoutedSubnet

SUBNET = RoutedSubnet(
    prefix="10.0.0.0/24",
    gateway="10.0.0.1",
    vni=5000,
    exports=frozenset({"65000:5000"}),
    behind=(("10.0.0.5", "10.7.0.0/16"),),
)
SCOPE = Scope(
    {"web": replace(SHARED, routed=(SUBNET,)).completed(65000)},
    {"edge": replace(SHARED, vni=5000, exports=SUBNET.exports).completed(65000)},
    UNDERLAY,
)


class Neighbour:
    """Its routes all have this cluster's AS in their path. Each `check` runs one turn of the agent."""

    def __init__(self) -> None:
        self.routes: list[Route] = []
        self.readings = 0
        self.ticks: asyncio.Queue[None] = asyncio.Queue()
        self.peer, self.rejected = pb.Peer(), rejected.RejectedRoutes()
        gobgp = Mock(asn=65000, neighbours=AsyncMock(return_value=[self.peer]))
        self.session = Mock(gobgp=gobgp, table={}, sent_by=self._sent)

    async def _sent(self, neighbour: str) -> AsyncIterator[tuple[Route, Provenance]]:
        self.readings += 1
        for route in self.routes if neighbour == self.peer.conf.neighbor_address else ():
            yield route, Provenance(as_path=(65009, 65000))

    def send(self, *routes: Route) -> None:
        self.routes = list(routes)
        self.peer.state.messages.received.update += 1

    async def check(self) -> int:
        self.ticks.put_nowait(None)
        await asyncio.sleep(0)
        return len(self.rejected.refusals)


@pytest.fixture
async def neighbour(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Neighbour]:
    made = Neighbour()
    monkeypatch.setattr(rejected, "asyncio", Mock(sleep=lambda _: made.ticks.get()))
    following = asyncio.create_task(made.rejected.follow(made.session, lambda: SCOPE, lambda: None))
    yield made
    assert not following.done()
    following.cancel()


async def test_a_route_is_reported_from_the_second_reading_until_it_is_withdrawn(
    neighbour: Neighbour,
) -> None:
    neighbour.send(OF_RACK)
    assert [await neighbour.check() for _ in range(4)] == [0, 1, 1, 1]
    assert neighbour.readings == 2
    neighbour.send()
    assert await neighbour.check() == 0


async def test_a_route_that_was_on_its_way_is_never_reported(neighbour: Neighbour) -> None:
    neighbour.send(OF_RACK)
    assert await neighbour.check() == 0
    neighbour.session.table[OF_RACK.key] = OF_RACK
    assert await neighbour.check() == 0


async def test_a_busy_vtep_is_not_reported_for_other_routes_on_their_way(neighbour: Neighbour) -> None:
    for number in range(3):
        neighbour.send(numbered(number))
        assert await neighbour.check() == 0


async def test_a_route_is_reported_when_the_neighbour_with_its_usable_copy_is_lost(
    neighbour: Neighbour,
) -> None:
    other = pb.Peer(conf={"neighbor_address": "192.0.2.99"})
    neighbour.session.gobgp.neighbours.return_value.append(other)
    neighbour.session.table[OF_RACK.key] = OF_RACK
    neighbour.send(OF_RACK)
    assert [await neighbour.check() for _ in range(2)] == [0, 0]
    neighbour.session.table.clear()
    other.state.session_state = 1
    assert [await neighbour.check() for _ in range(2)] == [0, 1]


async def test_an_unrelated_target_in_the_same_vni_is_a_fault_only_while_no_route_is_used(
    neighbour: Neighbour,
) -> None:
    neighbour.send(OF_RACK, replace(numbered(1), targets=frozenset({"1:7"})))
    assert [await neighbour.check() for _ in range(2)] == [0, 2]
    assert len([*neighbour.rejected.faulty({"web"}, ())]) == 2
    assert ["AS path" in refusal.reason for refusal in neighbour.rejected.faulty({"web"}, {"web"})] == [True]
    assert not [*neighbour.rejected.faulty((), ())]


async def test_the_cluster_s_own_routes_and_another_network_s_are_no_fault(neighbour: Neighbour) -> None:
    own, of_member = (
        replace(numbered(1), targets=SCOPE.shared["web"].exports),
        replace(numbered(2), vtep="192.0.2.12"),
    )
    neighbour.send(own, of_member, replace(OF_RACK, vni=7, targets=frozenset({"1:7"})))
    assert [await neighbour.check() for _ in range(3)] == [0, 0, 0]


@pytest.mark.parametrize(
    ("prefix", "faults"), [("10.0.0.9/32", 0), ("10.7.0.0/16", 0), ("10.8.0.0/24", 1), ("fd00::/64", 1)]
)
async def test_a_router_s_copy_of_an_own_prefix_is_no_fault(
    neighbour: Neighbour, prefix: str, faults: int
) -> None:
    neighbour.send(
        PrefixRoute(
            rd="1:1", vni=5000, vtep=OF_RACK.vtep, targets=SUBNET.exports, prefix=prefix, mac=OF_RACK.mac
        )
    )
    assert [await neighbour.check() for _ in range(2)] == [0, faults]


async def test_a_refused_route_is_listed_also_beyond_the_first_ones(
    neighbour: Neighbour, monkeypatch
) -> None:
    monkeypatch.setattr(rejected, "MAX_LISTED", 1)
    neighbour.send(replace(numbered(1), vni=7, targets=frozenset({"1:7"})), OF_RACK)
    await neighbour.check()
    listing = await neighbour.rejected.listing(neighbour.session, "", SCOPE)
    assert (len(listing.routes), [*listing.refused]) == (2, [OF_RACK.key])

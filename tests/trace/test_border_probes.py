"""Echoes between the VTEPs of clusters. The world is `test_border`'s."""

from ipaddress import ip_address
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace
from tests.trace.scenes.routed_scene import VNI, A
from tests.trace.test_border import ALL, HERE, RACK, TARGETS, arrivals, ping, put, view_with
from tests.trace.test_border_clusters import OTHER, routes

from plait.agent.faults import Faults
from plait.diagnose.border_faults import tunnel_fault
from plait.features.border import probes
from plait.features.border.imports import Imports, Scope, Underlay
from plait.features.border.probes import AT_ONCE, ROUNDS, BorderProbes, echoing_vteps
from plait.flows.punt import Punt
from plait.flows.trace import Answered, Punted
from plait.model.routing.border import ForeignVtep
from plait.model.routing.route_targets import ECHOES
from plait.model.routing.routers import Router
from plait.model.view.records import Change
from plait.net.ovs.openflow_link import SwitchUnavailable
from plait.reach.evpn.routes import Segment
from plait.wire.internet import ETH_EXPERIMENTAL
from plait.wire.tunnel_probe import ECHO_MAC, MAC

EXPORTING = put(Router(id="r1", name="r1", vni=VNI["r1"], export_targets=("65000:5000",)))
ECHOING = put(ForeignVtep("web", OTHER, targets=(ECHOES,)), ForeignVtep("r1", OTHER, targets=(ECHOES,)))


@pytest.mark.parametrize(("mac", "end"), [(ECHO_MAC, Answered), (MAC, Punted)])
def test_an_echo_returns_only_to_a_known_vtep_and_reaches_no_endpoint(mac: int, end: type) -> None:
    fields = {"eth_type": ETH_EXPERIMENTAL, "eth_src": MAC, "eth_dst": mac}
    echo = replace(ping(A.mac, A.mac, A.ip, A.ip), fields=fields)
    assert arrivals(echo) == [end]
    assert arrivals(echo, vtep="192.0.2.99") == arrivals(echo, vni=0) == []


@pytest.mark.parametrize(("vtep", "echoes"), [(HERE, True), (RACK, False)], ids=["direct", "by a gateway"])
def test_a_host_s_routes_invite_echoes_only_to_its_own_address(vtep: str, echoes: bool) -> None:
    own = [replace(route, vtep=vtep) for route in routes(*EXPORTING)]
    assert (
        len({route.vni for route in own if ECHOES in route.targets}) == len({route.vni for route in own}) > 1
    )
    scope = Scope({"web": Segment(vni=100, exports=frozenset(TARGETS)).completed(1)}, {}, Underlay(OTHER))
    changes = Imports(scope, own).take_changes(is_complete=True)
    assert [ECHOES in change.value.targets for change in changes if change.type is ForeignVtep] == [echoes]


def test_only_a_vtep_that_invites_echoes_gets_them_and_only_in_a_vni_that_both_announce() -> None:
    view = view_with(*ALL, *ECHOING)
    assert echoing_vteps(view, {100}) == {OTHER: [100]}
    assert echoing_vteps(view, ()) == {}


class Host:
    """A host of an upgraded cluster, whose echoes are lost on the way to the VTEPs in `closed`."""

    def __init__(self, *changes: Change) -> None:
        self.faults, self.closed, self.sent = Faults("h1"), {OTHER}, 0
        self.switch = AsyncMock(packet_out=self._send)
        engine = Mock(view=view_with(*ALL, *changes), faults=self.faults)
        self.probes = BorderProbes(engine, Mock(connection=self.switch))
        self.probes.announced = {100}

    async def _send(self, frame: bytes, actions: bytes) -> None:
        self.sent += 1
        for vtep in echoing_vteps(self.probes._engine.view, {100}).keys() - self.closed:
            if ip_address(vtep).packed in actions:
                self.probes.punts()[Punt.FOREIGN_ECHO](Mock(vtep=vtep))

    async def reported_after(self, rounds: int) -> list[str]:
        for _ in range(rounds):
            await self.probes.round()
        return [problem.subject for problem in self.faults.reported]


@pytest.fixture(autouse=True)
def upgraded(monkeypatch: pytest.MonkeyPatch) -> Mock:
    monkeypatch.setattr(probes, "all_upgraded", answer := Mock(return_value=True))
    return answer


async def test_a_silent_vtep_is_reported_after_all_rounds_and_until_it_answers() -> None:
    host = Host(*ECHOING)
    assert await host.reported_after(ROUNDS) == []
    assert await host.reported_after(1) == [OTHER]
    health = host.faults.health()
    assert [bool(tunnel_fault(health, vteps)) for vteps in ([OTHER], [OTHER, RACK], [])] == [
        True,
        False,
        False,
    ]
    host.closed.clear()
    assert await host.reported_after(2) == []


async def test_no_vtep_is_reported_while_this_host_s_own_switch_is_down() -> None:
    host = Host(*ECHOING)
    host.switch.barrier.side_effect = SwitchUnavailable("unix:br-int", "it has ended")
    assert await host.reported_after(2 * ROUNDS) == []


async def test_no_vtep_is_reported_until_all_hosts_are_upgraded(upgraded: Mock) -> None:
    upgraded.return_value = False
    assert await Host(*ECHOING).reported_after(2 * ROUNDS) == []


async def test_one_silent_vtep_among_many_is_found_at_a_bounded_cost() -> None:
    many = put(*(ForeignVtep("web", f"192.0.2.{last}", targets=(ECHOES,)) for last in range(100, 200)))
    host, rounds = Host(*ECHOING, *many), ROUNDS + 100 // AT_ONCE + 2
    assert await host.reported_after(rounds) == [OTHER]
    assert host.sent <= rounds * (AT_ONCE + 1)

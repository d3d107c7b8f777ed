"""A container starts only when its host routes it, because its packets would evade the host's firewall."""

from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace
from tests.histories.test_stores import rush
from tests.unit.agent.test_engine import OWN, RED, world

from plait.agent.host_uplink.orders import Report
from plait.agent.host_uplink.uplink import HostUplink
from plait.intent.errors import NotUp
from plait.model.entities import Network, Port, Subnet
from plait.model.host_uplink import PHYSICAL
from plait.model.view.records import Attachment, Change, RoutedSubnet
from plait.model.view.routed_subnets import candidates
from plait.net.host_uplink.link import TO_SWITCH


def commit_flows(engine):
    while engine.switch.take(1000):
        engine.switch.committed()


@pytest.fixture
def engine():
    engine = world(count=0)
    subnet = Subnet(id="s", name="s", network=RED.id, prefix="10.0.0.0/16", gateway="10.0.255.254")
    engine.change(
        [
            Change(Network, "uplink", Network(id="uplink", name="uplink", vni=1, physical=PHYSICAL)),
            Change(Network, RED.id, replace(RED, is_internal=True, is_host_routed=True)),
            Change(Subnet, subnet.id, subnet),
        ]
    )
    engine.open_gate()
    engine.switch.dumped([], [], [])
    return engine


@pytest.fixture
def uplink(engine):
    """Its machine has an order, and has not obeyed it yet."""
    machine = Mock(report=Report(versions=(4,)), reached_otherwise=AsyncMock(side_effect=list))
    uplink = HostUplink(engine, machine, on_addresses=lambda: None)
    uplink._vswitch = Mock()
    rush(uplink._give_order())
    return uplink


def obey(uplink):
    (order,), _ = uplink._machine.obey.call_args
    uplink._machine.report = Report(versions=(4,), routing=order.routing, is_linked=True)
    uplink._machine.on_report()


def test_the_host_is_not_well_before_the_machine_s_first_pass(engine, uplink):
    uplink._machine.on_report()
    assert "not set up yet" in engine.faults.state("host uplink")


def test_a_port_waits_for_the_kernel_s_route(engine, uplink):
    commit_flows(engine)
    with pytest.raises(NotUp, match="does not route"):
        rush(uplink.routed(RED.id, OWN.id))


def test_a_port_waits_for_its_flows(engine, uplink):
    obey(uplink)
    with pytest.raises(NotUp, match="does not route"):
        rush(uplink.routed(RED.id, OWN.id))


def test_a_port_waits_for_a_route_that_has_left_and_returned_since_the_last_report(engine, uplink):
    obey(uplink)
    for port in (None, OWN):
        engine.change([Change(Port, OWN.id, port)])
        rush(uplink._give_order())
    commit_flows(engine)
    with pytest.raises(NotUp, match="does not route"):
        rush(uplink.routed(RED.id, OWN.id))
    obey(uplink)
    rush(uplink.routed(RED.id, OWN.id))


def test_a_port_does_not_trust_the_report_for_another_controller(engine, uplink):
    uplink._machine.report = Report(versions=(4,), routing=1 << 60)
    commit_flows(engine)
    with pytest.raises(NotUp, match="does not route"):
        rush(uplink.routed(RED.id, OWN.id))


def test_the_switch_keeps_its_port_and_its_subnets_while_the_machine_is_silent(engine, uplink):
    obey(uplink)
    uplink._machine.reached_otherwise.side_effect = ConnectionError
    uplink._machine.report = Report(versions=(4,), links_changed_at=1)
    uplink._machine.on_report()
    with pytest.raises(ConnectionError):
        rush(uplink._give_order())
    assert tuple(engine.view.all(RoutedSubnet)) == candidates(engine.view) != ()
    assert {call.args for call in uplink._vswitch.lead_to_host.call_args_list} == {(TO_SWITCH,)}


def test_a_port_does_not_wait_for_the_flows_of_a_new_neighbour(engine, uplink):
    obey(uplink)
    commit_flows(engine)
    neighbour = replace(OWN, id="new", name="new", mac="02:ff:00:00:00:02")
    engine.change([Change(Port, "new", neighbour), Change(Attachment, "new", Attachment("new", 2))])
    rush(uplink.routed(RED.id, OWN.id))
    with pytest.raises(NotUp, match="does not route"):
        rush(uplink.routed(RED.id, neighbour.id))

"""A container starts only when its host routes it, because its packets would evade the host's firewall."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from tests.histories.test_stores import rush
from tests.unit.agent.test_engine import OWN, RED, world

from plait.agent.host_uplink.uplink import HostUplink
from plait.agent.options.config import Config
from plait.intent.errors import NotUp
from plait.model.entities import Network, Port, Subnet
from plait.model.host_uplink import PHYSICAL
from plait.model.view.records import Attachment, Change
from plait.model.view.routed_subnets import candidates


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
def uplink(engine, tmp_path):
    uplink = HostUplink(engine, Config(host="h1", state_dir=tmp_path), on_addresses=lambda: None)
    uplink._vswitch = Mock()
    return uplink


def test_a_port_waits_for_the_kernel_s_route(engine, uplink):
    commit_flows(engine)
    with pytest.raises(NotUp, match="does not route"):
        rush(uplink.routed(RED.id, OWN.id))


def test_a_port_waits_for_its_flows(engine, uplink):
    uplink._settled = set(candidates(engine.view))
    with pytest.raises(NotUp, match="does not route"):
        rush(uplink.routed(RED.id, OWN.id))


def test_a_port_does_not_wait_for_the_flows_of_a_new_neighbour(engine, uplink):
    uplink._settled = set(candidates(engine.view))
    commit_flows(engine)
    neighbour = replace(OWN, id="new", name="new", mac="02:ff:00:00:00:02")
    engine.change([Change(Port, "new", neighbour), Change(Attachment, "new", Attachment("new", 2))])
    rush(uplink.routed(RED.id, OWN.id))
    with pytest.raises(NotUp, match="does not route"):
        rush(uplink.routed(RED.id, neighbour.id))

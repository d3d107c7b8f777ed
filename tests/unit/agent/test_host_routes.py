"""A container starts only when its host routes it, because its packets would evade the host's firewall."""

from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace
from tests.histories.test_stores import rush
from tests.unit.agent.test_engine import OWN, RED, world

from plait.agent.engine import Engine
from plait.agent.host_uplink.orders import Report
from plait.agent.host_uplink.uplink import HostUplink
from plait.agent.replica.replica import Replica
from plait.agent.state_cache import from_disk, is_own, to_disk
from plait.intent.errors import NotUp
from plait.model.codec import encode
from plait.model.engines.docker import DockerNetwork
from plait.model.entities import Network, Port, Subnet
from plait.model.routing.external import Publication
from plait.model.routing.host_uplink import PHYSICAL
from plait.model.security.policy import Protocol
from plait.model.view.records import Attachment, Change, RouteClaim, RoutedSubnet
from plait.model.view.routed_subnets import candidates
from plait.net.host_uplink.link import TO_SWITCH
from plait.store import keys
from plait.store.memory import MemoryStore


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
    return started(engine, Replica(MemoryStore(), engine.view.host, None))


def started(engine, replica):
    """Return a host uplink whose machine has an order, and has not obeyed it yet."""
    machine = Mock(report=Report(versions=(4,)), reached_otherwise=AsyncMock(side_effect=list))
    uplink = HostUplink(engine, machine, replica=replica, on_addresses=lambda: None)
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


def test_only_a_published_port_or_a_network_s_first_or_last_one_wakes_the_uplink(engine, uplink):
    def wakes(change):
        rush(uplink._give_order())
        uplink._wake.clear()
        engine.change([change])
        return uplink._wake.is_set()

    second = replace(OWN, id="new", name="new", mac="02:ff:00:00:00:02")
    assert not wakes(Change(Port, second.id, second))
    assert not wakes(Change(Attachment, second.id, Attachment(second.id, 2)))
    published = Publication(
        id="web",
        name="web",
        network="uplink",
        protocol=Protocol.TCP,
        number=80,
        target_port=80,
        port=second.id,
    )
    assert wakes(Change(Publication, published.id, published))
    assert wakes(Change(Port, second.id, replace(second, security=False)))
    assert wakes(Change(Publication, published.id, None))
    assert wakes(Change(Port, second.id, None))
    assert wakes(Change(Port, OWN.id, None))
    assert wakes(Change(Port, OWN.id, OWN))


DOCKER_IDS = {"red": "a" * 64, "blue": "b" * 64}


class Tenants:
    """A host with Docker's networks red and blue, which have the same prefix. Blue's subnet sorts first."""

    def __init__(self, saved=None, *, is_loaded=True):
        self.saved = {} if saved is None else saved
        self.engine = Engine("h1", lambda changes: self.saved.update(to_disk(changes)))
        self.replica = Replica(MemoryStore(), "h1", None)
        self.replica.is_needed = True
        changes = list(from_disk({key: value for key, value in self.saved.items() if value and is_own(key)}))
        changes.append(
            Change(Network, "uplink", Network(id="uplink", name="uplink", vni=1, physical=PHYSICAL))
        )
        for id in ("red", "blue"):
            network, subnet = self.network(id), self.subnet(id)
            changes += Change(Network, id, network), Change(Subnet, id, subnet)
            if is_loaded:
                docker = DockerNetwork(host="h1", id=DOCKER_IDS[id], network=id)
                self.replica.records.learn(
                    keys.docker.prefix("h1"), {keys.docker("h1", docker.id): encode(docker)}
                )
                stored = {keys.network(id): encode(network), keys.subnet(id, id): encode(subnet)}
                self.replica.records.learn(keys.network.folder(id), stored)
        self.engine.change(changes)
        self.uplink = started(self.engine, self.replica)

    @staticmethod
    def network(id):
        return Network(id=id, name=id, vni=len(id), is_internal=True, is_host_routed=True)

    @staticmethod
    def subnet(id):
        return Subnet(id=id, name=id, network=id, prefix="10.0.0.0/16", gateway="10.0.255.254")

    def run(self, *networks):
        """Let exactly these networks have a container; return those that are routed."""
        ports = {id: replace(OWN, id=id, name=id, network=id) for id in networks}
        self.engine.change([Change(Port, id, ports.get(id)) for id in ("red", "blue")])
        rush(self.uplink._give_order())
        return [subnet.network for subnet in self.engine.view.all(RoutedSubnet)]


def test_the_first_network_stays_routed_when_its_only_container_restarts():
    host = Tenants()
    assert [host.run("red"), host.run("red", "blue")] == [["red"], ["red"]]
    assert [host.run("blue"), host.run("red", "blue")] == [[], ["red"]]


@pytest.mark.parametrize("is_loaded", [True, False], ids=["agent", "controller before its replica"])
def test_the_first_network_stays_routed_when_the_other_starts_first_after_a_boot(is_loaded):
    host = Tenants()
    host.run("red")
    host.run()
    host = Tenants(host.saved, is_loaded=is_loaded)
    assert [host.run("blue"), host.run("red", "blue")] == [[], ["red"]]


def test_an_upgrade_keeps_the_network_that_the_former_version_has_routed():
    host = Tenants()
    host.run("red")
    host = Tenants({key: value for key, value in host.saved.items() if key.startswith("routed-subnet/")})
    assert [host.run("blue"), host.run("red", "blue")] == [[], ["red"]]


def test_the_first_network_is_routed_again_when_the_host_frees_its_prefix():
    host = Tenants()
    host.run("red")
    host.uplink._machine.reached_otherwise.side_effect = [["10.0.0.9"], []]
    assert host.run("red", "blue") == []
    host.uplink._machine.report = Report(versions=(4,), links_changed_at=1)
    assert host.run("red", "blue") == ["red"]


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (keys.docker("h1", DOCKER_IDS["red"]), None),
        (keys.subnet("red", "red"), None),
        (keys.network("red"), encode(replace(Tenants.network("red"), is_host_routed=False))),
    ],
    ids=["Docker's network removed", "subnet removed", "switched to translated"],
)
def test_the_other_network_is_routed_when_the_first_gives_up_its_claim(key, value):
    host = Tenants()
    assert [host.run("red"), host.run("blue")] == [["red"], []]
    host.replica.records.learn(host.replica.records.prefix_of(key), {key: value})
    assert host.run("blue") == ["blue"]
    assert [claim.network for claim in host.engine.view.all(RouteClaim)] == ["blue"]

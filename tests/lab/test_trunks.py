"""Subports with real packets: containers in two machines on two hosts, behind the machines' own ports."""

from collections.abc import Callable, Iterator

import pytest
from tests.lab.conftest import MakeContainer, MakeEndpoint, MakeNetwork
from tests.lab.failures.restarting import prolong_lease
from tests.lab.nested import Container
from tests.lab.policy.conftest import MakeGroup, MakeRule, addresses, group, rule

from plait.intent import PortSpec
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.entities import Network, PortState
from plait.model.security.policy import Direction, Protocol

__all__ = ("addresses", "group", "rule")

Nest = Callable[..., Container]


@pytest.fixture
def nest(lab: Lab, container: MakeContainer) -> Iterator[Nest]:
    """Makes a container in a machine; its port goes after the test, before the machine's."""
    made: list[Container] = []

    def make(machine: Endpoint, network: Network, vlan: int, **asked: object) -> Container:
        parent = str(machine.record.port)
        spec = PortSpec(network=network.id, parent=parent, vlan=vlan, **asked)  # type: ignore[arg-type]
        port = lab.frontend.run(lambda intent: intent.ports.create(spec))
        lab.journal.plugged(vni=network.vni, mac=port.mac, at=machine.host.address)
        made.append(Container(machine, container(), port))
        lab.frontend.run(lambda intent: intent.ports.wait_up(port, timeout_s=20))
        return made[-1]

    yield make
    lab.frontend.run(lambda intent: intent.ports.delete_all([each.port for each in made]))


def test_containers_in_machines_talk_by_their_own_networks(
    lab: Lab,
    network: MakeNetwork,
    endpoint: MakeEndpoint,
    nest: Nest,
    group: MakeGroup,
    rule: MakeRule,
) -> None:
    web, db = network(), network()
    one, two = endpoint(web, "h1"), endpoint(web, "h2")
    guarded = group()
    # A machine's own MAC is a common choice for its containers.
    near, far = nest(one, db, 100, mac=one.mac), nest(two, db, 200, groups=(guarded.id,))
    beside = nest(one, db, 101)
    rule(guarded, Direction.INGRESS, protocol=Protocol.ICMP, on=("h2",))
    rule(guarded, Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80), on=("h2",))
    for each in (near, far, beside):
        each.configure()
    pairs = [(near, far), (far, near), (near, beside), (beside, far)]
    for source, target in pairs:
        for address in target.port.ips:
            wait_until(lambda s=source, a=address: s.reaches(a), f"{address} is reached")
    assert one.ping(two.v4).lost == one.ping(two.v6).lost == 0
    for number, passes in ((80, True), (81, False)):
        assert near.connects(far, number) is passes
    host = lab.host("h1")
    pings = Pinger(near.namespace, far.port.ips, interval_s=0.01).start()
    assert pings.wait_answered(100)
    host.kill_agent()
    prolong_lease(lab, host)
    host.start_agent()
    lab.wait_ready("h1")
    assert host.ask("status")["sent"] == 0
    assert pings.wait_answered(100)
    assert pings.stop(wait_s=5).lost == 0
    host.restart_vswitchd()
    wait_until(lambda: near.reaches(far.port.ips[0]), "it is reached again after a restart of the switch")
    host.switch.vsctl("del-port", "br-int", trunk_of(lab, near))
    wait_until(lambda: near.reaches(far.port.ips[0]), "a port that somebody took out is back")
    wait_until(lambda: lab.differences() == {}, "all agents agree with their switches")


def trunk_of(lab: Lab, of: Container) -> str:
    wanted = f"external_ids:plait-subport={of.port.id}"
    return lab.host("h1").switch.vsctl("--bare", "--columns=name", "find", "interface", wanted).strip()


def test_a_subport_gets_its_address_by_dhcp(network: MakeNetwork, endpoint: MakeEndpoint, nest: Nest) -> None:
    web, db = network(), network()
    machine = endpoint(web, "h1")
    inner = nest(machine, db, 100)
    asking = "udhcpc -f -q -n -i eth0 -s /bin/true -t 5 -T 1 2>&1"
    assert f"lease of {inner.port.ips[0]} obtained" in inner.exec("sh", "-c", asking)


@pytest.mark.slow
def test_subports_are_down_with_their_parent_and_move_with_it(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, nest: Nest
) -> None:
    web, db = network(), network()
    machine, other = endpoint(web, "h1"), endpoint(db, "h2")
    inner = nest(machine, db, 100)
    inner.configure()
    wait_until(lambda: inner.reaches(other.v4), "the container reaches another host")
    parent = str(machine.record.port)

    def state() -> PortState | None:
        port = lab.frontend.run(lambda intent: intent.ports.get(inner.port.id))
        found = lab.frontend.run(lambda intent: intent.ports.statuses([port]))
        return found[port.id].state if port.id in found else None

    lab.frontend.run(lambda intent: intent.ports.set(parent, enabled=False))
    wait_until(lambda: state() is PortState.DOWN, "the subport is down, too")
    assert not inner.reaches(other.v4)
    lab.frontend.run(lambda intent: intent.ports.set(parent, enabled=True))
    wait_until(lambda: inner.reaches(other.v4), "both are back")
    lab.journal.plugged(vni=db.vni, mac=inner.port.mac, at=lab.host("h3").address)
    machine.migrate("h3")
    wait_until(lambda: inner.reaches(other.v4), "the container has moved along")
    assert state() is PortState.UP


@pytest.mark.slow
def test_a_machine_moves_with_250_subports(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, nest: Nest
) -> None:
    web, db = network(), network()
    machine, other = endpoint(web, "h1"), endpoint(db, "h2")
    parent = str(machine.record.port)
    specs = [PortSpec(network=db.id, parent=parent, vlan=vlan, addresses=()) for vlan in range(100, 349)]
    idle = lab.frontend.run(lambda intent: intent.ports.create_many(specs))
    try:
        last = nest(machine, db, 999)
        last.configure()
        wait_until(lambda: last.reaches(other.v4), "the container reaches another host")
        lab.journal.plugged(vni=db.vni, mac=last.port.mac, at=lab.host("h3").address)
        machine.migrate("h3")
        wait_until(lambda: last.reaches(other.v4), "the container has moved along", timeout_s=60)
        moved = lab.frontend.run(lambda intent: intent.ports.list(network=db.id, host="h3"))
        assert len(moved) == 250
        lab.frontend.run(lambda intent: intent.ports.wait_all_up(moved, timeout_s=60))
    finally:
        lab.frontend.run(lambda intent: intent.ports.delete_all(idle))

"""Taps that a hypervisor plugs into the bridge itself, as Nova does.

iface-id is then the id that its own system gave the port, which is the port's name here.
"""

from collections.abc import Iterator
from uuid import uuid4

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork

from plait.intent import PortSpec
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.entities import Network, Port, PortState

HOST = "h1"


class Machine:
    """A virtual machine of another system, which calls its port by a UUID."""

    def __init__(self, lab: Lab, network: Network) -> None:
        self._lab, self._network = lab, network
        self.name = str(uuid4())
        self.port = self.make_port()
        prefixes = tuple(f"{address}/{64 if ':' in address else 24}" for address in self.port.ips)
        self.end: Endpoint = lab.plain_endpoint(
            self.name, HOST, mac=self.port.mac, addresses=prefixes, mtu_bytes=1400
        )
        lab.journal.plugged(vni=network.vni, mac=self.port.mac, at=self.end.host.address)

    def make_port(self, **asked: object) -> Port:
        spec = PortSpec(name=self.name, network=self._network.id, host=HOST, **asked)  # type: ignore[arg-type]
        self.port = self._lab.frontend.run(lambda intent: intent.ports.create(spec))
        return self.port

    def delete_port(self) -> None:
        self._lab.frontend.run(lambda intent: intent.ports.delete(self.name))

    def plug(self) -> None:
        self.end.host.plug(self.end.device, f"iface-id={self.name}")

    def wait_up(self) -> None:
        self._lab.frontend.run(lambda intent: intent.ports.wait_up(self.port, timeout_s=20))

    def remove(self) -> None:
        self.end.host.switch.vsctl("--if-exists", "del-port", "br-int", self.end.device)
        self.end.remove()


def test_a_machine_behind_a_linux_bridge_is_refused_until_it_is_plugged_in_anew(
    lab: Lab, machine: Machine
) -> None:
    """Nova calls the end of such a link `qvo` and the begin of the port's id."""
    end, host = machine.end, machine.end.host

    def rename(before: str, after: str) -> None:
        lines = [f"link set {before} down", f"link set {before} name {after}", f"link set {after} up"]
        netns.ip_batch(lines, namespace=host.namespace)

    def status() -> tuple[str, str]:
        found = lab.frontend.run(lambda intent: intent.ports.statuses([machine.port]))
        return next(((each.state, each.reason) for each in found.values()), ("", ""))

    hybrid = f"qvo{machine.name}"[:14]
    rename(end.device, hybrid)
    host.plug(hybrid, f"iface-id={machine.name}")
    try:
        wait_until(lambda: status()[0] == PortState.ERROR, "the port is refused")
        assert f"device {hybrid}: the machine is behind a Linux bridge" in status()[1]
        assert "without 'ovs_hybrid_plug'" in host.agent_log.read_text()
    finally:
        host.switch.vsctl("del-port", "br-int", hybrid)
        rename(hybrid, end.device)
    # Waiting for a port ends at once with an error, also with that of a moment ago.
    wait_until(lambda: status()[0] == PortState.DOWN, "the port waits for an interface again")
    machine.plug()
    machine.wait_up()


@pytest.fixture
def machine(lab: Lab, network: MakeNetwork) -> Iterator[Machine]:
    made = Machine(lab, network())
    yield made
    made.remove()


@pytest.mark.slow
def test_a_tap_is_found_by_its_ports_name_and_stays_through_a_restart_and_a_new_port(
    lab: Lab, machine: Machine, endpoint: MakeEndpoint
) -> None:
    network = lab.frontend.run(lambda intent: intent.networks.get(machine.port.network))
    far = endpoint(network, "h2")
    machine.plug()
    machine.wait_up()
    wait_until(lambda: machine.end.reaches(far.v4), "the machine reaches the other host")
    host = machine.end.host
    pings = Pinger(machine.end.namespace, [far.v4, far.v6], interval_s=0.01).start()
    assert pings.wait_answered(100)
    host.kill_agent()
    host.start_agent()
    lab.wait_ready(HOST)
    assert host.ask("status")["sent"] == 0
    assert pings.wait_answered(100)
    assert pings.stop(wait_s=5).lost == 0
    before = machine.port
    machine.delete_port()
    machine.make_port(mac=before.mac, addresses=before.ips)
    assert machine.port.id != before.id
    machine.wait_up()
    wait_until(lambda: machine.end.reaches(far.v4), "the machine has its new port")

"""Which host has a port while two have a tap for it. Namespaces take the place of the machines."""

import socket
from collections.abc import Iterator
from itertools import count

import pytest

from plait.intent import PortSpec
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.model.codec import decode
from plait.model.entities import Health, Port
from plait.model.libvirt import interface_id
from plait.store import keys

pytestmark = pytest.mark.slow
_numbers = count(1)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(hosts=2, store="etcd") as lab:
        lab.start_agents(timeout_s=90)
        lab.network("web", "10.0.0.0/24")
        lab.endpoint("client", network="web", host="h2")
        yield lab


def create(lab: Lab, **fields) -> Port:
    spec = PortSpec(name=f"vm-{next(_numbers)}", network="web", **fields)
    return lab.frontend.run(lambda intent: intent.ports.create(spec))


def plug(lab: Lab, port: Port, host: str, iface_id: str = "") -> Endpoint:
    machine = lab.plain_endpoint(f"{port.name}-{host}", host, mac=port.mac, addresses=(f"{port.ips[0]}/24",))
    machine.host.plug(machine.device, f"iface-id={iface_id or interface_id(port.id)}")
    return machine


def announce(machine: Endpoint) -> None:
    """Send a frame of RARP, as QEMU does, once the host expects it."""
    ofport = machine.host.switch.vsctl("get", "interface", machine.device, "ofport").strip()
    wait_until(lambda: f"in_port={ofport},dl_src" in str(machine.host.switch.flows()), "the host is prepared")
    with netns.inside(machine.namespace, lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW)) as raw:
        raw.sendto(bytes.fromhex(f"ffffffffffff{machine.mac.replace(':', '')}8035") + bytes(46), ("eth0", 0))


def is_connected(lab: Lab, machine: Endpoint) -> bool:
    return machine.reaches(lab.find_endpoint("client").v4)


def wait_connected(lab: Lab, machine: Endpoint) -> None:
    wait_until(lambda: is_connected(lab, machine), f"the port is on {machine.host.name}", timeout_s=60)


def faults(lab: Lab, host: str) -> set[str]:
    found = lab.frontend.run(lambda intent: intent.store.get([keys.HEALTH + host])).items.values()
    return {problem.code for each in found for problem in decode(Health, each.value).problems}


def test_a_copy_of_a_running_machine_gets_the_port_only_when_the_first_has_stopped(lab):
    port = create(lab)
    wait_connected(lab, first := plug(lab, port, "h1"))
    copy = plug(lab, port, "h2")
    wait_until(lambda: not is_connected(lab, copy) and "machine-twice" in faults(lab, "h2"), "it is reported")
    assert is_connected(lab, first)
    first.host.switch.vsctl("del-port", first.device)
    wait_connected(lab, copy)
    wait_until(lambda: not faults(lab, "h2"), "the report has ended")


def test_a_port_returns_when_the_target_fails_after_its_announcement(lab):
    port = create(lab)
    wait_connected(lab, source := plug(lab, port, "h1"))
    announce(target := plug(lab, port, "h2"))
    wait_connected(lab, target)
    target.host.switch.vsctl("del-port", target.device)
    wait_connected(lab, source)


def test_a_port_that_is_found_by_its_name_follows_only_within_its_migration(lab):
    port = create(lab, host="h1")
    target = plug(lab, port, "h2", port.name)
    assert not is_connected(lab, target)
    lab.frontend.run(lambda intent: intent.ports.set(port.id, migration=("h1", "h2")))
    announce(target)
    wait_connected(lab, target)
    lab.frontend.run(lambda intent: intent.ports.set(port.id, migration=()))
    assert is_connected(lab, target)
    wait_until(lambda: not lab.differences(), "all flows equal a fresh compile")


def test_a_port_follows_when_the_store_returns(lab):
    port = create(lab)
    wait_connected(lab, plug(lab, port, "h1"))
    target = plug(lab, port, "h2")
    wait_until(lambda: f"dl_src={port.mac}" in str(target.host.switch.flows()), "h2 is prepared")
    lab.storage.stop()
    announce(target)
    assert not is_connected(lab, target)
    lab.storage.start()
    wait_connected(lab, target)


def test_a_machine_takes_its_port_from_a_dead_host(lab):
    port = create(lab)
    wait_connected(lab, plug(lab, port, "h1"))
    lab.host("h1").kill_agent()
    wait_connected(lab, plug(lab, port, "h2"))
    lab.start_agents(timeout_s=90)
    assert lab.frontend.run(lambda intent: intent.ports.get(port.id)).host == "h2"

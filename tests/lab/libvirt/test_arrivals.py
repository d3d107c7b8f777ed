"""Which host has a port while two have a tap for it. Namespaces take the place of the machines."""

import socket
import uuid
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
from plait.model.networks.libvirt import interface_id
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


def start(lab: Lab, host: str, mac: str, address: str, iface_id: str = "") -> Endpoint:
    """Add a tap as libvirt does. Later devices have lower names, as `vnet10` has beside `vnet9`."""
    machine = lab.plain_endpoint(f"m{999 - next(_numbers)}", host, mac=mac, addresses=(f"{address}/24",))
    machine.host.plug(machine.device, f"iface-id={iface_id or uuid.uuid4()}", f'attached-mac="{mac}"')
    return machine


def stop(*machines: Endpoint) -> None:
    for machine in machines:
        machine.host.switch.vsctl("del-port", machine.device)


def wait_for_faults(lab: Lab, host: str, *codes: str) -> None:
    wait_until(lambda: faults(lab, host) == {*codes}, f"{host} reports {codes}", timeout_s=60, every_s=0.2)


def test_a_tap_is_reported_until_a_port_has_its_mac_and_then_migrates(lab):
    mac, address = "52:54:00:00:00:01", "10.0.0.201"
    source = start(lab, "h1", mac, address)
    wait_for_faults(lab, "h1", "machine-without-port")
    port = create(lab, mac=mac, addresses=(address,))
    wait_connected(lab, source)
    wait_for_faults(lab, "h1")
    announce(target := start(lab, "h2", mac, address))
    wait_connected(lab, target)
    stop(source)
    twin = start(lab, "h2", mac, address)
    wait_for_faults(lab, "h2", "machine-twice")
    assert is_connected(lab, target)
    stop(twin)
    lab.frontend.run(lambda intent: intent.ports.delete(port.id))
    wait_for_faults(lab, "h2", "machine-without-port")
    stop(target)
    wait_for_faults(lab, "h2")


@pytest.mark.parametrize("number", [1, 2])
def test_a_clone_takes_nothing_from_its_original_and_gets_a_port_by_its_mac(lab, number):
    host, mac, address = f"h{number}", f"52:54:00:00:01:0{number}", f"10.0.0.21{number}"
    port = create(lab, host="h1")
    clone = start(lab, host, mac, address, interface_id(port.id))
    wait_for_faults(lab, host, "machine-mac")
    wait_connected(lab, original := start(lab, "h1", port.mac, port.ips[0], interface_id(port.id)))
    create(lab, mac=mac, addresses=(address,))
    wait_connected(lab, clone)
    wait_for_faults(lab, host)
    assert is_connected(lab, original)
    assert lab.frontend.run(lambda intent: intent.ports.get(port.id)) == port
    stop(clone, original)


def test_a_mac_of_two_ports_binds_and_unbinds_nothing(lab):
    port, h1 = create(lab), lab.host("h1")
    wait_connected(lab, machine := start(lab, "h1", port.mac, port.ips[0]))
    lab.network("other", "10.1.0.0/24")
    spec = PortSpec(name="rival", network="other", mac=port.mac, host="h1")
    lab.frontend.run(lambda intent: intent.ports.create(spec))
    wait_for_faults(lab, "h1", "machine-mac-ambiguous")
    h1.kill_agent()
    lab.start_agents(timeout_s=90)
    assert is_connected(lab, machine)
    stop(machine)
    wait_for_faults(lab, "h1")
    machine = start(lab, "h1", port.mac, port.ips[0])
    wait_for_faults(lab, "h1", "machine-mac-ambiguous")
    assert not is_connected(lab, machine)
    lab.frontend.run(lambda intent: intent.ports.delete("rival"))
    wait_connected(lab, machine)
    stop(machine)


def test_a_machine_finds_its_port_on_its_former_host_without_the_store(lab):
    port = create(lab)
    wait_connected(lab, machine := start(lab, "h2", port.mac, port.ips[0]))
    stop(machine)
    lab.storage.stop()
    try:
        wait_connected(lab, start(lab, "h2", port.mac, port.ips[0]))
    finally:
        lab.storage.start()


def test_a_machine_takes_its_port_from_a_dead_host(lab):
    port = create(lab)
    wait_connected(lab, plug(lab, port, "h1"))
    lab.host("h1").kill_agent()
    wait_connected(lab, plug(lab, port, "h2"))
    lab.start_agents(timeout_s=90)
    assert lab.frontend.run(lambda intent: intent.ports.get(port.id)).host == "h2"

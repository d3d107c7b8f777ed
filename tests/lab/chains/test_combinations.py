"""Chains together with services, subports, a restart of the switch, and the death of a member's host."""

import signal
from functools import partial

import pytest
from tests.lab.chains.conftest import Place, is_served
from tests.lab.conftest import MakeContainer
from tests.lab.nested import Container
from tests.support.traffic.datagrams import ask

from plait.features.chains.model import FunctionMode
from plait.intent import PortSpec
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.answering import TCP_PORT, UDP_PORT
from plait.lab.waiting import wait_until
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort

pytestmark = pytest.mark.slow


def test_a_connection_to_a_service_takes_the_chain_of_its_backend(place: Place) -> None:
    ports = ServicePort(Protocol.TCP, TCP_PORT, TCP_PORT), ServicePort(Protocol.UDP, 53, UDP_PORT)
    spec = ServiceSpec(name="chained", network=place.web.id, ports=ports)
    service = place.run(lambda intent: intent.services.create(spec))
    place.stack.callback(place.run, lambda intent: intent.services.delete(service.id))
    place.run(lambda intent: intent.backends.add(service.id, place.server.record.port or ""))
    wall, client = place.appliance("h1").firewall(), place.clients[0]
    place.chain(place.function(wall.ports, mode=FunctionMode.ROUTER))
    for address, own, backend in zip(service.ips, client.addresses, place.server.addresses, strict=True):
        wait_until(partial(is_served, client, address), f"the service answers at {address}")
        wall.seen()
        assert ask(client, address, b"whole", b"in fragments" * 300) == place.server.name
        assert wall.seen() >= {(own, backend), (backend, own)}


def test_a_member_is_two_subports_of_a_machine(place: Place, container: MakeContainer) -> None:
    machine, ends = place.routed.endpoint(place.web, "h2"), []
    for vlan, side in enumerate(place.sides, 100):
        spec = PortSpec(network=side.id, parent=machine.record.port, vlan=vlan)
        port = place.run(lambda intent, spec=spec: intent.ports.create(spec))
        place.stack.callback(place.run, lambda intent, id=port.id: intent.ports.delete(id))
        place.lab.journal.plugged(vni=side.vni, mac=port.mac, at=machine.host.address)
        ends.append(Container(machine, container(), port))
    ingress, egress = ends
    netns.ip_batch([f"link set eth0 netns {ingress.namespace} name eth1"], namespace=egress.namespace)
    members = (f"link set {each} up master br0" for each in ("eth0", "eth1"))
    netns.ip_batch(["link add br0 up type bridge mcast_snooping 0", *members], namespace=ingress.namespace)
    place.chain(place.function((ingress.port.id, egress.port.id), probe_ms=200))
    place.wait_served()
    ingress.exec("ip", "link", "del", "br0")
    place.wait_served(are_served=False)


def test_a_chain_works_again_after_a_restart_of_its_member_s_switch(place: Place) -> None:
    function = place.function(place.appliance("h2").bridge().ports, probe_ms=200)
    place.chain(function)
    place.wait_served()
    place.lab.host("h2").restart_vswitchd()
    place.wait_served()


def test_the_other_member_takes_over_when_a_host_dies(place: Place) -> None:
    doomed, other = (place.appliance(host).firewall() for host in ("h2", "h3"))
    place.chain(place.function(doomed.ports, other.ports, mode=FunctionMode.ROUTER))
    place.wait_served()
    clients, host = [place.client("h1") for _ in range(4)], place.lab.host("h2")
    pairs = [(client, address) for client in clients for address in place.server.addresses]
    for pair in pairs:
        wait_until(partial(is_served, *pair), "the new client is served")
    assert {address for address, _ in doomed.seen()} & {
        each for client in clients for each in client.addresses
    }
    host.kill_agent(signal.SIGKILL)
    host.switch.kill_vswitchd()
    try:
        for pair in pairs:
            wait_until(partial(is_served, *pair), "the client is served by the other member", timeout_s=60)
    finally:
        host.start_vswitchd()
        host.start_agent()
        place.lab.wait_ready(host.name)

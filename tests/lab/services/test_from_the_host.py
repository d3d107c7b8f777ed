"""A host in a network: its own programs reach services there, and nobody there reaches the host."""

import select
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from itertools import product
from types import SimpleNamespace

import pytest
from tests.lab.routing.conftest import VERSIONS
from tests.lab.services.conftest import MakeService, Place, address
from tests.support.traffic.datagrams import ask

from plait.agent.api.calls import CallFailed
from plait.frontends.host_networks import GROUP, interface_of
from plait.intent import Intent
from plait.lab import netns
from plait.lab.answering import TCP_PORT, Client, client_socket, connect, family_of
from plait.lab.host import LabHost
from plait.lab.waiting import wait_until
from plait.model.entities import Port
from plait.model.security.policy import Direction, Protocol, Rule
from plait.net.devices import links
from plait.net.ip import netlink


def restart(host: LabHost, networks: str = "") -> None:
    host.kill_agent(signal.SIGTERM)
    host.start_agent(**({"host_networks": networks} if networks else {}))


def state_of_networks(host: LabHost) -> str:
    """How the host does in its networks, as its agent says; empty until it does."""
    try:
        return str(host.ask("status")["components"].get("networks of the host", ""))
    except CallFailed:
        return ""


def interface(place: Place) -> str:
    return interface_of(f"{place.web.project}/{place.web.name}")


def interfaces(host: LabHost) -> set[str]:
    return set(netns.inside(host.namespace, lambda: links.aliases("to-")))


@pytest.fixture(scope="module")
def host(place: Place) -> Iterator[LabHost]:
    """h1, which is in web while these tests run, and leaves it afterwards.

    It would be in another network as well, which has the addresses of the underlay.
    """
    host = place.lab.host("h1")
    made = place.lab.network("clashing", underlay_of(host))
    restart(host, f"{place.web.name},{made.name}")
    wait_until(lambda: state_of_networks(host), "the host is where it can be", timeout_s=90)
    note(place, host)
    yield host
    # It may have left and come back, with another MAC.
    note(place, host)
    restart(host)
    place.lab.wait_ready(host.name)
    wait_until(lambda: not interfaces(host), "the host has left web")
    assert not ports_of_hosts(place)
    place.lab.frontend.run(lambda intent: intent.networks.delete(made.id, cascade=True))


def note(place: Place, host: LabHost) -> None:
    """Let the journal know where the host's frames may go."""
    for port in ports_of_hosts(place):
        place.lab.journal.plugged(vni=place.web.vni, mac=port.mac, at=host.address)


def ports_of_hosts(place: Place) -> list[Port]:
    return [
        port
        for port in place.lab.frontend.run(lambda intent: intent.ports.list())
        if port.name.startswith("host-")
    ]


def underlay_of(host: LabHost) -> str:
    return f"{host.address.rpartition('.')[0]}.0/24"


def test_its_programs_are_answered_by_all_backends_of_a_service(
    place: Place, host: LabHost, service: MakeService
) -> None:
    client: Client = SimpleNamespace(namespace=host.namespace)
    names = {end.name for end in place.backends}
    made = service()
    for version in VERSIONS:
        asked = address(made, version)
        assert {connect(client, asked) for _ in range(40)} == names
        assert {ask(client, asked) for _ in range(40)} == names


def test_joining_again_changes_no_link_and_no_address(place: Place, host: LabHost) -> None:
    """It is repeated while another network is refused, and each change costs the switch's tunnels packets."""
    link_local = f"ip -6 address show dev {interface(place)} scope link -tentative".split()
    wait_until(lambda: host.run(*link_local), "the kernel has announced the new interface and its addresses")
    with (
        netns.inside(host.namespace, links.subscribe) as of_links,
        netns.inside(host.namespace, netlink.subscribe_to_addresses) as of_addresses,
    ):
        restart(host, f"{place.web.name},clashing")
        wait_until(
            lambda: "overlaps" in state_of_networks(host), "the host has tried both networks", timeout_s=90
        )
        assert links.changed_names(of_links) == set()
        assert select.select([of_addresses], [], [], 0)[0] == []


def test_nobody_in_the_network_reaches_the_host_but_by_a_rule(place: Place, host: LabHost) -> None:
    shown = netns.inside(host.namespace, lambda: links.addresses(interface(place)))
    own = [each.partition("/")[0] for each in shown if not each.startswith("fe80")]
    assert len(own) == len(VERSIONS)
    clients = (place.near, place.other)
    with ExitStack() as listening:
        for each in own:
            listener = partial(socket.create_server, (each, 80), family=family_of(each))
            listening.enter_context(netns.inside(host.namespace, listener))
        for each, end in product(own, (*clients, place.far)):
            assert end.ping(each, count=2, wait_s=0.3).received == 0
            assert not reaches(end, each, patience_s=0.3)
        rule = place.lab.frontend.run(_let_in)
        try:
            for each, end in product(own, clients):
                assert reaches(end, each, patience_s=5)
        finally:
            place.lab.frontend.run(lambda intent: intent.rules.remove(GROUP, rule.id))


async def _let_in(intent: Intent) -> Rule:
    return await intent.rules.add(GROUP, Direction.INGRESS, protocol=Protocol.TCP, ports=(80, 80))


def reaches(end: Client, address: str, *, patience_s: float, port: int = 80) -> bool:
    """Whether a connection comes about."""
    with client_socket(end, address, socket.SOCK_STREAM, patience_s) as asking:
        return asking.connect_ex((address, port)) == 0


def test_a_host_whose_port_is_deleted_comes_back(place: Place, host: LabHost) -> None:
    def own() -> list[Port]:
        ports = place.lab.frontend.run(lambda intent: intent.ports.list(network=place.web.id))
        return [port for port in ports if port.name.startswith("host-")]

    (before,) = own()
    place.lab.frontend.run(lambda intent: intent.ports.delete(before.id))
    wait_until(lambda: [port for port in own() if port.id != before.id], "it has another port")
    client: Client = SimpleNamespace(namespace=host.namespace)
    wait_until(
        lambda: reaches(client, place.backends[1].v4, port=TCP_PORT, patience_s=1), "and reaches others"
    )


@pytest.mark.slow
def test_a_network_with_addresses_that_the_host_reaches_otherwise_is_refused(
    place: Place, host: LabHost
) -> None:
    state = state_of_networks(host)
    assert f"subnet {underlay_of(host)} overlaps" in state
    assert "default/web" not in state
    assert interfaces(host) == {interface(place)}

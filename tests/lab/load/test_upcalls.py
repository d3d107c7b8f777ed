"""New connections stay in the kernel. The labs `outside` and `border` count the upcalls of their own paths.

The client is on h1, and its servers are on h1, on h2, and on h2 behind a router. All are in a security group.
"""

import signal
import socket
import ssl
from collections.abc import Iterator
from functools import partial
from http.client import HTTPResponse
from typing import NamedTuple

import pytest
from tests.lab.conftest import lab_name
from tests.lab.load.scene import certificate, on_plait
from tests.lab.observe.conftest import do
from tests.lab.outside.ways import lead_out
from tests.lab.policy.conftest import obeyed, settled
from tests.support.traffic.upcalls import PORT, Connections, assert_cached, needs_kernel, upcalls

from plait.intent import Intent, egress
from plait.intent.external.publishing import PortNumber
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab
from plait.lab.outside import FAR_V4, FAR_V6
from plait.lab.waiting import wait_until
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort

pytestmark = needs_kernel
both = pytest.mark.parametrize("version", [4, 6])
KINDS = {Protocol.TCP: socket.SOCK_STREAM, Protocol.UDP: socket.SOCK_DGRAM}
PORTS = tuple(ServicePort(protocol, PORT, PORT) for protocol in KINDS)
OF_SERVICE, OF_SINGLE, OF_PORT = 7001, 7002, 7003


class Scene(NamedTuple):
    lab: Lab
    client: Endpoint
    servers: list[Endpoint]

    def service(self, name: str, *backends: str, **fields) -> None:
        spec = ServiceSpec(name=name, network="front", **{"ports": PORTS} | fields)
        self.lab.frontend.run(lambda intent: intent.services.create(spec))
        do(self.lab, f"backend add {name} {' '.join(backends)}")

    def to_service(self, name: str, version: int = 4) -> Connections:
        address = self.lab.frontend.run(lambda intent: intent.services.get(name)).ips[version == 6]
        return Connections(self.client.namespace, address, [each.namespace for each in self.servers])


async def create_networks(intent: Intent) -> None:
    uplink, router = await egress.enable_host_uplink(intent.store), await intent.routers.create("edge")
    for number, name in enumerate(("front", "back"), 1):
        network = await intent.networks.create(name, subnets=(f"10.{number}.0.0/24", f"fd00:{number}::/64"))
        await egress.connect(intent, network, router=router.id, external=uplink.id)


async def publish(intent: Intent) -> None:
    for protocol in KINDS:
        await intent.published.publish(PortNumber(OF_SERVICE, PORT, protocol), network="host", service="shop")
    await intent.published.publish(PortNumber(OF_SINGLE, PORT), network="host", service="single")
    await intent.published.publish(PortNumber(OF_PORT, PORT), network="host", port="one", host="h1")


def wait_applied(scene: Scene) -> None:
    """Wait until each host obeys the last change, because a change drops what a switch has cached."""
    lab, namespaces = scene.lab, [each.namespace for each in scene.servers]
    for name, host in lab.hosts.items():
        Connections(lab.provider.far, host.address, namespaces, OF_SERVICE).wait_ready()
        wait_until(partial(settled, lab, name), f"{name} has all of its flows")
        obeyed(lab, name)


@pytest.fixture(scope="module")
def scene() -> Iterator[Scene]:
    with Lab.up(lab_name(), hosts=2, provider=True, cluster=True) as lab:
        on_plait(lab)
        lab.frontend.run(create_networks)
        do(lab, "group create own", *(f"rule add own --protocol {each} --port {PORT}" for each in KINDS))
        places = {
            "asker": ("front", "h1"),
            "one": ("front", "h1"),
            "two": ("front", "h2"),
            "three": ("back", "h2"),
        }
        ends = [
            lab.endpoint(name, network=at, host=host, groups=("own",)) for name, (at, host) in places.items()
        ]
        for end in ends:
            lead_out(end)
        scene = Scene(lab, ends[0], ends[1:])
        scene.service("shop", "one", "two", "three")
        scene.service("single", "one")
        lab.frontend.run(publish)
        wait_applied(scene)
        yield scene


def test_a_thousand_connections_fill_a_cache_that_works_while_the_switch_is_stopped(scene: Scene) -> None:
    lab, connections = scene.lab, scene.to_service("shop")
    connections.wait_ready()
    for host in lab.hosts.values():
        host.switch.appctl("revalidator/purge")
    print(count := upcalls(lab, partial(connections.open, 1000)), "upcalls")
    assert count <= 100
    switches = [process for process in lab.journal.processes() if process.name.endswith("ovs-vswitchd")]
    assert len(switches) == 2
    try:
        for switch in switches:
            switch.id.signal(signal.SIGSTOP)
        assert all(connections.open(60))
    finally:
        for switch in switches:
            switch.id.signal(signal.SIGCONT)


@both
@pytest.mark.parametrize("server", range(3), ids=["within a host", "between hosts", "by a router"])
def test_security_groups(scene: Scene, server: int, version: int) -> None:
    end = scene.servers[server]
    Connections(scene.client.namespace, end.addresses[version == 6], [end.namespace]).assert_cached(scene.lab)


@both
@pytest.mark.parametrize("protocol", KINDS)
def test_a_service(scene: Scene, protocol: Protocol, version: int) -> None:
    scene.to_service("shop", version)._replace(kind=KINDS[protocol]).assert_cached(scene.lab)


@both
@pytest.mark.parametrize(
    ("port", "protocol", "servers"),
    [
        (OF_SERVICE, Protocol.TCP, 3),
        (OF_SERVICE, Protocol.UDP, 3),
        (OF_SINGLE, Protocol.TCP, 1),
        (OF_PORT, Protocol.TCP, 1),
    ],
)
def test_a_published_port(scene: Scene, port: int, protocol: Protocol, servers: int, version: int) -> None:
    lab, namespaces = scene.lab, [each.namespace for each in scene.servers[:servers]]
    address = lab.host("h1").address if version == 4 else lab.settings.public_v6(1)
    Connections(lab.provider.far, address, namespaces, port, KINDS[protocol]).assert_cached(lab)


@pytest.mark.parametrize("address", [FAR_V4, FAR_V6])
def test_egress(scene: Scene, address: str) -> None:
    Connections(scene.client.namespace, address, [scene.lab.provider.far]).assert_cached(scene.lab)


def test_the_https_proxy(scene: Scene) -> None:
    """Each POST takes a new connection to a backend."""
    lab, context = scene.lab, ssl.create_default_context(cafile=certificate(scene.lab)[0])
    do(lab, "backend add at-near remote")

    def post(count: int) -> None:
        for _ in range(count):
            plain = socket.create_connection((lab.host("h1").address, 443), timeout=10)
            with context.wrap_socket(plain, server_hostname="near.example.com") as client:
                client.sendall(b"POST / HTTP/1.0\r\nHost: near.example.com\r\nContent-Length: 1\r\n\r\n?")
                with HTTPResponse(client) as response:
                    response.begin()
                    assert response.status == 200

    assert_cached(lab, lambda count: netns.inside(lab.provider.far, partial(post, count)))


def test_weights_hold_after_backends_have_come_and_gone(scene: Scene) -> None:
    scene.service("changed", "asker", "one", "two")
    changes = "add changed three --weight 3", "remove changed asker", "drain changed one"
    do(scene.lab, *(f"backend {change}" for change in changes))
    connections = scene.to_service("changed")
    connections = connections._replace(servers=connections.servers[1:])
    connections.assert_cached(scene.lab)
    # An eighth of this share is more than five standard deviations.
    assert connections.open(600)[1] == pytest.approx(450, rel=1 / 8)


def test_a_service_with_all_ports_as_in_a_swarm(scene: Scene) -> None:
    scene.service("tasks", "one", "two", "three", ports=(), has_all_ports=True)
    scene.to_service("tasks").assert_cached(scene.lab)


def test_backends_by_address_as_in_octavia_and_kubernetes(scene: Scene) -> None:
    scene.service("members", *(server.v4 for server in scene.servers))
    scene.to_service("members").assert_cached(scene.lab)

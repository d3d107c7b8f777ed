"""Routers with gateway hosts: endpoints elsewhere leave by the first that lives, as the router."""

import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from itertools import cycle
from typing import NamedTuple

import pytest
from tests.lab.conftest import lab_name
from tests.lab.host_uplink.conftest import soon
from tests.lab.host_uplink.servers import serving
from tests.lab.outside.north_south import (
    FAR,
    VERSIONS,
    Tenant,
    asked,
    downloads,
    forget_sizes,
    is_refused,
    stream,
    tell_too_big,
    tracked,
    udp_passes,
    wait_open,
    wait_path_mtu,
)
from tests.lab.outside.ways import external
from tests.support.outside import forget_neighbours, outside_machine
from tests.support.tiers import flaky

from plait.cli.session import Session
from plait.diagnose.trace import trace
from plait.diagnose.tracing import Probe
from plait.diagnose.why import Question, why
from plait.intent import Intent
from plait.intent.external.publishing import parse_number
from plait.intent.services.service_spec import ServiceSpec
from plait.lab import netns
from plait.lab.answering import TCP_PORT, Answering, connect
from plait.lab.endpoint import Endpoint
from plait.lab.host import OUTSIDE_LINK, UNDERLAY_LINK
from plait.lab.lab import Lab
from plait.lab.netns import ip_batch
from plait.lab.pinger import Pinger
from plait.lab.streams import TcpStream
from plait.lab.waiting import wait_until
from plait.model.entities import Network
from plait.model.security.policy import Protocol
from plait.model.services import ServicePort
from plait.operations.diagnose.agent_knowledge import knowledge_of_agent

FIRST, SECOND, CLIENTS = "h1", "h2", "h3"
INTERVAL_S = 0.02
_ports = cycle(range(5100, 5900))


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """Three hosts; the first two are to be gateways."""
    with Lab.up(lab_name(), hosts=3, outside=True) as lab:
        # The used gateway host follows from what switches see of each other: no lease runs out here.
        lab.start_agents(lease_ttl_s=60)
        yield lab


@pytest.fixture(scope="module")
def internet(lab: Lab) -> Network:
    return external(lab)


@pytest.fixture(scope="module")
def ends(lab: Lab, internet: Network) -> list[Endpoint]:
    """Endpoints of two tenants with the same addresses, far from the gateways; and one on a gateway host."""
    tenants = [Tenant(lab, internet, hosts=(FIRST, SECOND)) for _ in range(2)]
    ends = [tenant.endpoint(CLIENTS) for tenant in tenants]
    ends.append(tenants[0].endpoint(SECOND, last=11))
    for end in ends:
        for address in FAR.values():
            wait_until(lambda end=end, to=address: end.ping(to, count=1).lost == 0, f"{address} answers")
    wait_until(
        lambda: all(len(host.ask("peers")["up"]) == 2 for host in lab.hosts.values()), "the hosts have met"
    )
    return ends


def connects(lab: Lab, end: Endpoint, version: int) -> bool:
    """Whether a new TCP connection gets through."""
    far, port = FAR[version], next(_ports)
    return not is_refused(end.namespace, lab.outside.far, far, port=port, behind=(far, port))


def is_by(lab: Lab, host: str, end: Endpoint) -> bool:
    """Whether what leaves now is translated by that host."""
    before = set(tracked(lab.host(host)))
    end.ping(FAR[4], count=1)
    return any(FAR[4] in each for each in set(tracked(lab.host(host))) - before)


def carrying(lab: Lab, end: Endpoint, version: int) -> TcpStream:
    """A TCP connection out that is under way."""
    far, port = FAR[version], next(_ports)
    carried = stream(end.namespace, lab.outside.far, far, port=port, behind=(far, port))
    assert carried.wait_received(1 << 14)
    return carried


def silent(lab: Lab, end: Endpoint, version: int) -> tuple[socket.socket, socket.socket]:
    """Both sides of a TCP connection out that nobody says anything on."""
    at, family = (FAR[version], next(_ports)), socket.AF_INET6 if version == 6 else socket.AF_INET
    with netns.inside(lab.outside.far, lambda: socket.create_server(at, family=family)) as listener:
        asking = netns.inside(end.namespace, lambda: socket.socket(family))
        asking.settimeout(5)
        asking.connect(at)
        return asking, listener.accept()[0]


def go_on(pingers: list[Pinger], count: int) -> bool:
    """Whether all of them are answered, the first so many times."""
    return pingers[0].wait_answered(count) and all(each.wait_answered() for each in pingers)


def wait_first(lab: Lab, ends: list[Endpoint]) -> None:
    for end in ends:
        wait_until(lambda end=end: is_by(lab, FIRST, end), "the first is taken again", timeout_s=30)


def longest_s(pingers: list[Pinger]) -> float:
    """End them: for how long what was sent was lost, at the worst."""
    reports = [each.stop() for each in pingers]
    print(*(f"{each.lost * INTERVAL_S:.2f} s: {each}" for each in reports), sep="\n")
    return max(each.lost for each in reports) * INTERVAL_S


def pinging(ends: list[Endpoint]) -> list[Pinger]:
    pingers = [
        Pinger(end.namespace, [address], interval_s=INTERVAL_S).start()
        for end in ends
        for address in FAR.values()
    ]
    assert go_on(pingers, 20)
    return pingers


def explained(lab: Lab, end: Endpoint) -> tuple[str | None, str | None]:
    """By which host a packet leaves: as `why` says on the endpoint's own host, and as `trace` does."""
    port, session = end.record.port, Session()
    session.socket_option = str(end.host.agent_socket)

    async def ask(intent: Intent) -> tuple[str | None, str | None]:
        knowledge = await knowledge_of_agent(session, FAR[6])
        answer = await why(intent.store, "default", port, FAR[6], Question(), knowledge=knowledge)
        verdict = await trace(intent.store, "default", port, FAR[6], Probe(), knowledge=knowledge)
        leaving = None if answer.there is None else answer.there.leaving
        out = [departure.host for passage in verdict.passages for departure in passage.path.departures]
        return None if leaving is None else leaving.host, next(iter(out), None)

    return lab.frontend.run(ask)


def wait_explained(lab: Lab, ends: list[Endpoint], host: str) -> None:
    for end in ends:
        wait_until(lambda end=end: explained(lab, end) == (host, host), f"{end.name} leaves by {host}")


def test_tenants_with_the_same_addresses_leave_by_the_first_gateway_host(
    lab: Lab, ends: list[Endpoint]
) -> None:
    wait_first(lab, ends)  # Packets may leave before their host has heard that the first one lives.
    for end in ends:
        assert all(carrying(lab, end, version).stop().whole for version in VERSIONS)
    assert lab.differences() == {}


@pytest.mark.slow
def test_pings_with_one_number_to_one_address_are_all_answered(ends: list[Endpoint]) -> None:
    for version in VERSIONS:
        for end in (ends[0], ends[2], ends[0]):
            shown = end.exec("ping", "-e", "7", "-c", "5", "-i", "0.05", "-W", "1", FAR[version])
            assert " 0% packet loss" in shown, (end.name, shown)


def test_an_endpoint_that_forwards_tells_the_outside_what_fits_behind_it(
    lab: Lab, ends: list[Endpoint]
) -> None:
    """It is translated on another host, whose tracker spoils what an error about UDP says."""
    far, at = lab.outside.far, next(_ports)
    for version in VERSIONS:
        for end in ends:
            own = next(each.split("/")[0] for each in end.plug.addresses if (":" in each) == (version == 6))
            outside = FAR[version], at
            with asked(end.namespace, far, FAR[version], port=at, behind=outside) as answering:
                router, port = answering.getpeername()[:2]
                tell_too_big(end.namespace, outside, (own, port), mtu_bytes=1300)
                wait_path_mtu(far, router, 1300)
            forget_sizes(far)


@pytest.fixture(params=VERSIONS, ids=["v4", "v6"])
def shared(
    lab: Lab, internet: Network, ends: list[Endpoint], request: pytest.FixtureRequest
) -> Iterator[str]:
    """A floating address whose ports 8080 and 40081 lead to port 80 of two endpoints, on two hosts."""

    async def make(intent: Intent) -> str:
        made = await intent.floating.create(internet.id, version=request.param)
        for number, end in zip((8080, 40081), (ends[0], ends[2]), strict=True):
            for protocol in ("tcp", "udp"):
                wanted = parse_number(f"{number}:80/{protocol}")
                await intent.published.publish(wanted, address=made.address, port=end.record.port)
        return made.address

    async def remove(intent: Intent) -> None:
        for number in ("8080", "40081"):
            for protocol in ("tcp", "udp"):
                await intent.published.unpublish(f"{number}/{protocol}")
        await intent.floating.delete(address)

    address = lab.frontend.run(make)
    yield address
    lab.frontend.run(remove)
    wait_until(lambda: lab.outside.ping(address, count=1, wait_s=0.2).lost == 1, "nobody has the address")


class Outsider(NamedTuple):
    """A client outside."""

    namespace: str


def own(end: Endpoint, like: str) -> str:
    """Its address of that one's family."""
    return end.v6 if ":" in like else end.v4


@pytest.mark.slow
def test_ports_of_one_floating_address_lead_to_endpoints_on_several_hosts(
    lab: Lab, ends: list[Endpoint], shared: str
) -> None:
    far = lab.outside.far
    for number, end in ((8080, ends[0]), (40081, ends[2])):
        behind = own(end, shared), 80
        wait_open(lab, end, shared, number, behind)
        assert downloads(far, end.namespace, shared, port=number, behind=behind, size=1 << 20)
        assert udp_passes(far, end.namespace, shared, port=number, behind=behind)
    assert lab.outside.ping(shared, count=1).lost == 0
    assert lab.differences() == {}


@pytest.mark.slow
def test_a_port_of_a_floating_address_leads_to_a_service(lab: Lab, ends: list[Endpoint], shared: str) -> None:
    """Its backends are on both sides of the gateway hosts."""
    served = ends[0], ends[2]

    async def make(intent: Intent) -> None:
        port = await intent.ports.get(ends[0].record.port or "")
        ports = (ServicePort(Protocol.TCP, 80, TCP_PORT),)
        await intent.services.create(ServiceSpec(name="shop", network=port.network, ports=ports))
        for end in served:
            await intent.backends.add("shop", end.record.port or "")
        await intent.published.publish(parse_number("8090:80"), address=shared, service="shop")

    lab.frontend.run(make)
    try:
        with ExitStack() as stack:
            for end in served:
                stack.enter_context(Answering(end))
            client, names = Outsider(lab.outside.far), {end.name for end in served}
            seen: set[str] = set()

            def meets_all() -> bool:
                with suppress(OSError):
                    seen.add(connect(client, shared, 8090, patience_s=0.5))
                return seen == names

            wait_until(meets_all, f"both of {names} answer")
    finally:
        lab.frontend.run(lambda intent: intent.services.delete("shop", cascade=True))


@pytest.mark.slow
def test_a_machine_outside_is_the_backend_of_endpoints_and_of_a_floating_address(
    lab: Lab, ends: list[Endpoint], shared: str
) -> None:
    version = 6 if ":" in shared else 4

    async def make(intent: Intent) -> str:
        port = await intent.ports.get(ends[0].record.port or "")
        ports = (ServicePort(Protocol.TCP, 80, 7000),)
        service = await intent.services.create(ServiceSpec(name="shop", network=port.network, ports=ports))
        await intent.backends.add("shop", FAR[version])
        await intent.published.publish(parse_number("8090:80"), address=shared, service="shop")
        return service.ips[version == 6]

    shop = lab.frontend.run(make)
    try:
        with serving(lab.outside.far, "far", 7000):
            for end in (ends[0], ends[2]):
                assert soon(end.namespace, shop, 80).server == "far"
            assert soon(lab.outside.far, shared, 8090).server == "far"
    finally:
        lab.frontend.run(lambda intent: intent.services.delete("shop", cascade=True))


@pytest.mark.slow
def test_another_gateway_host_takes_over_a_floating_address_with_published_ports(
    lab: Lab, ends: list[Endpoint], shared: str
) -> None:
    behind = own(ends[0], shared), 80
    wait_open(lab, ends[0], shared, 8080, behind)
    ip_batch([f"link set {OUTSIDE_LINK} down"], namespace=lab.host(FIRST).namespace)
    try:
        wait_open(lab, ends[0], shared, 8080, behind)
    finally:
        ip_batch([f"link set {OUTSIDE_LINK} up"], namespace=lab.host(FIRST).namespace)
    wait_first(lab, ends)
    wait_open(lab, ends[0], shared, 8080, behind)


@pytest.mark.slow
def test_a_route_leads_by_a_machine_outside(lab: Lab, internet: Network) -> None:
    tenant = Tenant(lab, internet, hosts=(FIRST, SECOND))
    end = tenant.endpoint(CLIENTS)
    add = {"next_hops": ["203.0.113.150"]}
    try:
        with outside_machine(lab.outside, "detour", "203.0.113.150/24", "192.0.2.9/32"):
            lab.frontend.run(lambda intent: intent.routes.add(tenant.router, "192.0.2.0/24", **add))
            wait_until(lambda: end.ping("192.0.2.9", count=1).lost == 0, "what is behind it answers")
    finally:
        tenant.remove()


@pytest.mark.slow
def test_agents_that_are_killed_lose_nothing(lab: Lab, ends: list[Endpoint]) -> None:
    pingers = pinging(ends)
    for host in (FIRST, SECOND, CLIENTS):
        lab.host(host).kill_agent(signal.SIGKILL)
        lab.host(host).start_agent(lease_ttl_s=60)
        lab.wait_ready(host)
        assert go_on(pingers, 20)
    reports = [each.stop() for each in pingers]
    assert [each.lost for each in reports] == [0] * len(reports), list(map(str, reports))


@flaky("a busy machine can stall for longer than the allowed second")
@pytest.mark.slow
def test_a_gateway_host_that_is_cut_off_from_the_others_is_left_for_as_long(
    lab: Lab, ends: list[Endpoint]
) -> None:
    """Both answer outside meanwhile; what is sent tells where the router is."""
    namespace = lab.host(FIRST).namespace
    pingers = pinging(ends)
    carried = [carrying(lab, end, version) for end in ends for version in VERSIONS]
    ip_batch([f"link set {UNDERLAY_LINK} down"], namespace=namespace)
    try:
        assert go_on(pingers, 100)
        assert longest_s(pingers) <= 1
        assert all(each.wait_received(1 << 14) for each in carried)
        pingers = pinging(ends)
    finally:
        ip_batch([f"link set {UNDERLAY_LINK} up"], namespace=namespace)
    wait_first(lab, ends)
    assert go_on(pingers, 100)
    assert longest_s(pingers) <= 1
    assert all(each.wait_received(1 << 14) for each in carried)
    assert all(each.stop().whole for each in carried)


@flaky("a busy machine can stall for longer than the allowed second")
@pytest.mark.slow
def test_a_gateway_host_whose_uplink_is_dead_is_left_until_it_is_back(lab: Lab, ends: list[Endpoint]) -> None:
    namespace = lab.host(FIRST).namespace
    carried = [carrying(lab, end, version) for end in ends for version in VERSIONS]
    pingers = pinging(ends)
    ip_batch([f"link set {OUTSIDE_LINK} down"], namespace=namespace)
    try:
        assert go_on(pingers, 50)
        assert longest_s(pingers) <= 1
        assert all(each.wait_received(1 << 14) for each in carried)
        wait_explained(lab, ends, SECOND)
    finally:
        ip_batch([f"link set {OUTSIDE_LINK} up"], namespace=namespace)
    wait_first(lab, ends)
    wait_explained(lab, ends, FIRST)
    assert all(each.stop().whole for each in carried)


@flaky("a busy machine can stall for longer than the allowed second")
@pytest.mark.slow
def test_when_the_first_dies_the_second_takes_over_within_a_second_and_gives_back(
    lab: Lab, ends: list[Endpoint]
) -> None:
    first = lab.host(FIRST)
    pingers = pinging(ends)
    carried = [carrying(lab, end, version) for end in ends for version in VERSIONS]
    # Nobody but the switches is there to notice.
    others = [lab.host(each) for each in (SECOND, CLIENTS)]
    for host in others:
        host.kill_agent(signal.SIGTERM)
    first.switch.kill_vswitchd()
    first.kill_agent(signal.SIGKILL)
    assert go_on(pingers, 100)
    assert longest_s(pingers) <= 1
    for host in others:
        host.start_agent(lease_ttl_s=60)
    lab.wait_ready(*(host.name for host in others))
    assert all(each.wait_received(1 << 14) for each in carried)
    forget_neighbours(lab.outside)  # They are asked for anew, and answered by whoever is first now.
    for end in ends:
        assert all(connects(lab, end, version) for version in VERSIONS)
    begun = [silent(lab, end, version) for end in ends for version in VERSIONS]
    pingers = pinging(ends)
    first.start_vswitchd()
    wait_until(lambda: first.switch.has_device(OUTSIDE_LINK), "the first forwards, if it had flows")
    # Longer than it takes to be found alive.
    assert go_on(pingers, 150)
    assert not any(is_by(lab, FIRST, end) for end in ends)
    first.start_agent(lease_ttl_s=60)
    lab.wait_ready(FIRST)
    wait_first(lab, ends)
    for near, far in begun:
        with near, far:
            far.sendall(b"!")
            assert near.recv(1) == b"!"
    assert go_on(pingers, 100)
    assert longest_s(pingers) <= 1
    assert all(each.wait_received(1 << 14) for each in carried)
    assert all(each.stop().whole for each in carried)
    forget_neighbours(lab.outside)  # They are asked for anew, and answered by whoever is first now.
    for end in ends:
        assert all(connects(lab, end, version) for version in VERSIONS)
    assert lab.differences() == {}

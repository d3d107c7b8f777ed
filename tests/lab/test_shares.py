"""A port that takes too much of its host is restrained, and its neighbours are served as before."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from pathlib import Path
from socket import SOCK_DGRAM, SOCK_STREAM, create_server

import dns.message
import pytest
from tests.lab.conftest import lab_name
from tests.lab.outside.north_south import FAR, Tenant
from tests.lab.outside.ways import external
from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.features.fastpath.bpf.programs import is_taken_by_kernel
from plait.flows.alias import SERVICES_MAC
from plait.intent.services.service_spec import ServiceSpec
from plait.lab.answering import TCP_PORT, UDP_PORT, Answering, client_socket, connect
from plait.lab.endpoint import Endpoint
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.lab.waiting import wait_until
from plait.model.security.policy import Action, Logged, Protocol
from plait.model.services import ServicePort
from plait.net.devices.namespaces import inside
from plait.wire.internet import PROTO_IGMP

_KERNEL_SIZE = Path("/proc/sys/net/netfilter/nf_conntrack_max")
PERCENT = 0.15 if uses_kernel_datapath() else 0.01
"""Some hundred connections in either tracker."""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """One host, with a network and a group."""
    with Lab.up(lab_name(), hosts=1) as lab:
        lab.start_agents(port_connections_percent=PERCENT)
        lab.network("net", "10.0.0.0/24", "fd00:10::/64")
        lab.frontend.run(lambda intent: intent.groups.create("group"))
        yield lab


@pytest.fixture(scope="module")
def ends(lab: Lab) -> tuple[Endpoint, Endpoint, Endpoint]:
    noisy, calm = (
        lab.endpoint(name, network="net", host="h1", groups=("group",)) for name in ("noisy", "calm")
    )
    return noisy, calm, lab.endpoint("server", network="net", host="h1")


def restraints(end: Endpoint) -> list[str]:
    return list(end.host.ask("status")["restrained"].get(end.record.port, []))


def dropped(end: Endpoint, reason: str) -> int:
    return int(end.host.ask("drop_counters", port=end.record.port)["dropped"].get(reason, 0))


def warnings(lab: Lab) -> str:
    (host,) = lab.frontend.run(lambda intent: intent.hosts.list())
    return "; ".join(each.text for each in host.health.problems) if host.health else ""


def test_a_port_with_too_many_connections_opens_no_more_until_they_have_ended(
    lab: Lab,
    ends: tuple[Endpoint, Endpoint, Endpoint],
) -> None:
    noisy, calm, server = ends
    ports = count(1024)

    def is_crowded_by_more() -> bool:
        to = (noisy.mac, noisy.v4), (server.mac, server.v4)
        wire.send(*(crafted.udp(*to, bytes(8), sport=next(ports) % 60_000 + 1) for _ in range(100)))
        return "connections" in restraints(noisy)

    def is_refused(address: str) -> bool:
        with suppress(TimeoutError):
            return not connect(noisy, address, TCP_PORT, patience_s=0.1)
        return dropped(noisy, "too_many_connections") > 0

    with Answering(server), Wire(noisy.namespace) as wire:
        with client_socket(noisy, server.v4, SOCK_DGRAM) as running:
            running.connect((server.v4, UDP_PORT))
            running.send(b"before")
            assert running.recv(64) == b"server before"
            wait_until(is_crowded_by_more, "the port is crowded")
            for address in (server.v4, server.v6):
                wait_until(partial(is_refused, address), "its connections are refused")
                assert connect(calm, address, TCP_PORT) == "server"
            running.send(b"after")
            assert running.recv(64) == b"server after"
        assert not restraints(calm)
        wait_until(lambda: "throttles 1 port (noisy)" in warnings(lab), "the status names the port")
        assert "plait_ports_restrained 1" in noisy.host.ask("metrics")
        noisy.host.switch.appctl("dpctl/flush-conntrack")
        wait_until(lambda: "connections" not in restraints(noisy), "the port is open again")
        assert connect(noisy, server.v4, TCP_PORT) == "server"


@pytest.mark.slow
def test_the_status_names_a_port_before_it_reaches_its_limit(
    lab: Lab, ends: tuple[Endpoint, Endpoint, Endpoint]
) -> None:
    """In the kernel, closed connections beyond the limit come first, and don't count."""
    noisy, _, server = ends
    switch, is_kernel = noisy.host.switch, uses_kernel_datapath()
    size = _KERNEL_SIZE.read_text() if is_kernel else switch.appctl("dpctl/ct-get-maxconns")
    limit = int(int(size) * PERCENT / 100)

    def open_some(number: int) -> None:
        for _ in range(number):
            stack.enter_context(client_socket(noisy, server.v4, SOCK_STREAM)).connect((server.v4, 7999))
            stack.enter_context(listener.accept()[0])

    with inside(server.namespace, lambda: create_server(("", 7999))) as listener, ExitStack() as stack:
        for _ in range(limit + 1 if is_kernel else 0):
            open_some(1)
            stack.close()
        if not is_kernel:
            open_some(limit // 5)
            wait_until(lambda: "zone=" in switch.appctl("dpctl/ct-get-limits"), "the switch counts by zone")
            stack.close()
            wait_until(
                lambda: not switch.appctl("dpctl/flush-conntrack") + switch.appctl("dpctl/dump-conntrack"),
                "the tracker is empty",
            )
        open_some(limit * 85 // 100)
        wait_until(lambda: "is near for 1 port (noisy)" in warnings(lab), "the status names the port")
        assert not restraints(noisy)
    switch.appctl("dpctl/flush-conntrack")
    wait_until(lambda: "is near" not in warnings(lab), "the warning has ended")


def test_a_port_that_floods_the_agent_leaves_half_of_the_meter_to_others(
    lab: Lab, ends: tuple[Endpoint, Endpoint, Endpoint]
) -> None:
    noisy, calm, _ = ends
    report = crafted.packet((noisy.mac, noisy.v4), ("01:00:5e:00:00:16", "224.0.0.22"), PROTO_IGMP, bytes(8))

    def is_slowed_down() -> bool:
        wire.send(*[report] * 200)
        return dropped(noisy, "too_many_requests") > 0

    def at_meter_of_all() -> int:
        (line,) = re.findall(
            r'plait_punted_packets_total{reason="membership"} (\d+)', noisy.host.ask("metrics")
        )
        return int(line)

    with Wire(noisy.namespace) as wire:
        wait_until(is_slowed_down, "the port's own meter drops")
        assert (restraints(noisy), restraints(calm)) == (["membership"], [])
        before, shared = dropped(noisy, "too_many_requests"), at_meter_of_all()
        wait_until(
            lambda: is_slowed_down() and dropped(noisy, "too_many_requests") > before + 2000, "it goes on"
        )
        assert at_meter_of_all() - shared < 1000
    assert lab.differences() == {}


def test_a_flood_ends_before_the_switch_and_is_counted(ends: tuple[Endpoint, Endpoint, Endpoint]) -> None:
    noisy, calm, server = ends
    if not is_taken_by_kernel():
        pytest.skip("this kernel takes no programs")
    forged = crafted.udp((noisy.mac, "10.0.0.77"), (server.mac, server.v4), bytes(8))

    def is_dropped() -> bool:
        wire.send(*[forged] * 300)
        return dropped(noisy, "flood_of_foreign") > 0

    with Wire(noisy.namespace) as wire:
        wait_until(is_dropped, "the flood is dropped")
    counted = (
        f'plait_dropped_packets_total{{reason="flood_of_foreign"}} {dropped(noisy, "flood_of_foreign")}\n'
    )
    assert counted in noisy.host.ask("metrics")
    assert noisy.reaches(server.v4)
    assert calm.reaches(server.v6)


def test_a_project_that_fills_its_log_leaves_other_projects_their_lines(lab: Lab) -> None:
    def logging(project: str) -> Endpoint:
        with lab.frontend.in_project(project):
            lab.network("net", "10.1.0.0/24")
            lab.frontend.run(
                lambda intent: intent.groups.create("shut", egress=Action.DENY, log=Logged.DROPPED)
            )
            return lab.endpoint(project, network="net", host="h1", groups=("shut",))

    def denied(end: Endpoint) -> bytes:
        return crafted.udp((end.mac, end.v4), ("02:00:00:00:00:99", "10.1.0.99"), bytes(8))

    def lines(end: Endpoint) -> int:
        logged = end.host.agent_log.read_text().splitlines()
        return sum("policy verdict" in line and str(end.record.port) in line for line in logged)

    loud, quiet = logging("loud"), logging("quiet")
    with Wire(loud.namespace) as louder, Wire(quiet.namespace) as quieter:
        for number in range(1, 11):
            louder.send(*[denied(loud)] * 100)
            quieter.send(*[denied(quiet)] * 5)
            wait_until(lambda sent=5 * number: lines(quiet) == sent, "all its packets are logged")
    assert lines(loud) > 0


@pytest.mark.slow
@pytest.mark.parametrize("way", ["service", "out"])
def test_translated_connections_count_too_also_after_a_restart_of_the_switch(way: str) -> None:
    with Lab.up(lab_name(), hosts=1, outside=True) as lab:
        lab.start_agents(port_connections_percent=PERCENT)
        tenant = Tenant(lab, external(lab))
        noisy, calm, server = (tenant.endpoint("h1", last=last) for last in (10, 11, 12))
        address = FAR[4] if way == "out" else service_of(lab, tenant.network, server)

        def is_refused_after_more() -> bool:
            for _ in range(20):
                with client_socket(noisy, address, SOCK_DGRAM) as sending:
                    sending.sendto(bytes(8), (address, 53 if way == "service" else UDP_PORT))
            return dropped(noisy, "too_many_connections") > 0

        wait_until(is_refused_after_more, "the port opens no more connections")
        assert not restraints(calm)
        lab.host("h1").switch.appctl("dpctl/flush-conntrack")
        lab.host("h1").restart_vswitchd()
        wait_until(lambda: "connections" not in restraints(noisy), "the port is open again")
        lab.wait_ready("h1")
        wait_until(is_refused_after_more, "the new switch counts connections")


def service_of(lab: Lab, network: str, backend: Endpoint) -> str:
    """Return the IPv4 address of a new service."""
    port = ServicePort(protocol=Protocol.UDP, number=53, target=UDP_PORT)
    spec = ServiceSpec(name="service", network=network, ports=(port,))
    service = lab.frontend.run(lambda intent: intent.services.create(spec))
    lab.frontend.run(lambda intent: intent.backends.add(service.id, backend.record.port or ""))
    return next(each for each in service.ips if ":" not in each)


@pytest.mark.slow
def test_a_port_that_floods_the_resolver_gets_its_own_meter_and_keeps_it_through_a_restart() -> None:
    """Its share is small, so that a sender on a busy machine exceeds it, too."""
    with Lab.up(lab_name(), hosts=1) as lab:
        lab.start_agents(port_first_packets_per_s=0, flood_percent=1)
        lab.network("net", "10.0.0.0/24")
        noisy, calm = (lab.endpoint(name, network="net", host="h1") for name in ("noisy", "calm"))
        query = dns.message.make_query(calm.name, "A").to_wire()
        frame = crafted.udp((noisy.mac, noisy.v4), (SERVICES_MAC, "10.0.0.1"), query, dport=53)

        def is_slowed_down() -> bool:
            wire.send(*[frame] * 1000)
            return "name" in restraints(noisy) and dropped(noisy, "too_many_requests") > 0

        with Wire(noisy.namespace) as wire:
            wait_until(is_slowed_down, "the port's own meter drops", every_s=0.002)
        assert calm.exec("dig", "+short", "@10.0.0.1", noisy.name).strip() == noisy.v4
        noisy.host.kill_agent()
        lab.start_agents(port_first_packets_per_s=0, flood_percent=1)
        assert "name" in restraints(noisy)
        assert noisy.host.ask("status")["sent"] == 0


@pytest.mark.slow
def test_short_connections_past_the_switch_cost_nothing() -> None:
    with Lab.up(lab_name(), hosts=2, fast_path=True) as lab:
        if uses_kernel_datapath():
            pytest.skip("the kernel forwards here, so that there is no userspace datapath to go past")
        lab.start_agents(port_first_packets_per_s=50)
        lab.network("net", "10.0.0.0/24", "fd00:10::/64")
        client, server = (lab.endpoint(f"on-{host}", network="net", host=host) for host in lab.hosts)

        def are_all_answered() -> bool:
            with suppress(TimeoutError):
                return all(connect(client, server.v4, TCP_PORT, patience_s=0.5) for _ in range(1000))
            return False

        with Answering(server):
            wait_until(are_all_answered, "ten times the burst is answered")

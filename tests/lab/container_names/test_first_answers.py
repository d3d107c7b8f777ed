"""Plait answers a container's DNS queries first, without daemon.json."""

import os
import random
import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress

import dns.message
import dns.reversename
import pytest
from tests.lab.container_names.conftest import Stub, exchange
from tests.lab.docker.conftest import Engines, create_network
from tests.lab.docker.containers import address, says, start
from tests.lab.docker.dns_server import OWN_ANSWER, OWN_NAMES, dns_server
from tests.lab.host_uplink.conftest import problems
from tests.support.internet import Internet, upstream_of

from plait.lab.engine import Engine
from plait.lab.host import LabHost
from plait.lab.image import IMAGE
from plait.lab.lab import Lab
from plait.lab.waiting import WaitedInVain, wait_until
from plait.net.containers.dns_redirect import redirect
from plait.net.devices import namespaces
from plait.net.processes.process_id import ProcessId

TRANSPORTS = socket.SOCK_DGRAM, socket.SOCK_STREAM


def shared(engines: Engines, name: str, *options: str) -> tuple[Engine, Engine]:
    for engine in engines.values():
        create_network(name, *options, engine)
    return engines["h1"], engines["h2"]


def resolver_of(host: LabHost) -> ProcessId:
    process = ProcessId.read(host.directory / "agent.resolver.sock.pid")
    assert process is not None
    return process


@contextmanager
def resolver_dead(host: LabHost) -> Iterator[None]:
    agent = host.agent
    assert agent is not None
    agent.id.signal(signal.SIGSTOP)
    try:
        (resolver := resolver_of(host)).signal(signal.SIGKILL)
        assert resolver.wait_gone(20)
        yield
    finally:
        agent.id.signal(signal.SIGCONT)


def test_a_running_container_gets_the_names_of_all_hosts_while_it_is_in_a_network(engines: Engines) -> None:
    h1, h2 = shared(engines, "blog")
    h1.docker("network", "create", "proxy")
    stranger = start(h1, "proxy", "wiki-db", "--network-alias=db")
    start(h1, "proxy", "client", "--dns-option=ndots:2")
    far = start(h2, "blog", "far", "--network-alias=db", "--network-alias=app")
    stub = Stub(h1, "client")
    with stub.connect() as kept:
        assert exchange(kept, "db") == {stranger}
        h1.docker("network", "connect", "--alias=app", "blog", "client")
        stub.waits_for("app", far, near := address(h1, "client", "blog"))
        assert exchange(kept, "db") == {far}
        for kind in TRANSPORTS * 2:
            assert stub("db.blog", "A", kind) == stub("app.h2.plait.internal", "A", kind) == {far}
            assert stub("db.proxy", "A", kind) == stub("wiki-db", "A", kind) == {stranger}
            assert stub("tasks.app", "A", kind) == {near, far}
            assert stub("v4-7.example.com", "A", kind) == {"192.0.2.7"}
        assert stub(dns.reversename.from_address(near).to_text(), "PTR") == {"client.blog."}
        assert far in h1.docker("exec", "client", "ping", "-c1", "far")

        with resolver_dead(h1.host):
            assert exchange(kept, "app") == {near}
        wait_until(lambda: exchange(kept, "app") == {near, far}, "the next resolver answers")

        descriptors = f"/proc/{resolver_of(h1.host).pid}/fd"
        before = len(os.listdir(descriptors))
        h1.docker("network", "disconnect", "blog", "client")
        wait_until(lambda: not stub.tables(), "the redirect is gone")
        wait_until(lambda: len(os.listdir(descriptors)) <= before - 5, "no socket keeps the namespace")
        assert exchange(kept, "db") == {stranger}


@pytest.mark.slow
def test_the_first_query_of_each_of_200_containers_succeeds(engines: Engines) -> None:
    h1, h2 = shared(engines, "starts")
    far = start(h2, "starts", "far")
    start(h1, "starts", "near")
    Stub(h1, "near").waits_for("far", far)
    run = "run", "--rm", "--network=starts", IMAGE, "nslookup", "-type=A", "-retry=1", "far."
    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(lambda _: far in says(h1, *run), range(200))) == 200


@pytest.mark.slow
def test_a_containers_own_server_gets_only_other_names(engines: Engines) -> None:
    h1, h2 = shared(engines, "mail")
    far = start(h2, "mail", "far")
    start(h1, "mail", "pihole", "--dns=127.0.0.1")
    client = start(h1, "mail", "postfix", f"--dns={far}")
    for container, server, source in (
        ("pihole", Stub(h1, "pihole"), "127.0.0.1"),
        ("postfix", Stub(h2, "far"), client),
    ):
        (stub := Stub(h1, container)).waits_for("far", far)
        with dns_server(server.namespace) as clients:
            assert stub("far") == {far}
            assert not clients
            assert [stub(name) for name in OWN_NAMES] == [{OWN_ANSWER}] * 2
            assert clients == {source}


def assert_docker_answers_only(stub: Stub, neighbour: str, address: str, network: str) -> None:
    """Any answer to the first queries would be read in the place of the neighbour's address."""
    with stub.connect() as opened:
        for question in ("v4-3.secret.example A", "secret A", f"{neighbour} TXT", f"client.{network} A"):
            opened.send(dns.message.make_query(*question.split()).to_wire())
        assert [exchange(opened, neighbour) for _ in range(100)] == [{address}] * 100


@pytest.mark.slow
def test_a_guard_follows_the_neighbours_and_outlasts_the_agent_and_the_resolver(
    lab: Lab, engines: Engines
) -> None:
    h1, _ = shared(engines, "vault", "--internal")
    start(h1, "vault", "client")
    stub, name = Stub(h1, "client"), "a-later-neighbour-with-a-long-name"
    wait_until(lambda: len(stub.tables()) == 3, "the guard is there")
    tables, rules = stub.tables(), stub.nft("list table plait-dns-guard")
    later = start(h1, "vault", name)
    wait_until(lambda: stub.nft("list table plait-dns-guard") != rules, "the guard has the new name")
    h1.host.kill_agent()
    assert stub.tables() == tables
    resolver_of(h1.host).signal(signal.SIGHUP)
    lab.start_agents(docker=True, dns_upstreams=upstream_of(lab))
    wait_until(lambda: len(stub.tables() ^ tables) == 2, "the next agent's table has replaced the former")
    h1.host.kill_agent()
    resolver_of(h1.host).signal(signal.SIGKILL)
    wait_until(lambda: stub.tables() == {"plait-dns-guard"}, "no table has an owner")
    assert_docker_answers_only(stub, name, later, "vault")
    lab.start_agents(docker=True, dns_upstreams=upstream_of(lab))


@pytest.mark.slow
def test_a_resolver_that_hangs_is_reported_and_replaced(engines: Engines) -> None:
    h1, h2 = shared(engines, "stuck")
    far = start(h2, "stuck", "far")
    start(h1, "stuck", "client")
    (stub := Stub(h1, "client")).waits_for("far", far)
    (resolver := resolver_of(h1.host)).signal(signal.SIGSTOP)
    wait_until(
        lambda: "resolver does not answer" in str(h1.host.ask("status")),
        "it is reported",
        timeout_s=60,
        every_s=1,
    )
    assert resolver.wait_gone(60)
    wait_until(lambda: "plait-dns" in stub.tables(), "the next resolver answers", timeout_s=60)
    stub.waits_for("far", far)


@pytest.mark.slow
def test_a_refused_redirect_is_reported_and_repeated(engines: Engines) -> None:
    h1, h2 = shared(engines, "taken")
    far = start(h2, "taken", "far")
    h1.docker("network", "create", "side")
    start(h1, "side", "client")
    stub, fault = Stub(h1, "client"), "DNS queries of container 'client' before Plait"
    with closing(namespaces.inside(stub.namespace, redirect)):  # Another socket owns the table.
        h1.docker("network", "connect", "taken", "client")
        wait_until(lambda: fault in problems(h1.host), "the status names it", timeout_s=60)
    stub.waits_for("far", far)
    wait_until(lambda: fault not in problems(h1.host), "the fault ends", timeout_s=60)


@pytest.mark.slow
@pytest.mark.parametrize("confined_by", ["internal", "domains"])
def test_a_confined_container_gets_no_outside_name_even_without_the_resolver(
    engines: Engines, internet: Internet, confined_by: str
) -> None:
    is_internal = confined_by == "internal"
    refusal = "SERVFAIL" if is_internal else "NXDOMAIN"
    h1, h2 = shared(engines, confined_by, *["--internal"] * is_internal)
    far, near = start(h2, confined_by, "far"), start(h1, confined_by, "near")
    start(h1, confined_by, "client", *["--label=plait.domains=*.example.com"] * (not is_internal))
    (stub := Stub(h1, "client")).waits_for("far", far)
    for kind in TRANSPORTS:
        assert stub("v4-1.example.com", "A", kind) == {refusal if is_internal else "192.0.2.1"}
        assert stub("v4-2.secret.example", "A", kind) == stub("secret", "A", kind) == {refusal}
        assert stub(f"near.{confined_by}", "A", kind) == {near}
    wait_until(lambda: "plait-dns-guard" in stub.tables(), "the guard is there")
    stub.nft("delete table plait-dns-guard")  # As a container with NET_ADMIN can.
    (owned,) = stub.tables() - {"plait-dns"}
    with pytest.raises(namespaces.NamespaceUnusable, match="not permitted"):
        stub.nft(f"delete table {owned}")
    with resolver_dead(h1.host):
        assert_docker_answers_only(stub, "near", near, confined_by)
    assert not [name for name in internet.asked if "secret" in name]
    wait_until(lambda: "plait-dns" in stub.tables(), "the next resolver answers")
    stub.waits_for("far", far)
    h1.docker("network", "disconnect", confined_by, "client")
    wait_until(lambda: not stub.tables(), "the guard is gone")


@pytest.mark.slow
def test_a_restricted_container_starts_behind_its_guard_while_no_resolver_can_start(
    engines: Engines, internet: Internet
) -> None:
    h1, _ = shared(engines, "early")
    near = start(h1, "early", "near")
    restricted = "--label=plait.domains=*.example.com"
    (blocked := h1.host.directory / "agent.resolver.sock").unlink()
    blocked.mkdir()
    try:
        resolver_of(h1.host).signal(signal.SIGKILL)
        wait_until(lambda: "no resolver" in problems(h1.host), "the next one fails")
        lookups = "nslookup -type=A -timeout=1 -retry=1 v4-5.leak.example. || nslookup -type=A near."
        output = h1.docker("run", "--rm", "--network=early", restricted, IMAGE, "sh", "-c", lookups)
        assert near in output
        assert not [name for name in internet.asked if "leak" in name]
        # Any version of Docker has the sandbox of a running container when it calls the plugin.
        h1.docker("network", "create", "side")
        start(h1, "side", "admin", restricted, "--cap-add=net_admin")
        stub = Stub(h1, "admin")
        h1.docker("network", "connect", "early", "admin")
        assert "plait-dns-guard" in stub.tables()
        wait_until(lambda: "because it has NET_ADMIN" in problems(h1.host), "the status names it")
    finally:
        blocked.rmdir()
    wait_until(lambda: "plait-dns" in stub.tables(), "the next resolver answers", timeout_s=60)
    stub.waits_for("v4-6.example.com", "192.0.2.6")


@pytest.mark.slow
def test_every_query_is_answered_while_the_agent_restarts_and_the_resolver_reloads(
    lab: Lab, engines: Engines
) -> None:
    h1, h2 = shared(engines, "steady")
    far = start(h2, "steady", "far", "--network-alias=app")
    near = start(h1, "steady", "near", "--network-alias=app")
    (stub := Stub(h1, "near")).waits_for("app", near, far)
    resolver = resolver_of(h1.host)
    with ThreadPoolExecutor() as pool, stub.connect() as opened:
        h1.host.kill_agent()
        restart = pool.submit(lab.start_agents, docker=True, dns_upstreams=upstream_of(lab))

        def has_restarted() -> bool:
            assert exchange(opened, "app") == {near, far}
            return restart.done()

        wait_until(has_restarted, "the agent is back", timeout_s=90)
        restart.result()
        resolver.signal(signal.SIGHUP)
        assert all(exchange(opened, "app") == {near, far} for _ in range(200))
    assert resolver_of(h1.host) == resolver


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_names_on_two_hosts_lead_where_they_do_on_the_bridges_of_one(engines: Engines, seed: int) -> None:
    chance, h1 = random.Random(seed), engines["h1"]
    networks = {f"{letter}{seed}": ["--internal"] * chance.randrange(2) for letter in "abcd"}
    stays_bridge = chance.choice(sorted(networks))
    aliases = ["db", "app", "www.example.com"]
    plan = {
        f"box{number}": {
            name: chance.choice(aliases) for name in chance.sample(sorted(networks), 2 + (number < 2))
        }
        for number in range(5)
    }
    names = [*aliases, *plan, *(f"db.{network}" for network in networks)]

    def run(hosts: dict[str, Engine]) -> dict[str, str]:
        for container, joined in plan.items():
            (first, alias), *others = joined.items()
            start(hosts[container], first, container, f"--network-alias={alias}", "--dns=127.0.0.1")
            for network, alias in others:
                hosts[container].docker("network", "connect", f"--alias={alias}", network, container)
        return {
            address(hosts[box], box, network): f"{box}.{network}" for box in plan for network in plan[box]
        }

    def seen(hosts: dict[str, Engine], owners: dict[str, str]) -> dict[tuple[str, str], set[str]]:
        found = {}
        for container, engine in hosts.items():
            with dns_server((stub := Stub(engine, container)).namespace):
                found |= {
                    (container, name): {owners[ip] for ip in stub(name) & owners.keys()} for name in names
                }
        return found

    for network, options in networks.items():
        h1.docker("network", "create", *options, network)
    together = dict.fromkeys(plan, h1)
    expected = seen(together, run(together))
    h1.docker("rm", "--force", *plan)
    for network in sorted(networks.keys() - {stays_bridge}):
        h1.docker("network", "rm", network)
        shared(engines, network, *networks[network])
    split = {container: engines["h1" if stays_bridge in plan[container] else "h2"] for container in plan}
    owners = run(split)
    with suppress(WaitedInVain):
        wait_until(lambda: seen(split, owners) == expected, "all names have arrived")
    assert seen(split, owners) == expected


@pytest.mark.slow
def test_bursts_of_queries_and_many_connections_are_all_answered(engines: Engines) -> None:
    h1, _ = shared(engines, "busy")
    h1.docker("network", "create", "side")
    beside, near = start(h1, "side", "beside"), start(h1, "busy", "near")
    h1.docker("network", "connect", "side", "near")
    (stub := Stub(h1, "near")).waits_for("beside", beside)
    with stub.connect() as opened:
        for name, expected, bursts in (("near", near, 300), ("beside", beside, 20)):
            query = dns.message.make_query(name, "A").to_wire()
            for _ in range(bursts):
                sent = [opened.send(query) for _ in range(100)]
                assert {socket.inet_ntoa(opened.recv(512)[-4:]) for _ in sent} == {expected}
    with ExitStack() as stack, ThreadPoolExecutor(20) as pool:
        connections = [stack.enter_context(stub.connect(socket.SOCK_STREAM)) for _ in range(100)]
        assert list(pool.map(exchange, connections, ["beside"] * 100)) == [{beside}] * 100


@pytest.mark.slow
def test_names_of_plait_outlast_dockerd_and_those_of_bridges_return_with_it(engines: Engines) -> None:
    h1 = engines["h1"]
    h1.kill_dockerd(signal.SIGTERM)
    h1.start_dockerd("--live-restore")
    shared(engines, "live")
    h1.docker("network", "create", "side")
    beside, near = start(h1, "side", "beside"), start(h1, "live", "near")
    h1.docker("network", "connect", "side", "near")
    (stub := Stub(h1, "near")).waits_for("beside", beside)
    stub.waits_for("near.live", near)
    h1.kill_dockerd(signal.SIGTERM)
    try:
        assert (stub("near"), stub("beside")) == ({near}, {"SERVFAIL"})
    finally:
        h1.start_dockerd("--live-restore")
    assert stub("beside") == {beside}

"""The resolver as a process: it outlives agents, is taken over, is replaced, and bears whatever is sent."""

import os
import random
import signal
import socket
import threading
from functools import partial
from pathlib import Path

import dns.message
import dns.rcode
import pytest
from tests.lab.conftest import lab_name
from tests.lab.names.conftest import GATEWAY_V4, GATEWAY_V6, Named
from tests.lab.names.upstream import SHORT

from plait.agent.api.calls import CallFailed
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.errors import CommandError
from plait.lab.host import BRIDGE, LabHost
from plait.lab.lab import Lab
from plait.lab.waiting import wait_until
from plait.net.devices.host_services import place_of

pytestmark = pytest.mark.slow


def resolver_of(host: LabHost) -> int:
    """Its process id, as it says itself; 0: none."""
    path = host.directory / "agent.resolver.sock.pid"
    return int(path.read_text().split()[0]) if path.exists() else 0


def state_of_names(host: LabHost) -> str:
    """Return the agent's state of names; "" while it starts."""
    try:
        return str(host.ask("status")["components"].get("names", ""))
    except CallFailed:
        return ""


def test_names_outlive_the_agent_and_the_next_one_takes_over(named: Named) -> None:
    host = named.lab.host("h1")
    before = resolver_of(host)
    host.kill_agent(signal.SIGKILL)
    assert named.values(named.www, "db") == [named.db.v4]
    assert named.values(named.www, SHORT, "+tcp", at=GATEWAY_V6) == ["192.0.2.1"]
    late = named.endpoint("late", named.blue, "h2")
    assert named.dig(named.www, "late").rcode() == dns.rcode.NXDOMAIN
    host.start_agent(dns_upstreams=named.upstreams)
    named.lab.wait_ready("h1")
    named.wait_resolved(named.www, "late")
    assert resolver_of(host) == before
    host.kill_agent(signal.SIGTERM)
    assert named.values(named.www, "late") == [late.v4]
    host.start_agent(dns_upstreams=named.upstreams)
    named.lab.wait_ready("h1")
    late.delete()
    wait_until(lambda: named.dig(named.www, "late").rcode() == dns.rcode.NXDOMAIN, "the name is gone at last")
    assert resolver_of(host) == before


def test_a_resolver_that_ends_is_replaced(named: Named) -> None:
    host = named.lab.host("h1")
    before = resolver_of(host)
    os.kill(before, signal.SIGKILL)
    wait_until(lambda: resolver_of(host) not in (0, before), "another resolver has started")
    named.wait_resolved(named.www, "db.plait.internal")
    named.lab.wait_ready("h1")


def test_a_server_that_leads_back_is_named_and_not_asked(named: Named) -> None:
    """One upstream server of the host forwards to an endpoint's resolver."""
    host = named.lab.host("h1")
    leads_back = _Relay(host, named.www)
    try:
        host.kill_agent(signal.SIGTERM)
        host.start_agent(dns_upstreams=f"{host.address},{named.upstreams}")
        wait_until(lambda: f"{host.address} loop back" in state_of_names(host), "the loop is found")
        assert named.values(named.www, SHORT) == ["192.0.2.1"]
    finally:
        leads_back.close()
        host.kill_agent(signal.SIGTERM)
        host.start_agent(dns_upstreams=named.upstreams)
        named.lab.wait_ready("h1")


def test_where_names_are_turned_off_nobody_answers_and_no_process_is_left(named: Named) -> None:
    host = named.lab.host("h1")
    resolver = next(each for each in named.lab.journal.resolvers() if each.pid == resolver_of(host))
    # A client that stays connected keeps nobody from ending.
    with netns.inside(named.reddb.namespace, partial(socket.create_connection, (GATEWAY_V4, 53), 5)):
        host.kill_agent(signal.SIGTERM)
        assert resolver.alive
        host.start_agent(dns=False)
        named.lab.wait_ready("h1")
        assert resolver.wait_gone(5)
    with pytest.raises(CommandError):
        named.www.exec("dig", f"@{GATEWAY_V4}", "+tries=1", "+time=1", "db")
    host.kill_agent(signal.SIGTERM)
    host.start_agent(dns_upstreams=named.upstreams)
    named.lab.wait_ready("h1")
    named.wait_resolved(named.www, "db")


def test_resolver_answers_other_clients_when_one_sends_garbage(named: Named) -> None:
    before = resolver_of(named.lab.host("h1"))
    assert "CapEff:\t0000000000000000" in Path(f"/proc/{before}/status").read_text()
    rng = random.Random(4)
    whole = dns.message.make_query("tasks.shop.plait.internal", "SRV", use_edns=0).to_wire()

    def send(family: socket.AddressFamily, gateway: str) -> None:
        with socket.socket(family, socket.SOCK_DGRAM) as udp:
            udp.connect((gateway, 53))
            for _ in range(2500):
                udp.send(_broken(whole, rng))
        for number in range(150):
            with socket.create_connection((gateway, 53), timeout=5) as tcp:
                data = _broken(whole, rng)
                length = len(data) if number % 3 else rng.randrange(65536)
                tcp.sendall(length.to_bytes(2, "big") + data * (number % 4))

    netns.inside(named.reddb.namespace, partial(send, socket.AF_INET, GATEWAY_V4))
    netns.inside(named.reddb.namespace, partial(send, socket.AF_INET6, GATEWAY_V6))
    assert named.values(named.www, "db") == [named.db.v4]
    assert named.values(named.reddb, "db", "+tcp") == [named.reddb.v4]
    assert resolver_of(named.lab.host("h1")) == before
    log = Path(named.lab.host("h1").agent_log).read_text()
    assert "Traceback" not in log
    assert "exception" not in log.lower()


def _broken(whole: bytes, rng: random.Random) -> bytes:
    if rng.random() < 0.2:
        return rng.randbytes(rng.randrange(1, 100))
    broken = bytearray(whole)
    for _ in range(rng.randrange(1, 5)):
        broken[rng.randrange(len(broken))] = rng.randrange(256)
    return bytes(broken[: rng.randrange(1, len(broken) + 1)])


class _Relay:
    """Passes questions that the host is asked on to the resolver, as one of its endpoints."""

    def __init__(self, host: LabHost, through: Endpoint) -> None:
        self._outside = netns.inside(host.namespace, lambda: _bound(host.address))
        self._inside = netns.inside(through.namespace, lambda: _bound("0.0.0.0"))
        self._inside.connect((GATEWAY_V4, 53))
        threading.Thread(target=self._pass_on, daemon=True).start()

    def _pass_on(self) -> None:
        try:
            while True:
                self._inside.send(self._outside.recv(4096))
        except OSError:
            return

    def close(self) -> None:
        for each in (self._outside, self._inside):
            each.close()


def _bound(address: str) -> socket.socket:
    opened = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    opened.bind((address, 53 if address != "0.0.0.0" else 0))
    return opened


def test_a_resolver_is_replaced_where_its_namespace_was_made_anew(named: Named) -> None:
    host = named.lab.host("h1")
    before = resolver_of(host)
    place = place_of(ovsdb=f"unix:{host.switch.rundir}/db.sock", bridge=BRIDGE, host="h1")
    host.run("ip", "netns", "del", place.namespace)
    host.run("ip", "link", "del", place.device)
    wait_until(lambda: resolver_of(host) not in (0, before), "another resolver has started", timeout_s=30)
    wait_until(lambda: state_of_names(host) == "ok", "the resolver has its names")
    named.lab.wait_ready("h1")
    named.wait_resolved(named.www, "db.plait.internal")


def test_a_lab_takes_the_resolvers_of_its_hosts_along() -> None:
    with Lab.up(lab_name(), hosts=1) as lab:
        lab.start_agents()
        resolver = next(lab.journal.resolvers())
        lab.host("h1").kill_agent(signal.SIGKILL)
        assert resolver.alive
    assert not resolver.alive

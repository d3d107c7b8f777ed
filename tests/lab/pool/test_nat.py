"""Hosts without an agent behind a NAT: their calls to the pool, and their endpoints' connections."""

import re
import signal
from functools import partial

import pytest
from tests.lab.conftest import lab_name
from tests.lab.direct.conftest import wait_direct, watching
from tests.lab.pool.conftest import DRIVEN, GATEWAYS, at_rest, mixed, undisturbed
from tests.support import direct
from tests.support.flowwatch import FlowWatch
from tests.support.traffic.datagrams import ask

from plait.lab import netns
from plait.lab.answering import TCP_PORT, UDP_PORT, Answering, connect
from plait.lab.host import LabHost
from plait.lab.lab import Lab
from plait.lab.streams import TcpStream
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.model.entities import TransportChoice

pytestmark = pytest.mark.slow


def in_fabric(lab: Lab, *command: str) -> str:
    return netns.inside(lab.settings.fabric, partial(run, command))


def hide_callers(lab: Lab, outer: str) -> None:
    """Show all callers of the fabric at one address and random ports, and call nobody.

    Former connections are reset for the caller alone, as by a NAT that has forgotten them.
    """
    tool = "ip6tables" if ":" in outer else "iptables"
    rules = [
        "-F",
        "-t nat -F",
        f"-t nat -A INPUT -p tcp -j SNAT --to-source {outer} --random-fully",
        f"-A INPUT -p tcp ! --syn -m conntrack ! --ctrepldst {outer} -j REJECT --reject-with tcp-reset",
        "-A OUTPUT -p tcp --syn -j DROP",
    ]
    for rule in rules:
        in_fabric(lab, tool, "-w", *rule.split())


def callers(lab: Lab) -> list[str]:
    """Return the address of each connection to a controller."""
    lines = in_fabric(lab, "ss", "--no-header", "--numeric", "--tcp", "state", "established").splitlines()
    return [line.split()[3].rpartition(":")[0].strip("[]") for line in lines]


@pytest.mark.parametrize("outers", [("172.16.0.251", "172.16.0.252"), ("fd00:16::fffb", "fd00:16::fffc")])
def test_two_hosts_call_from_one_address_that_changes_and_are_taken_over(outers: tuple[str, str]) -> None:
    with mixed(lease_ttl_s=3, v6_underlay=":" in outers[0]) as lab:
        with undisturbed(lab):
            for outer in outers:
                hide_callers(lab, outer)
                wait_until(
                    lambda outer=outer: callers(lab).count(outer) == 8,
                    "both hosts call both controllers by both protocols",
                    timeout_s=60,
                )
                lab.pool.wait_settled(*DRIVEN)
            lab.pool.kill(lab.pool.records().claims["h1"])
            lab.pool.wait_settled(*DRIVEN)
            at_rest(lab)
        late, far = lab.endpoint("late", network="blue", host="h1"), lab.find_endpoint("on-h2")
        for address, resolver in zip(far.addresses, GATEWAYS, strict=True):
            wait_until(partial(late.reaches, address), "the new endpoint is reached")
            assert late.exec("dig", "+short", f"@{resolver}", far.name).split() == [far.v4]


def test_endpoints_behind_a_nat_connect_without_tunnels_and_a_takeover_cuts_nothing() -> None:
    with Lab.up(lab_name(), hosts=2) as lab:
        outer, inner = lab.hosts.values()
        direct.route(lab)
        direct.hide(lab, inner)
        lab.pool.start_controller("c1")
        hidden = {"direct_ranges": direct.single_addresses(inner, 1), "direct_nat": direct.NAT}
        lab.pool.add(outer, **direct.of_pool(direct.options(outer, link=0)))
        lab.pool.add(inner, **direct.of_pool(direct.options(inner, link=1)) | hidden)
        lab.pool.wait_settled(*lab.hosts)
        network = lab.network("web", "10.1.0.0/24", "fd00:1::/64", transport=TransportChoice.DIRECT)
        server, client = (lab.endpoint(f"at-{host}", network=network.id, host=host) for host in lab.hosts)
        wait_direct(client, server)
        with watching(lab, outer.name) as seen:
            with Answering(server):
                for address in server.addresses:
                    assert connect(client, address, TCP_PORT) == server.name
                    assert ask(client, address, port=UDP_PORT) == server.name
            streams = [
                TcpStream(client.namespace, server.namespace, address, port=port).start()
                for port, address in enumerate(server.addresses, 5001)
            ]
            assert all(each.wait_received(100_000) for each in streams)
            for host in lab.hosts.values():
                wait_until(partial(remembers, host, 6), f"{host.name} has all numbers in its database")
            watches = [FlowWatch.start(host) for host in lab.hosts.values()]
            lab.pool.kill("c1", signal.SIGTERM)
            lab.pool.start_controller("c1")
            lab.pool.wait_settled(*lab.hosts)
            assert all(each.wait_received(100_000) for each in streams)
            assert [each.stop() for each in watches] == [[], []]
            assert all(each.stop().whole for each in streams)
        assert seen.tunnelled == []
        assert {source for source, _ in seen.ends} >= set(direct.NAT)


def remembers(host: LabHost, count: int) -> bool:
    """Whether a host's database has so many connections with both their ports."""
    memory = host.switch.vsctl("get", "open_vswitch", ".", "external_ids")
    return memory.count("plait/direct-connection/") == count and not re.search(r"far_port\W+0\b", memory)

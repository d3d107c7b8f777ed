"""The UDP ports of tunnels: other programs keep theirs, and hosts have different ones and change them."""

import json
import re
import signal
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial

import pytest
from tests.lab.conftest import lab_name
from tests.lab.test_trace import plait
from tests.support.traffic.datagrams import UdpEcho, udp_ask

from plait.agent.state_cache_journal import DiskView
from plait.flows.tables.admission import ClassifyTable
from plait.intent import Intent
from plait.lab import netns
from plait.lab.endpoint import Endpoint
from plait.lab.host import BRIDGE, UNDERLAY_BRIDGE, LabHost
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.net.devices.namespaces import run
from plait.store import keys
from plait.store.api import Put

pytestmark = pytest.mark.slow

HOSTS = ("h1", "h2", "h3")
STATIC_NEIGHBOUR = ("172.16.0.77", "lladdr", "02:00:00:00:00:77", "dev", UNDERLAY_BRIDGE)
PORT_FIELDS = ("vxlan_port", "geneve_port", "sends_also_to")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab.up(lab_name(), hosts=len(HOSTS)) as lab:
        lab.host("h1").run("ip", "neigh", "replace", *STATIC_NEIGHBOUR, "nud", "permanent")
        lab.start_agents()
        yield lab


@pytest.fixture(scope="module")
def ends(lab: Lab) -> list[Endpoint]:
    """One endpoint on each host, all in one network."""
    network = lab.network("red", "10.0.0.0/24")
    ends = [lab.endpoint(f"e-{host}", network=network.id, host=host) for host in HOSTS]
    wait_until(lambda: all(one.reaches(two.v4) for one in ends for two in ends), "endpoints find each other")
    return ends


def restart(lab: Lab, name: str, **options: int) -> None:
    lab.host(name).kill_agent(signal.SIGTERM)
    lab.host(name).start_agent(**options)


def vxlan_ports(host: LabHost) -> set[int]:
    """The UDP ports at which the host's switch takes packets for vxlan tunnels, whatever datapath it has."""
    return {int(port) for port in re.findall(r"\bvxlan_sys_(\d+)", host.switch.appctl("dpctl/show"))}


def have_only(lab: Lab, *ports: int) -> Callable[[], bool]:
    return lambda: all(vxlan_ports(host) == set(ports) for host in lab.hosts.values())


def record(lab: Lab, host: str) -> bytes:
    """Return the host's announced record."""

    async def read(intent: Intent) -> bytes:
        return (await intent.store.get([keys.host(host)])).items[keys.host(host)].value

    return lab.frontend.run(read)


def as_of_an_old_agent(lab: Lab, host: str) -> None:
    """Take the ports out of the host's record, which its agent left when it was stopped."""
    fields = json.loads(record(lab, host))
    old = {name: value for name, value in fields.items() if name not in PORT_FIELDS}

    async def write(intent: Intent) -> None:
        await intent.store.commit([], [Put(keys.host(host), json.dumps(old).encode())])

    lab.frontend.run(write)


def test_another_program_receives_at_the_standards_port_while_tunnels_carry(
    lab: Lab, ends: list[Endpoint]
) -> None:
    one, two, _ = ends
    here, there = lab.host("h1"), lab.host("h2")

    with UdpEcho(here.namespace, here.address, port=4789):
        assert one.ping(two.v4).lost == 0
        assert udp_ask(there.namespace, here.address, b"of another overlay", port=4789)
        assert udp_ask(here.namespace, here.address, b"of this host", port=4789)


def test_hosts_change_their_port_one_after_the_other_and_lose_no_packet(
    lab: Lab, ends: list[Endpoint]
) -> None:
    assert have_only(lab, 7948)()
    pingers = [
        Pinger(one.namespace, [two.v4 for two in ends if two is not one], interval_s=0.002).start()
        for one in ends
    ]

    for name in HOSTS:
        restart(lab, name, vxlan_port=9000)
        lab.wait_ready(name)
        assert all(pinger.wait_answered(100) for pinger in pingers)
    # Nobody sends to the former port any more, so nobody listens there.
    wait_until(have_only(lab, 9000), "the former port is closed everywhere")

    assert [pinger.stop(wait_s=10).lost for pinger in pingers] == [0, 0, 0]
    assert lab.differences() == {}
    assert b'"vxlan_port":9000' in record(lab, "h1")
    assert b"sends_also_to" not in record(lab, "h1")


def test_a_host_whose_record_has_no_port_is_reached_at_the_standards_and_reaches_others(
    lab: Lab, ends: list[Endpoint]
) -> None:
    restart(lab, "h3", vxlan_port=4789, geneve_port=6081)
    wait_until(lambda: b'"vxlan_port":4789' in record(lab, "h3"), "h3 has the standard's ports")
    lab.host("h3").kill_agent(signal.SIGTERM)
    as_of_an_old_agent(lab, "h3")

    wait_until(have_only(lab, 9000, 4789), "all hosts have both ports")
    wait_until(lambda: lab.host("h1").ask("audit")["pending"] == 0, "the flows are there")
    for one in ends:
        for two in ends:
            assert one.ping(two.v4).lost == 0

    lab.host("h3").start_agent(vxlan_port=9000)
    wait_until(have_only(lab, 9000), "the standard's port is closed where nobody needs it")
    assert ends[0].ping(ends[2].v4).lost == 0


def test_a_port_that_another_program_has_is_named_with_the_way_out_and_left_to_it(
    lab: Lab, ends: list[Endpoint]
) -> None:
    one, two, _ = ends
    here = lab.host("h2")

    def state() -> str:
        return str(here.ask("status")["components"].get("tunnels"))

    with UdpEcho(here.namespace, here.address, port=9100):
        restart(lab, "h2", vxlan_port=9100)
        wait_until(lambda: here.agent_socket.exists() and "9100" in state(), "the agent names the port")

        assert "at UDP port 9100: another program on this host uses the port: choose another port" in state()
        assert one.ping(two.v4).lost == 0, "tunnels go on at the former port"
        assert udp_ask(lab.host("h1").namespace, here.address, b"still its own", port=9100)
    assert b'"vxlan_port":9000' in record(lab, "h2")


def test_neighbours_that_somebody_set_on_the_underlay_stay(lab: Lab) -> None:
    # The agent has the kernel ask for neighbours whenever hosts come and go, as they did above.
    assert "PERMANENT" in lab.host("h1").run("ip", "neigh", "show", STATIC_NEIGHBOUR[0])


def test_a_host_whose_tunnels_are_translated_loses_no_packet_when_their_check_begins(
    lab: Lab, ends: list[Endpoint]
) -> None:
    h1, own, translated = lab.host("h1"), lab.settings.underlay_address(2), lab.settings.underlay_address(66)
    in_fabric = partial(netns.inside, lab.settings.fabric)
    rule = f"ip saddr {own} ip daddr {h1.address} udp dport != 9 ip saddr set {translated}"
    table = f"table bridge nat {{ chain forward {{ type filter hook forward priority 0; {rule}; }}; }}"

    def problems() -> str:
        return json.dumps(plait(lab, "h1", "status")[1]["problems"])

    # Version 0.5 leaves neither the record nor the flows that start the check.
    h1.kill_agent(signal.SIGTERM)
    with closing(DiskView(h1.directory / "state" / "view")) as cache:
        assert "tunnel-senders/" in cache.load()
        cache.save([("tunnel-senders/", None)])
    h1.switch.ofctl("del-flows", BRIDGE, "table=0,reg3=0/0x40000")
    in_fabric(partial(run, "nft", table))
    pinger = Pinger(ends[1].namespace, [ends[0].v4], interval_s=0.002).start()
    h1.start_agent()
    lab.wait_ready("h1")
    check = f"priority={ClassifyTable.UNCHECKED_TUNNEL.number},"
    wait_until(lambda: check in h1.switch.ofctl("dump-flows", BRIDGE, "table=0"), "h1 checks the senders")
    assert pinger.wait_answered(100)
    assert pinger.stop(wait_s=10).lost == 0
    wait_until(lambda: f"tunnels of h2 arrive from {translated} instead of {own}" in problems(), "a problem")
    in_fabric(partial(run, "nft", "delete table bridge nat"))
    wait_until(lambda: "tunnels of h2 arrive" not in problems(), "the problem ends", timeout_s=60)

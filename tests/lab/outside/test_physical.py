"""Endpoints on a physical network: beside machines that Plait does not know, in a VLAN of their own."""

import re
import signal
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from tests.lab.assignment.clients import bare, udhcpc
from tests.lab.failures.restarting import outlived
from tests.lab.outside.ways import lead_network_out, lead_out
from tests.lab.test_address_pairs import WIDE, impostures, is_imposture
from tests.lab.test_trace import plait
from tests.support.flowwatch import FlowWatch
from tests.support.outside import outside_machine
from tests.support.traffic import crafted
from tests.support.traffic.wire import Wire

from plait.intent import Intent, IntentError
from plait.lab.endpoint import Endpoint
from plait.lab.host import PHYSICAL, plait_command
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.switch import run
from plait.lab.waiting import wait_until
from plait.model.entities import Ipv6Mode, Network
from plait.model.security.policy import Direction
from plait.wire.internet import PROTO_ICMP

pytestmark = pytest.mark.lab

VLAN = 100
DHCP_COOKIE = b"\x63\x82\x53\x63"
MACHINE_V4, MACHINE_V6 = "10.100.0.200", "fd00:100::200"


@pytest.fixture(scope="module")
def office(lab: Lab) -> Iterator[Network]:
    """A VLAN of the physical network."""

    async def make(intent: Intent) -> Network:
        made = await intent.networks.create("office", physical=PHYSICAL, vlan=VLAN)
        await intent.subnets.create(made.id, "10.100.0.0/24", pool=("10.100.0.10", "10.100.0.99"))
        await intent.subnets.create(made.id, "fd00:100::/64", ipv6_mode=Ipv6Mode.OFF)
        return made

    made = lab.frontend.run(make)
    yield made
    lab.frontend.run(lambda intent: intent.networks.delete(made.id, cascade=True))


@pytest.fixture(scope="module")
def a(lab: Lab, office: Network) -> Iterator[Endpoint]:
    end = lab.endpoint("office-a", network=office.id, host="h1")
    yield end
    end.delete()


@pytest.fixture(scope="module")
def b(lab: Lab, office: Network) -> Iterator[Endpoint]:
    end = lab.endpoint("office-b", network=office.id, host="h2")
    yield end
    end.delete()


@pytest.fixture(scope="module")
def machine(lab: Lab) -> Iterator[str]:
    """The namespace of a machine in the same VLAN."""
    with outside_machine(
        lab.outside, "printer", f"{MACHINE_V4}/24", f"{MACHINE_V6}/64", vlan=VLAN
    ) as namespace:
        yield namespace


def answers(namespace: str, address: str) -> bool:
    return Pinger(namespace, [address], interval_s=0.02).run(count=3, wait_s=1).received > 0


def test_a_wide_pair_takes_no_address_on_the_wire(
    lab: Lab, office: Network, b: Endpoint, machine: str
) -> None:
    """Switches and machines there would believe what it says."""
    wide = lab.endpoint("office-wide", network=office.id, host="h1", address_pairs=WIDE)
    (mac,) = re.findall(
        r"link/ether (\S+)", run(("ip", "netns", "exec", machine, "ip", "link", "show", "eth0"))
    )
    for taken, own, there in ((b.v4, wide.v4, MACHINE_V4), (b.v6, wide.v6, MACHINE_V6)):
        wait_until(partial(answers, wide.namespace, there), "it reaches the machine from its own address")
        with Wire(wide.namespace) as out, Wire(machine) as wire:
            out.send(*impostures(wide, taken, (mac, there)))
            out.send(crafted.udp((wide.mac, taken), (mac, there), taken.encode()))
            marked = partial(crafted.first_udp, (wide.mac, own), (mac, there))
            seen = wire.all_before(marked, sender=out)
        assert not any(is_imposture(frame, wide, taken) for frame in seen)
        assert any(taken.encode() in frame for frame in seen)
    wide.delete()


def test_endpoints_and_machines_of_a_vlan_reach_each_other(a: Endpoint, b: Endpoint, machine: str) -> None:
    for here, there in ((a, b), (b, a)):
        for address in there.addresses:
            assert answers(here.namespace, address), f"{here.name} reaches {address} of {there.name}"
    for end in (a, b):
        for address in (MACHINE_V4, MACHINE_V6):
            assert answers(end.namespace, address), f"{end.name} reaches the machine at {address}"
        for address in end.addresses:
            assert answers(machine, address), f"the machine reaches {address} of {end.name}"


@pytest.mark.slow
def test_why_and_trace_from_outside_pass_when_a_machine_reaches_an_endpoint(
    lab: Lab, a: Endpoint, machine: str
) -> None:
    for client, address in ((MACHINE_V4, a.v4), (MACHINE_V6, a.v6)):
        assert answers(machine, address)
        for command in ("why", "trace"):
            lab.host("h2").run(plait_command(), command, "--from-outside", client, address)


def test_two_vlans_with_equal_addresses_stay_apart(lab: Lab, a: Endpoint, machine: str) -> None:
    """The machine of the other VLAN has the same address, and none of them hears of the other."""
    address = f"{MACHINE_V4}/24"
    with outside_machine(lab.outside, "stranger", address, vlan=VLAN + 1) as stranger:
        assert answers(a.namespace, MACHINE_V4)
        assert not answers(stranger, a.v4)


def test_a_moved_endpoint_is_found_at_once(lab: Lab, office: Network, machine: str) -> None:
    end = lab.endpoint("office-mover", network=office.id, host="h1")
    try:
        assert answers(machine, end.v4)
        end.move("h2")
        wait_until(lambda: Pinger(machine, [end.v4]).run(count=1, wait_s=0.2).received == 1, "it is found")
        assert answers(end.namespace, MACHINE_V4)
    finally:
        end.delete()


def test_groups_filter_what_comes_from_the_wire(lab: Lab, office: Network, a: Endpoint, machine: str) -> None:
    async def make(intent: Intent) -> None:
        await intent.groups.create("office-db", isolated=True)
        await intent.rules.add("office-db", Direction.INGRESS, remote_group="office-db")

    lab.frontend.run(make)
    ends = [
        lab.endpoint(f"office-db-{host}", network=office.id, host=host, groups=("office-db",))
        for host in ("h1", "h2")
    ]
    try:
        one, other = ends
        wait_until(lambda: one.ping(other.v4, count=1).lost == 0, "a member reaches a member by the wire")
        assert not answers(machine, one.v4)
        assert not answers(a.namespace, other.v4)
    finally:
        for end in ends:
            end.delete()
        lab.frontend.run(lambda intent: intent.groups.delete("office-db"))


def test_a_router_joins_a_vlan_and_a_network_inside(
    lab: Lab, office: Network, a: Endpoint, b: Endpoint
) -> None:
    inside = lab.network("office-inside", "10.101.0.0/24")

    async def join(intent: Intent) -> None:
        await intent.routers.create("office-way")
        for subnet in (*await intent.subnets.list(inside.id), *await intent.subnets.list(office.id)):
            await intent.interfaces.add("office-way", subnet.id)

    lab.frontend.run(join)
    c = lab.endpoint("office-c", network=inside.id, host="h1")
    try:
        for end in (a, b, c):
            lead_out(end)
        for end in (a, b):
            wait_until(
                lambda end=end: c.ping(end.v4, count=1).lost == 0, f"{end.name} is reached by a router"
            )
            assert answers(end.namespace, c.v4)
    finally:
        c.delete()

        async def part(intent: Intent) -> None:
            await intent.routers.delete("office-way", cascade=True)
            await intent.networks.delete(inside.id, cascade=True)

        lab.frontend.run(part)


def test_a_floating_address_in_a_vlan_leads_in_from_machines_and_endpoints(
    lab: Lab, office: Network, a: Endpoint, b: Endpoint, machine: str
) -> None:
    inside = lab.network("office-hidden", "10.102.0.0/24")
    router = lead_network_out(lab, inside, office)
    c = lab.endpoint("office-d", network=inside.id, host="h1")
    lead_out(c)
    floating = lab.frontend.run(lambda intent: intent.floating.create(office.id, port=c.record.port))
    try:
        wait_until(
            lambda: Pinger(machine, [floating.address]).run(count=1, wait_s=0.5).received, "it leads in"
        )
        for end in (a, b):
            assert answers(end.namespace, floating.address), f"{end.name} is on the network of the address"
            assert answers(c.namespace, end.v4), f"{end.name} is reached from inside"
        assert answers(c.namespace, MACHINE_V4)
    finally:

        async def part(intent: Intent) -> None:
            await intent.floating.delete(floating.id)
            await intent.gateways.unset(router.id)
            await intent.routers.delete(router.id, cascade=True)

        lab.frontend.run(part)
        c.delete()
        lab.frontend.run(lambda intent: intent.networks.delete(inside.id, cascade=True))


@pytest.mark.slow
def test_a_restarted_agent_keeps_the_way_into_the_vlan(lab: Lab, a: Endpoint, machine: str) -> None:
    host = lab.host("h1")
    assert answers(machine, a.v4)
    watch = FlowWatch.start(host)
    pings = Pinger(machine, a.addresses, interval_s=0.002).start()
    assert pings.wait_answered(100)
    outlived(lab, host, signal.SIGKILL, pings, ())
    assert watch.stop() == []


def test_a_virtual_machine_gets_its_address_from_its_host_and_asks_nobody_else(
    lab: Lab, office: Network, machine: str, tmp_path: Path
) -> None:
    end = lab.endpoint("office-vm", network=office.id, host="h2")
    try:
        bare(end)
        with Wire(machine) as wire, udhcpc(end, tmp_path) as running:
            lease = running.until("bound")
            assert (lease["ip"], lease["router"]) == (end.v4, "10.100.0.1")
            assert answers(end.namespace, MACHINE_V4)
            seen = wire.until(lambda frame: frame[12:14] == b"\x08\x00" and frame[23] == PROTO_ICMP)
        assert not any(DHCP_COOKIE in frame for frame in seen)
    finally:
        end.delete()


def test_a_server_on_the_wire_gives_addresses_where_plait_gives_none(
    lab: Lab, office: Network, machine: str, tmp_path: Path
) -> None:
    (subnet,) = [
        each for each in lab.frontend.run(lambda on: on.subnets.list(office.id)) if each.version == 4
    ]
    lab.frontend.run(lambda intent: intent.subnets.set(subnet.id, dhcp=False))
    end = lab.endpoint("office-vm", network=office.id, host="h2")
    config = tmp_path / "udhcpd.conf"
    config.write_text(
        "start 10.100.0.150\nend 10.100.0.160\ninterface eth0\n"
        f"lease_file {tmp_path}/leases\npidfile {tmp_path}/pid\n"
        f"static_lease {end.mac} {end.v4}\noption subnet 255.255.255.0\noption domain office.example\n"
    )
    server = subprocess.Popen(
        ("ip", "netns", "exec", machine, "busybox", "udhcpd", "-f", config), stderr=subprocess.DEVNULL
    )
    try:
        bare(end)
        with udhcpc(end, tmp_path) as running:
            lease = running.until("bound")
        assert (lease["ip"], lease["domain"]) == (end.v4, "office.example")
    finally:
        server.kill()
        server.wait()
        end.delete()
        lab.frontend.run(lambda intent: intent.subnets.set(subnet.id, dhcp=True))


def test_a_host_without_an_uplink_says_so(lab: Lab) -> None:
    network = lab.frontend.run(
        lambda intent: intent.networks.create(
            "nowhere", subnets=["10.104.0.0/24"], physical="nowhere", vlan=7
        )
    )
    try:
        with pytest.raises(
            IntentError, match="this host has no uplink to 'nowhere': see option bridge_mappings"
        ):
            lab.endpoint("lost", network=network.id, host="h1")
    finally:
        lab.frontend.run(lambda intent: intent.networks.delete(network.id, cascade=True))


@pytest.mark.slow
def test_the_trace_follows_packets_by_the_wire(lab: Lab, a: Endpoint, b: Endpoint, machine: str) -> None:
    for address in b.addresses:
        code, answer = plait(lab, "h1", "trace", a.name, address)
        assert (code, answer["to"], answer["switch_agrees"]) == (0, b.name, True), answer
        assert [leg["by"] for leg in answer["packets"][1]["hosts"]] == [None, {"physical": f"out/{VLAN}"}]
    for address in (MACHINE_V4, "192.0.2.7"):
        code, answer = plait(lab, "h1", "trace", a.name, address)
        left = [{"host": "h1", "physical": f"out/{VLAN}"}]
        assert (code, answer["packets"][1]["out_to"], answer["switch_agrees"]) == (0, left, True), answer


def test_a_gateway_there_answers_for_itself_and_leads_on(lab: Lab, office: Network) -> None:
    beyond = "192.0.2.9"
    end = lab.endpoint("office-e", network=office.id, host="h1")
    lead_out(end)
    try:
        with outside_machine(lab.outside, "gateway", "10.100.0.1/24", f"{beyond}/32", vlan=VLAN):
            for address in ("10.100.0.1", beyond):
                assert answers(end.namespace, address)
    finally:
        end.delete()


@pytest.mark.slow
def test_a_host_without_an_endpoint_in_a_vlan_routes_into_it(lab: Lab) -> None:
    async def make(intent: Intent) -> None:
        await intent.networks.create("lone", physical=PHYSICAL, vlan=VLAN + 7, subnets=("10.107.0.0/24",))
        await intent.networks.create("apart", subnets=("10.108.0.0/24",))

    async def join(intent: Intent) -> None:
        await intent.routers.create("lone")
        for subnet in (*await intent.subnets.list("lone"), *await intent.subnets.list("apart")):
            await intent.interfaces.add("lone", subnet.id)

    async def remove(intent: Intent) -> None:
        await intent.routers.delete("lone", cascade=True)
        for network in ("lone", "apart"):
            await intent.networks.delete(network, cascade=True)

    lab.frontend.run(make)
    there, here = (lab.endpoint(on, network=on, host=at) for on, at in (("lone", "h1"), ("apart", "h2")))
    lab.frontend.run(join)
    try:
        for end in (there, here):
            lead_out(end)
        wait_until(partial(answers, here.namespace, there.v4), "h2 routes into the VLAN")
    finally:
        for end in (there, here):
            end.delete()
        lab.frontend.run(remove)

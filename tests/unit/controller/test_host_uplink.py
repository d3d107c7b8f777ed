"""The orders and reports between a controller and the host uplink of a relay, over a real channel."""

import asyncio
import dataclasses
import random
import socket
from contextlib import asynccontextmanager
from unittest.mock import Mock

import msgspec
import pytest
from msgspec.structs import replace
from tests.unit.docker.adoption.servers import iptables

from plait.agent.host_uplink.closed_ports import closed_ports
from plait.agent.host_uplink.desired import DesiredUplink, HostPort
from plait.agent.host_uplink.machine import UplinkMachine
from plait.agent.host_uplink.missed_rules import ContainerSubnet
from plait.agent.host_uplink.orders import Order, Report
from plait.controller.docker.channel import MAX_FRAME_BYTES, MAX_ORDER_BYTES, Channel
from plait.controller.docker.host_uplink import RelayedMachine, RelaysUplink, end_host_uplink, relays_machine
from plait.controller.listener import HostConnections
from plait.model import formats
from plait.model.health import fault_kinds
from plait.model.routing.host_uplink import Listener
from plait.model.security.policy import Protocol
from plait.model.view.records import RoutedSubnet
from plait.net.firewall import listing
from plait.net.host_uplink import firewalls
from plait.net.host_uplink.relay import Port
from plait.net.host_uplink.ruleset import Target

SUBNET = RoutedSubnet("s", "n", "10.0.0.0/24", "10.0.0.1", "u", None)


def order(*numbers, address="10.0.0.2"):
    ports = (
        HostPort(
            f"p{number}",
            Listener(Protocol.TCP, "::", number),
            Port("tcp", "::", number, "10.0.0.2", 80, "10.0.0.1", ""),
            Target(address, 80, "10.0.0.1"),
            is_translated=True,
        )
        for number in numbers
    )
    desired = DesiredUplink(
        exits={4: "198.19.64.2"},
        forwarded=(4,),
        mtu_bytes=1450,
        tunnel_ports=(4789,),
        ports=tuple(ports),
        candidates=(SUBNET,),
        routed=frozenset({SUBNET}),
    )
    subnets = (ContainerSubnet("red", SUBNET.prefix, hidden_ports=frozenset({80})),)
    return Order(desired=desired, routing=7, container_subnets=subnets)


class Machine:
    """A machine that changes nothing, and keeps its `orders`."""

    def __init__(self):
        self.report, self.orders = Report(versions=(4, 6)), []

    def obey(self, order):
        self.orders.append(order)

    async def reached_otherwise(self):
        return ["192.0.2.0/24"]

    async def run(self):
        await asyncio.Event().wait()


async def until(condition):
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.001)


@asynccontextmanager
async def connected(file, *, is_driving=True, is_old=False):
    """Yield a controller's side, its channel, and the relay's machine."""
    near, far = [await asyncio.open_connection(sock=end) for end in socket.socketpair()]
    here, there = Channel(*near), Channel(*far, max_bytes=MAX_ORDER_BYTES)
    relay = RelaysUplink(machine := Machine(), file)
    there.handlers = {} if is_old else relay.handlers(lambda: is_driving)
    remote = RelayedMachine(HostConnections("h1", "", relay=here))
    async with asyncio.TaskGroup() as group:
        tasks = [*map(group.create_task, (remote.serve(here), relay.run(), here.run(), there.run()))]
        yield remote, here, machine
        for task in tasks:
            task.cancel()


def recalled(file):
    RelaysUplink(machine := Machine(), file).recall()
    return machine.orders


async def test_the_last_order_arrives_whole_and_outlasts_the_relay(tmp_path):
    async with connected(file := tmp_path / "state" / "order") as (remote, _, machine):
        for wanted in (order(80, 443), order(80), Order(desired=None)):
            remote.obey(wanted)
            await until(lambda wanted=wanted: recalled(file) == [wanted])
            assert machine.orders[-1] == wanted


@pytest.mark.ci
async def test_an_order_with_a_range_of_ports_ends_no_connection(tmp_path):
    wanted = order(*range(10_000, 27_000))
    assert len(msgspec.msgpack.encode(wanted)) > MAX_FRAME_BYTES
    async with connected(tmp_path / "order") as (_, channel, machine):
        await channel.call("uplink_order", wanted)
        assert machine.orders == [wanted]


async def test_each_report_arrives_with_its_faults(tmp_path):
    missed = fault_kinds.RULE_ONLY_FOR_BRIDGES(rule="'-j DROP'", network="red", prefix=SUBNET.prefix)
    async with connected(tmp_path / "order") as (remote, _, machine):
        for fields in ({}, {"refused": {"p80": ("taken", "stop it")}}, {"warnings": (missed,)}):
            machine.report = replace(machine.report, **fields)
            machine.on_report()
            await until(lambda: remote.report == machine.report)


async def test_the_last_order_ends_on_a_host_that_has_lost_docker(tmp_path):
    (file := tmp_path / "order").write_bytes(formats.encode(order(80)))
    async with connected(file, is_driving=False) as (_, channel, machine):
        ending = asyncio.create_task(end_host_uplink(HostConnections("h1", "", relay=channel)))
        await until(lambda: recalled(file) == machine.orders == [Order(desired=None)])
        ending.cancel()


async def test_a_former_controller_gives_no_order(tmp_path):
    async with connected(file := tmp_path / "order", is_driving=False) as (_, channel, machine):
        await channel.call("uplink_order", order(80))
    assert (machine.orders, file.exists()) == ([], False)


@pytest.mark.parametrize("address", ["web", "10.0.0.2 accept", "fe80::1%eth0", ""])
async def test_only_addresses_reach_the_rules(tmp_path, address):
    wrong_exit = dataclasses.replace(order().desired, exits={4: address})
    async with connected(file := tmp_path / "order") as (_, channel, machine):
        for wanted in (order(80, address=address), Order(desired=wrong_exit)):
            with pytest.raises(OSError, match="does not appear to be"):
                await channel.call("uplink_order", wanted)
            file.write_bytes(formats.encode(wanted))
            assert machine.orders == recalled(file) == []


def with_port(**fields):
    return {"ports": (dataclasses.replace(order(80).desired.ports[0], **fields),)}


@pytest.mark.parametrize(
    "fields",
    [
        {"mtu_bytes": -1},
        {"tunnel_ports": (1 << 16,)},
        {"exits": {4: "198.19.64.0/24"}},
        {"exits": {6: "198.19.64.2"}},
        with_port(target=Target("10.0.0.0/24", 80, "10.0.0.1")),
        with_port(relayed=Port("tcp", "::", 1 << 16, "10.0.0.2", 80, "10.0.0.1", "")),
        with_port(relayed=Port("tcp", "::", 80, "10.0.0.2", 80, "10.0.0.1", "web")),
    ],
)
def test_a_saved_order_that_the_kernel_can_not_have_is_not_obeyed(tmp_path, fields):
    wanted = Order(desired=dataclasses.replace(order().desired, **fields))
    (file := tmp_path / "order").write_bytes(formats.encode(wanted))
    assert recalled(file) == []


@pytest.mark.parametrize("seed", range(30))
def test_a_damaged_file_raises_nothing(tmp_path, seed):
    chance, data = random.Random(seed), bytearray(formats.encode(order(80)))
    data[chance.randrange(len(data))] = chance.randrange(256)
    (file := tmp_path / "order").write_bytes(data)
    assert len(recalled(file)) <= 1
    file.write_bytes(data[: chance.randrange(len(data))])
    assert recalled(file) == []


async def test_an_order_that_can_not_be_saved_is_obeyed_and_reported(tmp_path):
    (tmp_path / "state").touch()
    async with connected(tmp_path / "state" / "order") as (remote, _, machine):
        remote.obey(order(80))
        await until(lambda: remote.report and remote.report.warnings)
        assert (machine.orders, remote.report.warnings[0].kind) == ([order(80)], fault_kinds.UPLINK_UNSAVED)


async def test_an_old_relay_is_reported_and_keeps_its_connection(tmp_path):
    async with connected(tmp_path / "order", is_old=True) as (remote, channel, _):
        remote.obey(order(80))
        await until(lambda: remote.report)
        assert ("upgrade" in remote.report.fault, remote.report.versions) == (True, ())
        assert not channel.ended.is_set()


@pytest.mark.parametrize("devices", [["docker_gwbridge"], ["docker_gwbridge", "plait-host"]])
def test_a_relay_reports_a_rule_that_misses_new_containers(tmp_path, monkeypatch, devices):
    monkeypatch.setattr(firewalls, "egress_probes", list)
    firewall = relays_machine(tmp_path)._firewall
    firewall._tables = [iptables("filter", *(f"DOCKER-USER -i {device} -j DROP" for device in devices))]
    firewall.judge((), [ContainerSubnet("red", SUBNET.prefix)])
    assert [fault.kind for fault in firewall.faults] == [fault_kinds.RULE_ONLY_FOR_BRIDGES][
        len(devices) - 1 :
    ]


async def test_an_earlier_port_is_served_only_if_the_input_chains_admit_it(monkeypatch):
    async def served(*rules):
        monkeypatch.setattr(listing, "read", lambda: [iptables("filter", *rules, tool="ip6tables")])
        return {
            port.listener.number
            for port in (await machine._without_closed_ports(wanted, {"firewalls"})).ports
        }

    machine, wanted = UplinkMachine(Mock(), Mock(), Mock()), order(80, 443, 8080).desired
    ports = (dataclasses.replace(port, is_earlier=port.listener.number != 8080) for port in wanted.ports)
    wanted = dataclasses.replace(wanted, ports=tuple(ports))
    assert await served("INPUT -p tcp --dport 443 -j ACCEPT", "INPUT -j DROP") == {443, 8080}
    assert await served("INPUT -p tcp --dport 22 -j DROP") == {80, 443, 8080}


@pytest.mark.parametrize(
    ("rules", "is_closed"),
    [
        (["-s 2001:db8::/32 -j DROP"], True),
        (["-i eth1 -j DROP"], True),
        (["-d 2001:db8::1/128 -j DROP"], True),
        (["-m set --match-set banned src -j DROP"], True),
        (["-s 2001:db8::/32 -p tcp --dport 80 -j DROP", "-p tcp --dport 80 -j ACCEPT"], True),
        (["-i eth0 -p tcp --dport 80 -j ACCEPT", "-j DROP"], True),
        (["-p tcp --dport 80 -j ACCEPT", "-s 2001:db8::/32 -j DROP", "-j DROP"], False),
        (["-s 2001:db8::/32 -p tcp --dport 22 -j DROP"], False),
        (["-i lo -j ACCEPT", "-s ::1/128 -j DROP", "-m conntrack --ctstate INVALID -j DROP"], False),
        (["-m rt --rt-type 0 -j DROP", "-s fd7a::/48 ! -i tailscale0 -j DROP"], False),
    ],
)
def test_an_earlier_port_stays_closed_if_a_rule_refuses_some_of_its_clients(rules, is_closed):
    tables = [iptables("filter", *(f"INPUT {rule}" for rule in rules), tool="ip6tables")]
    assert bool(closed_ports(order(80).desired.ports, tables, {6: "eth0"})) == is_closed

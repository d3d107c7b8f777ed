"""`plug` and `unplug` at real agents: whoever has a namespace gets a network, and nothing of it is left."""

import asyncio
import fcntl
import json
import os
import signal
import socket
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from tests.lab.assignment.assigning import tell
from tests.lab.conftest import MakeContainer, MakeNetwork
from tests.lab.doctor.conftest import doctor
from tests.support.traffic.wire import Wire

from plait.agent.api.calls import CallFailed, call
from plait.intent import audit
from plait.lab import netns
from plait.lab.errors import CommandError
from plait.lab.host import LabHost, plait_command
from plait.lab.lab import Lab
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.model.entities import DhcpOption
from plait.net.devices import links, namespaces
from plait.net.host_uplink import link


def plug(host: LabHost, name: str, **options: Any) -> Any:
    return asyncio.run(call(host.agent_socket, "plug", name=name, **options))


def unplug(host: LabHost, name: str) -> bool:
    return bool(asyncio.run(call(host.agent_socket, "unplug", name=name))["was_plugged"])


def devices(host: LabHost) -> set[str]:
    """The host's ends of links that are somebody's."""
    found = namespaces.inside(host.namespace, lambda: links.aliases("p"))
    return {device for device, alias in found.items() if alias} - {link.DEVICE, link.TO_SWITCH}


def nothing_is_left(lab: Lab, network: str) -> bool:
    """No port, no link, no claim, no flow."""
    return (
        not lab.frontend.run(lambda intent: intent.ports.list(network=network))
        and not any(devices(host) for host in lab.hosts.values())
        and not lab.frontend.run(lambda intent: audit(intent.store))
        and not lab.differences()
    )


def test_an_endpoint_that_is_plugged_in_again_gets_its_former_address_if_that_is_free(
    lab: Lab, network: MakeNetwork, container: MakeContainer
) -> None:
    net, namespace, h1 = network().id, container(), lab.host("h1")
    former = plug(h1, "again", network=net, namespace=namespace)["addresses"]
    unplug(h1, "again")
    assert plug(h1, "again", network=net, namespace=namespace)["addresses"] == former
    unplug(h1, "again")
    plug(h1, "rival", network=net, namespace=container(), addresses=[former[0].partition("/")[0]])
    assert plug(h1, "again", network=net, namespace=namespace)["addresses"] != former
    for name in ("again", "rival"):
        unplug(h1, name)
    wait_until(lambda: nothing_is_left(lab, net), "nothing is left")


@pytest.mark.slow
def test_ipv6_is_refused_with_the_remedy_when_the_mtu_is_too_small(
    lab: Lab, container: MakeContainer
) -> None:
    subnets = ["10.9.0.0/24", "fd00:9::/64"]
    lab.frontend.run(lambda intent: intent.networks.create("narrow", subnets=subnets, mtu_bytes=1230))
    h1, problem = lab.host("h1"), "network 'narrow' has an MTU of 1230, but IPv6 needs 1280"
    with pytest.raises(CallFailed, match=f"{problem}: give it an MTU of 1280"):
        plug(h1, "both", network="narrow", namespace=container())
    assert problem in [each["problem"] for each in doctor(lab, "mtu")["findings"]]
    plug(h1, "old", network="narrow", namespace=container(), addresses=["10.9.0.7"])
    unplug(h1, "old")
    wait_until(lambda: nothing_is_left(lab, "narrow"), "nothing is left")
    lab.frontend.run(lambda intent: intent.networks.delete("narrow", cascade=True))


def test_the_first_packet_arrives_and_nothing_is_left(
    lab: Lab, network: MakeNetwork, container: MakeContainer
) -> None:
    net, (one, other) = network().id, (container(), container())
    h1, h2 = lab.host("h1"), lab.host("h2")
    first = plug(h1, "first", network=net, namespace=one, addresses=["10.0.0.77"], mac="02:00:00:00:00:77")
    assert (first["addresses"], first["mac"]) == (["10.0.0.77/24"], "02:00:00:00:00:77")
    second = plug(h2, "second", network=net, namespace=other, interface="net1")
    wait_until(lambda: second["mac"] in str(h1.ask("flows")), "h1 knows second")
    assert Pinger(Path(other).name, ["10.0.0.77"], interval_s=0.02).run(count=3, wait_s=1).lost == 0
    assert plug(h1, "first", network=net, namespace=one) == first, "an equal request changes nothing"
    moved = plug(h1, "first", network=net, namespace=one, addresses=["10.0.0.78"])
    assert moved["addresses"] == ["10.0.0.78/24"], "another address replaces the endpoint"

    assert unplug(h1, "first")
    assert unplug(h2, "second")
    assert not unplug(h2, "second")
    wait_until(lambda: nothing_is_left(lab, net), "nothing is left")


def test_a_container_that_is_gone_and_one_whose_port_is_deleted_leave_nothing(
    lab: Lab, network: MakeNetwork, container: MakeContainer
) -> None:
    net, (gone, cut) = network().id, (container(), container())
    plug(lab.host("h1"), "gone", network=net, namespace=gone)
    plug(lab.host("h1"), "cut", network=net, namespace=cut)
    plug(lab.host("h1"), "machine", network=net, tap=True)
    netns.ip_batch([f"netns del {Path(gone).name}"])
    for name in ("cut", "machine"):
        lab.frontend.run(lambda intent, name=name: intent.ports.delete(name))
    wait_until(lambda: nothing_is_left(lab, net), "nothing is left")


def test_an_agent_that_is_killed_while_it_plugs_in_leaves_nothing_that_is_half_made(
    lab: Lab, network: MakeNetwork, container: MakeContainer
) -> None:
    net, host = network().id, lab.host("h3")
    containers = {f"c{number}": container() for number in range(8)}

    def try_to_plug(name: str) -> bool:
        try:
            return bool(plug(host, name, network=net, namespace=containers[name]))
        except CallFailed:
            return False

    with ThreadPoolExecutor(len(containers)) as pool:
        trying = [pool.submit(try_to_plug, name) for name in containers]
        wait_until(lambda: devices(host), "a link is there")
        host.kill_agent(signal.SIGKILL)
        plugged = {name for name, each in zip(containers, trying, strict=True) if each.result()}
    assert plugged != containers.keys(), "the agent was killed too late for this test"
    host.start_agent()
    lab.wait_ready(host.name)

    def are_whole() -> bool:
        """Every link has a port, every port a link; those that were answered are among them."""
        ports = lab.frontend.run(lambda intent: intent.ports.list(network=net))
        return devices(host) == {port.device for port in ports} and plugged <= {port.name for port in ports}

    wait_until(are_whole, "links and ports belong together")
    for name, namespace in containers.items():
        plug(host, name, network=net, namespace=namespace)
        assert unplug(host, name)
    wait_until(lambda: nothing_is_left(lab, net), "nothing is left")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"network": "nowhere"}, "no network 'nowhere' in project 'default'"),
        ({"addresses": ["10.9.9.9"]}, "address 10.9.9.9 lies outside the subnets"),
        ({"addresses": ["10.0.0.9"]}, "address 10.0.0.9 is taken by port 'stands'"),
        ({"mac": "02:00:00:00:00:09"}, "MAC 02:00:00:00:00:09 is taken by port 'stands'"),
        ({"interface": "lo"}, "interface 'lo' exists already in"),
        ({"namespace": "/proc/1/ns/mnt"}, "network namespace /proc/1/ns/mnt does not exist"),
        ({"tap": True}, "either a namespace or a tap"),
        ({"adresses": []}, "unknown field `adresses`"),
    ],
)
def test_plug_refuses_a_bad_request_in_one_line_and_leaves_nothing(
    lab: Lab, network: MakeNetwork, container: MakeContainer, options: dict[str, Any], reason: str
) -> None:
    net, host = network().id, lab.host("h1")
    stands = {"addresses": ["10.0.0.9"], "mac": "02:00:00:00:00:09"}
    plug(host, "stands", network=net, namespace=container(), **stands)
    with pytest.raises(CallFailed) as refused:
        plug(host, "refused", **{"network": net, "namespace": container()} | options)
    assert reason in str(refused.value)
    assert "\n" not in str(refused.value)
    assert unplug(host, "stands")
    wait_until(lambda: nothing_is_left(lab, net), "nothing is left")


def test_a_virtual_machine_speaks_by_its_tap(lab: Lab, network: MakeNetwork) -> None:
    net, host = network().id, lab.host("h1")
    asks_for_its_gateway(host, plug(host, "machine", network=net, tap=True))
    assert unplug(host, "machine")
    wait_until(lambda: nothing_is_left(lab, net), "nothing is left")


@pytest.mark.slow
def test_machines_keep_their_ports_when_their_host_loses_its_taps(lab: Lab, network: MakeNetwork) -> None:
    net, host = network().id, lab.host("h1")
    machines = {"plain": {}, "rich": {"owner": 1234}}
    plugged = {name: plug(host, name, network=net, tap=True, **more) for name, more in machines.items()}
    for command in (
        "group create machines",
        "group member add machines plain rich",
        "qos set port rich --egress 10mbit",
        f"metadata set rich --user-data {__file__}",
        f"port create inner --network {net} --parent rich --vlan 100",
    ):
        host.run(plait_command(), *command.split())
    # As an earlier version has written it.
    lab.frontend.run(lambda intent: intent.ports.set("plain", tap_owner=None))
    before = lab.frontend.run(lambda intent: intent.ports.list(network=net))
    assert {each.name: each.tap_owner for each in before} == {"inner": None, "plain": None, "rich": 1234}
    host.kill_agent()
    for each in plugged.values():
        host.run("ip", "link", "del", each["device"])
    host.start_agent()
    lab.wait_ready("h1")
    assert host.run("cat", f"/sys/class/net/{plugged['rich']['device']}/owner").strip() == "1234"
    host.run("ip", "link", "del", plugged["plain"]["device"])
    for name, more in machines.items():
        assert plug(host, name, network=net, tap=True, **more) == plugged[name]
        asks_for_its_gateway(host, plugged[name])
    assert lab.frontend.run(lambda intent: intent.ports.list(network=net)) == before
    host.run(plait_command(), "status", "--wait", "60")
    assert all(unplug(host, name) for name in machines)
    wait_until(lambda: nothing_is_left(lab, net), "nothing is left")
    lab.frontend.run(lambda intent: intent.groups.delete("machines"))


def asks_for_its_gateway(host: LabHost, plugged: Any) -> None:
    mac, address = bytes.fromhex(plugged["mac"].replace(":", "")), plugged["addresses"][0].partition("/")[0]
    # An ARP request for the gateway (RFC 826).
    ends = mac + socket.inet_aton(address), bytes(6) + socket.inet_aton(plugged["gateways"][0])
    question = b"\xff" * 6 + mac + bytes.fromhex("0806 0001 0800 0604 0001") + b"".join(ends)

    def asked() -> bytes:
        """As QEMU does: the tap is opened where it is, and is one's own from then on."""
        with open("/dev/net/tun", "r+b", buffering=0) as tap:
            device = struct.pack("16sH22x", plugged["device"].encode(), 0x1002)
            fcntl.ioctl(tap, 0x400454CA, device)  # TUNSETIFF
            os.set_blocking(tap.fileno(), False)

            def answer() -> bytes:
                tap.write(question)
                while frame := tap.read(2000):
                    if frame[12:14] == question[12:14]:
                        return frame
                return b""

            return wait_until(answer, "the gateway answers")

    answer = namespaces.inside(host.namespace, asked)
    assert answer[:6] == mac
    assert answer[20:22] == b"\0\2", "a reply"
    assert answer[28:32] == socket.inet_aton(plugged["gateways"][0])


def test_default_route_uses_the_first_of_several_networks(
    lab: Lab, network: MakeNetwork, container: MakeContainer
) -> None:
    one, host = container(), lab.host("h1")
    first, second = network().id, lab.network("second", "10.1.0.0/24", "fd00:11::/64").id
    plug(host, "first", network=first, namespace=one)
    plug(host, "second", network=second, namespace=one, interface="eth1")
    for family, gateway in (("-4", "10.0.0.1"), ("-6", "fd00:10::1")):
        command = ["ip", family, "-n", Path(one).name, "route", "show", "default"]
        shown = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        assert [line.split()[2:5] for line in shown.splitlines()] == [[gateway, "dev", "eth0"]]
    for name, net in (("first", first), ("second", second)):
        assert unplug(host, name)
        wait_until(
            lambda net=net: not lab.frontend.run(lambda i: i.ports.list(network=net)), "no port is left"
        )
    lab.frontend.run(lambda intent: intent.networks.delete(second, cascade=True))


def test_a_network_without_a_free_address_says_so(lab: Lab, container: MakeContainer) -> None:
    host, net = lab.host("h1"), lab.network("tiny", "10.0.0.0/30").id
    plug(host, "last", network=net, namespace=container())
    with pytest.raises(CallFailed, match="is full: 1 of 1 addresses in use"):
        plug(host, "late", network=net, namespace=container())
    assert unplug(host, "last")
    wait_until(lambda: nothing_is_left(lab, net), "nothing is left")
    lab.frontend.run(lambda intent: intent.networks.delete(net, cascade=True))


@pytest.mark.slow
def test_the_command_says_what_the_endpoint_has_and_takes_it_out_again(
    lab: Lab, network: MakeNetwork, container: MakeContainer
) -> None:
    net, host = network().id, lab.host("h1")
    plait = (plait_command(), "port")
    plugged = json.loads(
        host.run(*plait, "plug", "by-hand", "--network", net, "--netns", container(), "-o", "json")
    )
    assert plugged["addresses"] == ["10.0.0.2/24", "fd00:10::2/64"]
    assert "by-hand deleted" in host.run(*plait, "unplug", "by-hand")
    with pytest.raises(CommandError, match="'by-hand' is not plugged in here"):
        host.run(*plait, "unplug", "by-hand")
    wait_until(lambda: nothing_is_left(lab, net), "nothing is left")


@pytest.mark.slow
def test_a_virtual_machine_boots_from_the_network(
    lab: Lab, network: MakeNetwork, container: MakeContainer, tmp_path: Path
) -> None:
    """iPXE, as QEMU's network cards have it, asks the server for the file that DHCP names."""
    of, server, host = network(), container(), lab.host("h1")
    served = plug(lab.host("h2"), "server", network=of.id, namespace=server)["addresses"][0].partition("/")[0]
    options = DhcpOption(4, 66, served.encode().hex()), DhcpOption(4, 67, b"boot.ipxe".hex())
    tell(lab, of, version=4, dhcp_options=options)
    plugged = plug(host, "machine", network=of.id, tap=True)
    tap = f"tap,id=n,ifname={plugged['device']},script=no,downscript=no,vnet_hdr=off"
    card = f"virtio-net-pci,netdev=n,mac={plugged['mac']}"
    machine = ("qemu-system-x86_64", "-nodefaults", "-display", "none", "-serial", "stdio", "-m", "32")
    command = ("ip", "netns", "exec", host.namespace, *machine, "-netdev", tap, "-device", card, "-boot", "n")
    with Wire(Path(server).name) as wire, (tmp_path / "serial").open("w") as serial:
        running = subprocess.Popen(command, stdout=serial, stderr=serial, stdin=subprocess.DEVNULL)
        try:
            # RFC 1350, section 5: a read request.
            wire.until(lambda frame: b"\0\1boot.ipxe\0" in frame, timeout_s=60)
        finally:
            running.kill()
            running.wait()
    assert unplug(host, "machine")
    assert unplug(lab.host("h2"), "server")

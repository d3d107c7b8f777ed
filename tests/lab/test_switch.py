"""The switch dies, or somebody's hand is in it: all comes back by itself."""

import re
import socket

import pytest
from tests.lab.conftest import MakeEndpoint, MakeNetwork
from tests.lab.failures.outage import unlink
from tests.lab.policy.conftest import obeyed

from plait.flows.pipeline import Table
from plait.lab import netns
from plait.lab.host import UNDERLAY_BRIDGE, UNDERLAY_LINK, LabHost
from plait.lab.lab import Lab, uses_kernel_datapath
from plait.lab.pinger import Pinger
from plait.lab.waiting import wait_until
from plait.net.devices.isolation import is_sealed
from plait.net.transport.lent_sockets import ROOM_BYTES

HOST = "h1"
IN_KERNEL = uses_kernel_datapath()


def test_a_port_keeps_its_fast_path_and_its_isolation_when_its_device_returns(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    end, peer = endpoint(of, HOST), endpoint(of, "h2")
    at_switch = end.at_switch
    unlink(lab, end)
    end.relink(end.host)
    end.configure(end.plug)
    wait_until(lambda: peer.reaches(end.v4), "the new device carries packets")
    assert end.at_switch == at_switch
    if not IN_KERNEL:
        wait_until(lambda: netns.inside(end.host.namespace, lambda: is_sealed(end.device)), "it is isolated")


def test_a_vswitchd_that_was_killed_has_everything_back_without_help(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    one, beside, two = endpoint(of, HOST), endpoint(of, HOST, multicast=("239.1.1.1",)), endpoint(of, "h2")
    targets = [beside.v4, two.v4, beside.v6, two.v6]
    assert all(one.ping(target).lost == 0 for target in targets)
    host = lab.host(HOST)
    before = host.switch.flows()
    host.restart_vswitchd()
    wait_until(lambda: all(one.reaches(target) for target in targets), "everybody is reached again")
    wait_until(lambda: host.switch.flows() == before, "the flows are as they were")
    if not IN_KERNEL:
        wait_until(
            lambda: _have_room(host, one.at_switch, UNDERLAY_LINK), "devices have room for bursts again"
        )
    assert all(one.ping(target, count=10).lost == 0 for target in targets)
    assert all(two.ping(target).lost == 0 for target in one.addresses)
    wait_until(lambda: lab.differences() == {}, "all agents agree with their switches")


@pytest.mark.slow
def test_an_ovsdb_server_that_was_killed_is_connected_again_without_help(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    one, two = endpoint(of, HOST), endpoint(of, "h2")
    host = lab.host(HOST)
    before = host.switch.flows()
    # Open vSwitch itself forwards nothing meanwhile where its main thread is the datapath, as it is here.
    host.switch.kill_ovsdb()
    host.switch.start_ovsdb()
    wait_until(lambda: one.reaches(two.v4), "traffic goes on")
    assert host.switch.flows() == before
    late = endpoint(of, HOST)
    assert two.ping(late.v4).lost == two.ping(one.v4).lost == 0
    lab.wait_ready(HOST)
    wait_until(lambda: lab.differences() == {}, "all agents agree with their switches")


@pytest.mark.skipif(IN_KERNEL, reason="the kernel's datapath takes packets from devices without sockets")
def test_bursts_find_room_at_the_devices_of_endpoints_and_at_the_underlay_s(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    one = endpoint(network(), HOST)
    wait_until(lambda: _have_room(one.host, one.at_switch, UNDERLAY_LINK), "there is room for bursts")


def _have_room(host: LabHost, *devices: str) -> bool:
    """Whether the switch's packet sockets of these devices have it."""
    shown = host.run("ss", "--packet", "--numeric", "--memory")
    return all(re.search(rf":{device} .*,rb{ROOM_BYTES},", shown) for device in devices)


@pytest.mark.slow
@pytest.mark.skipif(IN_KERNEL, reason="the kernel's datapath keeps cached flows that are still right")
def test_after_a_change_of_flows_nothing_is_cached_from_before(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    # Beside each other: tunnels lose packets when links come and go (docs/design/open-vswitch.md).
    one, two = endpoint(of, HOST), endpoint(of, HOST)
    pings = Pinger(one.namespace, [two.v4], interval_s=0.01).start()
    assert pings.wait_answered(100)
    endpoint(of, HOST)
    wait_until(lambda: lab.differences() == {}, "the switch is in step")
    assert pings.wait_answered()
    report = pings.stop(wait_s=5)
    assert report.lost == 0
    flows = lab.host(HOST).switch.appctl("dpctl/dump-flows", "-m")
    pattern = rf"in_port\({one.at_switch}\).*eth_type\(0x0800\).*packets:(\d+)"
    met = max(map(int, re.findall(pattern, flows)))
    assert met <= report.sent - 100, "the cached flow is the one from before"


@pytest.mark.slow
@pytest.mark.parametrize(
    "by_hand",
    [
        ("del-flows", "br-int"),
        ("del-flows", "br-int", f"table={Table.L2}"),
        ("add-flow", "br-int", "table=0,priority=40000,actions=drop"),
        ("add-flow", "br-int", f"table={Table.L2},priority=9,actions=drop"),
        ("mod-flows", "br-int", f"table={Table.L2},actions=drop"),
        ("mod-flows", "br-int", "table=0,actions=drop"),
        ("del-groups", "br-int"),
        ("add-group", "br-int", "group_id=77,type=all,bucket=actions=drop"),
    ],
    ids=" ".join,
)
def test_agent_undoes_and_logs_flows_that_were_changed_by_hand(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint, by_hand: tuple[str, ...]
) -> None:
    of = network()
    one, two = endpoint(of, HOST, multicast=("239.1.1.1",)), endpoint(of, "h2", multicast=("239.1.1.1",))
    assert one.ping(two.v4).lost == 0
    host = lab.host(HOST)
    flows, groups = host.switch.flows(), _groups(host)
    warnings = len(_warnings(lab))
    command, bridge, *arguments = by_hand
    host.switch.ofctl(command, bridge, *arguments)
    wait_until(
        lambda: (host.switch.flows(), _groups(host)) == (flows, groups),
        f"{' '.join(by_hand)} is undone",
    )
    obeyed(lab, HOST)
    assert one.ping(two.v4).lost == 0
    wait_until(lambda: len(_warnings(lab)) > warnings, "the agent says that it repaired something")


def _groups(host: LabHost) -> list[str]:
    """The groups of the switch, which lists them in an order that depends on what it had before."""
    return sorted(host.switch.ofctl("dump-groups", "br-int").splitlines())


def _warnings(lab: Lab) -> list[str]:
    return [line for line in lab.host(HOST).agent_log.read_text().splitlines() if '"warning"' in line]


@pytest.mark.slow
def test_a_port_taken_out_of_the_bridge_by_hand_is_put_back(
    lab: Lab, network: MakeNetwork, endpoint: MakeEndpoint
) -> None:
    of = network()
    one, two = endpoint(of, HOST), endpoint(of, "h2")
    host = lab.host(HOST)
    for what in (one.at_switch, "plait-vx-7948"):
        host.switch.vsctl("del-port", "br-int", what)
        wait_until(lambda: one.reaches(two.v4), f"{what} is back")
    host.switch.vsctl("del-br", "br-int")
    wait_until(lambda: one.reaches(two.v4), "the bridge is back")
    wait_until(lambda: lab.differences() == {}, "all agents agree with their switches")


@pytest.mark.slow
def test_an_agent_is_ready_and_names_the_flows_that_the_switch_refuses(
    bare: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = bare.host(HOST)
    # Open vSwitch then refuses all flows that match or track connections.
    host.switch.appctl("dpif/set-dp-features", UNDERLAY_BRIDGE, "ct_state", "false")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(host.directory / "notify"))
        systemd.settimeout(20)
        monkeypatch.setenv("NOTIFY_SOCKET", systemd.getsockname())
        host.start_agent()
        state, _, status = systemd.recv(1000).decode().partition("\n")
    components = host.ask("status")["components"]
    assert components["names"] == "ok", "containers that start now find names"
    refusal = components["switch flows"]
    assert refusal.startswith("the switch refuses ")
    assert refusal.endswith("NXBMC_CT_DATAPATH_SUPPORT")
    assert state == "READY=1"
    assert status.endswith(f"; {refusal}")

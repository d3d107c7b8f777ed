"""Programming and plugging at a real Open vSwitch, while somebody else reaches in."""

import asyncio
import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from ipaddress import IPv6Address
from pathlib import Path
from typing import Any

import msgspec
import pytest

from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.agent.options.switch import Datapath
from plait.agent.part import ConnectionPart, DevicePart, Parts
from plait.agent.punts.uplink_neighbours import packets_to_neighbours
from plait.agent.punts.wiring import PacketServices
from plait.agent.switch import database
from plait.agent.switch.access import LocalSwitch, SwitchLink
from plait.agent.switch.conntrack import Conntrack
from plait.agent.switch.database import SwitchDatabase
from plait.agent.switch.flows import FlowProgramming
from plait.agent.switch.tunnel_ports import TunnelPorts
from plait.flows.pipeline import Table
from plait.model.entities import LiveHost, Network, Port, Transport
from plait.model.networks.qos import Qos
from plait.model.view.records import Attachment, Change, Key, Neighbour, Number, Tunnels, Uplinks
from plait.net.ovs.openflow import OpenFlowConnection
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import BridgeInfo, PlugFailure, Underlay
from plait.wire.openflow.mods import FlushConnections
from plait.wire.ovsdb.operations import OvsdbError

from .conftest import DATAPATH, wait_for

pytestmark = pytest.mark.lab

ADDRESS = "172.16.5.1"
BRIDGE = "br-int"
DATAGRAM = "02000000000102000000000208004500002000000000401166cb0a0000010a00000203e80050000c000000000000"
"""From 10.0.0.1:1000 to 10.0.0.2:80."""
RED = Network(id="red", name="red", vni=5000)


def port(id: str, device: str | None = None, *, mac: str = "02:00:00:00:00:01", **fields: Any) -> Port:
    return Port(id=id, name=id, network="red", mac=mac, host="h1", device=device, **fields)


class Host(ConnectionPart):
    """An engine with the parts of an agent that drive its switch."""

    def __init__(self, switch: Any) -> None:
        self.switch = switch
        # Not the socket itself, so that a test can take it away.
        self.control = Path(switch.rundir, "control")
        self.control.symlink_to(f"{switch.rundir}/{BRIDGE}.mgmt")
        self.engine = Engine("h1")
        self.state = self.engine.faults.state
        self.confirmations = 0
        self.stuck_reasons: list[str] = []
        self.link = SwitchLink()
        self.parts = Parts(self, PacketServices(self.engine, self.link))
        self.plugging = SwitchDatabase(
            self.engine,
            self.parts,
            SwitchLink(),
            LocalSwitch(switch.target, f"unix:{self.control}"),
            config=Config(host="h1", bridge=BRIDGE, datapath=Datapath(DATAPATH)),
            address=ADDRESS,
            tunnels=TunnelPorts(self.engine, address=ADDRESS, transports=(Transport.VXLAN,)),
            on_bridge=self._appear,
        )
        self.parts.add(self.plugging)
        access = LocalSwitch(switch.target, f"unix:{switch.rundir}/{BRIDGE}.mgmt")
        self.programming = FlowProgramming(self.engine, self.parts, self.link, access, portion=500)
        self.engine.gate.on_ready(self.engine.open_gate)
        self.engine.change([Change(Network, "red", RED)])

    def _appear(self, underlay: Underlay, bridge: BridgeInfo) -> None:
        live = LiveHost(name="h1", vtep=underlay.address, underlay_mtu_bytes=underlay.mtu_bytes)
        self.engine.change([Change(LiveHost, "h1", live)])

    def confirmed(self) -> None:
        self.confirmations += 1

    def stuck(self, reason: str) -> None:
        self.stuck_reasons.append(reason)

    def attachment(self, id: str) -> Attachment | None:
        return self.engine.view.get(Attachment, id)

    def flows(self) -> set[str]:
        dump = self.switch.ofctl("dump-flows", BRIDGE, "--no-stats", "--no-names")
        return {line.strip() for line in dump.splitlines() if "table=" in line or "actions=" in line}

    def track(self, *zones: int) -> None:
        """Put a connection into each of these zones."""
        for zone in zones:
            actions = f"ct(commit,zone={zone})"
            self.switch.ofctl("packet-out", BRIDGE, f"in_port=controller,packet={DATAGRAM},actions={actions}")

    def tracked(self) -> set[int]:
        """The zones that have connections."""
        return {int(zone) for zone in re.findall(r"zone=(\d+)", self.switch.appctl("dpctl/dump-conntrack"))}

    def is_right(self) -> bool:
        """The switch has as many flows as are desired, and nothing is pending."""
        return not self.engine.switch.pending and len(self.flows()) == len(self.engine.compiler.flows)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        parts = (self.engine, self.plugging, self.programming)
        tasks = [asyncio.create_task(part.run()) for part in parts]
        try:
            await until(lambda: self.state("switch database") == self.state("switch flows") == "ok")
            await until(lambda: self.engine.view.get(Tunnels, "") is not None)
            await until(self.is_right)
            yield
        finally:
            for task in tasks:
                task.cancel()
            outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        assert all(isinstance(outcome, asyncio.CancelledError) for outcome in outcomes), outcomes


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(20):
        while not condition():  # noqa: ASYNC110 - what is waited for is outside
            await asyncio.sleep(0.005)


@pytest.fixture
def host(switch: Any, monkeypatch: pytest.MonkeyPatch) -> Host:
    switch.vsctl("add-br", "br-ex", "--", "set", "bridge", "br-ex", f"datapath_type={DATAPATH}")
    wait_for(lambda: "br-ex" in switch.ip("-br", "link"), "br-ex has a device")
    switch.ip("address", "add", f"{ADDRESS}/24", "dev", "br-ex")
    switch.ip("link", "set", "br-ex", "up")
    underlay = Vswitch.underlay

    def underlay_inside(vswitch: Vswitch, address: str) -> Underlay:
        with switch.inside():
            return underlay(vswitch, address)

    monkeypatch.setattr(Vswitch, "underlay", underlay_inside)
    return Host(switch)


async def test_flows_that_somebody_changes_while_the_switch_answers_a_dump_are_put_back(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with host.running():
        dump_groups = OpenFlowConnection.dump_groups
        wanted = host.flows()

        async def dump_groups_late(connection: OpenFlowConnection) -> Any:
            monkeypatch.setattr(OpenFlowConnection, "dump_groups", dump_groups)
            host.switch.ofctl("del-flows", BRIDGE)
            await until(lambda: len(host.programming._since_dump or ()) == len(wanted))
            return await dump_groups(connection)

        monkeypatch.setattr(OpenFlowConnection, "dump_groups", dump_groups_late)
        # A group of somebody else's is what makes the agent compare everything.
        host.switch.ofctl("add-group", BRIDGE, "group_id=77,type=all")
        await until(lambda: OpenFlowConnection.dump_groups is dump_groups and host.flows() == wanted)


async def test_a_host_is_not_well_before_its_switch_has_the_flows(host: Host) -> None:
    assert host.state("switch flows") == "starting"
    async with host.running():
        assert host.state("switch flows") == "ok"


@pytest.mark.slow
async def test_groups_and_flows_that_somebody_deletes_one_after_the_other_are_put_back(host: Host) -> None:
    async with host.running():
        host.switch.add_veths("veth1")
        host.engine.change([Change(Port, "p", port("p", "veth1", multicast=("239.1.1.1",)))])
        await until(lambda: host.attachment("p") and host.is_right())
        wanted = host.flows()
        for _ in range(10):
            host.switch.ofctl("del-groups", BRIDGE)
            host.switch.ofctl("del-flows", BRIDGE)
            await until(lambda: host.flows() == wanted)
        assert "group_id=1," in host.switch.ofctl("dump-groups", BRIDGE)


class SeemsOld:
    """Stands before the switch's socket, and changes the version that it tells, while `is_old`."""

    def __init__(self, host: Host) -> None:
        self._target = f"{host.switch.rundir}/{BRIDGE}.mgmt"
        self.socket = f"{host.switch.rundir}/old"
        self.is_old = True
        self._writers: list[asyncio.StreamWriter] = []

    @asynccontextmanager
    async def standing(self) -> AsyncIterator[None]:
        async with await asyncio.start_unix_server(self._relay, self.socket):
            yield
            self.hang_up()

    def hang_up(self) -> None:
        for writer in self._writers:
            writer.close()

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_switch, to_switch = await asyncio.open_unix_connection(self._target)
        self._writers += [writer, to_switch]
        await asyncio.gather(self._pass(reader, to_switch), self._pass(from_switch, writer))

    async def _pass(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(1 << 20):
            if self.is_old:
                data = re.sub(rb"\d\.\d\.\d\0\0", b"2.17.9\0", data)
            writer.write(data)
        writer.close()


async def test_a_switch_that_is_too_old_is_named_and_its_flows_stay(host: Host) -> None:
    stuck = host.stuck_reasons
    old = SeemsOld(host)
    async with host.running():
        flows = host.flows()
    host.switch.ofctl("add-flow", BRIDGE, "table=99,priority=7,actions=drop")
    flows |= host.flows()
    access = LocalSwitch(host.switch.target, f"unix:{old.socket}")
    host.programming = FlowProgramming(host.engine, host.parts, host.link, access, portion=500)
    async with old.standing():
        running = asyncio.create_task(host.programming.run())
        await until(lambda: stuck)
        assert stuck == [host.state("switch flows")]
        assert "Open vSwitch 2.17.9 is too old" in stuck[0]
        assert host.flows() == flows
        old.is_old = False
        old.hang_up()
        await until(lambda: host.state("switch flows") == "ok" and host.is_right())
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


@pytest.mark.parametrize(
    ("number", "reason"),
    [
        # Open vSwitch has no ports between its own 16 bits and OpenFlow's reserved numbers.
        (0x10000, "the switch refuses"),
        (
            1 << 32,
            "OpenFlow's limits are exceeded by 2 objects: transport of network bad: in_port",
        ),
    ],
)
async def test_a_flow_that_can_not_be_is_named_and_the_others_are_there(
    host: Host, number: int, reason: str
) -> None:
    async with host.running():
        before = len(host.flows())
        no_port = Tunnels(((Transport.GRE, number), (Transport.VXLAN, 65001)))
        bad = Network(id="bad", name="bad", vni=5001, transport=Transport.GRE)
        host.engine.change([Change(Network, "bad", bad), Change(Tunnels, "", no_port)])
        host.engine.change([Change(Port, "p", port("p")), Change(Attachment, "p", Attachment("p", 5))])
        await until(lambda: reason in host.state("switch flows") and host.engine.switch.pending == 0)
        assert len(host.flows()) > before
        of_port = host.engine.compiler.made_by(Key("station", "p"))
        assert of_port
        assert host.engine.switch.in_step(of_port)
        usable = Tunnels(((Transport.VXLAN, 65001),))
        host.engine.change([Change(Network, "bad", None), Change(Tunnels, "", usable)])
        await until(lambda: host.state("switch flows") == "ok" and host.is_right())


FOREIGN = (
    "clone(" * 20 + "output:1" + ")" * 20,
    "learn(table=1,delete_learned,NXM_OF_ETH_DST[]=NXM_OF_ETH_SRC[],load:5->NXM_NX_REG0[])",
    "bundle(eth_src,0,active_backup,ofport,members:1,2)",
    "sample(probability=9,collector_set_id=1,obs_domain_id=1,obs_point_id=1)",
    "enqueue(1,2)",
    "push:NXM_NX_REG0[],pop:NXM_NX_REG1[]",
    "fin_timeout(idle_timeout=5)",
    "output(port=1,max_len=100)",
    "ct(commit,alg=ftp,nat(src=10.0.0.1-10.0.0.9:1-9,random),exec(set_field:1->ct_mark))",
    "write_actions(group:77)",
)


async def test_agent_removes_foreign_flows_groups_and_meters(host: Host) -> None:
    async with host.running():
        wanted = host.flows()
        host.switch.ofctl(
            "add-group", BRIDGE, "group_id=77,type=select,bucket=weight:3,actions=learn(table=1)"
        )
        host.switch.ofctl("add-meter", BRIDGE, "meter=77,pktps,stats,band=type=drop,rate=5")
        for priority, actions in enumerate(FOREIGN, 40000):
            host.switch.ofctl("add-flow", BRIDGE, f"table=99,priority={priority},tcp,actions={actions}")
        await until(lambda: host.programming.repaired > len(FOREIGN))
        await until(
            lambda: host.flows() == wanted and "group_id=77" not in host.switch.ofctl("dump-groups", BRIDGE)
        )


async def test_a_port_comes_in_once_its_number_leaves_room_for_its_zones(host: Host) -> None:
    async with host.running():
        host.switch.add_veths("veth1")
        theirs = port("p")
        host.engine.change([Change(Port, "p", theirs)])
        host.switch.vsctl(
            "add-port", BRIDGE, "veth1", "--", "set", "interface", "veth1",
            "ofport_request=20000", "external_ids:iface-id=p",
        )  # fmt: skip
        host.engine.change([Change(Port, "p", msgspec.structs.replace(theirs, device="veth1"))])
        asked = host.engine.view.get(Port, "p")
        assert asked is not None
        await until(lambda: host.plugging.problem(asked))
        assert "20000 is too large" in (host.plugging.problem(asked) or "")
        assert host.attachment("p") is None
        host.switch.vsctl("set", "interface", "veth1", "ofport_request=77")
        await until(lambda: host.attachment("p") == Attachment("p", 77) and host.is_right())
        assert host.plugging.problem(asked) is None


async def test_an_attachment_has_the_machine_that_libvirt_wrote(host: Host) -> None:
    async with host.running():
        host.switch.add_veths("vnet0")
        host.engine.change([Change(Port, "p", port("p"))])
        ids = "external_ids:iface-id=p", "external_ids:vm-id=its-uuid"
        host.switch.vsctl("add-port", BRIDGE, "vnet0", "--", "set", "interface", "vnet0", *ids)
        await until(lambda: host.attachment("p"))
        assert host.attachment("p").machine == "its-uuid"


async def test_a_hypervisor_names_a_port_by_its_name(host: Host) -> None:
    name = "3f8e0d5c-6a4b-4c2e-9d1f-0a1b2c3d4e5f"
    first, second = (msgspec.structs.replace(port(id), name=name) for id in ("p1", "p2"))

    def bind(*ports: Port) -> None:
        there = {each.id: each for each in ports}
        host.engine.change([Change(Port, id, there.get(id)) for id in ("p1", "p2", "p3")])

    def plug(device: str) -> None:
        ids = (f"external_ids:iface-id={name}", f"external_ids:attached-mac={first.mac}")
        host.switch.vsctl("add-port", BRIDGE, device, "--", "set", "interface", device, *ids)

    async with host.running():
        host.switch.add_veths("tap1")
        plug("tap1")
        await until(lambda: host.attachment(name))
        bind(first)
        await until(lambda: host.attachment("p1") == Attachment("p1", 1) and host.is_right())
        host.switch.vsctl("del-port", BRIDGE, "tap1")
        await until(lambda: host.attachment("p1") is None)
        plug("tap1")
        await until(lambda: host.attachment("p1") and host.is_right())
        wanted = host.flows()
        bind(second)
        await until(lambda: host.attachment("p2") and host.is_right())
        assert host.attachment("p1") is None
        assert len(host.flows()) == len(wanted)
        other = msgspec.structs.replace(second, id="p3", project="blue", mac="02:00:00:00:00:03")
        bind(second, other)
        await until(lambda: host.attachment("p2") is None and host.plugging.problem(second))
        assert host.attachment("p3") is None
        assert host.plugging.problem(other) == (
            f"external_ids:iface-id={name} matches 2 ports of this host (projects blue, default): "
            "write this port's id there, p3"
        )
        bind(second)
        await until(lambda: host.attachment("p2") and host.is_right())
        assert host.plugging.problem(second) is None


@pytest.mark.slow
async def test_a_port_that_leaves_takes_the_connections_of_both_of_its_zones_along(host: Host) -> None:
    async with host.running():
        host.switch.add_veths("veth1")
        host.engine.change([Change(Port, "p", port("p", "veth1"))])
        await until(lambda: host.attachment("p") and host.is_right())
        assert host.attachment("p") == Attachment("p", 1)
        host.track(1, 2, 0x4001, 0x4002)
        assert host.tracked() == {1, 2, 0x4001, 0x4002}
        host.engine.change([Change(Port, "p", None)])
        await until(lambda: host.tracked() == {2, 0x4002})
        asked = iter([{FlushConnections(2), FlushConnections(0x4002)}])
        # The second one is wanted again as soon as deleting begins.
        refused = await Conntrack(
            host.engine, LocalSwitch(host.switch.target, f"unix:{host.control}"), None
        ).delete(lambda: next(asked, {FlushConnections(2)}))
        assert not refused
        assert host.tracked() == {0x4002}


@pytest.mark.slow
@pytest.mark.parametrize("store_answers", ["before", "meanwhile", "after"])
async def test_without_a_state_cache_only_the_zones_of_a_replaced_port_are_flushed(
    host: Host, store_answers: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    own, replaced = port("own", "tap1"), port("replaced", mac="02:00:00:00:00:03")
    named = msgspec.structs.replace(port("named", mac="02:00:00:00:00:02"), name="vm")
    async with host.running():
        host.switch.add_veths("tap1", "tap2", "tap3")
        host.engine.change(Change(Port, each.id, each) for each in (own, named, replaced))
        await until(lambda: host.attachment("own"))
        for number, name in ((2, "vm"), (3, "replaced")):
            columns = (f"external_ids:iface-id={name}", f"ofport_request={number}")
            device = f"tap{number}"
            host.switch.vsctl("add-port", BRIDGE, device, "--", "set", "interface", device, *columns)
        await until(lambda: host.attachment("named") and host.attachment("replaced") and host.is_right())
    host.track(1, 2, 3, 0x4001, 0x4002, 0x4003)
    host.switch.vsctl("set", "interface", "tap3", "external_ids:iface-id=new")
    host.control.unlink()
    host = Host(host.switch)
    gate, at_opening = host.engine.gate, set()
    gate.wait_for("store")
    gate.on_open = lambda: at_opening.update(host.engine.view.ids(Attachment))

    def answer() -> None:
        ports = (own, named, port("new", mac=replaced.mac))
        host.engine.change(Change(Port, each.id, each) for each in ports)
        gate.mark_complete("store")

    async def answer_last() -> None:
        await until(lambda: gate.awaited <= {"store"})
        answer()

    dump_flows = OpenFlowConnection.dump_flows

    async def answer_and_dump(connection, **selection):
        if "store" in gate.awaited:
            await until(lambda: len(gate.awaited) == 2)
            answer()
        return await dump_flows(connection, **selection)

    if store_answers == "before":
        answer()
    elif store_answers == "meanwhile":
        monkeypatch.setattr(OpenFlowConnection, "dump_flows", answer_and_dump)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(answer_last())
        async with host.running():
            await until(lambda: host.attachment("new") and host.attachment("named") and host.is_right())
    assert host.tracked() == {1, 2, 0x4001, 0x4002}
    assert at_opening >= {"own", "named"}


@pytest.mark.slow
async def test_meters_that_somebody_changes_or_deletes_are_put_back_with_the_flows_that_use_them(
    host: Host,
) -> None:
    def meters() -> set[str]:
        # "meter=1000 kbps burst bands=\ntype=drop rate=2000 burst_size=600"
        return {each.strip() for each in host.switch.ofctl("dump-meters", BRIDGE).split("meter=")[1:]}

    async with host.running():
        host.switch.add_veths("veth1")
        limited = port("p", "veth1", qos=Qos(ingress_kbit_s=1000, egress_kbit_s=2000))
        host.engine.change([Change(Port, "p", limited)])
        await until(lambda: host.attachment("p") and host.is_right())
        wanted, wanted_flows = meters(), host.flows()
        assert len(wanted) == len(host.engine.compiler.meters)
        assert any("rate=2000 " in meter and meter.startswith("1000 kbps burst") for meter in wanted)
        assert sum("meter:1000" in flow or "meter:1001" in flow for flow in wanted_flows) == 2
        faster = "kbps,burst,band=type=drop,rate=99999,burst_size=99999"
        host.switch.ofctl("mod-meter", BRIDGE, f"meter=1000,{faster}")
        await until(lambda: meters() == wanted)
        host.switch.ofctl("add-meter", BRIDGE, f"meter=2222,{faster}")
        await until(lambda: meters() == wanted)
        host.switch.ofctl("del-meters", BRIDGE)
        await until(lambda: meters() == wanted and host.flows() == wanted_flows)
        await until(lambda: host.state("switch flows") == "ok" and host.is_right())
        assert host.programming.repaired
        # This empties the bridge, and the switch reports the flows alone.
        host.switch.vsctl("set-fail-mode", BRIDGE, "standalone")
        await until(lambda: meters() == wanted and host.flows() == wanted_flows)


@pytest.mark.slow
async def test_agent_does_not_send_flows_and_meters_that_the_switch_has(host: Host) -> None:
    async with host.running():
        host.switch.add_veths("veth1")
        limited = port("p", "veth1", qos=Qos(egress_kbit_s=2000))
        host.engine.change([Change(Port, "p", limited)])
        await until(lambda: host.attachment("p") and host.is_right())
        sent, confirmed = host.link.sent, host.confirmations
        assert sent > len(host.flows())
        # Compared anew, as after a restart.
        host.programming._compare_again()
        await until(lambda: host.confirmations > confirmed)
        assert host.link.sent == sent
        host.engine.change([Change(Port, "p", msgspec.structs.replace(limited, qos=None))])
        await until(lambda: host.is_right() and "meter=1000 " not in host.switch.ofctl("dump-meters", BRIDGE))


async def test_a_device_that_another_bridge_has_is_plugged_in_once_it_is_free(host: Host) -> None:
    async with host.running():
        host.switch.add_veths("veth1")
        host.switch.vsctl("add-port", "br-ex", "veth1")
        wanted = port("p", "veth1")
        host.engine.change([Change(Port, "p", wanted)])
        await until(lambda: host.plugging.problem(wanted) is not None)
        assert "br-ex" in (host.plugging.problem(wanted) or "")
        host.switch.vsctl("del-port", "br-ex", "veth1")
        await until(lambda: host.attachment("p") is not None)
        assert host.plugging.problem(wanted) is None


async def test_a_port_that_was_refused_for_a_moment_is_plugged_in_without_any_event(host: Host) -> None:
    class Flaky(DevicePart):
        failures_left = 2

        async def replace_devices(self, requests, attached):
            self.failures_left -= 1
            failures = [PlugFailure(each.port_id, each.device, "no such interface") for each in requests]
            return failures if self.failures_left >= 0 else requests

    host.parts.add(Flaky())
    async with host.running():
        host.switch.add_veths("veth1")
        host.engine.change([Change(Port, "p", wanted := port("p", "veth1"))])
        await until(lambda: host.attachment("p") is not None)
        assert host.plugging.problem(wanted) is None


async def test_a_device_that_could_not_be_isolated_is_tried_again(host: Host, monkeypatch) -> None:
    tries = []

    def seal(devices):
        tries.extend(device for device in devices if device == "veth1")
        return {"veth1": "no memory"} if "veth1" in devices and len(tries) < 7 else {}

    monkeypatch.setattr(database, "is_sealed", lambda device: False)
    monkeypatch.setattr(database, "seal", seal)
    async with host.running():
        host.switch.add_veths("veth1")
        host.engine.change([Change(Port, "p", port("p", "veth1"))])
        await until(lambda: len(tries) >= 7 or DATAPATH != "netdev")


async def test_flows_that_a_full_table_refused_are_installed_once_it_has_room(host: Host) -> None:
    limit = ("--id=@t", "create", "flow_table", "flow_limit=1", "overflow_policy=refuse")
    async with host.running():
        host.switch.vsctl("--", *limit, "--", "set", "bridge", BRIDGE, f"flow_tables:{Table.L2.value}=@t")
        host.engine.change([Change(Port, "p", port("p")), Change(Attachment, "p", Attachment("p", 5))])
        await until(lambda: "TABLE_FULL" in host.state("switch flows"))
        host.switch.vsctl("clear", "bridge", BRIDGE, "flow_tables")
        await until(lambda: host.state("switch flows") == "ok" and host.is_right())


async def test_a_problem_that_was_solved_while_the_database_was_away_is_forgotten(host: Host) -> None:
    wanted = port("p", "veth1")
    async with host.running():
        host.engine.change([Change(Port, "p", wanted)])
        await until(lambda: host.plugging.problem(wanted) is not None)
        host.switch.kill()
        await until(lambda: host.state("switch database") != "ok")
        host.switch.add_veths("veth1")
        host.switch.start()
        await until(lambda: host.attachment("p") is not None)
        await until(lambda: not host.plugging._broken)


async def test_plugging_that_fails_is_noticed_though_nothing_changes_at_the_switch(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with host.running():
        plug = Vswitch.plug

        async def plug_badly(vswitch: Vswitch, requests: Any) -> Any:
            monkeypatch.setattr(Vswitch, "plug", plug)
            raise OvsdbError(0, "insert", "constraint violation", "as if somebody was faster")

        monkeypatch.setattr(Vswitch, "plug", plug_badly)
        host.switch.add_veths("veth1")
        host.engine.change([Change(Port, "p", port("p", "veth1"))])
        await until(lambda: host.attachment("p") is not None)


@pytest.mark.slow
async def test_ports_that_come_and_go_by_hundreds_leave_nothing_in_memory(host: Host) -> None:
    async with host.running():
        host.switch.add_veths("veth1")
        plugging = host.plugging
        before = [len(each) for each in (plugging._requested, plugging._refused, plugging._broken)]
        wanted = host.flows()
        for number in range(100):
            id = f"p{number}"
            host.engine.change([Change(Port, id, port(id, "veth1"))])
            if number % 10 == 0:
                await until(lambda id=id: host.attachment(id) is not None)  # type: ignore[misc]
            host.engine.change([Change(Port, id, None)])
        await until(lambda: "veth1" not in host.switch.vsctl("list-ports", BRIDGE).split())
        await until(lambda: host.flows() == wanted and host.is_right())
        await until(lambda: not host.engine.view.count(Attachment))
        assert [len(each) for each in (plugging._requested, plugging._refused, plugging._broken)] == before


async def test_a_port_whose_zone_can_not_be_flushed_stays_out_until_it_can(host: Host) -> None:
    async with host.running():
        control = host.control.readlink()
        host.control.unlink()
        host.switch.add_veths("veth1")
        asked = port("p", "veth1")
        host.engine.change([Change(Port, "p", asked)])
        await until(lambda: host.plugging.problem(asked))
        assert "conntrack zone 1 can't be flushed" in (host.plugging.problem(asked) or "")
        assert host.attachment("p") is None
        assert not any("in_port=1," in flow for flow in host.flows())
        host.control.symlink_to(control)
        await until(lambda: host.attachment("p") and host.is_right())
        assert host.plugging.problem(asked) is None
        assert any("in_port=1," in flow for flow in host.flows())


async def test_a_port_that_can_not_be_let_in_and_goes_is_forgotten(host: Host) -> None:
    async with host.running():
        control = host.control.readlink()
        host.control.unlink()
        host.switch.add_veths("veth1")
        asked = port("p", "veth1")
        host.engine.change([Change(Port, "p", asked)])
        await until(lambda: host.plugging.problem(asked))
        host.engine.change([Change(Port, "p", None)])
        await until(lambda: host.plugging.problem(asked) is None)
        host.control.symlink_to(control)
        assert host.attachment("p") is None


async def test_zone_stays_assigned_while_its_port_is_attached(host: Host) -> None:
    def zones() -> dict[str, int]:
        return {each.owner: each.number for each in host.engine.view.all(Number) if each.space == "zone"}

    async with host.running():
        host.switch.add_veths("veth1", "veth2")
        for id, device in (("p", "veth1"), ("q", "veth2")):
            host.engine.change([Change(Port, id, port(id, device, mac=f"02:00:00:00:00:0{device[-1]}"))])
            await until(lambda id=id: host.attachment(id))
        assert zones() == {"p": 1, "q": 2}
        host.engine.change([Change(Port, "p", None)])
        await until(lambda: zones() == {"q": 2})
        host.engine.change([Change(Port, "r", port("r", "veth1"))])
        await until(lambda: zones() == {"q": 2, "r": 1})


async def test_packets_to_neighbours_outside_are_counted_by_whose_they_are(host: Host) -> None:
    places = ("203.0.113.1", "2001:db8:ffff::1", "203.0.113.2")
    neighbours = [Neighbour("ext", address, f"02:00:00:00:01:{at:02x}") for at, address in enumerate(places)]
    external = Network(id="ext", name="ext", vni=900, physical="office")
    async with host.running():
        host.engine.change(
            [
                Change(Uplinks, "", Uplinks((("office", 64001),))),
                Change(Network, "ext", external),
                *(Change(Neighbour, each.id, each) for each in neighbours),
            ]
        )
        await until(host.is_right)
        for register, eth_type in (
            ("0xcb007101->reg10", "0800"),
            (f"{int(IPv6Address(places[1])):#x}->xxreg3", "86dd"),
        ):
            frame = f"020000000001020000000002{eth_type}".ljust(120, "0")
            actions = f"set_field:900->reg0,set_field:{register},resubmit(,{int(Table.UPLINK)})"
            host.switch.ofctl("packet-out", BRIDGE, f"in_port=controller packet={frame} actions={actions}")

        async def counts() -> dict[tuple[int, str], int]:
            return await packets_to_neighbours(host.link)

        async with asyncio.timeout(20):
            while sum((await counts()).values()) < 2:  # noqa: ASYNC110 - what is waited for is outside
                await asyncio.sleep(0.005)
        assert await counts() == {(900, places[0]): 1, (900, places[1]): 1, (900, places[2]): 0}

"""The Open vSwitch of one host, through its database: create the bridge, plug devices in and watch them.

Everything is state: each request is compared with the replica and only the difference is written. The
replica, and with it `attachments()`, is current when a call returns. When the connection is lost `changes()`
ends; connect again and repeat the requests.
"""

import asyncio
import contextlib
import secrets
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from functools import partial

from msgspec import UNSET, UnsetType

from plait.model.underlay.collectors import Collector
from plait.model.underlay.tunnels import Tunnel
from plait.net.ip import netlink
from plait.net.ovs.ovsdb import ConnectionLost, OvsdbConnection
from plait.net.ovs.vswitch.border import plan_border
from plait.net.ovs.vswitch.collectors import collector_ports, plan_collectors
from plait.net.ovs.vswitch.host_ports import (
    host_uplink_ports,
    plan_host_uplink,
    plan_services,
    services_ofport,
)
from plait.net.ovs.vswitch.index import MONITORED, Difference, KnownPort, SwitchIndex, ovn_zones
from plait.net.ovs.vswitch.peers import peer_ofports, peers_met, peers_up, plan_peers
from plait.net.ovs.vswitch.plan import (
    PlugPlan,
    correction,
    plan_bridge,
    plan_note,
    plan_plug,
    plan_records,
    plan_unplug,
)
from plait.net.ovs.vswitch.report import Report
from plait.net.ovs.vswitch.stale_taps import plan_stale_taps
from plait.net.ovs.vswitch.tunnels import plan_tunnels, rival_tunnels, tunnel_ofports, tunnel_problems
from plait.net.ovs.vswitch.types import (
    BORDER_PORT,
    KERNEL,
    USERSPACE,
    Attachment,
    BridgeInfo,
    Interface,
    InterfaceProblem,
    PeerPort,
    PlugFailure,
    PlugRequest,
    PortIo,
    SwitchChange,
    SwitchConfig,
    SwitchMisconfigured,
    SwitchNotResponding,
    TunnelPort,
    Underlay,
    UplinkPort,
)
from plait.net.ovs.vswitch.underlay import find_underlay, plan_way_out
from plait.net.ovs.vswitch.uplinks import UplinkPlan, plan_uplinks
from plait.wire.ovsdb.operations import Operation, OvsdbError, mutate, select
from plait.wire.ovsdb.replica import RowChange
from plait.wire.ovsdb.values import optional

SETTLE_TIMEOUT_S = 10.0
"""How long ovs-vswitchd may take for a change of the bridge; with 1,000 ports it takes about 0.1 s."""

_ATTEMPTS = 3
_RACES = ("constraint violation", "timed out")
"""The errors of a transaction whose name another program has taken, or whose `require` has failed."""


class Vswitch:
    """One bridge of one Open vSwitch, reconciled. Build it by `over`."""

    def __init__(
        self, database: OvsdbConnection, port_of: Callable[[str], str], known: KnownPort | None = None
    ) -> None:
        self._database = database
        self._db_target = database.target
        self._index = SwitchIndex(port_of, known)
        self._report = Report(self._index, "")
        self._uplinks: tuple[UplinkPort, ...] = ()
        self._vlans: tuple[UplinkPort, ...] | None = None
        self._plans: dict[str, Callable[[SwitchIndex, str], Sequence[Operation]]] = {}
        self._host_uplink: str | UnsetType | None = UNSET
        self._writing = asyncio.Lock()
        self._is_woken = asyncio.Event()
        self.foreign_changed = asyncio.Event()
        """Set when `foreign_devices` may have changed. Its one reader clears it."""
        self._untended: set[str] = set()
        self._waiters: list[tuple[Callable[[], bool], asyncio.Future[None]]] = []

    @classmethod
    async def over(
        cls, database: OvsdbConnection, *, port_of: Callable[[str], str] = str, known: KnownPort | None = None
    ) -> "Vswitch":
        """Read the switch by an open connection, which is closed with the switch or on an error.

        `port_of` returns the id of the port that another program means by an iface-id; see `ask_again`.
        Raises ConnectionLost, OvsdbError (the database is no Open_vSwitch).
        """
        vswitch = cls(database, port_of, known)
        try:
            await database.monitor(MONITORED, listener=vswitch._take)
        except BaseException:
            await database.close()
            raise
        database.when_lost(vswitch._lose)
        return vswitch

    @property
    def lost_reason(self) -> str | None:
        """Why the connection ended; None while it lives."""
        return self._database.lost_reason

    async def ensure_bridge(self, config: SwitchConfig) -> BridgeInfo:
        """Make the bridge and its uplinks as `config` wants them; returns at once if they are.

        An uplink that can't be made is no error: see `uplink_problems`; it is made once it can be.
        Without a `datapath_type` a bridge that runs keeps its own; otherwise the kernel's is taken where it
        works, else the userspace one. Raises SwitchMisconfigured, SwitchNotResponding, OvsdbError,
        ConnectionLost.
        """
        self._report_on(config.bridge)
        self._uplinks, self._report.services = config.uplinks, config.services
        tried = await self._datapath_types(config)
        for datapath_type in tried:
            async with self._writing:
                operations = plan_bridge(
                    self._index, config, datapath_type=datapath_type, hwaddr=_random_mac()
                )
                if operations or self._index.bridge_info(config.bridge) is None:
                    await self._settle(operations)
                    self._report.take_all()
            info = self._index.bridge_info(config.bridge)
            if info is not None and info.datapath_type == datapath_type:
                async with self._writing:
                    for plan in (self._plan_uplinks().operations, self._plan_services()):
                        if plan:
                            await self._settle(plan)
                await self._write(self._plan_stale_taps)  # libvirt starts once the agent is ready.
                return info
        raise SwitchMisconfigured(
            f"bridge {config.bridge!r} does not come up on datapath {' or '.join(tried)}",
            "see the log of ovs-"
            "vswitchd (system: modprobe openvswitch and restart ovs-vswitchd; netdev: it needs /dev/net/tun "
            "and no second ovs-vswitchd in its network namespace)",
        )

    async def lead_out(self, bridge: str, device: str, *, is_new: bool) -> None:
        """Have the userspace datapath reach other hosts by `device`, the port of a bridge of its own.

        `is_new`: the device was just created, so a port of its name is opened again, in two steps, because
        one would be no change. Raises SwitchMisconfigured, SwitchNotResponding, OvsdbError, ConnectionLost.
        """
        async with self._writing:
            for each in (None, device) if is_new else (device,):
                if operations := plan_way_out(self._index, bridge, each, hwaddr=_random_mac()):
                    await self._settle(operations)

    async def plug(self, requests: Sequence[PlugRequest]) -> tuple[PlugFailure, ...]:
        """Attach devices, all in one transaction; returns those that can't be, with the reason.

        A device that is attached already gets another MTU or `io` if the request has one. The port numbers
        come by `changes()` a few milliseconds later. Raises OvsdbError, ConnectionLost.
        """
        plan = PlugPlan((), ())

        def operations() -> Sequence[Operation]:
            nonlocal plan
            plan = plan_plug(self._index, self._bridge(), requests)
            return plan.operations

        await self._write(operations)
        return plan.failures

    async def unplug(self, port_ids: Sequence[str]) -> None:
        """Remove the interfaces that Plait added for these ports, in one transaction; others stay."""
        await self._write(lambda: plan_unplug(self._index, self._bridge(), port_ids))

    async def watch(self, peers: Sequence[PeerPort]) -> None:
        """Have the switch monitor these hosts, and no others; see peers.py."""
        await self._write(lambda: plan_peers(self._index, self._bridge(), peers))

    def watched(self) -> tuple[dict[str, tuple[int, int]], frozenset[str], bool]:
        """Return the ports that monitor hosts (see peers.py), the hosts that live, and whether this host's
        uplinks have a carrier."""
        bridge = self._report.bridge
        return peer_ofports(self._index, bridge), peers_up(self._index, bridge), self._report.leads_out

    def peers_met(self) -> frozenset[str]:
        """Return the monitored hosts that have answered in their present session."""
        return peers_met(self._index, self._report.bridge)

    def can_read_by(self, io: PortIo) -> bool:
        """Whether this Open vSwitch was built with what `io` needs."""
        return self._index.can_read_by(io)

    def bridge(self) -> BridgeInfo | None:
        """The bridge; None while it does not run."""
        return self._index.bridge_info(self._report.bridge)

    def attachments(self) -> dict[str, Attachment]:
        """Port id -> its place: every interface of the bridge with external_ids:iface-id and a number."""
        return dict(self._report.attachments.current)

    def device_of(self, port_id: str) -> str | None:
        """Return the device by which a port is attached; None if it is not."""
        found = self._report.attachments.current.get(port_id)
        return None if found is None else found.device

    def interface_of(self, port_id: str) -> Interface | None:
        """Return the interface by which a port is attached; None if it is not."""
        return self._index.interfaces.get(self.device_of(port_id) or "")

    def has_device_port(self, port_id: str) -> bool:
        """Whether the bridge has Plait's interface for a port's device, even if the device is missing."""
        interfaces = self._index.with_port_id(port_id, self._report.bridge)
        return any(interface.is_owned and interface.is_device for interface in interfaces)

    def taps(self) -> list[Interface]:
        """Return the working interfaces that other programs have added for endpoints, with a port or not."""
        return [tap for tap in self._index.foreign() if tap.bridge == self._report.bridge and tap.is_attached]

    def foreign_devices(self) -> list[Interface]:
        """Return the bridge's working devices that other programs have added, with an iface-id or not."""
        bridge = self._report.bridge
        return [
            device
            for device in map(self._index.interfaces.__getitem__, sorted(self._index.unowned - {bridge}))
            if device.bridge == bridge
            and device.is_attached
            and (device.is_device or device.type == "internal")
        ]

    async def note_port(self, tap: Interface, port_id: str | None) -> None:
        """Set a tap's `found_port`. Raises OvsdbError, ConnectionLost."""
        await self._write(partial(plan_note, tap, port_id))

    async def set_mtus(self, devices: Mapping[str, int]) -> None:
        """Have the switch give these devices these MTUs. Raises OvsdbError, ConnectionLost."""
        await self._write(
            lambda: [correction({"name": name, "mtu_request": devices[name]}) for name in devices]
        )

    def ask_again(self, iface_ids: Iterable[str]) -> bool:
        """Ask `port_of` about these again; return whether that changed the attachments."""
        if not (differences := self._index.ask_again(iface_ids)):
            return False
        before = self.attachments()
        self._note(differences)
        return before != self._report.attachments.current

    def owned_port_ids(self) -> frozenset[str]:
        """The ports that Plait plugged in here, attached or not. These are the ones that `unplug` removes."""
        on_bridge = self._index.on_bridge(self._report.bridge)
        return frozenset(port.port_id for port in on_bridge if port.is_owned and port.port_id is not None)

    def problems(self) -> tuple[InterfaceProblem, ...]:
        """Return the devices that Open vSwitch can't use now."""
        return tuple(self._report.problems.current.values())

    async def make_tunnels(self, tunnels: Sequence[TunnelPort]) -> None:
        """Make these the bridge's tunnels, and no others; returns when the switch has made all that it can.

        `tunnel_problems` has the reason for each one that it can't make. Raises SwitchMisconfigured,
        SwitchNotResponding, OvsdbError, ConnectionLost.
        """
        async with self._writing:
            if operations := plan_tunnels(self._index, self._bridge(), tunnels):
                await self._settle(operations)

    def tunnel_ofports(self) -> dict[Tunnel, int]:
        """The tunnels that the switch has -> OpenFlow port number."""
        return tunnel_ofports(self._index, self._report.bridge)

    def tunnel_problems(self) -> dict[Tunnel, str]:
        """The tunnels that it can't have -> why."""
        return tunnel_problems(self._index, self._report.bridge)

    async def make_collectors(self, collectors: Collection[Collector]) -> None:
        """Make these the bridge's tunnels to collectors, and no others; see `make_tunnels`."""
        async with self._writing:
            if operations := plan_collectors(self._index, self._bridge(), collectors):
                await self._settle(operations)

    async def make_border(self, address: str | None) -> str:
        """Keep the border's tunnel port at a local address, or remove it. Return the port's error, or ""."""
        async with self._writing:
            if operations := plan_border(self._index, self._bridge(), address):
                await self._settle(operations)
        port = self._index.interfaces.get(BORDER_PORT)
        return "" if port is None else port.error or ""

    @property
    def has_border(self) -> bool:
        """Whether the switch has that port."""
        return BORDER_PORT in self._index.interfaces

    def has_interface(self, name: str) -> bool:
        """Return whether a device belongs to any bridge of this Open vSwitch."""
        return name in self._index.interfaces

    def collector_ports(self) -> dict[str, Interface]:
        """The ports of these tunnels, by `Collector.id`."""
        return collector_ports(self._index, self._report.bridge)

    def zones_of_others(self) -> dict[str, frozenset[int]]:
        """Bridges of this Open vSwitch that are OVN's -> its zones of the one connection tracker."""
        found = {name: ovn_zones(row) for name, (_, row) in self._index.bridges.items()}
        return {name: zones for name, zones in found.items() if zones}

    def rival_tunnels(self, address: str) -> dict[Tunnel, str]:
        """Tunnels from `address` that another bridge of this Open vSwitch has -> its name."""
        return rival_tunnels(self._index, self._report.bridge, address)

    def uplink_ofports(self) -> dict[str, int]:
        """Physical network, or VLAN of one -> OpenFlow port number of its uplink."""
        return self._report.uplink_ofports

    def lead_into(self, vlans: Sequence[UplinkPort]) -> None:
        """From now on these VLANs are to have uplinks, and no others. Until the first call all stay."""
        if self._vlans != tuple(vlans):
            self._vlans = tuple(vlans)
            self._is_woken.set()

    def lead_to_host(self, device: str | None) -> None:
        """From now on this device is to be the host uplink's port, or none. Until the first call it stays."""
        if self._host_uplink != device:
            self._host_uplink = device
            self._untended.update(each.name for each in host_uplink_ports(self._index, self._report.bridge))
            self._is_woken.set()

    def keep(self, name: str, plan: Callable[[SwitchIndex, str], Sequence[Operation]]) -> None:
        """From now on carry out a plan, instead of the earlier one of that name, whenever the switch changes.

        The plan gets the switch's state and our bridge's name, and returns the next transaction.
        """
        self._plans[name] = plan
        self._is_woken.set()

    def lead_to_services(self, device: str) -> None:
        """From now on this device is to be the port of the host's own services."""
        if self._report.services != device:
            self._report.services = device
            self._is_woken.set()

    def services_ofport(self) -> int | None:
        """OpenFlow port number of the host's own services; None while they are not there."""
        return services_ofport(self._index, self._report.bridge, self._report.services)

    def uplink_problems(self) -> dict[str, str]:
        """Physical network, or VLAN of one -> why the bridge has no uplink to it, and the remedy."""
        return dict(self._plan_uplinks().problems)

    def underlay(self, address: str) -> Underlay:
        """The device with this local address, and its MTU. Raises UnderlayUnusable, SwitchMisconfigured."""
        info = self.bridge()
        if info is None:
            raise SwitchMisconfigured("the bridge does not run yet", "ensure_bridge comes first")
        return find_underlay(self._index, info, address)

    async def changes(self) -> AsyncIterator[SwitchChange]:
        """Yield first the whole state, then changes, coalesced; ends with the connection. For one reader.

        Between two steps our own ports are repaired. An uplink that another program removed is recreated. If
        a device was replaced by a new one of the same name, its port is recreated, because the userspace
        datapath would keep using the deleted device.
        """
        self._is_woken.set()
        while True:
            await self._is_woken.wait()
            self._is_woken.clear()
            self._report.uplink_problems = self.uplink_problems()
            change = self._report.next_change()
            if change is not None:
                yield change
            if self.lost_reason is not None:
                return
            with contextlib.suppress(ConnectionLost):  # the next round ends then
                await self._tend()

    async def close(self) -> None:
        """Close the connection, and leave the switch unchanged."""
        await self._database.close()

    def _bridge(self) -> str:
        if self._report.bridge not in self._index.bridges:
            raise SwitchMisconfigured(f"no bridge {self._report.bridge!r}", "ensure_bridge comes first")
        return self._report.bridge

    def _report_on(self, bridge: str) -> None:
        if self._report.bridge != bridge:
            self._report = Report(self._index, bridge)
            self._untended.update(port.name for port in self._index.on_bridge(bridge) if port.is_owned)
            self._is_woken.set()

    async def _datapath_types(self, config: SwitchConfig) -> tuple[str, ...]:
        """The datapath types to try, best first."""
        if config.datapath_type is not None:
            return (config.datapath_type,)
        running = self._index.bridge_info(config.bridge)
        if running is not None:
            return (running.datapath_type,)
        is_local = self._db_target.startswith("unix:")
        if is_local and not await asyncio.to_thread(netlink.has_kernel_datapath):
            return (USERSPACE,)
        # The kernel has it; whether ovs-vswitchd can use it (privileges, or it began before the module was
        # there) shows only when the bridge comes up.
        return (KERNEL, USERSPACE)

    async def _tend(self) -> None:
        names, self._untended = self._untended, set()
        bridge = self.bridge()
        if bridge is None:
            return
        await self._write(self._plan_stale_taps)
        await self._write(lambda: self._plan_uplinks().operations)
        await self._write(self._plan_services)
        await self._write(self._plan_host_uplink)
        for name in list(self._plans):
            await self._write(partial(self._planned, name))
        if bridge.datapath_type != USERSPACE:
            return  # the kernel removes a deleted device's port by itself, and ovs-vswitchd makes the new one
        ours = [self._index.interfaces[name] for name in sorted(names) if name in self._index.interfaces]
        await self._write(lambda: plan_records(ours))
        exchanged = [interface for interface in ours if interface.is_exchanged and interface.is_safe_to_open]
        if exchanged:
            await self._plug_anew(exchanged)

    def _planned(self, name: str) -> Sequence[Operation]:
        return self._plans[name](self._index, self._report.bridge)

    def _plan_stale_taps(self) -> Sequence[Operation]:
        return plan_stale_taps(self._index, self._report.bridge)

    def _plan_uplinks(self) -> UplinkPlan:
        return plan_uplinks(self._index, self._report.bridge, self._uplinks, self._vlans)

    def _plan_host_uplink(self) -> Sequence[Operation]:
        wanted = self._host_uplink
        return () if wanted is UNSET else plan_host_uplink(self._index, self._report.bridge, wanted)

    def _plan_services(self) -> Sequence[Operation]:
        return plan_services(self._index, self._report.bridge, self._report.services)

    async def _plug_anew(self, interfaces: Sequence[Interface]) -> None:
        """Remove ports and add them again, with a pause: within one transaction it would be no change."""
        requests = [
            PlugRequest(interface.port_id, interface.name, interface.mtu_request, interface.io)
            for interface in interfaces
            if interface.port_id is not None
        ]
        async with self._writing:
            gone = plan_unplug(self._index, self._bridge(), [request.port_id for request in requests])
            if any(interface.name == self._report.services for interface in interfaces):
                gone += plan_services(self._index, self._bridge(), None)
            if any(interface.name == self._host_uplink for interface in interfaces):
                gone += plan_host_uplink(self._index, self._bridge(), None)
            with contextlib.suppress(SwitchNotResponding):  # when it returns, it recreates all ports
                await self._settle(gone)
        await self.plug(requests)
        await self._write(self._plan_services)
        await self._write(self._plan_host_uplink)

    async def _write(self, plan: Callable[[], Sequence[Operation]]) -> None:
        """Plan and write. If another program writes in between, plan again with its changes."""
        async with self._writing:
            for attempt in range(_ATTEMPTS):
                operations = plan()
                if not operations:
                    return
                try:
                    await self._database.transact(*operations)
                except OvsdbError as error:
                    if error.error not in _RACES or attempt == _ATTEMPTS - 1:
                        raise
                else:
                    return

    async def _settle(self, operations: Sequence[Operation]) -> None:
        """Write, and wait until ovs-vswitchd has carried it out (ovs-vswitchd.conf.db(5), cur_cfg)."""
        bump = mutate("Open_vSwitch", [], [("next_cfg", "+=", 1)])
        read = select("Open_vSwitch", [], ["next_cfg"])
        *_, result = await self._database.transact(*operations, bump, read)
        wanted = optional(result.rows[0].get("next_cfg")) if result.rows else None
        if not isinstance(wanted, int):
            raise SwitchMisconfigured("the database has no Open_vSwitch row", "ovs-vsctl --no-wait init")
        try:
            async with asyncio.timeout(SETTLE_TIMEOUT_S):
                await self._until(lambda: self._current_config() >= wanted)
        except TimeoutError:
            raise SwitchNotResponding(
                f"ovs-vswitchd did not apply a change of the bridge within {SETTLE_TIMEOUT_S:g} s: is it "
                "running? (systemctl status openvswitch-switch)"
            ) from None

    def _current_config(self) -> int:
        found = optional(self._index.root[1].get("cur_cfg")) if self._index.root else None
        return found if isinstance(found, int) else 0

    async def _until(self, condition: Callable[[], bool]) -> None:
        if condition():
            return
        if self.lost_reason is not None:
            raise ConnectionLost(self._db_target, self.lost_reason)
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiter = condition, future
        self._waiters.append(waiter)
        try:
            await future
        finally:
            self._waiters.remove(waiter)

    def _take(self, changes: Sequence[RowChange]) -> None:
        self._note(self._index.apply(changes))
        for condition, future in self._waiters:
            if not future.done() and condition():
                future.set_result(None)

    def _note(self, differences: Sequence[Difference]) -> None:
        self._report.take(differences)
        for before, after in differences:
            if any(interface is not None and not interface.is_owned for interface in (before, after)):
                self.foreign_changed.set()
            if after is not None and after.bridge == self._report.bridge and after.is_owned:
                self._untended.add(after.name)
            elif before is not None:
                self._untended.discard(before.name)
        self._is_woken.set()

    def _lose(self) -> None:
        self._is_woken.set()
        for _, future in self._waiters:
            if not future.done():
                future.set_exception(ConnectionLost(self._db_target, self.lost_reason or "closed"))


def _random_mac() -> str:
    return "02:" + secrets.token_bytes(5).hex(":")

"""The switch's tunnel port for the border, which exists while the view has a `Border`."""

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from socket import MSG_DONTWAIT, socket
from time import monotonic

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.options.config import Config
from plait.agent.part import DevicePart, UnderlayPart
from plait.agent.switch.underlay import REFRESH_S, Vtep, resolve_next_hops
from plait.features.border import faults, tunnel_device
from plait.features.border.model import Border
from plait.features.border.options import BorderOptions
from plait.features.border.tunnel_device import TunnelDevice
from plait.features.border.view import BORDER, VTEP
from plait.model.entities import Transport
from plait.model.health.faults import Fault
from plait.model.messages import Message
from plait.model.routing.border import ForeignVtep
from plait.model.underlay.tunnels import Tunnel
from plait.model.view.needs import collectors
from plait.model.view.records import Change
from plait.net.devices import links
from plait.net.ip import netlink
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import SwitchMisconfigured, UnderlayUnusable
from plait.net.transport.sockets import in_use
from plait.runtime.tasks import notices, wait_at_most
from plait.runtime.threads import to_its_end

_TUNNEL = Tunnel(Transport.VXLAN, Transport.VXLAN.standard_port)
_CHECK_EVERY_S = 5.0
_ASK_DOCKER_EVERY_S = 30.0
"""While the switch has the port. Docker is also asked before each attempt to create it."""
_SOURCE = "border port"
_NO_TUNNELS = "it has no tunnels for EVPN, "


def swarm_obstacle(swarm_port: int | None, *, has_port: bool) -> str:
    """Return why the host's swarm rules the border's port out; "" if it does not.

    An unknown `swarm_port` keeps the border from taking the UDP port, and takes none from it.
    """
    if swarm_port == _TUNNEL.port:
        return Message(
            "UDP port 4789 is the data port of its swarm",
            "create the swarm with 'docker swarm init --data-path-port 7777', "
            "or name only other hosts with 'plait bgp add --host'",
        )
    if swarm_port is None and not has_port:
        return Message(
            "UDP port 4789 may be the data port of its swarm, which Docker has not shown yet",
            "start Docker, and on a worker without an ingress network run a task in an overlay network",
        )
    return ""


def bridge_remedy(address: str, device: str, *, is_loopback: bool) -> Message:
    """Return why the userspace datapath can't use a border address on a device that is none of its bridges.

    A second NIC needs its own bridge, because that of the first would join their two networks.
    """
    problem = (
        f"{address} is on device {device!r}, and the userspace datapath sends tunnels only from its bridges"
    )
    if is_loopback:
        return Message(problem, "move that address to the bridge whose NIC leads to the fabric")
    return Message(
        problem,
        "run ovs-vsctl add-br br-fabric -- set bridge br-fabric datapath_type=netdev "
        f"other_config:hwaddr=$(cat /sys/class/net/{device}/address) -- add-port br-fabric {device}, "
        "then set br-fabric up, and move the device's addresses and routes there",
    )


class BorderPort(DevicePart, UnderlayPart):
    """Keeps the port and the border's MTU, and on the userspace datapath the paths to foreign VTEPs."""

    def __init__(self, engine: Engine, vtep: Vtep, config: Config) -> None:
        self._engine = engine
        self._vtep = vtep
        self._docker = config.docker_engine
        self._asks_docker_at = self._resolves_at = 0.0
        self._swarm_port: int | None = 0
        self._changed = engine.wakes_on(BORDER, VTEP)
        self._tunnel_device = TunnelDevice(config)
        # An earlier agent may have ended before it had removed its link, with other options.
        self._may_use_tunnel_device = True
        has_border = bool(config.of(BorderOptions).address or self._border())
        self._is_linked = has_border and tunnel_device.is_linked()

    def switch_commands(self) -> list[tuple[str, ...]]:
        return [*map(tunnel_device.route_command, sorted(self._vteps()))] if self._is_linked else []

    async def keep_devices(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        engine = self._engine
        await engine.gate.opened()
        self._resolves_at = 0.0
        while True:
            self._changed.clear()
            if self._border() is None:
                await vswitch.make_border(None)
                engine.faults.clear(_SOURCE)
                with suppress(*tunnel_device.UNUSABLE):
                    await self._leave_tunnel_device()
                await self._changed.wait()
                continue
            with notices({netlink.subscribe_to_addresses: self._note_addresses}):
                while (border := self._border()) is not None:
                    if self._changed.is_set():
                        self._changed.clear()
                        self._resolves_at = 0.0
                    engine.faults.set(_SOURCE, *await self._keep(vswitch, border, is_userspace=is_userspace))
                    await wait_at_most(self._changed, _CHECK_EVERY_S)

    def _border(self) -> Border | None:
        border = self._engine.view.get(Border, "")
        return None if border is None or border.is_of_plane else border

    def _vteps(self) -> set[str]:
        """Return the foreign VTEPs. After a change of the address, some may have the other IP version."""
        is_v6 = (border := self._border()) is not None and ":" in border.vtep
        return {
            foreign.vtep for foreign in self._engine.view.all(ForeignVtep) if (":" in foreign.vtep) == is_v6
        }

    def _note_addresses(self, changes: socket) -> None:
        border = self._border()
        with suppress(OSError):  # The regular check makes up for lost notices.
            if ip_address(border.vtep if border else 0).packed in changes.recv(1 << 16, MSG_DONTWAIT):
                self._changed.set()

    async def _keep(self, vswitch: Vswitch, border: Border, *, is_userspace: bool) -> list[Fault]:
        """Make the port if it can work, or remove it; return the faults."""
        address = border.vtep
        try:
            if (device := netlink.device_with_address(address)) is None:
                await vswitch.make_border(None)
                if address != self._vtep.outside:
                    return [faults.ADDRESS_MISSING(address=address)]
                raise UnderlayUnusable(address, Message("no device of this host has it", "add it"))
            await self._guard(address, device)
            if not vswitch.has_border or monotonic() >= self._asks_docker_at:
                await self._ask_docker(border)
            problem = swarm_obstacle(self._swarm_port, has_port=vswitch.has_border)
            problem = problem or self._obstacle(vswitch, address, is_userspace=is_userspace)
            problem = problem or await self._make(vswitch, address, device, is_userspace=is_userspace)
        except (UnderlayUnusable, SwitchMisconfigured) as error:
            problem = Message.quoting(error)
        except tunnel_device.UNUSABLE as error:
            # The port stays, because its rules and routes may be intact.
            return [faults.PATH(address=address, reason=" ".join(str(error).split()))]
        if problem:
            await vswitch.make_border(None)  # ovs-vswitchd would try a broken port without a pause.
            return [faults.PORT.quoting(problem, after=_NO_TUNNELS)]
        return [faults.SWARM_PORT_UNKNOWN()] if self._swarm_port is None else []

    async def _guard(self, address: str, device: str) -> None:
        """Guard a tunnel device, also if the port can't be made: BGP runs without that port."""
        # The cluster's own tunnels may use the underlay address by any device.
        if address != self._vtep.outside and tunnel_device.is_tunnel(device):
            self._may_use_tunnel_device = True
            await self._tunnel_device.guard(address, device)

    async def _make(self, vswitch: Vswitch, address: str, device: str, *, is_userspace: bool) -> str:
        """Make the port and its path; return the problem, or "". Raises as `_keep` expects."""
        is_underlay = address == self._vtep.outside
        if tunnel_device.is_tunnel(device) and (is_userspace or not is_underlay):
            return await self._make_in_tunnel(vswitch, address, device, is_userspace=is_userspace)
        await self._leave_tunnel_device()
        try:
            underlay = vswitch.underlay(address)
        except UnderlayUnusable:
            if is_underlay or vswitch.has_interface(device):
                raise
            return bridge_remedy(address, device, is_loopback=links.is_loopback(device))
        vteps = self._vteps()
        route_bytes = await to_its_end(partial(route_mtus, address, vteps))
        self._set_mtu(address, min([underlay.mtu_bytes, *route_bytes]))
        problem = await vswitch.make_border(address)
        if is_userspace and not problem and monotonic() >= self._resolves_at:
            await resolve_next_hops(address, device, vteps)
            self._resolves_at = monotonic() + REFRESH_S
        return problem

    async def _make_in_tunnel(
        self, vswitch: Vswitch, address: str, device: str, *, is_userspace: bool
    ) -> str:
        self._may_use_tunnel_device = True
        if is_userspace and ":" in address:
            problem = f"the userspace datapath sends no IPv6 tunnels by device {device!r}"
            return Message(problem, "give that device an IPv4 address for option border_address")
        if is_userspace:
            await self._tunnel_device.link(vswitch, address, device, self._vteps())
        self._is_linked = is_userspace
        self._set_mtu(address, netlink.device_mtu_bytes(device))
        return await vswitch.make_border(tunnel_device.SWITCH_ADDRESS if is_userspace else address)

    async def _leave_tunnel_device(self) -> None:
        self._is_linked = False
        if self._may_use_tunnel_device:
            await self._tunnel_device.remove()
            self._may_use_tunnel_device = False

    def _set_mtu(self, address: str, path_bytes: int) -> None:
        self._update(
            mtu_bytes=max(path_bytes - Transport.VXLAN.overhead_bytes(underlay_v6=":" in address), 1)
        )

    def _update(self, **fields: int) -> None:
        if (border := self._border()) is not None and (current := replace(border, **fields)) != border:
            self._engine.change([Change(Border, "", current)])

    async def _ask_docker(self, border: Border) -> None:
        """The state cache keeps the swarm's port, because after a boot the agent runs before Docker."""
        from plait.features.border.swarm import data_port
        from plait.net.docker.engine import DockerEngine

        docker = DockerEngine.at(self._docker, timeout_s=_CHECK_EVERY_S)
        self._swarm_port = await data_port(docker, border.swarm_port)
        self._asks_docker_at = monotonic() + _ASK_DOCKER_EVERY_S
        self._update(swarm_port=self._swarm_port or 0)

    def _obstacle(self, vswitch: Vswitch, address: str, *, is_userspace: bool) -> str:
        """Return why the port can't have its UDP port, with the remedy; "" if it can."""
        if _TUNNEL in vswitch.tunnel_ofports():
            if address not in self._vtep.next_hops:
                return ""  # The cluster's tunnels have that UDP port at another address.
            return Message(
                "the cluster's own tunnels use UDP port 4789", "set vxlan_port = 7948 on all hosts"
            )
        if any(collector.port == _TUNNEL.port for collector in collectors(self._engine.view)):
            return ""  # The agent itself holds the UDP port, for a mirror.
        # The userspace datapath would take the other program's packets; the kernel's refuses the port.
        if _TUNNEL in vswitch.rival_tunnels(address) or (is_userspace and in_use([_TUNNEL.port])):
            return Message("another program uses UDP port 4789", "move that to another port")
        return ""


def route_mtus(address: str, vteps: Iterable[str]) -> list[int]:
    """Return the MTUs of the routes from a local address to VTEPs. A loopback's own MTU says nothing."""
    sizes = []
    for vtep in vteps:
        with suppress(OSError):  # There is no route for the moment.
            sizes.append(netlink.route_mtu_bytes(vtep, address))
    return sizes

"""The switch's tunnel port for the border, which exists while the view has a `Border`."""

from pathlib import Path
from time import monotonic

from msgspec.structs import replace

from plait.agent.engine import Engine
from plait.agent.part import DevicePart
from plait.agent.switch.underlay import REFRESH_S, Vtep, resolve_next_hops
from plait.features.border import faults
from plait.features.border.model import Border
from plait.features.border.view import BORDER, VTEP
from plait.model.border import ForeignVtep
from plait.model.entities import Transport
from plait.model.messages import Message
from plait.model.tunnels import Tunnel
from plait.model.view.needs import collectors
from plait.model.view.records import Change
from plait.net.sockets import in_use
from plait.net.vswitch.connection import Vswitch
from plait.net.vswitch.types import UnderlayUnusable
from plait.tasks import wait_at_most

_TUNNEL = Tunnel(Transport.VXLAN, Transport.VXLAN.standard_port)
_CHECK_EVERY_S = 5.0
_ASK_DOCKER_EVERY_S = 30.0
"""While the switch has the port. Docker is also asked before each attempt to create it."""
_SOURCE = "border port"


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


class BorderPort(DevicePart):
    """Keeps the port. On the userspace datapath it also keeps the next hops of foreign VTEPs resolved."""

    def __init__(self, engine: Engine, vtep: Vtep, docker: Path) -> None:
        self._engine = engine
        self._vtep = vtep
        self._docker = docker
        self._asks_docker_at = 0.0
        self._swarm_port: int | None = 0
        self._changed = engine.wakes_on(BORDER, VTEP)

    async def keep_devices(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        engine = self._engine
        await engine.gate.opened()
        resolved_for_s = 0.0
        while True:
            if self._changed.is_set():
                self._changed.clear()
                resolved_for_s = 0.0
            border = engine.view.get(Border, "")
            if border is None or border.is_of_plane:
                await vswitch.make_border(None)
                engine.faults.clear(_SOURCE)
                await self._changed.wait()
                continue
            if not vswitch.has_border or monotonic() >= self._asks_docker_at:
                await self._ask_docker(border)
            problem = swarm_obstacle(self._swarm_port, has_port=vswitch.has_border)
            problem = problem or self._obstacle(vswitch, is_userspace=is_userspace)
            if problem := problem or await vswitch.make_border(border.vtep):
                await vswitch.make_border(None)  # ovs-vswitchd would try a broken port without a pause.
                engine.faults.set(_SOURCE, faults.PORT.quoting(problem, after="it has no tunnels for EVPN, "))
            else:
                engine.faults.set(_SOURCE, *[faults.SWARM_PORT_UNKNOWN()] if self._swarm_port is None else ())
                if is_userspace and resolved_for_s <= 0:
                    vteps = {foreign.vtep for foreign in engine.view.all(ForeignVtep)}
                    await resolve_next_hops(border.vtep, vswitch.underlay(border.vtep).device, vteps)
                    resolved_for_s = REFRESH_S
            await wait_at_most(self._changed, _CHECK_EVERY_S)
            resolved_for_s -= _CHECK_EVERY_S

    async def _ask_docker(self, border: Border) -> None:
        """The state cache keeps the swarm's port, because after a boot the agent runs before Docker."""
        from plait.features.border.swarm import data_port
        from plait.net.docker.engine import DockerEngine

        docker = DockerEngine.at(self._docker, timeout_s=_CHECK_EVERY_S)
        self._swarm_port = await data_port(docker, border.swarm_port)
        self._asks_docker_at = monotonic() + _ASK_DOCKER_EVERY_S
        current = replace(border, swarm_port=self._swarm_port or 0)
        if current != border and border == self._engine.view.get(Border, ""):
            self._engine.change([Change(Border, "", current)])

    def _obstacle(self, vswitch: Vswitch, *, is_userspace: bool) -> str:
        """Return why the port can't work, with the remedy; "" if it can."""
        address = self._vtep.outside
        try:
            vswitch.underlay(address)
        except UnderlayUnusable as error:
            return Message.quoting(error)
        if _TUNNEL in vswitch.tunnel_ofports():
            if address not in self._vtep.next_hops:
                return ""  # The cluster's tunnels have that UDP port only in the mesh.
            return Message(
                "the cluster's own tunnels use UDP port 4789", "set vxlan_port = 7948 on all hosts"
            )
        if any(collector.port == _TUNNEL.port for collector in collectors(self._engine.view)):
            return ""  # The agent itself holds the UDP port, for a mirror.
        # The userspace datapath would take the other program's packets; the kernel's refuses the port.
        if _TUNNEL in vswitch.rival_tunnels(address) or (is_userspace and in_use([_TUNNEL.port])):
            return Message("another program uses UDP port 4789", "move that to another port")
        return ""

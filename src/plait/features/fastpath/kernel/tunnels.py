"""The shortcut of tunnel packets between the VXLAN device and WireGuard; see bpf/tunnel.bpf.c.

Rule 1: packets take it only while the mesh offers its device. A withdrawal takes effect at once.
Rule 2: if the kernel refuses anything, packets pass the host's IP stack, and `refusal` has the reason.
"""

import socket
import time
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address
from struct import Struct

import structlog

from plait.agent.part import MeshEntry
from plait.features.fastpath.bpf.libbpf import OBJECT, PRIORITY, BpfObject, Direction, detach
from plait.net.devices import links
from plait.runtime.threads import to_its_end

log = structlog.get_logger("plait.fastpath")

TUNNEL_OBJECT = OBJECT.with_name("tunnel.bpf.o")
DIVERT, UNWRAP = (Direction.INGRESS, PRIORITY - 4), (Direction.INGRESS, PRIORITY - 3)
WRAP = Direction.EGRESS, PRIORITY + 1
"""The places on a device, so that the cache's programs see bare frames. They are the same in all versions."""

LEASE_NS = 10 * 10**9
"""The shortcut stays open for so long after a call of `follow`."""

_NUMBER, _SETTINGS = Struct("=I"), Struct("=QIII4x")
_WIREGUARD, _VXLAN = _NUMBER.pack(0), _NUMBER.pack(1)


class TunnelShortcut:
    """It loads its programs when a mesh first needs them."""

    def __init__(self) -> None:
        self.refusal = ""
        self._object: BpfObject | None = None
        self._mesh: MeshEntry | None = None
        self._followed: tuple[str, str] | None = None
        """The devices of WireGuard and VXLAN, while neither has changed since `follow` handled them."""

    def use_mesh(self, mesh: MeshEntry | None) -> None:
        """Close the shortcut now. The next `follow` opens it for this mesh."""
        if self._object is not None:
            for key in (_WIREGUARD, _VXLAN):
                self._object.map("devices").remove(key)
            if mesh is None:
                log.info("tunnel packets pass the host's IP stack")
        self._mesh, self._followed, self.refusal = mesh, None, ""

    def devices_changed(self, names: Collection[str] | None) -> None:
        """Note that these devices, or any (None), may have lost their programs or settings."""
        if names is None or any(device in names for device in self._followed or ()):
            self._followed = None

    async def follow(self, vxlan: tuple[str, int] | None) -> None:
        """Open the shortcut for this VXLAN device and its UDP port, or renew its lease."""
        mesh = self._mesh
        if mesh is None or vxlan is None:
            return
        if self._followed == (mesh.device, vxlan[0]):
            if self._object is not None:
                _renew(self._object, mesh, vxlan[1])
            return
        self.use_mesh(mesh)
        self._followed = devices = mesh.device, vxlan[0]
        try:
            if not all(map(links.exists, devices)):
                return
            loaded = await to_its_end(partial(self._attach, *devices))
            if self._followed == devices:  # rule 1
                _open(loaded, mesh, *vxlan)
                log.info("tunnel packets skip the host's IP stack", devices=devices)
        except OSError as error:
            self.refusal = error.strerror or str(error)
            log.warning("tunnel packets pass the host's IP stack", reason=self.refusal)

    def close(self) -> None:
        """Close the shortcut, and release the programs that no device uses."""
        if self._object is not None:
            self.use_mesh(None)
            self._object.close()
            self._object = None

    def _attach(self, wireguard: str, vxlan: str) -> BpfObject:
        """Give the devices their programs. Blocks."""
        loaded = self._object = self._object or BpfObject(TUNNEL_OBJECT)
        loaded.attach_egress(socket.if_nametoindex(vxlan), "wrap", WRAP[1])
        loaded.attach(socket.if_nametoindex(vxlan), "unwrap", *UNWRAP)
        loaded.attach(socket.if_nametoindex(wireguard), "divert", *DIVERT)
        return loaded


def _renew(loaded: BpfObject, mesh: MeshEntry, port: int) -> None:
    settings = time.monotonic_ns() + LEASE_NS, int(IPv4Address(mesh.address)), int(mesh.network.netmask), port
    loaded.map("settings").put(bytes(4), _SETTINGS.pack(*settings))


def _open(loaded: BpfObject, mesh: MeshEntry, vxlan: str, port: int) -> None:
    _renew(loaded, mesh, port)
    for key, device in ((_VXLAN, vxlan), (_WIREGUARD, mesh.device)):
        loaded.map("devices").put(key, _NUMBER.pack(socket.if_nametoindex(device)))


def remove_shortcut() -> None:
    """Remove this agent's or an earlier one's programs from all devices, `unwrap` last."""
    devices = socket.if_nameindex()
    for place in (DIVERT, WRAP, UNWRAP):
        for index, _ in devices:
            with suppress(OSError):  # The device is gone.
                detach(index, *place)

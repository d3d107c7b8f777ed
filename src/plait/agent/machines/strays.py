"""Report the devices that another program has added to the bridge, and that have no port.

Rule 1: a device is awaiting its port while this host expects that port, and for `GRACE_S` after it has
appeared: Nova adds a tap before Neutron binds the port, and `ovs-vsctl` may set the id in a second step.
Rule 2: a device has one report. `finder.py` reports a tap with a MAC, `arrivals.py` one with a port's UUID,
and ports report a device that they name, or whose iface-id is the name of several of them.
"""

from collections.abc import Iterable, Mapping
from time import monotonic

from plait.agent.engine import Engine
from plait.agent.machines.matching import is_of_nova
from plait.agent.part import DevicePart
from plait.model.entities import Port
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.view.records import Arrival
from plait.model.view.view import View
from plait.net.ovs.vswitch.connection import Vswitch
from plait.net.ovs.vswitch.types import Interface
from plait.runtime.tasks import wait_at_most

GRACE_S = 10.0
_EVERY_S = 5.0


class StrayDevices(DevicePart):
    """Keeps a notice for each such device. A host without devices of other programs checks nothing."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._since: Mapping[str, float] = {}

    async def keep_devices(self, vswitch: Vswitch, *, is_userspace: bool) -> None:
        await self._engine.gate.opened()
        while True:
            vswitch.foreign_changed.clear()
            self.judge(devices := vswitch.foreign_devices(), monotonic())
            await wait_at_most(vswitch.foreign_changed, _EVERY_S if devices else None)

    def judge(self, devices: Iterable[Interface], now: float) -> None:
        """Replace the notices by those for these devices."""
        view = self._engine.view
        strays = _without_port(view, devices)
        self._since = {device.name: self._since.get(device.name, now) for device in strays}
        due = (device for device in strays if now >= self._since[device.name] + GRACE_S)
        self._engine.faults.set("devices without ports", *(_notice(device, view.host) for device in due))


def _without_port(view: View, devices: Iterable[Interface]) -> list[Interface]:
    unbound = [
        device
        for device in devices
        if not (view.get(Port, device.port_id or "") or view.get(Arrival, device.port_id or ""))
        and device.followed_port is None
        and not view.members("ports by name", device.foreign_id or "")
        and (device.attached_mac is None or is_of_nova(device))
    ]
    named = {port.device for port in view.all(Port)} if unbound else set()
    return [device for device in unbound if device.name not in named]


def _notice(device: Interface, host: str) -> Fault:
    where = {"device": device.name, "bridge": device.bridge, "host": host}
    if device.foreign_id is None:
        return fault_kinds.STRAY_DEVICE(reason="it names none", **where)
    reason = f"its external_ids:iface-id={device.foreign_id[:64]!r} names none of this host's"
    remedy = (
        f"create that port with '--host {host}', or remove the device with "
        f"'ovs-vsctl del-port {device.bridge} {device.name}'"
    )
    return fault_kinds.STRAY_DEVICE(reason=reason, **where).with_remedy(remedy)

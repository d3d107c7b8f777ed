"""Keeps `gateway_rules.py` in force on the relay's host. `docker/driver/former_gateway.py` decides for whom.

The guarded containers have Docker's gateway bridge from a controller before version 0.5. Relays are
upgraded first, so such a controller may still start more of them.

The kernel has all state, as the groups and aliases of links. So it outlives the relay, and ends with them.
"""

import asyncio
import socket
import threading
from collections.abc import Callable

from plait.controller.docker import gateway_rules as rules
from plait.model.docker import GATEWAY_BRIDGE
from plait.model.entities import Transport
from plait.net import bridge_ports, links, nftables
from plait.net.bridge_ports import Link
from plait.net.links import LinkUnusable
from plait.net.namespaces import NamespaceUnusable

_STANDARD_PORTS = Transport.VXLAN.standard_port, Transport.GENEVE.standard_port
_RETRY_S = 1.0


class GatewayGuard:
    """A container is named by a `device` of Plait's. All methods but `run` block, and raise OSError."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._devices: dict[str, int | None] | None = None
        """The group of Plait's devices. They are read by name, because a dump may skip one."""
        self._udp_ports: tuple[int, ...] | None = None
        self._prepared_bridge: int | None = None
        self._in_force: rules.Plan | None = None
        """None: the content of the tables is not known."""

    def guard(self, device: str, udp_ports: tuple[int, ...]) -> None:
        """Guard the port that a container has or will get. `udp_ports` are those of the cluster's tunnels."""
        with self._lock:
            is_new = self._set_group(device, rules.AUTOMATIC)
            if udp_ports != self._udp_ports:
                self._udp_ports, self._in_force = udp_ports, None
            if not is_new and self._in_force is not None:
                return
            try:
                self.reconcile()
            except OSError:
                link = bridge_ports.find(device)
                if link is not None and link.namespace is None:  # It starts without the gateway.
                    bridge_ports.set_group(device, 0)
                raise

    def exempt(self, device: str) -> None:
        """Leave a container's port open for as long as it has this device."""
        with self._lock:
            self._set_group(device, rules.CHOSEN)
            for port in _ports_beside(bridge_ports.find(device)):
                if rules.binding_of(port) and not port.has_carrier:  # A security group has closed it.
                    links.set_state(port.name, is_up=True)

    def set_link(self, device: str, *, is_up: bool) -> bool:
        """Set a container's guarded port up or down. Return whether it has one that passes packets.

        Docker would add an endpoint again that its API has disconnected.
        """
        with self._lock:
            link = bridge_ports.find(device)
            chosen = [name for name, group in self._grouped().items() if group == rules.CHOSEN]
            devices = list(filter(None, [link, *map(bridge_ports.find, chosen)]))
            ports = rules.guarded_ports(_ports_beside(link), devices)
            for port in ports:
                links.set_state(port.name, is_up=is_up)
            if not is_up or not ports:
                return False
            return bool(rules.binding_of(ports[0])) or ports[0].ifindex in self.reconcile().bound

    def reconcile(self, *, is_suspect: bool = False) -> rules.Plan:
        """Write the rules for the present links. `is_suspect`: another program has changed the tables."""
        with self._lock:
            former, self._in_force = self._in_force, None
            try:
                plan = self._bind_ports()
                if plan.bound or plan.holds_unknown:
                    self._prepare_bridge()
                    if plan != former or is_suspect:
                        nftables.write_tables(rules.tables(plan, self._tunnel_ports()))
                elif former is None or former.bound or former.holds_unknown or is_suspect:
                    for name in reversed(rules.TABLES):  # The hold ends before the marks do.
                        nftables.Table(name).remove()
            except (LinkUnusable, NamespaceUnusable) as error:
                raise OSError(" ".join(str(error).split())) from None
            self._in_force = plan
            return plan

    async def run(self, on_failure: Callable[[], None]) -> None:
        """Run for ever: follow the links, and restore the rules when another program has flushed them.

        `on_failure` is called once each time that this begins to fail.
        """
        loop, has_notices, foreign = asyncio.get_running_loop(), asyncio.Event(), nftables.ForeignChanges()
        has_failed = False
        with links.subscribe() as of_links, nftables.subscribe() as of_rules:
            while True:
                is_suspect = foreign.concern(rules.TABLE_NAME, of_rules)
                try:
                    if _has_changed(of_links) or is_suspect or self._in_force is None:
                        await asyncio.to_thread(self.reconcile, is_suspect=is_suspect)
                except OSError:
                    if not has_failed:
                        on_failure()
                    has_failed = True
                    await asyncio.sleep(_RETRY_S)
                    continue
                has_failed = False
                has_notices.clear()
                try:
                    loop.add_reader(of_links, has_notices.set)
                    loop.add_reader(of_rules, has_notices.set)
                    await has_notices.wait()
                finally:
                    loop.remove_reader(of_links)
                    loop.remove_reader(of_rules)

    def _grouped(self) -> dict[str, int | None]:
        if self._devices is None:
            groups = rules.AUTOMATIC, rules.CHOSEN
            self._devices = {
                link.name: link.group for link in bridge_ports.all_links() if link.group in groups
            }
        return self._devices

    def _set_group(self, device: str, group: int) -> bool:
        """Return whether that is a change. The device of a container that is ending may be gone."""
        link = bridge_ports.find(device)
        if link is None or (link.group == group and device in self._grouped()):
            return False
        bridge_ports.set_group(device, group)
        self._grouped()[device] = group
        return True

    def _read(self) -> tuple[list[Link], list[Link]]:
        """Return the bridge's ports and Plait's devices.

        Docker moves the gateway's interface into a container last. In this order of reading, a port that has
        a carrier therefore finds the devices of its namespace.
        """
        ports = bridge_ports.ports_of(GATEWAY_BRIDGE)
        devices = list(filter(None, map(bridge_ports.find, self._grouped())))
        self._devices = {device.name: device.group for device in devices}
        return ports, devices

    def _bind_ports(self) -> rules.Plan:
        ports, devices = self._read()
        behind = {}
        for port in ports:
            if port.has_carrier:  # Docker sets an interface up after it has given it its addresses.
                behind[port] = rules.binding_of(port) or bridge_ports.addresses_behind(port)
        plan = rules.plan(ports, devices, behind)
        for port in ports:
            if port.ifindex in plan.bound and not rules.binding_of(port):
                try:
                    links.set_alias(port.name, rules.alias_for(plan.bound[port.ifindex]))
                except LinkUnusable:
                    if links.exists(port.name):  # Otherwise its container has just ended.
                        raise
        return plan

    def _prepare_bridge(self) -> None:
        bridge = bridge_ports.find(GATEWAY_BRIDGE)
        if bridge is not None and bridge.ifindex != self._prepared_bridge:
            bridge_ports.stop_link_local_learning(GATEWAY_BRIDGE)
            self._prepared_bridge = bridge.ifindex

    def _tunnel_ports(self) -> tuple[int, ...]:
        if self._udp_ports is None:  # The relay has restarted, and no controller has called yet.
            self._udp_ports = rules.udp_ports_in(nftables.Table(rules.IP_TABLE).listing()) or _STANDARD_PORTS
        return self._udp_ports


def _ports_beside(device: Link | None) -> list[Link]:
    """Return the bridge's ports into a device's namespace. Only two equal dumps show that there is none."""
    if device is None or device.namespace is None:
        return []
    former = None
    while True:
        ports = bridge_ports.ports_of(GATEWAY_BRIDGE)
        beside = [port for port in ports if port.namespace == device.namespace]
        if beside or ports == former:
            return beside
        former = ports


def _has_changed(notices: socket.socket) -> bool:
    try:
        return bool(links.changed_names(notices))
    except OSError:  # ENOBUFS: there were many changes.
        return True

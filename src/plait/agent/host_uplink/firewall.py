"""Keeps Plait's rules in the host's own firewall, and knows what the operator's rules block."""

from collections.abc import Collection, Sequence

from plait.agent.faults import first_faults
from plait.agent.host_uplink.desired import HostPort
from plait.agent.host_uplink.missed_rules import ContainerSubnet, missed_rule
from plait.model.health.faults import Fault
from plait.model.routing.host_uplink import EVERY_ADDRESS
from plait.net.firewall import closures, docker_user, legacy
from plait.net.firewall.closures import Published
from plait.net.firewall.listing import Table
from plait.net.firewall.matches import Packet
from plait.net.host_uplink import firewalls, link

_MOST_FAULTS = 8


class HostFirewall:
    """The firewall as it was last read. Calls block, and raise `UNUSABLE` of `machine.py`.

    `bridges`: Docker's, which may have any name. `judge` may run beside `open`, in another thread.
    `former`: see `only_for_bridges`.
    """

    def __init__(self, former: Collection[str] = ()) -> None:
        self._former = former
        self.bridges = frozenset[str]()
        self.faults: list[Fault] = []
        self._tables: list[Table] = []
        self._legacy: legacy.Snapshot | None = None
        self._judged: list[Table] = []
        """The tables for which the following results hold."""
        self._probes: list[Packet] | None = None
        self._of_egress: list[Fault] = []
        self._missed: dict[ContainerSubnet, Fault | None] = {}

    def has_legacy_changed(self) -> bool:
        """Return whether iptables-legacy has changed since `open`. This does not block."""
        return self._legacy is None or self._legacy.is_outdated()

    def open(self) -> None:
        """Read the firewall, and put Plait's rules in their places."""
        self._legacy = legacy.Snapshot()
        self._tables = firewalls.open_all()
        self.bridges = docker_user.bridges(self._tables)

    def judge(self, ports: Sequence[HostPort], subnets: Sequence[ContainerSubnet] = ()) -> None:
        """Update `faults`. This starts no process."""
        tables = self._tables
        if tables is not self._judged:
            self._judged, self._probes, self._missed = tables, None, {}
        if (probes := firewalls.egress_probes()) != self._probes:
            self._probes, self._of_egress = probes, list(closures.of_egress(tables, probes))
        self._missed = {
            subnet: self._missed[subnet]
            if subnet in self._missed
            else missed_rule(tables, subnet, self._former)
            for subnet in subnets
        }
        devices = {EVERY_ADDRESS[version]: name for version, name in link.internet_devices().items()}
        published = [
            Published(
                port.listener, port.target.address, port.target.number, devices.get(port.listener.address)
            )
            for port in ports
            if port.is_translated and not port.listener.address.startswith("127.")
        ]
        found = *closures.unreadable(tables), *self._of_egress, *closures.of_ports(tables, published)
        self.faults = [*filter(None, self._missed.values()), *first_faults(found, _MOST_FAULTS)]

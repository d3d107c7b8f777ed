"""The published ports that are older than their host's host uplink, and that its firewall closes. Pure.

DNAT evades the input chains. So the upgrade of a host without an agent would open each port that all hosts
publish. Such a port waits until the input chains admit it, or until it is published again.
"""

from collections.abc import Iterable, Mapping, Sequence

from plait.agent.host_uplink.desired import HostPort
from plait.model import fault_kinds
from plait.model.faults import Fault
from plait.model.host_uplink import version_of
from plait.net.firewall import moves
from plait.net.firewall.listing import Table
from plait.net.firewall.matches import STRANGER, Packet


def closed_ports(
    ports: Iterable[HostPort], tables: Sequence[Table], devices: Mapping[int, str]
) -> dict[HostPort, Fault]:
    """Return the closed ones of these earlier ports. `devices` lead to the internet, by IP version."""
    closed = {}
    for port in ports:
        (protocol, address, number), version = port.listener, version_of(port.listener.address)
        packet = Packet(
            protocol, number, devices.get(version), STRANGER[version], version, original_port=number
        )
        rule = next((table.error for table in tables if table.error), None) or moves.closes_input(
            tables, packet
        )
        if rule and not address.startswith("127."):
            closed[port] = fault_kinds.PORT_KEPT_CLOSED(port=f"{number}/{protocol}", rule=rule[:300])
    return closed

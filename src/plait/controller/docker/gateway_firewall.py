"""The operator's firewall rules that close Docker's gateway bridge, but would miss the host uplink."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from ipaddress import ip_network
from typing import NamedTuple

from plait.docker.driver.protocol import PortBinding
from plait.model.docker import GATEWAY_BRIDGE
from plait.model.host_uplink import EVERY_ADDRESS, SUBNETS, version_of
from plait.net import links
from plait.net.firewall import listing, moves
from plait.net.firewall.listing import Table
from plait.net.firewall.matches import STRANGER, Packet, Unnamed
from plait.net.host_uplink import link
from plait.wire.internet import PROTO_UDP


class Firewall(NamedTuple):
    """A host's filters, the IPv4 subnets of its gateway bridge, and its device to the internet by version."""

    tables: Sequence[Table]
    subnets: Collection[str]
    devices: Mapping[int, str]


def read() -> Firewall:
    """Blocks, and raises OSError. A host without the bridge has no filters that matter here."""
    routes = (
        ip_network(to.prefix, strict=False) for to in links.in_any_table() if to.device == GATEWAY_BRIDGE
    )
    subnets = {str(subnet) for subnet in routes if subnet.version == 4 and subnet.num_addresses > 1}
    tables = listing.read() if subnets else []
    for table in (table for table in tables if table.error):
        raise OSError(table.error)
    return Firewall(tables, subnets, link.internet_devices())


def missed_rules(host: Firewall, prefixes: Collection[str], ports: Collection[PortBinding]) -> Iterator[str]:
    """Yield the rules for a container that the host would see in `prefixes`, with these published ports.

    Where Docker has no rules for an IP version, its proxy serves a port, so that input rules close it.
    """
    for prefix in (prefix for prefix in prefixes if version_of(prefix) == 4):
        for subnet in host.subnets:
            move = moves.Subnet(GATEWAY_BRIDGE, subnet, Unnamed(prefix) if prefix == SUBNETS[4] else prefix)
            yield from (found.rule for found in moves.differences(host.tables, move) if found.opens)
    for version in set(map(version_of, prefixes)):
        for port in (port for port in ports if port.host_ip in ("", EVERY_ADDRESS[version])):
            protocol = "udp" if port.proto == PROTO_UDP else "tcp"
            packet = Packet(protocol, port.port, host.devices.get(version), STRANGER[version], version)
            packet = replace(packet, original_port=port.host_port)
            if rule := moves.closes_only_proxy(host.tables, packet, GATEWAY_BRIDGE):
                yield rule

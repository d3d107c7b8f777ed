"""The ports of Neutron's DHCP agents and of OVN's metadata agents, which a migration leaves behind.

Guests' leases name their addresses: dnsmasq's as the DHCP and DNS server, and both kinds as the next hop to
the metadata. So while such a port exists, its addresses are former servers of their subnets, and each host
answers at them.

Source: `agent/linux/dhcp.py` and `_get_ovn_dhcpv4_opts` in Neutron 29.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import NamedTuple

from neutron.db.models_v2 import IPAllocation, Port
from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api

from plait.intent.networks.subnet_options import MAX_FORMER_SERVERS
from plait.model import checks
from plait.model.checks import Invalid
from plait.model.entities import FormerRole, FormerServer
from plait_neutron.sync.kind import Row

ROLES = {constants.DEVICE_OWNER_DHCP: FormerRole.DNS, constants.DEVICE_OWNER_DISTRIBUTED: FormerRole.METADATA}
"""By the owner of the port."""
IS_OF_DNSMASQ = Port.device_owner == constants.DEVICE_OWNER_DHCP
IS_OF_OVN = (Port.device_owner == constants.DEVICE_OWNER_DISTRIBUTED) & Port.device_id.startswith("ovnmeta-")
"""Conditions of SQL. Other ports have OVN's owner, too, such as the anchors of `racks.py`."""


class FormerPort(NamedTuple):
    """Such a port, with one of its addresses."""

    id: str
    server: FormerServer


def read(context: Context, subnets: Collection[str] | None = None) -> dict[str, tuple[FormerPort, ...]]:
    """Return the former ports in these subnets, or in all; by subnet, and the oldest first."""
    within = () if subnets is None else (IPAllocation.subnet_id.in_(subnets),)
    columns = IPAllocation.subnet_id, Port.id, IPAllocation.ip_address, Port.mac_address, Port.device_owner
    ports: dict[str, list[FormerPort]] = {}
    with db_api.CONTEXT_READER.using(context):
        found = context.session.query(*columns).join(Port, Port.id == IPAllocation.port_id)
        found = found.filter(IS_OF_DNSMASQ | IS_OF_OVN, *within)
        for subnet, id, address, mac, owner in found.order_by(Port.standard_attr_id, IPAllocation.ip_address):
            with suppress(Invalid):  # Other drivers let a tenant create such a port with a multicast MAC.
                port = FormerPort(id, FormerServer(address, checks.mac(mac), ROLES[owner]))
                ports.setdefault(subnet, []).append(port)
    return {subnet: tuple(each) for subnet, each in ports.items()}


def servers_of(subnet: Row) -> tuple[FormerServer, ...]:
    """Return the former servers of a subnet."""
    ports = subnet.get("former_ports", ())[:MAX_FORMER_SERVERS]
    return tuple(port.server for port in ports if port.server.address != subnet["gateway_ip"])


def left_out(subnet: Row) -> Iterator[str]:
    """Yield a line for each address of a subnet's former ports beyond Plait's limit."""
    for port in subnet.get("former_ports", ())[MAX_FORMER_SERVERS:]:
        yield (
            f"no host answers at {port.server.address}, because the subnet has more than "
            f"{MAX_FORMER_SERVERS} addresses of DHCP and metadata ports: delete those that no lease names"
        )


def dhcpv6_mode(subnet: Row) -> str | None:
    """Return the DHCPv6 mode that a subnet without `ipv6_ra_mode` keeps from dnsmasq or OVN."""
    mode: str = subnet["ipv6_address_mode"] or constants.DHCPV6_STATEFUL
    is_served = subnet["ip_version"] == 6 and subnet["enable_dhcp"] and servers_of(subnet)
    return mode if is_served and not subnet["ipv6_ra_mode"] and mode != constants.IPV6_SLAAC else None


def lasting_use(subnet: Row, server: FormerServer) -> str | None:
    """Return why a subnet needs a former server of its network even after all leases were renewed, if so."""
    next_hops = (route["nexthop"] for route in subnet["host_routes"])
    if server.address in (*subnet["dns_nameservers"], *next_hops):
        return f"names {server.address} as a DNS server or next hop"
    if all(port.server != server for port in subnet["former_ports"]):
        return None
    # On a physical network, the host has a link-local address for DNS by IPv4.
    has_resolver = subnet["gateway_ip"] or (is_physical(subnet) and subnet["ip_version"] == 4)
    if server.role is FormerRole.DNS and not has_resolver and not subnet["dns_nameservers"]:
        return f"has no gateway, so {server.address} is its DNS server"
    if dhcpv6_mode(subnet) and not (is_physical(subnet) and subnet["ipv6_address_mode"]):
        return "has no --ipv6-ra-mode, so it has DHCPv6 only with such a port"
    return None


def is_physical(subnet: Row) -> bool:
    """Return whether a subnet is on a physical network."""
    network = subnet["network"]
    return any(each.get("provider:physical_network") for each in network.get("segments") or [network])

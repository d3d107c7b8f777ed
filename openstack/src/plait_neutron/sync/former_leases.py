"""What the leases of dnsmasq and OVN give guests beyond `kinds/former_servers.py`, and when that ends."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address

import sqlalchemy
from neutron.db.extra_dhcp_opt.models import ExtraDhcpOpt
from neutron.db.models.allowed_address_pair import AllowedAddressPair
from neutron.db.models.dns import PortDNS
from neutron.db.models_v2 import IPAllocation, Port, Subnet
from neutron.plugins.ml2.models import PortBinding, PortBindingLevel
from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api
from neutron_lib.plugins import directory

from plait.model.entities import FormerRole
from plait_neutron.kinds import former_servers
from plait_neutron.kinds.former_servers import IS_OF_DNSMASQ, IS_OF_OVN, FormerPort
from plait_neutron.kinds.network import NetworkKind
from plait_neutron.kinds.subnet import SubnetKind
from plait_neutron.ml2.agents import AGENT_TYPE
from plait_neutron.sync.kind import Row

_Routers = Mapping[str, set[str]]
"""The ids of routers, by the subnets that they have an interface in."""


def former_ports(context: Context, *, are_guests_restarted: bool = False) -> dict[str, str | None]:
    """Return the ids of all DHCP and metadata ports, each with the reason to keep it, if there is one.

    `are_guests_restarted`: no guest has the routes of a former lease any more.
    """
    with db_api.CONTEXT_READER.using(context):
        found = context.session.query(Port.id).filter(IS_OF_DNSMASQ | IS_OF_OVN).order_by(Port.id)
        reasons: dict[str, str | None] = {id: None for (id,) in found}
        networks = sqlalchemy.select(Port.network_id).where(IS_OF_DNSMASQ | IS_OF_OVN)
        ids = [id for (id,) in context.session.query(Subnet.id).filter(Subnet.network_id.in_(networks))]
        options = context.session.query(Port.network_id, Port.id, ExtraDhcpOpt.opt_value)
        options = options.join(ExtraDhcpOpt, ExtraDhcpOpt.port_id == Port.id)
        named_by = {
            (network, address): id
            for network, id, value in options.filter(Port.network_id.in_(networks)).order_by(Port.id)
            for address in _addresses_in(value)
        }
        if not are_guests_restarted:
            reasons.update(_next_hops_to_metadata(context))
    subnets = list(SubnetKind().read(context, ids)) if ids else []
    of_network: dict[str, list[FormerPort]] = {}
    for subnet in subnets:
        of_network.setdefault(subnet["network_id"], []).extend(subnet["former_ports"])
    for subnet in subnets:
        for port in of_network[subnet["network_id"]]:
            if use := former_servers.lasting_use(subnet, port.server):
                reasons[port.id] = f"subnet {subnet['id']} {use}"
            elif user := named_by.get((subnet["network_id"], port.server.address)):
                reasons[port.id] = f"port {user} names {port.server.address} in a DHCP option"
    return reasons


def _next_hops_to_metadata(context: Context) -> Iterator[tuple[str, str]]:
    """Yield the id of each former port in an IPv4 subnet with guests, and the reason to keep it.

    dhclient changes no route at a renewal. A router in the subnet is no exception, because it may be newer
    than a lease, and because only the DHCP agents knew their `force_metadata`.
    """
    with_guests = (
        sqlalchemy.select(IPAllocation.subnet_id)
        .join(Port, Port.id == IPAllocation.port_id)
        .join(PortBinding, PortBinding.port_id == Port.id)
        .where(~Port.device_owner.startswith(constants.DEVICE_OWNER_NETWORK_PREFIX))
        .where((Port.device_owner != "") | (PortBinding.host != ""))
        .correlate(None)
    )
    found = (
        context.session.query(Port.id, Subnet.id, IPAllocation.ip_address)
        .join(IPAllocation, IPAllocation.port_id == Port.id)
        .join(Subnet, Subnet.id == IPAllocation.subnet_id)
        .filter(IS_OF_DNSMASQ | IS_OF_OVN, Subnet.ip_version == constants.IP_VERSION_4)
        .filter(Subnet.id.in_(with_guests))
    )
    for port, subnet, address in found.order_by(Subnet.id):
        route = f"subnet {subnet} has guests that may still route their metadata requests by {address}"
        yield port, f"{route}: restart those with dhclient, and add --guests-restarted"


def _addresses_in(value: str) -> Iterator[str]:
    """Yield the addresses in the value of a DHCP option, as dnsmasq or ML2/OVN take it."""
    for word in re.findall(r"[\w.:/]+", value):
        with suppress(ValueError):
            yield str(ip_address(word))


def lost_services(context: Context) -> Iterator[str]:
    """Yield a line for each service of dnsmasq or OVN that guests have now, and that Plait does not give."""
    yield from _without_metadata_port(context)
    if not (ids := former_servers.read(context)):
        return
    subnets, routers = sorted(SubnetKind().read(context, ids), key=lambda each: each["id"]), _routers(context)
    of_dnsmasq = [each for each in subnets if _dnsmasq_addresses(each)]
    yield from _closed_vlans(subnets, routers)
    yield from _on_link_subnets(of_dnsmasq, routers)
    yield from _routed_servers(of_dnsmasq, routers)
    yield from _virtual_names(context)


def _dnsmasq_addresses(subnet: Row) -> list[str]:
    return [each.address for each in former_servers.servers_of(subnet) if each.role is FormerRole.DNS]


def _routers(context: Context) -> _Routers:
    found = context.session.query(IPAllocation.subnet_id, Port.device_id)
    found = found.join(Port, Port.id == IPAllocation.port_id)
    routers: dict[str, set[str]] = {}
    for subnet, router in found.filter(Port.device_owner.in_(constants.ROUTER_INTERFACE_OWNERS)):
        routers.setdefault(subnet, set()).add(router)
    return routers


def _without_metadata_port(context: Context) -> Iterator[str]:
    """OVN answers for names at the operator's servers. Only its metadata port makes Plait do the same."""
    agents = directory.get_plugin().get_agents(context, filters={"agent_type": [AGENT_TYPE]})
    moved = [agent["host"] for agent in agents if agent["alive"]]
    named = (
        sqlalchemy.select(Port.network_id)
        .join(PortDNS, PortDNS.port_id == Port.id)
        .join(PortBindingLevel, PortBindingLevel.port_id == Port.id)
        .where(PortDNS.dns_name != "", PortBindingLevel.driver == "ovn", PortBindingLevel.host.not_in(moved))
    )
    found = context.session.query(Subnet.id).filter(
        Subnet.network_id.in_(named),
        Subnet.network_id.not_in(sqlalchemy.select(Port.network_id).where(IS_OF_OVN)),
        Subnet.enable_dhcp,
        Subnet.ip_version == constants.IP_VERSION_4,
        ~Subnet.dns_nameservers.any(),
    )
    for (id,) in found.order_by(Subnet.id):
        yield (
            f"subnet {id}: its machines won't find their neighbours' names until they renew their leases: "
            "set --dns-nameserver to the servers that OVN leases"
        )


def _closed_vlans(subnets: Iterable[Row], routers: _Routers) -> Iterator[str]:
    """Plait takes a project's own VLAN for isolated, unless one of Neutron's routers gives it egress."""
    for subnet in subnets:
        is_routed_outside = subnet["gateway_ip"] and not subnet["has_machine_as_gateway"]
        if subnet["id"] in routers or subnet["dns_nameservers"] or subnet["ip_version"] != 4:
            continue
        if is_routed_outside and former_servers.is_physical(subnet):
            network = NetworkKind().wanted(subnet["network"])
            if network is not None and network.vrf is None:
                yield (
                    f"subnet {subnet['id']}: it has no router in Neutron, so its machines will resolve only "
                    "their neighbours' names: set --dns-nameserver, or --gateway none if it is isolated"
                )


def _on_link_subnets(subnets: Iterable[Row], routers: _Routers) -> Iterator[str]:
    """dnsmasq's leases have a route without a next hop to each other IPv4 subnet of the segment."""
    segments: dict[tuple[str, str | None], list[Row]] = {}
    for subnet in (each for each in subnets if each["ip_version"] == constants.IP_VERSION_4):
        segments.setdefault((subnet["network_id"], subnet.get("segment_id")), []).append(subnet)
    for (network, _), together in segments.items():
        common = set.intersection(*(routers.get(each["id"], set()) for each in together))
        is_routed_outside = all(former_servers.is_physical(each) and each["gateway_ip"] for each in together)
        if len(together) > 1 and not common and not is_routed_outside:
            yield (
                f"network {network}: Plait's leases have no routes between its subnets "
                f"{', '.join(sorted(each['cidr'] for each in together))}: add them to one router"
            )


def _routed_servers(subnets: Sequence[Row], routers: _Routers) -> Iterator[str]:
    """A host answers at a former server's address only for the endpoints of its own network."""
    servers: dict[tuple[str, str], str] = {
        (router, address): subnet["network_id"]
        for subnet in subnets
        for address in _dnsmasq_addresses(subnet)
        for router in routers.get(subnet["id"], ())
    }
    for subnet in subnets:
        for address in subnet["dns_nameservers"]:
            networks = {servers.get((router, address)) for router in routers.get(subnet["id"], ())} - {None}
            if networks and subnet["network_id"] not in networks:
                yield (
                    f"subnet {subnet['id']}: its DNS server {address} is a DHCP port of another network, "
                    "which ends with its agent: remove that server, and wait until the leases are renewed"
                )


def _virtual_names(context: Context) -> Iterator[str]:
    """dnsmasq also has the names of ports without a host, such as those of keepalived's addresses."""
    pair, holder = AllowedAddressPair, sqlalchemy.orm.aliased(Port)
    is_in_use = (
        sqlalchemy.select(pair.port_id)
        .join(holder, holder.id == pair.port_id)
        .where(holder.network_id == Port.network_id, pair.ip_address == IPAllocation.ip_address)
    )
    with_dnsmasq = sqlalchemy.select(Port.network_id).where(IS_OF_DNSMASQ).correlate(None)
    found = (
        context.session.query(Port.id, PortDNS.dns_name)
        .join(PortDNS, PortDNS.port_id == Port.id)
        .join(PortBinding, PortBinding.port_id == Port.id)
        .join(IPAllocation, IPAllocation.port_id == Port.id)
        .filter(PortDNS.dns_name != "", PortBinding.host == "", Port.network_id.in_(with_dnsmasq))
        .filter(is_in_use.exists())
    )
    for id, name in found.distinct().order_by(Port.id):
        yield f"port {id}: its name {name!r} won't resolve, because it has no host: add it to your own DNS"

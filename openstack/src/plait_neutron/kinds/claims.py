"""Addresses and MACs that Neutron lets several objects name, while Plait gives each to one.

Rule 1: a port on a host, a router and a floating IP keep their addresses and MACs. Another port's pair that
names one of them is left out. An address of a port on no host is a virtual one, and free for pairs.
Rule 2: a machine may have its subnet's gateway address, as its own or as a pair, unless a router has it. The
subnet then has a gateway port in Plait.
Rule 3: the gateway of an external network is always the router outside.

Code that changes the result of a query here must call `changed`.
"""

import ipaddress
from collections.abc import Collection, Iterable, Iterator
from typing import Any, NamedTuple

import sqlalchemy
from neutron.db.models.allowed_address_pair import AllowedAddressPair
from neutron.db.models.external_net import ExternalNetwork
from neutron.db.models.l3 import RouterRoute
from neutron.db.models_v2 import IPAllocation, Port, Subnet
from neutron.plugins.ml2.models import PortBinding
from neutron.services.trunk.models import SubPort
from neutron_lib import constants
from neutron_lib.context import Context
from neutron_lib.db import api as db_api

from plait.model.entities import AddressPair
from plait_neutron import sync
from plait_neutron.sync.kind import Row

OF_ROUTERS = (*constants.ROUTER_INTERFACE_OWNERS, constants.DEVICE_OWNER_ROUTER_GW)
_OF_L3 = (*OF_ROUTERS, constants.DEVICE_OWNER_FLOATINGIP)


class Pair(NamedTuple):
    """An address pair of a port. `address` is None for a wider prefix, `mac` for the port's own MAC."""

    port: str
    network: str
    address: str | None
    mac: str | None


def pair_of(row: Row) -> AddressPair:
    """Return an address pair of Neutron's API in canonical form. Raises Invalid."""
    return AddressPair(str(ipaddress.ip_network(row["ip_address"], strict=False)), row.get("mac_address"))


def pairs(context: Context, *conditions: Any) -> list[Pair]:
    """Return the pairs of the ports that meet conditions of SQL; those of older ports first."""
    pair = AllowedAddressPair
    columns = (Port.id, Port.network_id, Port.mac_address, pair.ip_address, pair.mac_address)
    with db_api.CONTEXT_READER.using(context):
        found = context.session.query(*columns).join(pair, pair.port_id == Port.id).filter(*conditions)
        return [
            Pair(port, network, pair_of({"ip_address": prefix}).address, None if mac == own else mac)
            for port, network, own, prefix, mac in found.order_by(Port.standard_attr_id)
        ]


def taken(context: Context, ports: Collection[str] | None = None) -> dict[str, frozenset[tuple[str, str]]]:
    """Return the addresses and MACs of pairs that something else has, each with that owner; by port."""
    named = pairs(context, *(() if ports is None else (Port.id.in_(ports),)))
    owners: dict[tuple[str, str | None], tuple[str | None, str]] = {}
    for network, value, port, owner in _owners(context, named):
        owners[network, value] = port, owner
    found: dict[str, set[tuple[str, str]]] = {}
    for each in named:
        for value in filter(None, (each.address, each.mac)):
            port, owner = owners.get((each.network, value), (each.port, ""))
            if port != each.port:
                found.setdefault(each.port, set()).add((value, owner))
    return {port: frozenset(each) for port, each in found.items()}


def gateways_of_machines(context: Context, networks: Collection[str] | None = None) -> set[str]:
    """Return the ids of the subnets whose gateway address a machine has, and no router."""
    within = () if networks is None else (Port.network_id.in_(networks),)
    with db_api.CONTEXT_READER.using(context):
        at_gateway = (
            context.session.query(Subnet.id)
            .join(IPAllocation, IPAllocation.subnet_id == Subnet.id)
            .join(Port, Port.id == IPAllocation.port_id)
            .filter(IPAllocation.ip_address == Subnet.gateway_ip, *within)
        )
        found = {id for (id,) in at_gateway.filter(is_machine())}
        if shared := {(each.network, each.address) for each in pairs(context, is_machine(), *within)}:
            subnets = context.session.query(Subnet.id, Subnet.network_id, Subnet.gateway_ip).filter(
                Subnet.network_id.in_({network for network, _ in shared}), Subnet.gateway_ip.is_not(None)
            )
            found |= {id for id, network, gateway in subnets if (network, gateway) in shared}
        return found and found - {id for (id,) in at_gateway.filter(Port.device_owner.in_(_OF_L3))}


def owner_of(context: Context, subnet: str, address: str) -> str | None:
    """Return the id of the port that has an address, if Plait has that port, and it is no router's."""
    is_outside = Port.device_owner.in_((constants.DEVICE_OWNER_ROUTER_GW, constants.DEVICE_OWNER_FLOATINGIP))
    with db_api.CONTEXT_READER.using(context):
        found = context.session.query(Port.id).join(IPAllocation, IPAllocation.port_id == Port.id)
        at = found.filter(IPAllocation.subnet_id == subnet, IPAllocation.ip_address == address)
        return next((id for (id,) in at.filter(is_machine() | is_outside)), None)


def changed(context: Context, network: str, values: Collection[str]) -> None:
    """Queue all objects that name these addresses or MACs, because their owner may have changed."""
    named = pairs(context, Port.network_id == network)
    sync.changed("port", *(each.port for each in named if each.address in values or each.mac in values))
    with db_api.CONTEXT_READER.using(context):
        query = context.session.query
        subnets = query(Subnet.id).filter(Subnet.network_id == network, Subnet.gateway_ip.in_(values)).all()
        routers = query(RouterRoute.router_id).filter(RouterRoute.nexthop.in_(values)).all()
    sync.changed("subnet", *(id for (id,) in subnets))
    sync.changed("router", *(id for (id,) in routers))


def values_of(port: Row) -> set[str]:
    """Return the MAC and the single addresses that a port has or shares."""
    shared = (pair_of({"ip_address": each["ip_address"]}) for each in port.get("allowed_address_pairs") or ())
    fixed = (each["ip_address"] for each in port["fixed_ips"])
    return {port["mac_address"], *fixed, *(each.address for each in shared if each.address is not None)}


def _owners(context: Context, named: Iterable[Pair]) -> Iterator[tuple[str, str, str | None, str]]:
    """Yield network, address or MAC, port and a description of each owner of what these pairs name."""
    addresses = {each.address for each in named if each.address is not None}
    macs = {each.mac for each in named if each.mac is not None}
    is_in_plait = is_machine() | Port.device_owner.in_(_OF_L3)
    found: list[tuple[str, str, str]] = []
    gateways: list[tuple[str, str]] = []
    with db_api.CONTEXT_READER.using(context):
        query = context.session.query
        if addresses:
            fixed = query(Port.network_id, IPAllocation.ip_address, Port.id)
            fixed = fixed.join(IPAllocation, IPAllocation.port_id == Port.id)
            found += fixed.filter(IPAllocation.ip_address.in_(addresses), is_in_plait)
            outside = query(Subnet.network_id, Subnet.gateway_ip)
            outside = outside.join(ExternalNetwork, ExternalNetwork.network_id == Subnet.network_id)
            gateways += outside.filter(Subnet.gateway_ip.in_(addresses))
        if macs:
            ports = query(Port.network_id, Port.mac_address, Port.id)
            found += ports.filter(Port.mac_address.in_(macs), is_in_plait)
    yield from ((network, value, port, f"port {port}") for network, value, port in found)
    yield from ((network, address, None, "the external network's gateway") for network, address in gateways)


def is_machine() -> Any:
    """Return the condition of SQL that a port is on a host or behind a trunk, and is not Neutron's own."""
    on_host = sqlalchemy.exists().where(PortBinding.port_id == Port.id, PortBinding.host != "")
    is_subport = sqlalchemy.exists().where(SubPort.port_id == Port.id)
    return ~Port.device_owner.startswith(constants.DEVICE_OWNER_NETWORK_PREFIX) & (on_host | is_subport)

"""Checks of external networks before Neutron commits. Each raises Invalid for a change that Plait can't make.

Routers send to the gateway of an external subnet, so no port may have that address, and no subnet of these
routers may overlap an external one.
"""

from neutron_lib import constants
from neutron_lib.api.definitions import portbindings
from neutron_lib.context import Context
from neutron_lib.plugins import directory
from neutron_lib.plugins.ml2 import api

from plait.model.checks import Invalid
from plait.model.routing.topology import span
from plait_neutron.kinds import claims
from plait_neutron.sync.kind import Row

_EXTERNAL = "router:external"


def check_network(context: api.NetworkContext) -> None:
    """Refuse to make a network external while a machine is the gateway of one of its subnets."""
    if context.current.get(_EXTERNAL) and not (context.original or context.current).get(_EXTERNAL):
        for subnet in claims.gateways_of_machines(context.plugin_context, [context.current["id"]]):
            raise Invalid(
                f"a machine is the gateway of subnet {subnet}, which an external network can't have: "
                "change the gateway first"
            )


def check_subnet(context: api.SubnetContext) -> None:
    """Refuse a gateway that a port has, and a prefix that a router has inside."""
    subnet, admin = context.current, context.plugin_context.elevated()
    if not context.network.current.get(_EXTERNAL):
        return
    gateway = subnet["gateway_ip"]
    if context.original is not None:
        is_new = gateway not in (None, context.original["gateway_ip"])
        if is_new and (port := claims.owner_of(admin, subnet["id"], gateway)):
            raise Invalid(f"port {port} has the address {gateway}: choose another gateway")
        return
    core, routers = directory.get_plugin(), routers_to(admin, subnet["network_id"])
    filters = {"device_id": routers, "device_owner": constants.ROUTER_INTERFACE_OWNERS}
    ports = core.get_ports(admin, filters) if routers else ()
    inside = {each["subnet_id"]: port["device_id"] for port in ports for each in port["fixed_ips"]}
    for each in core.get_subnets(admin, {"id": list(inside)}) if inside else ():
        if span(each["cidr"]).overlaps(span(subnet["cidr"])):
            raise Invalid(
                f"router {inside[each['id']]} has its gateway on this network, and is on {each['cidr']}, "
                f"which {subnet['cidr']} overlaps: choose another prefix"
            )


def check_port(context: api.PortContext) -> None:
    """Refuse to bring the gateway's address of an external subnet into use."""
    if not context.network.current.get(_EXTERNAL):
        return
    admin = context.plugin_context.elevated()
    for subnet, address in _in_use(context.current) - _in_use(context.original):
        if directory.get_plugin().get_subnet(admin, subnet)["gateway_ip"] == address:
            raise Invalid(f"{address} is the gateway of an external network: choose another address")


def routers_to(admin: Context, network: str) -> list[str]:
    """Return the ids of the routers that have their gateway on a network."""
    filters = {"network_id": [network], "device_owner": [constants.DEVICE_OWNER_ROUTER_GW]}
    return [port["device_id"] for port in directory.get_plugin().get_ports(admin, filters)]


def _in_use(port: Row | None) -> set[tuple[str, str]]:
    """Return the subnets and addresses of a port on a host, of a router's gateway or of a floating IP."""
    outside = (constants.DEVICE_OWNER_ROUTER_GW, constants.DEVICE_OWNER_FLOATINGIP)
    if port is None or not (port.get(portbindings.HOST_ID) or port["device_owner"] in outside):
        return set()
    return {(each["subnet_id"], each["ip_address"]) for each in port["fixed_ips"]}

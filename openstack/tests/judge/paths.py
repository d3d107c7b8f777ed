"""The way of a packet through the routers of a random cloud."""

from ipaddress import ip_address, ip_network

from tests.judge.layout import FAR, Layout, address, prefix, version_of
from tests.judge.random_cloud import GATEWAY, LINK, MACHINES, ROUTERS

OUTSIDE = FAR, "m01"
"""The machines beyond the routers' gateways."""


def is_in(own: str, network: str) -> bool:
    return ip_address(own) in ip_network(network)


def router_of(layout: Layout, machine: str) -> str | None:
    return layout.body(f"i{MACHINES.get(machine)}-port").get("description")


def has_snat(layout: Layout, router: str) -> bool:
    gateway = layout.body(f"{router}.external_gateway_info").get("external_gateway_info", {})
    return bool(gateway.get("enable_snat"))


def passes_outside(layout: Layout, machine: str, to: str) -> bool:
    """Whether a machine's packets to an address pass the external network."""
    version, router = version_of(to), router_of(layout, machine)
    ports = [layout.body(name) for name in layout.things if name.endswith("-port")]
    for _ in ROUTERS if router else ():
        networks = [int(each["network_id"][-1]) for each in ports if each["description"] == router]
        if any(is_in(to, prefix(each, version)) for each in networks):
            return False
        routes = layout.body(f"{router}.routes").get("routes", ())
        hops = {each["nexthop"] for each in routes if is_in(to, each["destination"])}
        if not hops:
            return f"{router}.external_gateway_info" in layout.things
        if not hops <= {address(each, host, version) for each in networks for host in (GATEWAY, LINK)}:
            return False
        (router,) = set(ROUTERS) - {router}
    return machine in OUTSIDE

"""The way of a packet through the routers of a random cloud."""

from ipaddress import ip_address, ip_network

from plait.lab.outside import FAR_V4, FAR_V6
from tests.judge.layout import FAR, Layout, address, plain, prefix, version_of
from tests.judge.random_cloud import FLOATING, GATEWAY, LINK, MACHINES, ROUTERS

OUTSIDE = FAR, "m01"
"""The machines beyond the routers' gateways."""


def is_in(own: str, network: str) -> bool:
    return ip_address(own) in ip_network(network)


def router_of(layout: Layout, machine: str) -> str | None:
    return layout.body(f"i{MACHINES.get(machine)}-port").get("description")


def networks_of(layout: Layout, router: str) -> list[int]:
    ports = (layout.body(name) for name in layout.things if name.endswith("-port"))
    return [int(each["network_id"][-1]) for each in ports if each["description"] == router]


def has_snat(layout: Layout, router: str) -> bool:
    gateway = layout.body(f"{router}.external_gateway_info").get("external_gateway_info", {})
    return bool(gateway.get("enable_snat"))


def holder(layout: Layout, to: str) -> str:
    """Return the machine that has an address, or that a floating IP leads to; "" if there is none."""
    for name in (name for name, floating in FLOATING.items() if floating == to):
        port = layout.body(f"{name}.port_id").get("port_id")
        to = layout.body(port[1:])["fixed_ips"][0]["ip_address"] if port else to
    owners = (name for name, guest in layout.guests.items() if to in plain(guest.addresses))
    return FAR if to in (FAR_V4, FAR_V6) else next(owners, "")


def way(layout: Layout, machine: str, to: str) -> list[str]:
    """Return the networks and routers that a machine's packets to an address pass, without any DNAT."""
    passed = ["n0" if machine == FAR else f"n{MACHINES.get(machine, 4)}"]
    router = _routed_to(layout, to) if machine in OUTSIDE else router_of(layout, machine)
    if machine != FAR and is_in(to, prefix(int(passed[0][1]), version_of(to))):
        return passed
    while router is not None and router not in passed:
        network, following = next_hop(layout, router, to)
        passed += [router] if network is None else [router, f"n{network}"]
        router = following
    return passed


def next_hop(layout: Layout, router: str, to: str) -> tuple[int | None, str | None]:
    """Return the network to which a router sends packets for an address, and the next router there."""
    version, has_gateway = version_of(to), f"{router}.external_gateway_info" in layout.things
    networks = networks_of(layout, router)
    for network in (each for each in networks if is_in(to, prefix(each, version))):
        return network, None
    routes = layout.body(f"{router}.routes").get("routes", ())
    hops = [each["nexthop"] for each in routes if is_in(to, each["destination"])]
    if not hops:
        return (0, _routed_to(layout, to)) if has_gateway else (None, None)
    (network,) = (each for each in networks if is_in(hops[-1], prefix(each, version)))
    (other,) = set(ROUTERS) - {router}
    return network, other if hops[-1] in (
        address(network, each, version) for each in (GATEWAY, LINK)
    ) else None


def passes_outside(layout: Layout, machine: str, to: str) -> bool:
    """Whether a machine's packets to an address pass the external network."""
    return "n0" in way(layout, machine, to)


def _routed_to(layout: Layout, to: str) -> str | None:
    """Return the router to which the external gateway sends packets for an address."""
    hops = [hop for routed, hop in layout.routed.items() if is_in(to, routed)]
    return next((name for name, host in ROUTERS.items() if address(0, host, version_of(to)) in hops), None)

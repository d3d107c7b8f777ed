"""The path of a packet to an external network: its host, and its source address outside. Pure.

a floating IP        its port's packets leave as it, by their own host or a gateway host that relays it
IPv6, routed         leaves as it is, by its own host; but to addresses outside that are Plait's as any other
other routed ones    IPv4, and IPv6 that its own host can't send: as they are, by a gateway host; but
                     to a floating IP that leads back inside as the router
else                 as its host's address outside; or, of a router with gateway hosts, by the first of these
                     that lives, as the router
the host uplink      as its host's own address
a physical network   its endpoints' packets leave as they are, without a router of Plait's
"""

from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from plait.intent.lookup.stored_view import Stored
from plait.model.compose.applications import project_option
from plait.model.entities import LiveHost, Network, Port
from plait.model.networks.host_address import METADATA_V4
from plait.model.routing.external import FloatingAddress, RouterGateway, is_unique_local, ours
from plait.model.routing.host_uplink import (
    ABILITY,
    GUARDED,
    is_closed,
    is_host_uplink,
    version_of,
)
from plait.model.routing.routers import Router
from plait.model.routing.topology import Route, Topology, span
from plait.model.routing.uplinks import by_preference, has_uplink, relays_of, routers_of
from plait.model.security.domains import is_public
from plait.model.security.policy import Protocol
from plait.model.security.verdict import Attempt
from plait.model.view.packet_path import (
    disabled_network,
    external_routes,
    inward_routes,
    longest_route,
    no_router_on,
)
from plait.model.view.records import PeerStates
from plait.model.view.routed_subnets import is_routed_by
from plait.model.view.router_peers import first_living, gateway_hosts

_ROUTED = "its own address, which is routed outside"


class Leaving(msgspec.Struct, frozen=True, kw_only=True):
    """`source`: its source address outside, and `whose` that is; `next_hop`: its next hop there.

    `reason`: why it does not leave; the rest is what is known by then. `note`: what is not sure.
    `condition`: what the outside must do for an answer to come back, which Plait can't see.
    `is_forwarded`: it passes its host's forward chains, behind the host uplink.
    """

    router: str
    network: str
    host: str = ""
    source: str = ""
    whose: str = ""
    next_hop: str = ""
    floating: FloatingAddress | None = None
    reason: str = ""
    note: str = ""
    condition: str = ""
    is_forwarded: bool = False


def leave(
    stored: Stored, sender: Port, source: str, target: str, router: Router, opens: Attempt | None = None
) -> Leaving:
    """Follow a packet from address `source` of `sender` to `target` through a router's gateway.

    `opens`: the connection that the packet begins, if it is known to begin one.
    """
    gateway = router.gateway
    assert gateway is not None
    external = stored.networks.get(gateway.network)
    if external is None:
        reason = f"the external network of router {router.name!r} is not known"
        return Leaving(router=router.name, network=gateway.network, reason=reason)
    leaving = Leaving(router=router.name, network=external.name)
    if is_host_uplink(external):
        if reason := _explain_not_served(stored, router, sender, source):
            return replace(leaving, reason=reason)
        if sender.lacks_host_uplink:
            reason = (
                f"port {sender.name!r} is older than the host uplink of its host, or its Docker network has "
                "plait.gateway=none: create it again, without that option, unless 'plait status' asks "
                "for a restart"
            )
            return replace(leaving, host=sender.host or "", reason=reason)
        leaving = _by_host_uplink(stored, leaving, sender.host or "", external, target, opens)
        if target == METADATA_V4 or router_to_host(stored, sender, target) is None:
            return leaving
        note = f"{target} is host {sender.host!r} itself, whose firewall decides from there on"
        leaving = replace(leaving, note=note, is_forwarded=False)
        if target.startswith("169.254."):
            return leaving
        return replace(leaving, source=source, whose="its own address")
    floating = _floating_ip_of(stored, sender, source, external)
    if floating is not None:
        host = relay_of(stored, floating, sender) or sender.host or ""
        translation = (host, floating.address, f"floating IP {floating.name!r}", "")
    elif reason := _explain_not_served(stored, router, sender, source):
        translation = (sender.host or "", "", "", reason)
    elif _is_translated_to_ours(stored, gateway, sender, source, target):
        translation = _by_own_host(stored, sender, external, source)
    elif gateway.is_routed(source) and _needs_gateway_host(stored, gateway, sender, source, external):
        translation = _by_gateway_host(stored, gateway, router, sender, source)
        leaving = replace(leaving, note=_gateway_host_note(stored, gateway, router, sender))
        if not _is_hairpin(stored, router, gateway, target):
            host, _, _, reason = translation
            translation = (host, source, _ROUTED, reason)
            leaving = replace(leaving, condition=route_back(stored, router, sender, source))
    elif gateway.is_routed(source):
        translation = (sender.host or "", source, _ROUTED, _explain_unannounced(stored, sender, source))
        leaving = replace(leaving, condition=route_back(stored, router, sender, source))
        if is_unique_local(source):
            leaving = replace(leaving, note=_unique_local_note(source, router, external))
    elif ":" not in source and not gateway.snat:
        reason = f"router {router.name!r} has no SNAT: only ports with a floating IP have egress"
        translation = (sender.host or "", "", "", reason)
    elif gateway.hosts:
        translation = _by_gateway_host(stored, gateway, router, sender, source)
        leaving = replace(leaving, note=_gateway_host_note(stored, gateway, router, sender))
    else:
        translation = _by_own_host(stored, sender, external, source)
    host, seen_as, whose, reason = translation
    next_hop, missing = _next_hop(stored, router, external, target)
    return replace(
        leaving,
        host=host,
        source=seen_as,
        whose=whose,
        next_hop=next_hop,
        floating=floating,
        reason=reason or no_uplink(stored, external, host) or missing,
    )


def router_to_host(stored: Stored, sender: Port, target: str) -> Router | None:
    """Return the router that gives the host a packet for the gateway, or for a link-local address."""
    network, host = stored.networks.get(sender.network), stored.hosts.get(sender.host or "")
    is_hosts = host is not None and target in host.link_local
    if network is None or not (is_hosts or network.is_host_routed or network.reaches_metadata):
        return None
    for interface in (interface for interface in stored.interfaces if interface.network == network.id):
        router = stored.routers.get(interface.router)
        external = stored.networks.get(router.gateway.network) if router and router.gateway else None
        if router is None or not router.enabled or external is None or not is_host_uplink(external):
            continue
        is_gateway = target == interface.address and is_routed_by(host, network, interface.subnet)
        if is_gateway or is_hosts or (target == METADATA_V4 and network.reaches_metadata):
            return router
    return None


def leave_directly(stored: Stored, sender: Port, source: str, next_hop: str) -> Leaving:
    """Follow a packet of an endpoint on a physical network to a machine there."""
    network, host = stored.networks[sender.network], sender.host or ""
    return Leaving(
        router="",
        network=network.name,
        host=host,
        source=source,
        whose="its own address",
        next_hop=next_hop,
        reason=not_on_wire(stored, network, host),
    )


def not_on_wire(stored: Stored, network: Network, host: str) -> str:
    """Return why the endpoints that a host has on a physical network are cut off from it; "" if not."""
    live = stored.hosts.get(host)
    if live is None or has_uplink(live, network):
        return ""
    segments = " or ".join(map(repr, network.segments))
    return f"host {host!r} has no uplink to {segments}: add one to its bridge_mappings"


def route_back(stored: Stored, router: Router, port: Port, address: str) -> str:
    """Return the route that the outside needs to an untranslated address behind a router."""
    gateway = router.gateway
    assert gateway is not None
    if stored.subnet_with(gateway.network, address) is not None:
        return ""
    prefixes = [subnet.prefix for subnet in stored.subnets_of(port.network)]
    prefixes += (route.destination for route in router.routes)
    prefix = next((candidate for candidate in prefixes if span(candidate).covers(span(address))), address)
    network = stored.name_of("network", gateway.network)
    if (of_router := gateway.address(version_of(address))) is not None:
        return f"the routers of network {network!r} route {prefix} to {of_router} of router {router.name!r}"
    return f"the routers of network {network!r} have {prefix} as an on-link route, without a next hop"


def topology_of(stored: Stored) -> Topology:
    """Return the topology of the routers that were read."""
    return Topology.in_force(stored.routers, stored.interfaces, stored.peerings)


def route_in(topology: Topology, router: Router, address: str) -> Route | None:
    """Return the route by which a router's gateway hosts send packets for an address in."""
    inward = inward_routes(router, topology.routes(router.id), topology.served_by(router.id))
    return longest_route(inward, address)


def _explain_not_served(stored: Stored, router: Router, sender: Port, source: str) -> str:
    """Return why the router's gateway has no route back to a source; "" if it has."""
    topology = topology_of(stored)
    served = (
        interface for interface in topology.served_by(router.id) if interface.version == version_of(source)
    )
    is_served = any(interface.network == sender.network for interface in served)
    if is_served and (not gateway_hosts(router) or route_in(topology, router, source) is not None):
        return ""
    project = project_option(router.project)
    command = f"plait router route add {router.name} PREFIX --next-hop ADDRESS{project}"
    return f"router {router.name!r} has no route back to {source}: '{command}' adds one"


def _is_translated_to_ours(
    stored: Stored, gateway: RouterGateway, sender: Port, source: str, target: str
) -> bool:
    """Whether the sender's host translates routed IPv6. Beside gateway hosts it may lack an address."""
    external = stored.networks[gateway.network]
    if ":" not in source or not gateway.is_routed(source) or not _is_in_pool(stored, external, target):
        return False
    return not gateway.hosts or not _by_own_host(stored, sender, external, source)[-1]


def _is_hairpin(stored: Stored, router: Router, gateway: RouterGateway, target: str) -> bool:
    """Whether the target is a floating IP that leads into the router's own networks."""
    floating = (
        floating_ip for floating_ip in stored.floating.values() if floating_ip.network == gateway.network
    )
    matching = next((floating_ip for floating_ip in floating if floating_ip.address == target), None)
    if matching is None:
        return False
    topology = topology_of(stored)
    behind = () if matching.router is None else topology.served_by(matching.router)
    networks = {matching.port_network, *(interface.network for interface in behind)}
    return any(interface.network in networks for interface in topology.answers_for(router.id))


def _needs_gateway_host(
    stored: Stored, gateway: RouterGateway, sender: Port, source: str, external: Network
) -> bool:
    """Whether an untranslated packet leaves by a gateway host, because the sender's own can't send it."""
    cannot = no_uplink(stored, external, sender.host or "") or _explain_unannounced(stored, sender, source)
    return bool(gateway.hosts) and (":" not in source or bool(cannot))


def comes_back_in(stored: Stored, leaving: Leaving, source: str, target: str) -> bool:
    """Whether an answer that leaves returns to its client inside: only between addresses that are routed."""
    topology = topology_of(stored)
    return leaving.source == source and any(
        router.gateway is not None
        and router.gateway.is_routed(target)
        and stored.name_of("network", router.gateway.network) == leaving.network
        and route_in(topology, router, target) is not None
        for router in topology.routers.values()
    )


def is_of_own_host(stored: Stored, router: Router, sender: Port, address: str) -> bool:
    """Whether the sender's host has an address on the router's external network."""
    network = None if router.gateway is None else router.gateway.network
    snat_records = (snat for snat in stored.exits if (snat.host, snat.network) == (sender.host, network))
    return any(fixed.address == address for snat in snat_records for fixed in snat.addresses)


def _explain_unannounced(stored: Stored, sender: Port, source: str) -> str:
    """Return why the outside can't find an untranslated source; "" if the sender's host answers for it."""
    announced = (claim.ips for claim in stored.claims if claim.port == sender.id)
    if source in stored.ips_of(sender) or any(source in ips for ips in announced):
        return ""
    return f"{source} is no address of port {sender.name!r}, so its host does not answer for it outside"


def no_uplink(stored: Stored, external: Network, host: str) -> str:
    """Why a host can't send to an external network, or be reached from there; "" if it can or is unknown."""
    if not external.enabled:
        return disabled_network(external)
    if not host or any((snat.host, snat.network) == (host, external.id) for snat in stored.exits):
        return ""
    if is_host_uplink(external):
        return missing_link(stored, host)
    segments = " or ".join(map(repr, external.segments))
    return (
        f"host {host!r} has no address on network {external.name!r}: it needs an uplink to "
        f"{segments} (bridge_mappings), and a free address in the pool of a subnet there"
    )


def no_return_route(stored: Stored, network: Network, port: Port, inside: str) -> str:
    """Return why an internal address has no route to the external network; "" if it does."""
    topology = Topology(stored.routers, stored.interfaces, stored.peerings)
    routers = (
        router
        for router in stored.routers.values()
        if router.gateway and router.gateway.network == network.id
    )
    interfaces = (
        interface
        for by in routers
        for interface in topology.served_by(by.id)
        if interface.network == port.network
    )
    if any(span(interface.prefix).covers(span(inside)) for interface in interfaces):
        return ""
    problem = f"no router connects {inside} of port {port.name!r} to network {network.name!r}"
    port_network = stored.networks.get(port.network)
    if port_network is not None and port_network.is_internal:
        return f"{problem}: {': '.join(no_router_on(port_network))}"
    command = f"plait router set-gateway ROUTER {network.name}{project_option(port.project)}"
    return f"{problem}: '{command}' connects them"


def _is_in_pool(stored: Stored, external: Network, address: str) -> bool:
    """Whether an address outside is Plait's to give."""
    subnet = stored.subnet_with(external.id, address)
    if subnet is None or address == subnet.gateway:
        return False
    return any(span(prefix).covers(span(address)) for prefix in ours(subnet))


_Translation = tuple[str, str, str, str]
"""Host, source, whose that is, reason."""


def _floating_ip_of(stored: Stored, sender: Port, source: str, external: Network) -> FloatingAddress | None:
    wanted = sender.network, source, external.id
    floating = stored.floating.values()
    return next(
        (
            floating_ip
            for floating_ip in floating
            if (floating_ip.port_network, floating_ip.inside, floating_ip.network) == wanted
        ),
        None,
    )


def _by_host_uplink(
    stored: Stored, leaving: Leaving, host: str, external: Network, target: str, opens: Attempt | None
) -> Leaving:
    version = version_of(target)
    addresses = stored.hosts[host].addresses if host in stored.hosts else ()
    # The host's endpoints leave with this address by its default route.
    source = next((address for address in addresses if version_of(address) == version), None)
    guarded = "" if opens is None else guard(stored, target, opens.protocol, opens.number)
    if not host:
        return replace(leaving, reason=guarded)
    note = f"the routes and the firewall of host {host!r} decide from there on"
    if source is None:
        note = f"host {host!r} has no default route for IPv{version}: only its other routes apply"
    is_known = target == METADATA_V4 or any(target in live.addresses for live in stored.hosts.values())
    if not is_known and not is_public(target):
        note += (
            f"; Plait blocks it if {target} is a container on one of Docker's bridges there, "
            "whose subnets the store does not know"
        )
    return replace(
        leaving,
        host=host,
        source=source or "",
        whose=f"the address of host {host!r}",
        reason=no_uplink(stored, external, host) or guarded,
        note=note,
        is_forwarded=target not in addresses,
    )


def live_gateway_hosts(stored: Stored, router: Router) -> list[LiveHost]:
    """Return a router's live gateway hosts by preference."""
    live = [stored.hosts[name] for name in gateway_hosts(router) if name in stored.hosts]
    external = None if router.gateway is None else stored.networks.get(router.gateway.network)
    return live if external is None else by_preference(live, external)


def relay_of(stored: Stored, floating: FloatingAddress, port: Port) -> str:
    """Return the gateway host that relays a floating IP for a port's host; "" if none does."""
    host, external = stored.hosts.get(port.host or ""), stored.networks.get(floating.network)
    if host is None or external is None:
        return ""
    seen = stored.peers.get(host.name)
    for router in routers_of(topology_of(stored), floating):
        for relay in relays_of(host, live_gateway_hosts(stored, router), external):
            if seen is None or relay in seen.up:
                return relay
    return ""


def _by_gateway_host(
    stored: Stored, gateway: RouterGateway, router: Router, sender: Port, source: str
) -> _Translation:
    here, listed = sender.host or "", ", ".join(gateway.hosts)
    known = [host.name for host in live_gateway_hosts(stored, router)]
    if not known:
        return "", "", "", f"no gateway host of router {router.name!r} is alive ({listed}): start an agent"
    # Each host monitors its peers: the store learns of a dead host later, and of a broken path never.
    seen = stored.peers.get(here) or PeerStates(tuple(known))
    living = first_living(known, up=seen.up, here=here, leads_out=seen.leads_out)
    if living is None:
        reason = (
            f"host {here!r} gets no BFD answer from any gateway host of router {router.name!r} ({listed})"
        )
        return "", "", "", f"{reason}: are their switches running, and does the underlay reach them?"
    address = gateway.address(version_of(source))
    if address is None:
        return living, "", "", f"router {router.name!r} has no external address of that IP version"
    return living, address, f"the address of router {router.name!r}", ""


def _gateway_host_note(stored: Stored, gateway: RouterGateway, router: Router, sender: Port) -> str:
    """Return a note if another gateway host than the store suggests may be in use; "" if it is certain."""
    known = [host for host in gateway.hosts if host in stored.hosts]
    if len(known) < 2 or sender.host is None or sender.host in stored.peers:
        return ""
    return (
        f"only host {sender.host!r} knows which gateway host of router {router.name!r} it uses: "
        "run this command there to be sure"
    )


def _unique_local_note(source: str, router: Router, external: Network) -> str:
    project = project_option(router.project)
    command = f"plait router set-gateway {router.name} {external.name} --v6 nat66{project}"
    return (
        f"{source} is a unique local address, so answers come back only if network {external.name!r} has a "
        f"route to it: '{command}' has it translated"
    )


def _by_own_host(stored: Stored, sender: Port, external: Network, source: str) -> _Translation:
    host = sender.host or ""
    snat_record = next(
        (snat for snat in stored.exits if (snat.host, snat.network) == (host, external.id)), None
    )
    if snat_record is None:
        return host, "", "", no_uplink(stored, external, host)
    address = snat_record.address(version_of(source))
    if address is None:
        reason = f"host {host!r} has no address of that IP version on network {external.name!r}"
        command = f"plait subnet create PREFIX --network {external.name}{project_option(external.project)}"
        return host, "", "", f"{reason}: '{command}' adds addresses"
    return host, address, f"the address of host {host!r}", ""


def same_family(addresses: Iterable[str], other: str) -> str | None:
    """Return the first of the addresses that has the IP version of the other one."""
    return next((address for address in addresses if (":" in address) == (":" in other)), None)


def _next_hop(stored: Stored, router: Router, external: Network, target: str) -> tuple[str, str]:
    """Return the next hop outside, or the reason why there is none."""
    if stored.subnet_with(external.id, target) is not None:
        return target, ""
    routes = external_routes(router, stored.subnets.values())
    if covering := [route for route in routes if span(route.destination).covers(span(target))]:
        return max(covering, key=lambda route: span(route.destination).bits).next_hops[0], ""
    version = 6 if ":" in target else 4
    subnets = stored.subnets_of(external.id)
    gateways = [each.gateway for each in subnets if each.version == version and each.gateway is not None]
    if not gateways:
        return "", f"network {external.name!r} has no IPv{version} subnet with a gateway: give it one"
    return gateways[0], ""


def missing_link(stored: Stored, host: str) -> str:
    """Return why a host has no address on the host uplink's private link."""
    if (live := stored.hosts.get(host)) is not None and ABILITY not in live.abilities:
        return f"host {host!r} can't have the host uplink: run the newest agent or relay there"
    return f"the host uplink of host {host!r} is not ready: 'plait status' shows why"


def guard(stored: Stored, target: str, protocol: Protocol, number: int) -> str:
    """Return why no endpoint may open this connection; "" if it may."""
    hosts = stored.hosts.values()
    is_in_mesh = any(host.encryption and host.vtep == target for host in hosts)
    return GUARDED if is_in_mesh or is_closed(hosts, protocol, target, number) else ""

"""The border's faults. None of them keeps a host from being ready, or concerns traffic inside the cluster."""

from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_network
from itertools import islice
from typing import TYPE_CHECKING

from plait.features.border.endings import Ending
from plait.features.border.model import BgpNeighbour, Border
from plait.features.border.view import (
    MACS,
    VTEPS,
    foreign_holders,
    foreign_vteps,
    overlapped_subnet,
    own_addresses,
    routing_leaves,
    shared_router,
    stretching_routers,
)
from plait.intent.lookup.additions import own_router
from plait.model.compose.applications import project_option
from plait.model.engines.containers import Egress, egress_of, takes_default_route
from plait.model.entities import LiveHost, Network, Port, Subnet
from plait.model.health.faults import Fault, FaultKind
from plait.model.networks.host_address import resolver_of
from plait.model.networks.ipv6_mtu import MIN_MTU_BYTES
from plait.model.routing.border import ForeignMac, ForeignPrefix
from plait.model.routing.route_targets import has_private_target, is_wildcard
from plait.model.routing.routers import Router
from plait.model.view.lens import Lens
from plait.model.view.view import View

if TYPE_CHECKING:
    from plait.features.border.imports import Refusal

MAX_OF_KIND = 5
"""The limit for each kind, so that a fabric can't crowd out the host's other faults."""

ADDRESS_MISSING = FaultKind(
    "border-address-missing",
    "no device has its border address {address}",
    "start that device, or correct option border_address and restart the agent",
    subject="{address}",
)
ADDRESS_SHARED = FaultKind(
    "border-address-shared",
    "host {other!r} has the same border address {address}",
    "give each host its own in option border_address",
    subject="{other}",
)
ADDRESS_UNUSED = FaultKind(
    "border-address-unused",
    "option border_address = {address} is not used, because the reach plane evpn uses the underlay address",
    "remove that option, or remove evpn from option reach",
    is_warning=True,
    subject="{address}",
)
DAEMON = FaultKind(
    "bgp-daemon",
    "GoBGP does not run or does not answer",
    "if this lasts, see the agent's log: it replaces a GoBGP that ends or hangs",
    explained_by=("border-address-missing",),
)
PORT = FaultKind("border-port", "the switch has no tunnel port for the border", "free UDP port 4789")
PATH = FaultKind(
    "border-path",
    "the path of the border's tunnels from {address} can't be set up ({reason})",
    "check that ovs-vswitchd runs, and that 'nft list ruleset' works",
    subject="{address}",
)
TUNNELS_SILENT = FaultKind(
    "border-tunnels-silent",
    "the border's tunnels to VTEP {vtep} carry no packets, in one direction or both",
    "see in 'plait status' there whether it refuses this host's routes; "
    "if not, open UDP port 4789 between {address} and {vtep} in all firewalls",
    explained_by=("border-address-missing", "border-port", "border-path"),
    subject="{vtep}",
)
SMALL_MTU = FaultKind(
    "border-small-mtu",
    "its border carries packets of {mtu} bytes, so larger IPv6 packets of {network!r} are lost there",
    "raise the MTU of the device or route at {address} by {missing}",
    is_warning=True,
    subject="{network}",
)
SWARM_PORT_UNKNOWN = FaultKind(
    "border-swarm-port-unknown",
    "the border keeps UDP port 4789, and Docker does not show whether that is the data port of its swarm",
    "if 'docker info' on a manager says so, name only other hosts with 'plait bgp add --host'",
    is_warning=True,
    is_notice=True,
)
NEIGHBOUR_DOWN = FaultKind(
    "bgp-neighbor-down",
    "BGP neighbor {address} has no session{details}",
    "check that it runs, has {vtep} as a neighbor in AS {local_asn}, and that TCP port 179 is open",
    explained_by=("bgp-daemon", "border-address-missing"),
    subject="{address}",
)
WRONG_AS = FaultKind(
    "bgp-wrong-as",
    "BGP neighbor {address} is in {actual}, not {asn}",
    "run 'plait bgp add {address} --as {number}{options}'{details}, or correct the neighbor",
    subject="{address}",
)
UNUSED_NEIGHBOUR = FaultKind(
    "bgp-neighbor-unused",
    "it can't use BGP neighbor {address}, because {reason}",
    "{remedy}",
    subject="{address}",
)
REFUSED_ROUTE = FaultKind(
    "bgp-route-refused",
    "a route from {vtep} is not used for {segment}, because {reason}",
    "correct one of the two sides",
    subject="{segment}@{vtep}",
)
OTHER_VRF = FaultKind(
    "bgp-other-vrf",
    "router {router!r} imports routes of another VRF, in VNI {vni}, but uses only those in its own VNI {own}",
    "let the fabric announce these prefixes in VNI {own}, and remove the import target {target}",
    is_warning=True,
    is_notice=True,
    subject="{router}/{vni}",
)
TOO_MANY_ROUTES = FaultKind(
    "bgp-route-limit",
    "BGP neighbors send more than {limit} routes for shared networks and routers, and the rest is not used",
    "raise option bgp_max_routes, or announce fewer routes",
)
REPORT_FULL = FaultKind(
    "bgp-report-full",
    "it reports only {most} of the BGP neighbors' {what} in one network or router, so 'plait why' doesn't "
    "know the others, and new ports may get their addresses",
    "give Plait's subnets there a pool that the neighbors don't use",
    is_warning=True,
    is_notice=True,
    subject="{what}",
)
TOO_MANY_TARGETS = FaultKind(
    "bgp-too-many-targets",
    "a network or router exports more route targets than fit into a BGP message",
    "export fewer, or import the routes of all leaves by one target with a wildcard",
    is_warning=True,
)
WILDCARD_IN_PLANE = FaultKind(
    "bgp-wildcard-unused",
    "{segment} has a wildcard route target, which the reach plane evpn does not import",
    "name each target",
    subject="{segment}",
)
DUPLICATE = FaultKind(
    "border-duplicate",
    "{address} of {owner} in network {network!r} is also behind VTEP {vtep}",
    "change one of the two, and give each side its own range ('plait subnet set --pool')",
    subject="{network}/{address}",
)
HIDDEN_GATEWAY = FaultKind(
    "border-gateway-hidden",
    "endpoints in {network!r} don't reach {address} behind VTEP {vtep}, because {owner} answers there",
    "{remedy}",
    subject="{network}/{address}",
)
GATEWAY_UNSEEN = FaultKind(
    "border-gateway-unseen",
    "Plait leaves gateway {address} in {network!r} to the fabric, because VTEP {vtep} routes in VNI {vni}, "
    "but BGP does not announce that address",
    "if the leaves lack it, give it to them; if they have it, let them announce it",
    is_warning=True,
    is_notice=True,
    subject="{network}/{address}",
)
OTHER_DEFAULT_ROUTE = FaultKind(
    "border-default-route",
    "container {container!r} has its default route in another network than {network!r}, "
    "so the fabric's other subnets don't reach it",
    "if they have to, make its other networks internal",
    is_warning=True,
    is_notice=True,
    subject="{container}/{network}",
)
OVERLAP = FaultKind(
    "border-overlap",
    "VTEP {vtep} announces {prefix}, which lies in this cluster's subnet {subnet} and is ignored",
    "route only between different subnets, or share the network that has it",
    subject="{subnet}",
)


def no_session(
    neighbour: BgpNeighbour, ending: Ending | None, *, vtep: str, is_alone: bool, source: str | None = None
) -> Fault:
    """Return the fault of a neighbour, with the reason for which its last session has ended.

    `source`: the address from which the host's routes reach the neighbour, which it may expect instead.
    """
    if ending is not None and ending.has_wrong_as and ending.asn != neighbour.asn:
        return wrong_as(neighbour, ending.asn, is_alone=is_alone)
    details = "" if ending is None else f" ({ending.reason})"
    fault = NEIGHBOUR_DOWN(
        address=neighbour.address, details=details, vtep=vtep, local_asn=neighbour.local_asn
    )
    if source in (None, vtep):
        return fault
    return fault.with_remedy(f"{fault.remedy}; if it expects {source}, set option border_address to that")


def without_listener(fault: Fault, vtep: str) -> Fault:
    """Return the fault of a session, on a host whose GoBGP leaves the BGP port to another program."""
    if fault.kind is not NEIGHBOUR_DOWN:
        return fault
    return fault.with_remedy(
        f"{fault.remedy}; this host leaves that port to its own routing daemon, so if the neighbor does not "
        f"listen either, keep that daemon off {vtep} (FRR: --listenon), and kill gobgpd; if that daemon has "
        "a session with it, too, set option border_address to a further address"
    )


def shared_address(view: View, address: str | None) -> Iterator[Fault]:
    """Yield a fault for each other host with this `border_address`, as after a copied configuration.

    Only an option can be copied: hosts behind two NATs may well have the same underlay address.
    """
    for host in view.all(LiveHost):
        if host.border == address and host.name != view.host:
            yield ADDRESS_SHARED(other=host.name, address=address)


def small_mtus(view: View) -> Iterator[Fault]:
    """Yield a fault for each network whose IPv6 crosses a border below 1280, which no sender goes below."""
    lens, border = Lens(view), view.get(Border, "")
    if border is None or not 0 < border.mtu_bytes < MIN_MTU_BYTES:
        return
    with_ipv6 = {subnet.network for subnet in view.all(Subnet) if ":" in subnet.prefix}
    for network in filter(None, map(lens.network, filter(lens.takes_part, sorted(with_ipv6)))):
        if network.is_shared or any(shared_router(lens, at.router) for at in lens.interfaces_on(network.id)):
            missing = MIN_MTU_BYTES - border.mtu_bytes
            yield SMALL_MTU(mtu=border.mtu_bytes, network=network.name, address=border.vtep, missing=missing)


def wrong_as(neighbour: BgpNeighbour, actual: int, *, is_alone: bool) -> Fault:
    """Return the fault with a command that keeps the neighbour's hosts. `is_alone`: the cluster has no other.

    A cluster takes the AS of its first neighbour, so an equal AS of its own is probably wrong, too.
    `actual` is 0 if GoBGP has not logged it.
    """
    number = actual or "NUMBER"
    options, details = "".join(f" --host {host}" for host in neighbour.hosts), ""
    if neighbour.local_asn == neighbour.asn:
        if is_alone:
            options += f" --local-as {number}"
        else:
            details = (
                f" (if this cluster's AS {neighbour.local_asn} is wrong too, remove all neighbors first)"
            )
    return WRONG_AS(
        address=neighbour.address,
        asn=neighbour.asn,
        actual=f"AS {actual}" if actual else "another AS",
        number=number,
        options=options,
        details=details,
    )


def refused_routes(refusals: "Iterable[Refusal]", owners: Mapping[str, Network | Router]) -> Iterator[Fault]:
    """Yield a fault for each VTEP with unusable routes for a segment, then a notice for each other VRF."""
    by_vtep: dict[tuple[str, str], Fault] = {}
    by_vrf: dict[tuple[str, int], Fault] = {}
    for id, vtep, reason, wildcard, vni, targets, remedy in sorted(refusals):
        owner = owners[id]
        if isinstance(owner, Router) and _are_of_other_vrf(targets, owner):
            by_vrf[id, vni] = OTHER_VRF(router=owner.name, vni=vni, own=owner.vni, target=targets[0])
            continue
        fault = REFUSED_ROUTE(vtep=vtep, segment=f"{owner.kind} {owner.name!r}", reason=reason)
        if remedy:
            fault = fault.with_remedy(remedy)
        elif wildcard:
            fault = fault.with_remedy(f"add its target, or '{wildcard}' for all leaves")
        elif vni:
            fault = fault.with_remedy(_vni_remedy(owner, vni))
        by_vtep[id, vtep] = fault
    yield from (*by_vtep.values(), *by_vrf.values())


def _vni_remedy(owner: Network | Router, vni: int) -> str:
    """No command changes a VNI."""
    first = "remove its containers, " if isinstance(owner, Network) else ""
    return (
        f"give the other side VNI {owner.vni}; or {first}run 'plait {owner.kind} delete {owner.name} "
        f"--force{project_option(owner.project)}', create it again with '--vni {vni}' and its subnets, "
        "and share it"
    )


def _are_of_other_vrf(imported: Iterable[str], router: Router) -> bool:
    """Whether a router exports only other numbers than these targets have. Else its VNI may be mistyped."""
    theirs, ours = ({target.rpartition(":")[2] for target in of} for of in (imported, router.export_targets))
    return bool(theirs and ours) and theirs.isdisjoint(ours)


def duplicates(view: View) -> Iterator[Fault]:
    """Yield a fault for each endpoint or service of this host whose MAC or address is also foreign."""
    lens = Lens(view)
    for network in filter(None, map(lens.network, view.sets(MACS))):
        for own in own_addresses(view, network.id):
            if own.ip:
                rival = next(iter(foreign_holders(lens, network.id, own.ip)), None)
            else:
                rival = view.get(ForeignMac, f"{network.id}/{own.mac}")
            if rival is not None and not rival.is_withdrawn:
                fault = DUPLICATE(
                    address=own.ip or own.mac, owner=own.owner, network=network.name, vtep=rival.vtep
                )
                yield fault if own.ip else fault.with_remedy("give one of the two another MAC")


def hidden_gateways(view: View) -> Iterator[Fault]:
    """Yield a fault for each foreign address at which the resolver or an unshared router answers."""
    lens = Lens(view)
    for network in filter(None, map(lens.network, filter(lens.takes_part, view.sets(MACS)))):
        owners: dict[str, tuple[str, str]] = {}
        for subnet in lens.subnets(network.id):
            if address := resolver_of(network, subnet):
                owners[address] = (
                    "Plait's resolver",
                    f"run 'plait subnet set {subnet.name} --resolver ADDRESS' with a free one",
                )
        for interface in lens.interfaces_on(network.id):
            owners.pop(interface.address, None)
            if (router := lens.router(interface.router)) is not None and not router.speaks_bgp:
                remedy = _replace_router(network, router)
                owners[interface.address] = f"the unshared router {router.name!r}", remedy
        for address, (owner, remedy) in owners.items():
            for gateway in foreign_holders(lens, network.id, address)[:1]:
                yield HIDDEN_GATEWAY(
                    network=network.name, address=address, vtep=gateway.vtep, owner=owner, remedy=remedy
                )


def _replace_router(network: Network, router: Router) -> str:
    if router.name == own_router(network):
        return "give Docker's network the option 'plait.router' with a shared router, and create it again"
    return "use a router with the fabric's VNI and route target, or none"


def doubtful_gateways(view: View) -> Iterator[Fault]:
    """Yield the gateways of stretched subnets that nobody may answer for, or that two clusters answer for."""
    lens = Lens(view)
    for network in filter(None, map(lens.network, view.sets(VTEPS))):
        routers = {router.id: router for router in stretching_routers(lens, network.id)}
        has_rack = any(not has_private_target(vtep.targets) for vtep in foreign_vteps(lens, network.id))
        for interface in lens.interfaces_on(network.id):
            address, router = interface.address, routers.get(interface.router)
            if router is None or not has_rack or foreign_holders(lens, network.id, address):
                continue
            # Each cluster announces the gateways of its endpoints.
            rival = lens.get(ForeignPrefix, f"{router.id}/{ip_network(address)}")
            if leaves := routing_leaves(lens, interface):
                yield GATEWAY_UNSEEN(address=address, network=network.name, vtep=min(leaves), vni=router.vni)
            elif rival is not None and has_private_target(rival.targets):
                owner, vtep = f"router {router.name!r}", rival.via[0][0]
                fault = DUPLICATE(address=address, owner=owner, network=network.name, vtep=vtep)
                yield fault.with_remedy("give each cluster's router its own address there")


def other_default_routes(view: View) -> Iterator[Fault]:
    """Yield a notice for each container that would answer a routed foreign machine by another network."""
    lens = Lens(view)
    for port in view.all(Port):
        is_container = port.host == view.host and (port.is_secondary or port.namespace is not None)
        network = lens.network(port.network) if is_container else None
        if network is None or not _is_routed_by_fabric(lens, network):
            continue
        beside = ((other, lens.network(other.network)) for other in lens.ports_beside(port.id))
        if any(
            takes_default_route(other, _egress(lens, its), port, _egress(lens, network))
            for other, its in beside
            if its is not None
        ):
            yield OTHER_DEFAULT_ROUTE(container=port.container_name or port.name, network=network.name)


def _egress(lens: Lens, network: Network) -> Egress:
    routers = filter(None, (lens.router(interface.router) for interface in lens.interfaces_on(network.id)))
    return egress_of(network, lens.subnets(network.id), routers)


def _is_routed_by_fabric(lens: Lens, network: Network) -> bool:
    gateways = filter(None, (subnet.gateway for subnet in lens.subnets(network.id)))
    has_foreign_gateway = any(foreign_holders(lens, network.id, address) for address in gateways)
    return has_foreign_gateway or any(shared_router(lens, at.router) for at in lens.interfaces_on(network.id))


class Overlaps:
    """Yields a fault for each unshared subnet of which a foreign router announces a part."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._by_subnet: dict[str, dict[str, ForeignPrefix]] = {}
        self.update(view.ids(ForeignPrefix))

    def update(self, ids: Iterable[str]) -> None:
        """Follow the change of these prefixes. A change of subnets or routers takes a new instance."""
        lens = Lens(self._view)
        for id in ids:
            for inside in self._by_subnet.values():
                inside.pop(id, None)
            if (foreign := lens.get(ForeignPrefix, id)) and (subnet := overlapped_subnet(lens, foreign)):
                network = lens.network(subnet.network)
                if network is not None and not network.is_shared:
                    self._by_subnet.setdefault(subnet.prefix, {})[id] = foreign

    def __iter__(self) -> Iterator[Fault]:
        for subnet, inside in self._by_subnet.items():
            for foreign in islice(inside.values(), 1):
                yield OVERLAP(vtep=foreign.via[0][0], prefix=foreign.prefix, subnet=subnet)


def wildcards_in_plane(view: View) -> Iterator[Fault]:
    """Yield the faults of a host with the reach plane `evpn`, which asks its neighbours for exact targets."""
    owners: tuple[Network | Router, ...] = (*view.all(Network), *view.all(Router))
    for owner in owners:
        if any(map(is_wildcard, owner.import_targets)):
            yield WILDCARD_IN_PLANE(segment=f"{owner.kind} {owner.name!r}")

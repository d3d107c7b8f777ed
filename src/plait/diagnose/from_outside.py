"""A connection from outside: the endpoint behind an external address and port, and the rules that apply.

a floating IP            its endpoint, at its own host or a relay; or a port of it that is published, at a
                         gateway host
a host's address         on an uplink, or its own: a port that is published there, at an endpoint or a service
an endpoint's own        on a physical network; or one that a router routes without NAT, at a gateway host

An external client is in no security group.
"""

from collections.abc import Collection
from copy import copy
from ipaddress import ip_address
from typing import NamedTuple

import msgspec

from plait.diagnose import confined
from plait.diagnose.connection import Arrival, ConnectionCheck, first_packet
from plait.diagnose.question import QuestionRecords
from plait.diagnose.service import Served, ServiceCheck
from plait.diagnose.to_outside import (
    live_gateway_hosts,
    missing_link,
    no_return_route,
    no_uplink,
    not_on_wire,
    relay_of,
    route_back,
    route_in,
    same_family,
    topology_of,
)
from plait.intent.lookup import names
from plait.intent.lookup.physical_networks import external_networks
from plait.intent.lookup.stored_view import Stored
from plait.model import spelling
from plait.model.checks import Invalid
from plait.model.compose.applications import project_option
from plait.model.entities import DEFAULT_PROJECT, Network, Port
from plait.model.health import fault_kinds
from plait.model.health.fault_kinds import START_HOST
from plait.model.routing.external import AT_FLOATING, FloatingAddress, Publication
from plait.model.routing.host_uplink import PROXY, Listener, addresses_of, is_host_uplink, version_of
from plait.model.routing.routers import Router
from plait.model.routing.topology import Route, Topology, span
from plait.model.security.policy import Protocol
from plait.model.security.verdict import Attempt
from plait.model.view.packet_path import disabled_router
from plait.model.view.router_peers import gateway_hosts
from plait.store import keys
from plait.store.view_loader import NetworkSource, RouterSource, SnatAddressesSource


class OnLink(NamedTuple):
    """A client's connection as it appears on the private link of its host."""

    client: str
    address: str
    number: int


class Entering(msgspec.Struct):
    """A connection from outside, that comes in by `host`. `owner_text`: the owner of the address, as text.

    `attempt` is what the endpoint sees of it; `served` how a service deals it out, `port` and `arrival` are
    of an endpoint. `reason`: why it does not get in. `on_link`: the connection behind the host's own NAT,
    if it comes in by the host uplink. `condition`: what the outside must do, which Plait can't see.
    `last_hop`: the gateway of the external network, unless the client is on that network. `next_hop`: the
    router's address to which the outside has to route it. `project`: that of the question.
    """

    client: str
    address: str
    protocol: Protocol
    number: int = 0
    project: str = DEFAULT_PROJECT
    network: str = ""
    host: str = ""
    owner_text: str = ""
    port: Port | None = None
    attempt: Attempt | None = None
    arrival: Arrival | None = None
    served: Served | None = None
    on_link: OnLink | None = None
    condition: str = ""
    last_hop: str = ""
    next_hop: str = ""
    reason: str = ""

    @property
    def listener(self) -> Listener:
        """The address and port that the client connects to."""
        return Listener(self.protocol, self.address, self.number)


def outside_ends(client: str, address: str) -> tuple[str, str]:
    """Return the canonical addresses of a client outside and of its target. Raises Invalid."""
    one, other = spelling.address(client), spelling.address(address)
    if one.version != other.version:
        raise Invalid(
            f"{client} and {address} have different IP versions", "choose two addresses of one version"
        )
    return str(one), str(other)


async def enter(records: QuestionRecords, asked: Entering) -> Entering:
    """Read the records of the target, and return `asked` with its path. Raises Invalid, StoreError."""
    entering = copy(asked)
    entering.reason = await _IngressCheck(records, entering).follow()
    return entering


class _IngressCheck:
    """Fills in `entering` step by step. Each step returns why the connection does not get in, or ""."""

    def __init__(self, records: QuestionRecords, entering: Entering) -> None:
        self._records = records
        self._stored = records.stored
        self._entering = entering

    async def follow(self) -> str:
        records, stored, entering = self._records, self._stored, self._entering
        externals = await external_networks(records.store)
        await records.reading.hosts()
        await records.reading.objects(NetworkSource, externals)
        for id in externals:
            subnet = stored.subnet_with(id, entering.address)
            if subnet is not None and (network := stored.networks.get(id)) is not None:
                entering.network = network.name
                if stored.subnet_with(id, entering.client) is None:
                    entering.last_hop = subnet.gateway or ""
                return await self._to_owner(network, await records.owner_of(subnet.id, entering.address))
        uplink = next(filter(is_host_uplink, stored.networks.values()), None)
        host = next((host for host in stored.hosts.values() if entering.address in host.addresses), None)
        if uplink is not None and host is not None:
            return await self._by_host_uplink(uplink, host.name)
        routed = (publication for publication in stored.publications.values() if publication.routed_from)
        if (
            uplink is not None
            and stored.hosts
            and any(entering.address in publication.listen for publication in routed)
        ):
            # The provider's routes choose the host, and all hosts treat the connection alike.
            return await self._by_host_uplink(uplink, min(stored.hosts))
        for id in externals:
            if (reason := await self._to_routed_address(id)) is not None:
                return reason
        return f"no external network has a subnet with {entering.address}, and none is routed to it"

    async def _to_owner(self, network: Network, owner: str) -> str:
        """An address of an external subnet, which the object with the id `owner` has claimed, if any."""
        records, entering = self._records, self._entering
        if "/" in owner:
            return await self._at_snat_address(network, owner.partition("/")[2])
        for floating in await records.read(FloatingAddress, [keys.floating(owner)] if owner else []):
            return await self._to_floating_ip(network, floating)
        for port in await records.holders(network.id, entering.address):
            entering.owner_text = "an endpoint's own address"
            return await self._to_port(network, port, entering.address, entering.number)
        for router in await records.read(Router, [keys.router(owner)] if owner else []):
            if entering.protocol is Protocol.ICMP and _is_gateway_address(router, network, entering.address):
                entering.owner_text = f"the address of router {router.name!r}"
                return self._at_gateway_host(router)
        if owner and (holder := await names.describe_port(records.store, owner.encode())):
            return f"{entering.address} belongs to {holder}: only answers are accepted there"
        return _explain_unassigned(entering)

    def _at_gateway_host(self, router: Router) -> str:
        """Let a connection enter at the router's first gateway host that is alive."""
        if not router.enabled:
            return disabled_router(router)
        self._entering.host = next((host.name for host in live_gateway_hosts(self._stored, router)), "")
        return "" if self._entering.host else f"no gateway host of router {router.name!r} is alive"

    async def _to_floating_ip(self, network: Network, floating: FloatingAddress) -> str:
        records = self._records
        description = self._entering.owner_text = f"floating IP {floating.name!r}"
        if floating.router is not None:
            return await self._to_router_floating_ip(network, floating, floating.router)
        if floating.port is None or floating.inside is None or floating.port_network is None:
            command = f"plait floating assign {floating.name} PORT{project_option(floating.project)}"
            return f"{description} is not assigned to a port: '{command}' assigns it"
        if not (ports := await records.read(Port, [keys.port(floating.port_network, floating.port)])):
            return f"{description} is assigned to a port that is deleted"
        if floating.inside in ports[0].shared_ips:
            await records.read_ports(ports)
            if not (ports := await records.holders(floating.port_network, floating.inside)):
                return f"{description} is assigned to {floating.inside}, which no port announces"
        await records.read_ports(ports[:1])
        self._entering.host = relay_of(self._stored, floating, ports[0])
        return await self._to_port(network, ports[0], floating.inside, self._entering.number)

    async def _to_router_floating_ip(
        self, network: Network, floating: FloatingAddress, router_id: str
    ) -> str:
        """An address that the gateway hosts of a router have."""
        entering = self._entering
        await self._records.reading.objects(RouterSource, [router_id])
        if (router := self._stored.routers.get(router_id)) is None:
            return f"router {router_id} is not known"
        if (reason := self._at_gateway_host(router)) or entering.protocol is Protocol.ICMP:
            return reason
        at, holder = f"floating IP {floating.address}", f"{AT_FLOATING}{floating.id}"
        options = f"--address {floating.address}{project_option(floating.project)}"
        remedy = f"'plait publish PORT {entering.number}/{entering.protocol} {options}'"
        return await self._by_number(network, (holder,), at=at, remedy=remedy)

    async def _at_snat_address(self, network: Network, host: str) -> str:
        """An address that a host has claimed on an external network."""
        entering = self._entering
        entering.host, entering.owner_text = host, f"the address of host {host!r}"
        await self._records.reading.objects(SnatAddressesSource, [host])
        if host not in self._stored.hosts:
            return f"host {host!r} is not alive: {START_HOST}"
        if entering.protocol is Protocol.ICMP:
            return ""
        name = network.name if network.project == entering.project else f"{network.project}/{network.name}"
        options = f"--network {name}{project_option(entering.project)}"
        remedy = f"'plait publish PORT {entering.number}/{entering.protocol} {options}'"
        return await self._by_number(network, (None, host), at=f"host {host!r}", remedy=remedy)

    async def _by_host_uplink(self, uplink: Network, host: str) -> str:
        """An address of the host itself."""
        stored, entering = self._stored, self._entering
        entering.network, entering.host = uplink.name, host
        entering.owner_text = f"the address of host {host!r}"
        if entering.protocol is Protocol.ICMP:
            return ""
        asked = entering.listener
        here = (published for published in stored.publications.values() if published.host in (None, host))
        ordered = sorted(here, key=lambda published: not published.routed_from)
        listening = (published for published in ordered if any(map(asked.overlaps, published.listeners)))
        if (
            publication := next(
                (published for published in listening if published.network == uplink.id), None
            )
        ) is None:
            return f"nothing is published at {asked} of host {host!r}: the host itself gets it"
        clients = publication.routed_from
        if clients and not any(span(prefix).covers(span(entering.client)) for prefix in clients):
            return f"published port {publication.name!r} admits only {', '.join(clients)}"
        if closed := await self._kept_closed(host, asked):
            return f"on host {host!r}, {closed}"
        await self._records.reading.objects(SnatAddressesSource, [host])
        if publication.service is not None:
            await self._records.read_service(publication.service)
        service = stored.services.get(publication.service or "")
        inside = publication.inside if service is None else tuple(service.ips)
        if (link := _on_link(stored, publication, host, entering.client, inside)) is None:
            return missing_link(stored, host)
        # The rest of the path sees the client as it is behind the host's NAT or relay.
        client, entering.client, entering.on_link = entering.client, link.client, link
        reason = await self._to_published_port(uplink, publication)
        entering.client = client
        return reason

    async def _kept_closed(self, host: str, asked: Listener) -> str:
        """Return a host's notice that it does not serve a published port: only it knows its firewall."""
        port, version = f"{asked.number}/{asked.protocol}", version_of(asked.address)
        own = {*addresses_of(self._stored.hosts.get(host)), asked.address}
        is_forwarded = self._entering.client not in own and not ip_address(self._entering.client).is_loopback
        subject = fault_kinds.PORT_KEPT_CLOSED(port=port, version=version, rule="").subject
        codes = [fault_kinds.PORT_KEPT_CLOSED.code]
        if is_forwarded:
            codes.append(fault_kinds.PORT_BLOCKED.code)
        notices = (
            notice for health in (await self._records.healths([host])).values() for notice in health.notices
        )
        return next((n.text for n in notices if n.code in codes and n.subject == subject), "")

    async def _by_number(
        self, network: Network, holders: Collection[str | None], *, at: str, remedy: str
    ) -> str:
        """The published port of that number, of one of the `holders`; `remedy` publishes one."""
        wanted = network.id, self._entering.protocol, self._entering.number
        for published in self._stored.publications.values():
            if (
                published.network,
                published.protocol,
                published.number,
            ) == wanted and published.holder in holders:
                return await self._to_published_port(network, published)
        asked = f"{self._entering.number}/{self._entering.protocol}"
        return f"nothing is published at {asked} of {at}: {remedy} publishes it"

    async def _to_published_port(self, network: Network, publication: Publication) -> str:
        records, entering = self._records, self._entering
        entering.owner_text = f"published port {publication.name!r} at {entering.owner_text}"
        if publication.service is not None:
            return await self._to_service(network, publication.service, publication.target_port)
        ports = await records.read(Port, [keys.port(publication.port_network or "", publication.port or "")])
        inside = same_family(publication.inside, entering.client)
        if not ports or inside is None:
            return "its port has no address of that IP version" if ports else "its port is deleted"
        if publication.is_shared:
            await records.read_ports(ports)
            if not (ports := await records.holders(ports[0].network, inside)):
                return f"it is forwarded to {inside}, which no port announces"
        return await self._to_port(network, ports[0], inside, publication.target_port)

    async def _to_service(self, network: Network, id: str, number: int) -> str:
        entering = self._entering
        await self._records.read_service(id)
        if (service := self._stored.services.get(id)) is None:
            return "it is forwarded to a service that is deleted"
        if (address := same_family(service.ips, entering.client)) is None:
            return f"service {service.name!r} has no IPv{version_of(entering.client)} address"
        entering.attempt = first_packet(entering.client, address, entering.protocol, number)
        check = ServiceCheck(self._stored, await self._records.unready())
        entering.served = check.from_outside(service, network, entering.attempt, entering.host)
        return entering.served.reason

    async def _to_routed_address(self, network: str) -> str | None:
        """An address inside; None unless a router connects it to the network without NAT."""
        records, stored, entering = self._records, self._stored, self._entering
        prefix = keys.gateway.prefix(network)
        ids = [key.removeprefix(prefix) for key in (await records.store.snapshot(prefix)).items]
        await records.reading.objects(RouterSource, ids)
        gateways = ((router, router.gateway) for id in ids if (router := stored.routers.get(id)))
        routers = [router for router, gateway in gateways if gateway and gateway.is_routed(entering.address)]
        await records.reading.behind([router.id for router in routers])
        topology = Topology(stored.routers, stored.interfaces, stored.peerings)
        for router in routers:
            route = route_in(topology, router, entering.address)
            # Without gateway hosts, only an endpoint's own host takes packets in.
            if route is not None and (gateway_hosts(router) or route.hops[0].address is None):
                return await self._by_route(stored.networks[network], router, route)
        return None

    async def _by_route(self, external: Network, router: Router, route: Route) -> str:
        """An address that a router routes in: an endpoint's own, or one behind a next hop."""
        records, stored, entering = self._records, self._stored, self._entering
        entering.network = external.name
        entering.owner_text = "an endpoint's own address, which is routed outside"
        if router.gateway is not None and (own := router.gateway.address(version_of(entering.address))):
            entering.next_hop = own
            if reason := self._at_gateway_host(router):
                return reason
            if route_in(topology_of(stored), router, entering.client) and entering.client != entering.address:
                return f"router {router.name!r} drops it, because its source {entering.client} is inside"
        places = [(hop.interface.network, hop.address or entering.address) for hop in route.hops]
        for network, address in places:
            for port in await records.holders(network, address):
                if address != entering.address:
                    entering.owner_text = f"route {route.prefix} of router {router.name!r}, by {address}"
                reason = await self._to_port(external, port, entering.address, entering.number, at=address)
                entering.condition = route_back(stored, router, port, entering.address)
                return reason
        if route.hops[0].address is None:
            return _explain_unassigned(entering)
        return f"no port has a next hop of route {route.prefix} of router {router.name!r}"

    async def _to_port(self, network: Network, port: Port, inside: str, number: int, *, at: str = "") -> str:
        """An endpoint, at its own host. `at`: its own address, if it is a next hop to `inside`."""
        stored, entering = self._stored, self._entering
        await self._records.read_ports([port])
        if (home := ConnectionCheck(stored, {}).home_in_vrf(port.network, entering.client)) is not None:
            await self._records.holders(home, entering.client)
        await self._records.read_snat_addresses()
        entering.port, entering.host = port, entering.host or port.host or ""
        if (":" in entering.client) != (":" in inside):
            return f"{entering.client} has another IP version"
        attempt = entering.attempt = first_packet(entering.client, inside, entering.protocol, number)
        unready = await self._records.unready()
        check = ConnectionCheck(stored, unready)
        entering.arrival = check.arrive(port, attempt)
        if port.network == network.id:
            no_path = not_on_wire(stored, network, entering.host)
            lost = check.route_packet(port, entering.address, entering.client)[0].reason
            misrouted = lost and f"its answer does not come back: {lost}"
        else:
            no_path = no_uplink(stored, network, entering.host)
            no_path = no_path or no_return_route(stored, network, port, at or inside)
            # A question without a client has the target in its place.
            misrouted = "" if entering.client == inside else check.misrouted(port, attempt, network)
        no_path = no_path or confined.refusal_from_outside(stored, entering.host, port)
        return unready.get(port.id) or no_path or entering.arrival.reason or misrouted


def _explain_unassigned(entering: Entering) -> str:
    return f"no endpoint has the address {entering.address} of network {entering.network!r}"


def _is_gateway_address(router: Router, network: Network, address: str) -> bool:
    """Whether the router's gateway hosts answer for an address."""
    gateway = router.gateway
    if gateway is None or gateway.network != network.id:
        return False
    return any(fixed.address == address for fixed in gateway.addresses)


def _on_link(
    stored: Stored, publication: Publication, host: str, client: str, inside: tuple[str, ...]
) -> OnLink | None:
    """Return a client's connection behind the host's NAT or relay; None if the host has no link yet.

    `inside`: the addresses to which the port is forwarded.
    """
    snat_records = (snat for snat in stored.exits if (snat.host, snat.network) == (host, publication.network))
    versions = sorted({version_of(address) for address in inside})
    version = version_of(client) if version_of(client) in versions or not versions else versions[0]
    address = next((snat.address(version) for snat in snat_records), None)
    seen_as = client if version == version_of(client) else PROXY[version]
    return None if address is None else OnLink(seen_as, address, publication.number)

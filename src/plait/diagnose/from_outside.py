"""A connection from outside: the endpoint behind an external address and port, and the rules that apply.

a floating IP            its endpoint, at that endpoint's own host; or a port of it that is published, at a
                         gateway host
a host's address         on an uplink, or its own: a port that is published there, at an endpoint or a service
an endpoint's own        on a physical network; or IPv6 that a router forwards without NAT

An external client is in no security group.
"""

from collections.abc import Collection
from ipaddress import ip_address

import msgspec

from plait.diagnose import host_uplink
from plait.diagnose.connection import Arrival, ConnectionCheck
from plait.diagnose.host_uplink import OnLink
from plait.diagnose.question import QuestionRecords
from plait.diagnose.service import Served, ServiceCheck
from plait.diagnose.to_outside import external_subnet, no_uplink, no_way_back, not_on_wire, route_back
from plait.intent.lookup import names
from plait.intent.lookup.outside import external_networks
from plait.intent.lookup.stored_view import Stored
from plait.model.entities import LiveHost, Network, Port
from plait.model.external import AT_FLOATING, FloatingAddress, Publication, V6Way
from plait.model.host_uplink import Listener
from plait.model.policy import Protocol
from plait.model.routers import Router
from plait.model.topology import span
from plait.model.verdict import ECHO_REQUEST, Attempt
from plait.store import keys
from plait.store.api import Store
from plait.store.reads import read_all, readable
from plait.store.view_loader import ExitsSource, NetworkSource, RouterSource


class Entering(msgspec.Struct, frozen=True, kw_only=True):
    """A connection from outside, that comes in by `host`. `leads_to`: the owner of the address, as text.

    `attempt` is what the endpoint sees of it; `served` how a service deals it out, `port` and `arrival` are
    of an endpoint. `reason`: why it does not get in. `on_link`: the connection behind the host's own NAT,
    if it comes in by the host uplink. `condition`: what the outside must do, which Plait can't see.
    `last_hop`: the gateway of the external network, unless the client is on that network.
    """

    client: str
    address: str
    protocol: Protocol
    number: int = 0
    network: str = ""
    host: str = ""
    leads_to: str = ""
    port: Port | None = None
    attempt: Attempt | None = None
    arrival: Arrival | None = None
    served: Served | None = None
    on_link: OnLink | None = None
    condition: str = ""
    last_hop: str = ""
    reason: str = ""


class Asked(msgspec.Struct, frozen=True, kw_only=True):
    """The outside client, and the address and port that it connects to."""

    client: str
    address: str
    protocol: Protocol
    number: int = 0


async def enter(store: Store, records: QuestionRecords, asked: Asked) -> Entering:
    """Read the records of the target and decide whether the connection gets in. Raises Invalid,
    StoreError."""
    externals = await external_networks(store)
    await records.reading.hosts()
    await records.reading.objects(NetworkSource, externals)
    stored = records.stored
    entering = Entering(
        client=asked.client, address=asked.address, protocol=asked.protocol, number=asked.number
    )
    for id in externals:
        subnet = external_subnet(stored, id, asked.address)
        network = stored.networks.get(id)
        if subnet is None or network is None:
            continue
        last_hop = None if external_subnet(stored, id, asked.client) else subnet.gateway
        entering = msgspec.structs.replace(entering, network=network.name, last_hop=last_hop or "")
        claims = await read_all(records.store, [keys.address(subnet.id, asked.address)])
        owner = next((item.value.decode() for item in claims.values()), "")
        if "/" in owner:
            return await _published(records, entering, network, owner.partition("/")[2])
        floats = await read_all(records.store, [keys.floating(owner)]) if owner else {}
        for floating in readable(FloatingAddress, floats):
            return await _floating(records, entering, network, floating)
        for port in await records.holders(id, asked.address):
            entering = msgspec.structs.replace(entering, leads_to="an endpoint's own address")
            return await _to_port(records, entering, network, port, asked.address, asked.number)
        for router in readable(Router, await read_all(records.store, [keys.router(owner)]) if owner else {}):
            if asked.protocol is Protocol.ICMP and _has_outside(router, network, asked.address):
                entering = msgspec.structs.replace(
                    entering, leads_to=f"the address of router {router.name!r}"
                )
                return _at_gateway_host(stored, entering, router)
        return _unassigned(entering, await names.describe_port(store, owner.encode()) if owner else "")
    if (owner_of_address := host_uplink.host_at(stored, asked.address)) is not None:
        return await _by_host_uplink(records, entering, *owner_of_address)
    for id in externals if ":" in asked.address else ():
        routed = await _routed(store, records, entering, id)
        if routed is not None:
            return routed
    return msgspec.structs.replace(
        entering, reason=f"no external network has a subnet with {asked.address}, and none is routed to it"
    )


def _unassigned(entering: Entering, holder: str) -> Entering:
    if holder:
        reason = f"{entering.address} belongs to {holder}: only answers are accepted there"
    else:
        reason = f"no endpoint has the address {entering.address} of network {entering.network!r}"
    return msgspec.structs.replace(entering, reason=reason)


def _has_outside(router: Router, network: Network, address: str) -> bool:
    """Whether the router's gateway hosts answer for an address: only for those that they translate to."""
    gateway = router.gateway
    if gateway is None or gateway.network != network.id:
        return False
    translates = V6Way.NAT66 in (gateway.v6, gateway.v6_local) if ":" in address else gateway.snat
    return translates and any(each.address == address for each in gateway.addresses)


def _at_gateway_host(stored: Stored, entering: Entering, router: Router) -> Entering:
    """Let a connection enter at the router's first gateway host that is alive."""
    if not router.enabled:
        remedy = f"'plait router set {router.name} --enabled' enables it"
        return msgspec.structs.replace(entering, reason=f"router {router.name!r} is disabled: {remedy}")
    hosts = () if router.gateway is None else router.gateway.hosts
    host = next((each for each in hosts if each in stored.hosts), None)
    if host is None:
        return msgspec.structs.replace(entering, reason=f"no gateway host of router {router.name!r} is alive")
    return msgspec.structs.replace(entering, host=host)


async def _floating(
    records: QuestionRecords, entering: Entering, network: Network, floating: FloatingAddress
) -> Entering:
    called = f"floating IP {floating.name!r}"
    entering = msgspec.structs.replace(entering, leads_to=called)
    if floating.router is not None:
        return await _shared(records, entering, network, floating)
    if floating.port is None or floating.inside is None or floating.port_network is None:
        way_out = f"'plait floating assign {floating.name} PORT' assigns it"
        return msgspec.structs.replace(entering, reason=f"{called} is not assigned to a port: {way_out}")
    ports = list(
        readable(Port, await read_all(records.store, [keys.port(floating.port_network, floating.port)]))
    )
    if not ports:
        return msgspec.structs.replace(entering, reason=f"{called} is assigned to a port that is deleted")
    if floating.inside in ports[0].shared_ips:
        await records.at(ports)
        ports = await records.holders(floating.port_network, floating.inside)
        if not ports:
            reason = f"{called} is assigned to {floating.inside}, which no port announces"
            return msgspec.structs.replace(entering, reason=reason)
    return await _to_port(records, entering, network, ports[0], floating.inside, entering.number)


async def _shared(
    records: QuestionRecords, entering: Entering, network: Network, floating: FloatingAddress
) -> Entering:
    """An address that the gateway hosts of a router have."""
    assert floating.router is not None
    await records.reading.objects(RouterSource, [floating.router])
    stored = records.stored
    router = stored.routers.get(floating.router)
    if router is None:
        return msgspec.structs.replace(entering, reason=f"router {floating.router} is not known")
    entering = _at_gateway_host(stored, entering, router)
    if entering.reason or entering.protocol is Protocol.ICMP:
        return entering
    return await _by_number(
        records,
        entering,
        network,
        (f"{AT_FLOATING}{floating.id}",),
        at=f"floating IP {floating.address}",
        way_out=f"'plait publish PORT {entering.number}/{entering.protocol} --address {floating.address}'",
    )


async def _published(records: QuestionRecords, entering: Entering, network: Network, host: str) -> Entering:
    entering = msgspec.structs.replace(entering, host=host, leads_to=f"the address of host {host!r}")
    stored = records.stored
    await records.reading.objects(ExitsSource, [host])
    if host not in stored.hosts:
        return msgspec.structs.replace(entering, reason=f"host {host!r} is not alive: start its agent")
    if entering.protocol is Protocol.ICMP:
        return entering
    return await _by_number(
        records,
        entering,
        network,
        (None, host),
        at=f"host {host!r}",
        way_out=f"'plait publish {entering.number}/{entering.protocol} --network {network.name}'",
    )


async def _by_host_uplink(
    records: QuestionRecords, entering: Entering, uplink: Network, host: LiveHost
) -> Entering:
    """An address of the host itself."""
    called = f"the address of host {host.name!r}"
    entering = msgspec.structs.replace(entering, network=uplink.name, host=host.name, leads_to=called)
    if entering.protocol is Protocol.ICMP:
        return entering
    asked = Listener(entering.protocol, entering.address, entering.number)
    publication = host_uplink.published_at(records.stored, uplink, host.name, asked)
    if publication is None:
        reason = f"nothing is published at {asked} of host {host.name!r}: the host itself gets it"
        return msgspec.structs.replace(entering, reason=reason)
    await records.reading.objects(ExitsSource, [host.name])
    if publication.service is not None:
        await records.service(publication.service)
    stored = records.stored
    service = stored.services.get(publication.service or "")
    inside = publication.inside if service is None else tuple(service.ips)
    link = host_uplink.on_link(stored, publication, host.name, entering.client, inside)
    if link is None:
        return msgspec.structs.replace(entering, reason=host_uplink.missing_link(stored, host.name))
    behind = msgspec.structs.replace(
        entering,
        client=link.client,
        leads_to=f"published port {publication.name!r} at {called}",
        on_link=link,
    )
    follow = _to_published_port if publication.service is None else _to_service
    return msgspec.structs.replace(await follow(records, behind, uplink, publication), client=entering.client)


async def _by_number(
    records: QuestionRecords,
    entering: Entering,
    network: Network,
    holders: Collection[str | None],
    *,
    at: str,
    way_out: str,
) -> Entering:
    """The published port of that number, of one of the `holders`; `way_out`: the command that makes one."""
    publication = next(
        (
            each
            for each in records.stored.publications.values()
            if (each.network, each.protocol, each.number) == (network.id, entering.protocol, entering.number)
            and each.holder in holders
        ),
        None,
    )
    if publication is None:
        reason = (
            f"nothing is published at {entering.number}/{entering.protocol} of {at}: {way_out} publishes it"
        )
        return msgspec.structs.replace(entering, reason=reason)
    called = f"published port {publication.name!r} at {entering.leads_to}"
    entering = msgspec.structs.replace(entering, leads_to=called)
    if publication.service is not None:
        return await _to_service(records, entering, network, publication)
    return await _to_published_port(records, entering, network, publication)


async def _to_service(
    records: QuestionRecords, entering: Entering, network: Network, publication: Publication
) -> Entering:
    assert publication.service is not None
    await records.service(publication.service)
    service = records.stored.services.get(publication.service)
    if service is None:
        return msgspec.structs.replace(entering, reason="it is forwarded to a service that is deleted")
    version = 6 if ":" in entering.client else 4
    address = next((each for each in service.ips if (":" in each) == (version == 6)), None)
    if address is None:
        reason = f"service {service.name!r} has no IPv{version} address"
        return msgspec.structs.replace(entering, reason=reason)
    attempt = Attempt(
        source=entering.client, target=address, protocol=entering.protocol, number=publication.target_port
    )
    check = ServiceCheck(records.stored, await records.unready())
    served = check.from_outside(service, network, attempt)
    return msgspec.structs.replace(entering, served=served, attempt=attempt, reason=served.reason)


async def _to_published_port(
    records: QuestionRecords, entering: Entering, network: Network, publication: Publication
) -> Entering:
    key = keys.port(publication.port_network or "", publication.port or "")
    ports = list(readable(Port, await read_all(records.store, [key])))
    inside = next((each for each in publication.inside if (":" in each) == (":" in entering.client)), None)
    if not ports or inside is None:
        reason = "its port has no address of that IP version" if ports else "its port is deleted"
        return msgspec.structs.replace(entering, reason=reason)
    if publication.is_shared:
        await records.at(ports)
        if not (ports := await records.holders(ports[0].network, inside)):
            return msgspec.structs.replace(
                entering, reason=f"it is forwarded to {inside}, which no port announces"
            )
    return await _to_port(records, entering, network, ports[0], inside, publication.target_port)


async def _routed(
    store: Store, records: QuestionRecords, entering: Entering, network: str
) -> Entering | None:
    """An endpoint's own IPv6 address, if a router connects it to the external network without NAT."""
    prefix = keys.gateway_prefix(network)
    routers = [key.removeprefix(prefix) for key in (await store.snapshot(prefix)).items]
    await records.reading.objects(RouterSource, routers)
    stored = records.stored
    for interface in stored.interfaces:
        router = stored.routers.get(interface.router)
        gateway = None if router is None else router.gateway
        if router is None or gateway is None or gateway.network != network:
            continue
        is_routed = gateway.v6_way(interface.prefix) is V6Way.ROUTED
        if not is_routed or not span(interface.prefix).covers(span(entering.address)):
            continue
        claims = await read_all(records.store, [keys.address(interface.subnet, entering.address)])
        owners = [item.value.decode() for item in claims.values()]
        ports = list(
            readable(Port, await read_all(records.store, [keys.port(interface.network, id) for id in owners]))
        )
        external = stored.networks[network]
        entering = msgspec.structs.replace(
            entering, network=external.name, leads_to="an endpoint's own address, which is routed outside"
        )
        if not ports:
            return _unassigned(entering, "")
        entering = await _to_port(records, entering, external, ports[0], entering.address, entering.number)
        condition = route_back(records.stored, router, ports[0], entering.address)
        return msgspec.structs.replace(entering, condition=condition)
    return None


async def _to_port(
    records: QuestionRecords, entering: Entering, network: Network, port: Port, inside: str, number: int
) -> Entering:
    """An endpoint, at its own host."""
    await records.at([port])
    await records.outside()
    entering = msgspec.structs.replace(entering, port=port, host=entering.host or port.host or "")
    if (":" in entering.client) != (":" in inside):
        return msgspec.structs.replace(entering, reason=f"{entering.client} has another IP version")
    attempt = Attempt(
        source=entering.client,
        target=inside,
        protocol=entering.protocol,
        number=number,
        icmp_type=ECHO_REQUEST[ip_address(inside).version] if entering.protocol is Protocol.ICMP else 0,
    )
    stored, unready = records.stored, await records.unready()
    check = ConnectionCheck(stored, unready)
    arrival = check.arrive(port, attempt)
    if port.network == network.id:
        no_way = not_on_wire(stored, network, entering.host)
        lost = check.places(port, entering.address, entering.client)[0].reason
        misrouted = lost and f"its answer does not come back: {lost}"
    else:
        no_way = no_uplink(stored, network, entering.host) or no_way_back(stored, network, port, inside)
        # A question without a client has the target in its place.
        misrouted = "" if entering.client == inside else check.misrouted(port, attempt, network)
    reason = unready.get(port.id) or no_way or arrival.reason or misrouted
    return msgspec.structs.replace(entering, attempt=attempt, arrival=arrival, reason=reason)

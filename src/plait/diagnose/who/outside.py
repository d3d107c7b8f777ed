"""The clients outside that may reach a port: for each ingress path, the prefixes that its rules allow."""

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from functools import partial
from ipaddress import ip_network
from itertools import product
from typing import NamedTuple

from plait.diagnose.connection import ConnectionCheck, first_packet
from plait.diagnose.foreign import Origin, entry_refusal
from plait.diagnose.from_outside import Entering, enter
from plait.diagnose.question import QuestionRecords
from plait.diagnose.to_outside import router_to_host
from plait.diagnose.who.inside import Allowed, Traffic, TrafficFilter, addresses_of, allowed, kinds
from plait.intent.lookup.physical_networks import find_host_uplink
from plait.intent.lookup.stored_view import Stored
from plait.intent.lookup.uses import uses_of
from plait.model.entities import Port
from plait.model.routing.external import FloatingAddress, HostSnatAddresses
from plait.model.routing.host_uplink import covers
from plait.model.routing.topology import span
from plait.model.security.policy import Protocol
from plait.model.security.verdict import Attempt, Judgement
from plait.model.view.routed_subnets import is_routed_by
from plait.store import keys, screened
from plait.store.api import Store
from plait.store.reads import readable

_EVERYBODY = {4: "0.0.0.0/0", 6: "::/0"}


class Clients(NamedTuple):
    """The clients in `prefix` but not in `without`, and what passes from them to an address outside.

    Ports are those that the clients connect to. `is_at_all_hosts`: the address is that of one host of many.
    """

    prefix: str
    without: tuple[str, ...]
    to_address: str
    is_at_all_hosts: bool
    allowed: tuple[Allowed, ...]


class _IngressPath(NamedTuple):
    """External addresses of one IP version with the same path; of a published port, for its `number`."""

    addresses: Sequence[str]
    protocol: Protocol = Protocol.ICMP
    number: int = 0


async def clients(
    store: Store,
    stored: Stored,
    check: ConnectionCheck,
    port: Port,
    only: TrafficFilter,
    *,
    foreign: Sequence[Origin] = (),
) -> list[Clients]:
    """Return the clients of every ingress path. `only` has the port's own numbers, not published ones.

    `foreign`: the prefixes beyond the cluster's border.
    """
    rules = [rule for rule in stored.rules.values() if rule.group in port.groups]
    sets = {rule.address_group for rule in rules}
    named = [
        *(rule.cidr for rule in rules if rule.cidr),
        *(entry.prefix for entry in stored.entries if entry.group in sets),
    ]

    def allowed_from(ingress: _IngressPath, inner: Attempt, client: str) -> tuple[Allowed, ...]:
        def admits(traffic: Traffic) -> Judgement | None:
            seen = traffic._replace(ports=(inner.number, inner.number)) if ingress.number else traffic
            arrival = check.arrive(port, seen.attempt(client, inner.target))
            return None if arrival.reason else arrival.judgement

        asked = TrafficFilter(ingress.protocol, ingress.number) if ingress.number else only
        return allowed(list(kinds(rules, inner.family, asked)), admits)

    records, admitted = QuestionRecords(store), list[Clients]()
    async for ingress in _ingress_paths(store, stored, port):
        opening = await _first_reaching_address(records, port, ingress)
        if opening is None:
            continue
        address, inner = opening
        if ingress.number and only not in (
            TrafficFilter(),
            TrafficFilter(inner.protocol),
            TrafficFilter(inner.protocol, inner.number),
        ):
            continue
        for prefix, without, passing in _allowed_prefixes(
            named, _EVERYBODY[inner.family], partial(allowed_from, ingress, inner)
        ):
            admitted.append(Clients(prefix, without, address, len(ingress.addresses) > 1, passing))
    for gateway, address in _from_own_host(stored, port):
        inner = first_packet(gateway, address, Protocol.ICMP, 0)
        if passing := allowed_from(_IngressPath([address]), inner, gateway):
            admitted.append(Clients(str(ip_network(gateway)), (), address, False, passing))

    def allowed_across_border(origin: Origin, address: str, client: str) -> tuple[Allowed, ...]:
        if entry_refusal(stored, check, origin, port, client, address):
            return ()
        return allowed_from(_IngressPath([address]), first_packet(client, address, Protocol.ICMP, 0), client)

    # Subnets and routes decide which foreign sources are accepted, and where their answers go.
    named += (subnet.prefix for subnet in stored.subnets.values())
    named += (route.destination for router in stored.routers.values() for route in router.routes)
    for origin, address in product(foreign, port.ips):
        if span(origin.prefix).version == span(address).version:
            judge = partial(allowed_across_border, origin, address)
            for prefix, without, passing in _allowed_prefixes(named, origin.prefix, judge):
                admitted.append(Clients(prefix, without, address, False, passing))
    return admitted


def _from_own_host(stored: Stored, port: Port) -> Iterator[tuple[str, str]]:
    """Yield the host's address and the port's in each subnet that the port's host routes."""
    network, host = stored.networks[port.network], stored.hosts.get(port.host or "")
    for fixed in port.addresses:
        subnet = stored.subnets.get(fixed.subnet)
        if subnet is None or subnet.gateway is None or not is_routed_by(host, network, subnet.id):
            continue
        if network.is_internal or router_to_host(stored, port, subnet.gateway) is not None:
            yield subnet.gateway, fixed.address


async def _ingress_paths(store: Store, stored: Stored, port: Port) -> AsyncIterator[_IngressPath]:
    """Yield the ingress paths that may reach the port, also by a service."""
    port_addresses = addresses_of(stored)[port.id]
    floating = [
        floating_ip.address
        for floating_ip in stored.floating.values()
        if floating_ip.inside in port_addresses
    ]
    is_physical = stored.networks[port.network].physical is not None
    for address in (*sorted(floating), *(ip for ip in port_addresses if is_physical or ":" in ip)):
        yield _IngressPath([address])
    uses = await uses_of(store, port.id)
    published = list(uses.publications)
    for backend in uses.backends:
        published += (await uses_of(store, backend.service)).publications
    snat_records = (
        list(readable(HostSnatAddresses, (await store.snapshot(keys.EXITS)).items)) if published else []
    )
    uplink = await find_host_uplink(store) if published else None
    uplinks = () if uplink is None else (uplink.id,)
    living = await screened.live_hosts(store) if published else []
    for publication in sorted(published, key=lambda publication: (publication.number, publication.protocol)):
        if publication.floating is not None:
            shared = (await store.get([keys.floating(publication.floating)])).items
            addresses = [one.address for one in readable(FloatingAddress, shared)]
        elif publication.network in uplinks:
            hosts = (one for one in living if publication.host in (None, one.name))
            own_addresses = sorted(address for one in hosts for address in one.addresses)
            addresses = [
                one for one in own_addresses if any(covers(at.address, one) for at in publication.listeners)
            ]
        else:
            there = (
                one
                for one in snat_records
                if one.network == publication.network and publication.host in (None, one.host)
                if any(host.name == one.host for host in living)
            )
            addresses = sorted(fixed.address for one in there for fixed in one.addresses)
        for family in _EVERYBODY:
            yield _IngressPath(
                [one for one in addresses if span(one).version == family],
                publication.protocol,
                publication.public_number,
            )


async def _first_reaching_address(
    records: QuestionRecords, port: Port, ingress: _IngressPath
) -> tuple[str, Attempt] | None:
    """Return the first address whose packets reach the port's rules, and the packet as the port sees it."""
    for address in ingress.addresses:
        # The ingress path is the same for every client.
        entering = await enter(records, Entering(address, address, ingress.protocol, ingress.number))
        for end in (entering,) if entering.served is None else entering.served.choices:
            if (
                end.attempt
                and end.arrival
                and (end.arrival.port.id, end.arrival.reason) == (port.id, end.reason)
            ):
                return address, end.attempt
    return None


def _allowed_prefixes(
    named: Iterable[str], everybody: str, allowed_from: Callable[[str], tuple[Allowed, ...]]
) -> Iterator[tuple[str, tuple[str, ...], tuple[Allowed, ...]]]:
    """Yield the prefixes from which something passes, each with those in it that are treated otherwise."""
    inner = _nest_prefixes({everybody, *(prefix for prefix in named if span(everybody).covers(span(prefix)))})
    clients = {prefix: _first_outside(prefix, parts) for prefix, parts in inner.items()}
    passing = {prefix: allowed_from(client) if client else () for prefix, client in clients.items()}

    def exceptions(prefix: str) -> Iterator[str]:
        for part in inner[prefix]:
            yield from exceptions(part) if passing[part] == passing[prefix] else (part,)

    pending = [everybody]
    while pending:
        prefix = pending.pop()
        without = tuple(exceptions(prefix))
        pending += reversed(without)
        if passing[prefix]:
            yield prefix, without, passing[prefix]


def _nest_prefixes(prefixes: Iterable[str]) -> dict[str, list[str]]:
    """Return for each prefix the widest ones in it, in order."""
    inner: dict[str, list[str]] = {}
    around: list[str] = []
    for prefix in sorted(prefixes, key=span):
        while around and not span(around[-1]).covers(span(prefix)):
            around.pop()
        if around:
            inner[around[-1]].append(prefix)
        inner[prefix] = []
        around.append(prefix)
    return inner


def _first_outside(prefix: str, parts: Sequence[str]) -> str | None:
    """Return the first address of a prefix that is in none of its sorted parts; None if they fill it."""
    whole, offset = ip_network(prefix), 0
    for part in map(ip_network, parts):
        if part[0] == whole[offset]:
            offset += part.num_addresses
    return str(whole[offset]) if offset < whole.num_addresses else None

"""A service's published port: where packets come in a backend is chosen, as for a client there.

    ENTER_FIT          its connection, in a zone of this host's for all published services
    ENTER_BACKEND      known --> the slot that the connection is marked with; new --> one by a hash
    ENTER_SLOT         whose it is --> as with a port (`published.py`): into the backend's zone, here or on
                       its own host; one that takes no new connections keeps those that it has
    ENTER_OTHER_SLOT   in place of one that takes none
    EXIT, EXIT_NEW     what the backend answers --> the same zone, so that it sees the connection live

This zone is not that of packets that leave with this host's address. A client that leaves with it and asks a
published service has the same addresses and ports in both directions, and one zone could not separate them.

Between hosts the source MAC identifies the service's port and the backend.

A connection is marked with its slot, because hashing alone would move connections whenever slots change.
Answers pass the same zone, because a tracker that sees only one side gives up after 64 KiB or 30 s.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from plait.apps.balance import dealt, hashed, is_living, second_choice, taking_of
from plait.apps.entering import delivered, going_into, inside
from plait.apps.external import ANSWERED_MAC
from plait.apps.fronts import front_of
from plait.apps.published import PROTOCOLS, asked, came_by_tunnel, errors, forwarded, mark_of
from plait.apps.refusals import BALANCED, MARK_ACCEPTED, SYN_ACK
from plait.apps.router_rules import NO_PORT
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.flow import Flow, flow
from plait.flows.matches import ANSWERING, ETH_TYPES, FRAGMENT, NEW, version_of
from plait.flows.pipeline import Table
from plait.flows.registers import FROM_TUNNEL, LINK, NETWORK, SERVICE
from plait.model.entities import Network
from plait.model.external import Publication
from plait.model.policy import Protocol
from plait.model.services import Backend, Service
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, clone, ct, goto, instructions, move, nat, set_field
from plait.wire.openflow.oxm import Value, match

_CHOSEN = {"ct_mark": (BALANCED, BALANCED)}
"""The lower half of the mark is a slot of the connection's backend."""


class _Published(NamedTuple):
    """`number` is that of the service's port on this host, `target` the backends' port."""

    publication: Publication
    service: Service
    external: Network
    number: int
    target: int

    def mark(self, backend: Backend) -> int:
        """The MAC that stands for the backend between hosts."""
        of = self.publication
        return mark_of(f"{self.service.id}/{of.protocol}/{of.target_port}/{backend.port}")


def publication(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of a port that is published for a service."""
    publication = lens.publication(id)
    if publication is None or publication.service is None:
        return
    service, external = lens.service(publication.service), lens.network(publication.network)
    if service is None or external is None or external.physical is None:
        return
    wanted = publication.protocol, publication.target_port
    port = next((each for each in service.ports if (each.protocol, each.number) == wanted), None)
    number = None if port is None else lens.service_number(service.id, port.protocol, port.number)
    if port is None or number is None:
        return
    published = _Published(publication, service, external, number, port.target)
    for version in sorted({version_of(address) for address in service.ips}):
        yield from _at_this_host(lens, published, version)
        yield from _from_another(lens, published, version)


def _at_this_host(lens: Lens, published: _Published, version: int) -> Iterator[Flow]:
    publication, service, external, number, _ = published
    front = front_of(lens, publication, version)
    zone = lens.shared_zone(f"published/{external.id}")
    backends = lens.backends(service.id)
    network = _narrowest(lens, backends) or lens.network(service.network)
    if front is None or zone is None or network is None:
        return
    of_external = NETWORK.is_(external.vni)
    fits = going_into(lens, network, at_most_bytes=lens.tunnel_mtu_bytes(external))
    look_up = apply(SERVICE.set(number), LINK.set(0), ct(zone=zone, table=Table.ENTER_BACKEND))
    to_host = {"eth_dst": mac_number(front.mac), **prefix_match(front.address, "dst")}
    for to_port in asked(publication):
        entering = match(**of_external, **to_host, **to_port)
        yield flow(Table.ENTER, 200, entering, instructions(apply(fits), goto(Table.ENTER_FIT)))
        fitting = match(**NETWORK.is_(network.vni), **to_host, **to_port)
        yield flow(Table.ENTER_FIT, 200, fitting, look_up)
    # Answers are looked up, too: of fragments all, because a tracker has to see the whole datagram.
    port = {"ip_proto": PROTOCOLS[publication.protocol], f"{publication.protocol}_src": publication.number}
    seen = apply(ct(zone=zone, table=Table.LEAVE))
    from_tunnel = {**of_external, **FROM_TUNNEL.is_(1), "eth_dst": ANSWERED_MAC}
    answers: list[tuple[int, Mapping[str, Value], bytes]] = [(210, port, seen), (210, FRAGMENT, seen)]
    if publication.protocol is Protocol.TCP:
        accepted = apply(ct(MARK_ACCEPTED, commit=True, zone=zone, table=Table.LEAVE))
        answers.append((211, port | SYN_ACK, accepted))
    for priority, which, looked_up in answers:
        back = {**prefix_match(front.address, "src"), **which}
        yield flow(Table.EXIT, priority, match(**from_tunnel, **back), looked_up)
        yield flow(Table.EXIT_NEW, priority, match(**of_external, **ANSWERING, **back), looked_up)
    yield from _chosen(lens, published, backends, front.address, zone)


def _narrowest(lens: Lens, backends: tuple[Backend, ...]) -> Network | None:
    """Return the backends' network with the smallest MTU."""
    networks = [lens.network(id) for id in sorted({each.network for each in backends})]
    known = [each for each in networks if each is not None]
    return min(known, key=lambda each: (lens.mtu_bytes(each) or 1 << 16, each.vni), default=None)


def _chosen(
    lens: Lens, published: _Published, backends: tuple[Backend, ...], address: str, zone: int
) -> Iterator[Flow]:
    eth_type = ETH_TYPES[version_of(address)]
    of_port: dict[str, Value] = {"eth_type": eth_type, **SERVICE.is_(published.number)}
    by_mark = instructions(apply(move("ct_mark", LINK.field, 16)), goto(Table.ENTER_SLOT))
    yield flow(Table.ENTER_BACKEND, 300, match(**of_port, **_CHOSEN), by_mark)
    by_slot = dealt(backends, taking_of(lens, published.service, backends), address)
    if not by_slot:
        yield flow(Table.ENTER_BACKEND, 200, match(**of_port, **NEW), NO_PORT)
    else:
        for priority, which, choice in _choices(published.service, len(by_slot), basis=0):
            by_hash = instructions(apply(choice), goto(Table.ENTER_SLOT))
            yield flow(Table.ENTER_BACKEND, 200 + priority, match(**of_port, **NEW, **which), by_hash)
    ways: dict[str, bytes | None] = {}
    for backend, target in _targets(backends, address):
        # Not the slot that a hash came to: that may be one that is dealt out to others for a while.
        remembered = set_field("ct_mark", BALANCED | backend.slots[0], BALANCED | 0xFFFF)
        ways[target] = _way(lens, published, backend, target, ct(remembered, commit=True, zone=zone))
        keeps_connections = backend.is_draining or is_living(lens, published.service, backend)
        for slot in backend.slots:
            of_slot = {**of_port, **LINK.is_(slot)}
            if target in by_slot and (way := ways[target]) is not None:
                yield flow(Table.ENTER_SLOT, 100, match(**of_slot), way)
            elif keeps_connections and (way := _way(lens, published, backend, target, b"")) is not None:
                yield flow(Table.ENTER_SLOT, 200, match(**of_slot, **_CHOSEN), way)
    if by_slot and None in by_slot:
        others = second_choice(published.service, by_slot)
        for priority, which, choice in _choices(published.service, len(others), basis=1):
            again = instructions(apply(choice), goto(Table.ENTER_OTHER_SLOT))
            yield flow(Table.ENTER_SLOT, 50 + priority, match(**of_port, **which), again)
        for slot, target in enumerate(others):
            if (way := ways[target]) is not None:
                yield flow(Table.ENTER_OTHER_SLOT, 100, match(**of_port, **LINK.is_(slot)), way)


def _choices(service: Service, links: int, *, basis: int) -> Iterator[tuple[int, dict[str, Value], bytes]]:
    """Yield what begins a connection (a priority, keywords of `match`), and the action that chooses its slot.

    Fragments are hashed by their sender alone: only the first has ports, and all go to one backend.
    """
    yield 0, {}, hashed(service, links, basis=basis)
    yield 10, FRAGMENT, hashed(service, links, basis=basis, of="source")


def _targets(backends: tuple[Backend, ...], address: str) -> Iterator[tuple[Backend, str]]:
    """Backends with their address of the family of `address`."""
    for each in backends:
        for ip in each.ips:
            if (":" in ip) == (":" in address):
                yield each, ip
                break


def _way(lens: Lens, published: _Published, backend: Backend, target: str, commit: bytes) -> bytes | None:
    """Return the actions that send a packet to a backend; None while it can't be reached."""
    endpoint = lens.endpoint(backend.port)
    if endpoint is None:
        return None
    if endpoint.ofport is not None:
        to = inside(lens, endpoint, target, published.external)
        if to is None:
            return None
        translated = nat("dst", first=packed(target), first_port=published.target)
        return delivered(to, translated, before=commit)
    host = lens.host(endpoint.host or "")
    if host is None:
        return None
    there = apply(
        # By a copy: nothing leaves a tracker but for a table (`tracking.py`).
        clone(commit) if commit else b"",
        NETWORK.set(published.external.vni),
        set_field("eth_src", published.mark(backend)),
        tunnel_to(host.vtep),
    )
    return instructions(there, goto(Table.TRANSPORT))


def _from_another(lens: Lens, published: _Published, version: int) -> Iterator[Flow]:
    """To the backends of this host, by the hosts where packets come in."""
    here = lens.here()
    address = "::" if version == 6 else "0.0.0.0"
    for backend, target in _targets(lens.backends(published.service.id), address):
        endpoint = lens.endpoint(backend.port)
        to = None if endpoint is None else inside(lens, endpoint, target, published.external)
        if to is None or here is None:
            continue
        translated = nat("dst", first=packed(target), first_port=published.target)
        came = match(**forwarded(published.external, published.mark(backend), version))
        yield flow(Table.ENTER, 290, came, goto(Table.ENTER_FIT))
        yield flow(Table.ENTER_FIT, 290, came, delivered(to, translated, came_by_tunnel(here)))
        yield from errors(published.external, to, published.mark(backend), published.publication.protocol)

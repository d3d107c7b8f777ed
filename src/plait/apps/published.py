"""A published port: packets to it, at this host's address outside or a floating one that it has, go to the
endpoint wherever it is.

    here                          ENTER_FIT: the endpoint's address and port, in its own zone
    on another host               ENTER_FIT: into the tunnel as it is, with the external network's VNI
    from the tunnel, there        the same as here; the other host's underlay address is kept as a label, and
                                  answers go back by it (`external.py`)
    in fragments                  the same, once their port is known (`nat_exceptions.py`)

So the endpoint sees the client's address, and only its own host knows the connection. Between hosts the
sender's MAC names the published port: hosts may have the same number for different ones. An error about its
answers is sent to a host's address. Only the quoted packet identifies the endpoint, so the agent reads it.

Other hosts take no client's address from a confined host, so that forwards only to its own endpoints.

A service's published port: where packets come in a backend is chosen, as for a client there.

    ENTER_FIT          its connection, in a zone of this host's for all published services
    ENTER_BACKEND      known --> the slot that the connection is marked with; new --> see `backend_choice.py`
    ENTER_SLOT         whose it is --> as with a port: into the backend's zone, here or on its own host;
                       one that takes no new connections keeps those that it has
    ENTER_OTHER_SLOT   in place of one that takes none
    EXIT, EXIT_NEW     what the backend answers --> the same zone, so that it sees the connection live

An address that no endpoint has lacks a host that could send its answers back. So this host translates
both ends:

    ENTER_SLOT         to the backend, in a zone for all of them; from the published address --> LEAVE
    ENTER_BACKEND      its answer, by the SNAT connection --> from the published port --> LEAVE

So it gets connections only if routers send its address to the same external network.

The zone of published services is not that of packets that leave with this host's address. A client that
leaves with it and asks a published service has the same addresses and ports in both directions, and one zone
could not separate them.

Between hosts the source MAC identifies the service's port and the backend.

A connection is labelled with its backend, whose slots may change until the store has it. It is also marked
with a slot, because earlier versions write and read only that.
Answers pass the same zone, because a tracker that sees only one side gives up after 64 KiB or 30 s.
"""

from collections.abc import Iterator, Mapping
from hashlib import blake2b
from typing import NamedTuple

from plait.apps import address_backends, nat_exceptions
from plait.apps.affinity import ClientTable, client_table
from plait.apps.backend_choice import Hashed, first_choice, hashed, select_group
from plait.apps.backend_failover import with_failover
from plait.apps.balance import (
    Target,
    active_backends,
    is_healthy,
    is_here,
    second_choice,
    target_of,
    targets_by_slot,
)
from plait.apps.external import CAME_BY_TUNNEL, PUBLISHED_REPLY_MAC, is_guarded
from plait.apps.floating_ips import PublicAddress, public_address
from plait.apps.ingress import delivered, going_into, inside
from plait.apps.nat_exceptions import link_of
from plait.apps.router_rules import NO_PORT
from plait.apps.service_connections import BALANCED, MARK_ACCEPTED, SYN_ACK
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.flow import Flow, Group
from plait.flows.matches import CT_REPLY, ETH_TYPES, FRAGMENT, ICMP, NEW, at_port, version_of
from plait.flows.pipeline import Table
from plait.flows.priority import Priority
from plait.flows.registers import FROM_TUNNEL, LINK, NETWORK, ROUTER, SERVICE
from plait.flows.tables.dnat import (
    EnterBackendTable,
    EnterFitTable,
    EnterOtherSlotTable,
    EnterSlotTable,
    EnterTable,
)
from plait.flows.tables.snat import ExitNewTable, ExitTable
from plait.flows.zones import nat_zone
from plait.model.entities import LiveHost, Network
from plait.model.external import Publication
from plait.model.policy import Protocol
from plait.model.services import Backend, Service, ServicePort
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.openflow.actions import (
    CONTROLLER,
    apply,
    clone,
    ct,
    dec_ttl,
    goto,
    group,
    instructions,
    move,
    nat,
    set_field,
)
from plait.wire.openflow.oxm import Value, match

_MARK_BYTES = 5
_CHOSEN = {"ct_mark": (BALANCED, BALANCED)}
"""The lower half of the mark is a slot of the connection's backend."""
_TO_ADDRESS = 1 << 19
"""In the mark of an SNAT connection: it leads from a published port to a backend."""
_BEGINNINGS: tuple[tuple[Mapping[str, Value], Hashed, Priority, Priority], ...] = (
    ({}, "connection", EnterBackendTable.NEW, EnterSlotTable.INACTIVE_SLOT),
    (FRAGMENT, "source", EnterBackendTable.NEW_FRAGMENT, EnterSlotTable.INACTIVE_SLOT_FRAGMENT),
)
"""The packets that begin a connection: keywords of `match`, the fields that are hashed, and the priorities of
the first and the second hash. Only the first fragment has ports, and all have to go to one backend."""
_FORGET_IN_PORT = set_field("in_port", CONTROLLER & 0xFFFF)
"""A switch sends no packet back out of its in_port. Open vSwitch drops a packet of the agent's that passes a
tracker with the port 0, because it can't find the packet's bridge."""


def publication_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows of a port that is published for an endpoint."""
    publication = lens.publication(id)
    if publication is None or publication.port is None:
        return
    external = lens.network(publication.network)
    if external is None or external.physical is None:
        return
    mark, number, here = mark_of(publication.id), publication.target_port, lens.here()
    for target in publication.inside:
        port = lens.receiver(publication, target)
        if port is None or (endpoint := lens.endpoint(port)) is None or target not in endpoint.ips:
            continue
        receiver = _Receiver(external, endpoint, target, number, mark)
        front, network = public_address(lens, publication, version_of(target)), lens.network(endpoint.network)
        if front is not None and network is not None and (way := receiver.path(lens)) is not None:
            # Both MTUs have to be large enough: the tunnel, and the network where it ends.
            tunnel_bytes = lens.tunnel_mtu_bytes(external) if endpoint.ofport is None else None
            fits = going_into(lens, network, at_most_bytes=tunnel_bytes)
            yield from _admitted(publication, front, fits, way, external=external, network=network)
        is_only_here = here is not None and publication.host == here.name
        yield from receiver.from_other_hosts(lens, publication.protocol, only_errors=is_only_here)


def mark_of(publication: str) -> int:
    """The MAC that stands for a published port between hosts: a digest of its id, locally administered."""
    digest = blake2b(publication.encode(), digest_size=_MARK_BYTES).digest()
    return 0x02 << 8 * _MARK_BYTES | int.from_bytes(digest, "big")


class _Receiver(NamedTuple):
    """An endpoint's `address` and `port` behind a published port. `mark` stands for them between hosts."""

    external: Network
    endpoint: ResolvedEndpoint
    address: str
    port: int
    mark: int

    @property
    def _dnat(self) -> bytes:
        return nat("dst", first=packed(self.address), first_port=self.port)

    def path(self, lens: Lens, commit: bytes = b"") -> bytes | None:
        """Return the instructions that send a packet there, after `commit`; None while it is unreachable."""
        if self.endpoint.ofport is not None:
            to = inside(lens, self.endpoint, self.address, self.external)
            return None if to is None else delivered(to, self._dnat, before=commit)
        host = lens.host(self.endpoint.host or "")
        if host is None or lens.is_confined():
            return None
        there = apply(
            # By a copy: nothing leaves a tracker but for a table (`tracking.py`).
            clone(commit) if commit else b"",
            NETWORK.set(self.external.vni),
            set_field("eth_src", self.mark),
            tunnel_to(host.vtep),
        )
        return instructions(there, goto(Table.TRANSPORT))

    def from_other_hosts(
        self, lens: Lens, protocol: Protocol, *, only_errors: bool = False
    ) -> Iterator[Flow]:
        """Yield the flows to an endpoint of this host, from the hosts where its packets come in."""
        to, here = inside(lens, self.endpoint, self.address, self.external), lens.here()
        if to is None or here is None:
            return
        version, marked = to.gateway.version, {**NETWORK.is_(self.external.vni), "eth_src": self.mark}
        if not only_errors:
            came = match(**marked, **FROM_TUNNEL.is_(1), eth_type=ETH_TYPES[version])
            yield EnterTable.FORWARDED_REQUEST.flow(came, goto(Table.ENTER_FIT))
            yield EnterFitTable.FORWARDED_REQUEST.flow(came, delivered(to, self._dnat, _came_by_tunnel(here)))
        # Errors about the endpoint's answers, which the host that received them has found.
        error = match(**marked, **ICMP[version])
        yield EnterTable.FORWARDED_ERROR.flow(error, goto(Table.ENTER_FIT))
        if version == 6 and protocol is Protocol.UDP:
            yield from nat_exceptions.mtu_entering(marked, nat_zone(to.ofport), is_published=True)
        # A Linux kernel translates an error about answers only with `commit`. An error opens no connection.
        yield EnterFitTable.FORWARDED_ERROR.flow(error, delivered(to, nat()))


def _came_by_tunnel(here: LiveHost) -> bytes:
    """The actions that remember with a connection by which other host it came in."""
    label = move("tun_ipv6_src", "ct_label", 128) if here.vtep_is_v6 else move("tun_src", "ct_label", 32)
    return set_field("ct_mark", CAME_BY_TUNNEL) + label


def _admitted(
    publication: Publication,
    front: PublicAddress,
    fits: bytes,
    way: bytes,
    *,
    external: Network,
    network: Network,
) -> Iterator[Flow]:
    """Yield the flows for packets and fragments to a published port: `fits` in ENTER, `way` in ENTER_FIT."""
    protocol, number = publication.protocol, publication.number
    to_host = {"eth_dst": mac_number(front.mac), **prefix_match(front.address, "dst")}
    priority = (
        EnterFitTable.PUBLISHED_PORT if publication.service is None else EnterFitTable.PUBLISHED_SERVICE
    )
    for to_port in (at_port(protocol, "dst", number), LINK.is_(link_of(protocol.number, number))):
        entering = match(**NETWORK.is_(external.vni), **to_host, **to_port)
        yield EnterTable.PUBLISHED_PORT.flow(entering, instructions(apply(fits), goto(Table.ENTER_FIT)))
        yield priority.flow(match(**NETWORK.is_(network.vni), **to_host, **to_port), way)


class _AddressReceiver(NamedTuple):
    """A backend by address behind a published port; `actions` translate a packet and send it to LEAVE."""

    actions: bytes

    def path(self, lens: Lens, commit: bytes = b"") -> bytes:
        """As `_Receiver.path`."""
        return apply(commit, self.actions)


class _PublishedService(NamedTuple):
    """`number` is that of the service's `port` on this host."""

    publication: Publication
    service: Service
    external: Network
    number: int
    port: ServicePort

    def targets(self, lens: Lens, address: str) -> Iterator[tuple[Backend, Target]]:
        """Yield each backend that serves the port in the family of `address`."""
        for backend in lens.backends(self.service.id):
            if (target := target_of(backend, address, self.port)) is not None:
                yield backend, target

    def receiver(
        self, lens: Lens, backend: Backend, target: Target, front: str
    ) -> _Receiver | _AddressReceiver | None:
        """Return the path to a backend from the published address `front`; None while there is none."""
        inside = self.at_endpoint(lens, backend, target)
        return inside if inside or backend.port is not None else self._at_address(lens, target, front)

    def at_endpoint(self, lens: Lens, backend: Backend, target: Target) -> _Receiver | None:
        """Return the path to a backend's endpoint, if that is known."""
        of, endpoint = (
            self.publication,
            address_backends.endpoint_for(lens, self.service, backend, target.address),
        )
        mark = mark_of(f"{self.service.id}/{of.protocol}/{of.target_port}/{backend.key}")
        return (
            None
            if endpoint is None
            else _Receiver(self.external, endpoint, target.address, target.port, mark)
        )

    def _at_address(self, lens: Lens, target: Target, source: str) -> _AddressReceiver | None:
        """Return a backend by address, if this host may send to it from `source`, the published address."""
        external, floating = self.external, self.publication.floating
        shared = None if floating is None else lens.floating(floating)
        snat_zone = lens.shared_zone(f"exit/{external.id}" if shared is None else f"router/{shared.router}")
        zone = lens.shared_zone(f"translated/{external.id}")
        router = address_backends.leaves_by(lens, self.service, target.address, external)
        if router is None or zone is None or snat_zone is None:
            return None
        if is_guarded(lens, external, self.port.protocol, target.address, target.port):
            return None
        first_port, last_port = lens.snat_ports(external.id, floating)
        snat = nat("src", first=packed(source), first_port=first_port, last_port=last_port)
        return _AddressReceiver(
            dec_ttl()
            + NETWORK.set(external.vni)
            + ROUTER.set(router.vni)
            + _FORGET_IN_PORT
            + ct(nat("dst", first=packed(target.address), first_port=target.port), commit=True, zone=zone)
            + ct(set_field("ct_mark", _TO_ADDRESS), snat, commit=True, zone=snat_zone, table=Table.LEAVE)
        )


def published_service_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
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
    published = _PublishedService(publication, service, external, number, port)
    for version, address in {version_of(each): each for each in service.ips}.items():
        yield from _at_this_host(lens, published, version)
        for backend, target in published.targets(lens, address):
            receiver = published.at_endpoint(lens, backend, target)
            yield from receiver.from_other_hosts(lens, publication.protocol) if receiver else ()


def _at_this_host(lens: Lens, published: _PublishedService, version: int) -> Iterator[Flow | Group]:
    publication, service, external, number, _ = published
    front = public_address(lens, publication, version)
    zone = lens.shared_zone(f"published/{external.id}")
    backends = lens.backends(service.id)
    network = _narrowest(lens, service, backends) or lens.network(service.network)
    if front is None or zone is None or network is None:
        return
    of_external = NETWORK.is_(external.vni)
    fits = going_into(lens, network, at_most_bytes=lens.tunnel_mtu_bytes(external))
    look_up = apply(SERVICE.set(number), LINK.set(0), ct(zone=zone, table=Table.ENTER_BACKEND))
    yield from _admitted(publication, front, fits, look_up, external=external, network=network)
    # Answers are looked up, too: of fragments all, because a tracker has to see the whole datagram.
    port = at_port(publication.protocol, "src", publication.number)
    seen = apply(ct(zone=zone, table=Table.LEAVE))
    from_tunnel = {**of_external, **FROM_TUNNEL.is_(1), "eth_dst": PUBLISHED_REPLY_MAC}
    replies = ExitTable.PUBLISHED_SERVICE_REPLY, ExitNewTable.PUBLISHED_SERVICE_REPLY
    accepts = ExitTable.PUBLISHED_SERVICE_ACCEPT, ExitNewTable.PUBLISHED_SERVICE_ACCEPT
    answers = [(replies, port, seen), (replies, FRAGMENT, seen)]
    if publication.protocol is Protocol.TCP:
        accepted = apply(ct(MARK_ACCEPTED, commit=True, zone=zone, table=Table.LEAVE))
        answers.append((accepts, port | SYN_ACK, accepted))
    for (remote, local), which, looked_up in answers:
        back = {**prefix_match(front.address, "src"), **which}
        yield remote.flow(match(**from_tunnel, **back), looked_up)
        yield local.flow(match(**of_external, **CT_REPLY, **back), looked_up)
    yield from _chosen(lens, published, backends, front.address, zone)
    if any(each.port is None for each in backends):
        yield from _answers_of_addresses(lens, external, version, zone)


def _answers_of_addresses(lens: Lens, external: Network, version: int, zone: int) -> Iterator[Flow]:
    """Send the answers of backends by address back out; the same for all published ports of a network."""
    translated = lens.shared_zone(f"translated/{external.id}")
    if translated is None:
        return
    marked = {**NETWORK.is_(external.vni), "eth_type": ETH_TYPES[version], "ct_mark": _TO_ADDRESS}
    back = _FORGET_IN_PORT + ct(nat(), zone=translated)
    yield EnterBackendTable.EXTERNAL_BACKEND_REPLY.flow(
        match(**marked), apply(back, ct(zone=zone, table=Table.LEAVE))
    )
    accepted = ct(MARK_ACCEPTED, commit=True, zone=zone, table=Table.LEAVE)
    yield EnterBackendTable.EXTERNAL_BACKEND_ACCEPT.flow(match(**marked, **SYN_ACK), apply(back, accepted))


def _narrowest(lens: Lens, service: Service, backends: tuple[Backend, ...]) -> Network | None:
    """Return the backends' network with the smallest MTU."""
    addresses = (address for each in backends if each.port is None for address in each.ips)
    ids = {each.network for each in backends} | {
        address_backends.network_for(lens, service, each) for each in addresses
    }
    networks = [lens.network(id) for id in sorted(filter(None, ids))]
    known = [each for each in networks if each is not None]
    return min(known, key=lambda each: (lens.mtu_bytes(each) or 1 << 16, each.vni), default=None)


def _chosen(
    lens: Lens, published: _PublishedService, backends: tuple[Backend, ...], address: str, zone: int
) -> Iterator[Flow | Group]:
    eth_type = ETH_TYPES[version_of(address)]
    of_port: dict[str, Value] = {"eth_type": eth_type, **SERVICE.is_(published.number)}
    by_mark = instructions(apply(move("ct_mark", LINK.field, 16)), goto(Table.ENTER_SLOT))
    yield EnterBackendTable.ESTABLISHED.flow(match(**of_port, **_CHOSEN), by_mark)
    receivers = [
        (each, to, published.receiver(lens, each, to, address))
        for each, to in published.targets(lens, address)
    ]
    reached = [each for each, _, receiver in receivers if each.port is not None or receiver is not None]
    if lens.is_confined():
        reached = [backend for backend, _, receiver in receivers if receiver and receiver.path(lens)]
    taking = _preferred(lens, published.service, active_backends(lens, published.service, reached))
    by_slot = targets_by_slot(backends, taking, address, published.port)
    clients = client_table(published.service, published.port, backends, side="outside")
    yield from clients.flows(version_of(address))
    yield from _new_connections(lens, published, by_slot, clients, address)
    paths: dict[int, bytes] = {}
    for backend, target, receiver in receivers:
        # Not the slot that a hash came to: that may be one that is dealt out to others for a while.
        remembered = set_field("ct_mark", BALANCED | target.slot, BALANCED | 0xFFFF)
        remembered += set_field("ct_label", label := mark_of(backend.key))
        commit = clients.remember(target.slot) + ct(remembered, commit=True, zone=zone)
        if receiver and target in by_slot and (path := receiver.path(lens, commit)) is not None:
            paths[target.slot] = path
        keeps_connections = backend.is_draining or is_healthy(lens, published.service, backend)
        kept = receiver.path(lens) if receiver and keeps_connections else None
        if kept is not None:
            yield EnterSlotTable.LABELLED.flow(match(**of_port, ct_label=label), kept)
            for slot in () if target.slot in paths else backend.slots:
                yield EnterSlotTable.UNLABELLED.flow(
                    match(**of_port, **LINK.is_(slot), **_CHOSEN, ct_label=0), kept
                )
    paths, failover = with_failover(
        lens,
        backends,
        paths,
        slots=Table.ENTER_OTHER_SLOT,
        number=published.number,
        version=version_of(address),
    )
    yield from failover
    for slot, taker in enumerate(by_slot):
        if taker is not None and taker.slot in paths:
            yield EnterSlotTable.ACTIVE_SLOT.flow(match(**of_port, **LINK.is_(slot)), paths[taker.slot])
    # Even if every slot takes connections: a connection may be marked with a higher one, which is gone.
    if by_slot:
        others = second_choice(published.service, published.port, by_slot)
        for which, fields, _, priority in _BEGINNINGS:
            choice = hashed(published.service, published.port, len(others), basis=1, of=fields)
            again = instructions(apply(choice, clients.choose_anew()), goto(Table.ENTER_OTHER_SLOT))
            yield priority.flow(match(**of_port, **which), again)
        for slot, target in enumerate(others):
            if (way := paths.get(target.slot)) is not None:
                yield EnterOtherSlotTable.SECOND_CHOICE.flow(match(**of_port, **LINK.is_(slot)), way)


def _preferred(lens: Lens, service: Service, taking: list[Backend]) -> list[Backend]:
    if service.orchestration is None or not service.orchestration.prefers_local:
        return taking
    return [each for each in taking if is_here(lens, service, each)] or taking


def _new_connections(
    lens: Lens, published: _PublishedService, by_slot: list[Target | None], clients: ClientTable, address: str
) -> Iterator[Flow | Group]:
    """Choose the slot of a new connection, or refuse it."""
    publication, service, _, number, port = published
    version = version_of(address)
    new = {"eth_type": ETH_TYPES[version], **SERVICE.is_(number), **NEW}
    if not by_slot:
        yield EnterBackendTable.NO_BACKEND.flow(match(**new), NO_PORT)
        return
    for which, fields, priority, _ in _BEGINNINGS:
        choice = apply(first_choice(service, port, by_slot, of=fields), clients.recall())
        yield priority.flow(match(**new, **which), instructions(choice, goto(Table.ENTER_SLOT)))
    select = select_group(
        lens, service, port, by_slot, slots=Table.ENTER_SLOT, number=number, version=version
    )
    # Another gateway host can take a floating IP over, and must choose the same backends.
    if select is not None and publication.floating is None:
        yield select
        # The same port may also be published at a floating IP.
        yield EnterBackendTable.NEW_BY_GROUP.flow(
            match(**new | prefix_match(address, "dst")), apply(group(select.id))
        )

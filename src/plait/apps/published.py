"""Published ports: DNAT from an L4 port of an external address to an endpoint, or to a service's backends.

The external address is this host's own, or a floating IP that this host serves. The *ingress host* receives
the client's packets; the endpoint may be on any host.

    local endpoint       ENTER_FIT: DNAT to the endpoint's address and port, in the endpoint's NAT zone
    remote endpoint      ENTER_FIT: into the tunnel untranslated, with the external network's VNI
    on the remote host   DNAT as for a local endpoint; `ct_label` stores the ingress host's VTEP, to which
                         replies are tunnelled (`external.py`)
    fragments            the same paths, once their port is known (`nat_exceptions.py`)

So the endpoint sees the client's address, and only the endpoint's host tracks the connection. In the tunnel,
a marker in the source MAC identifies the published port, because hosts may publish the same port number for
different endpoints. An ICMP error about a reply is addressed to the ingress host. Only its quoted packet
identifies the endpoint, so the agent parses it.

A confined host, which other hosts trust only for its own addresses, forwards only to its own endpoints. The
other hosts would drop its packets with a client's source address.

For a service's published port, the ingress host chooses the backend. It hashes a new connection to a *slot*.
Each backend has as many slots as its weight:

    ENTER_FIT          conntrack lookup in the *published zone*, which this host's published services share
    ENTER_BACKEND      known connection --> the slot in its `ct_mark`; new --> a slot (`backend_choice.py`)
    ENTER_SLOT         the slot's backend --> DNAT in the backend's zone, on this host or on the backend's;
                       a draining backend keeps its connections
    ENTER_OTHER_SLOT   a second choice, if the slot has no active backend
    EXIT, EXIT_NEW     the backend's replies --> the published zone, so that conntrack sees both directions

An external backend is an address that no endpoint has, so no host could send its replies back to the ingress
host. The ingress host therefore translates both source and destination:

    ENTER_SLOT         DNAT to the backend, in a zone for all such backends; SNAT to the published address
                       --> LEAVE
    ENTER_BACKEND      a reply, found by its SNAT connection --> source is the published port again --> LEAVE

So an external backend gets connections only if a router sends its address to the same external network.

The published zone is not the host's SNAT zone. A client that leaves with SNAT to this host's address and
connects to a published service has the same addresses and ports on egress and on ingress, and one zone could
not separate the two connections.

In the tunnel, the marker identifies the service's port and the backend.

A connection's `ct_label` identifies its backend, because a backend's slots may change until the backend is in
the store. `ct_mark` also holds a slot, as the flows of version 0.5.0 write and read it there. Replies pass
the published zone, too, because conntrack gives up on a connection after 64 KiB or 30 s if it sees only one
direction.
"""

from collections.abc import Iterator, Mapping
from hashlib import blake2b
from typing import NamedTuple

from plait.apps import address_backends, nat_exceptions
from plait.apps.affinity import ClientTable, client_table
from plait.apps.backend_choice import HashFields, first_choice, hash_action, select_group
from plait.apps.backend_failover import with_failover
from plait.apps.balance import (
    Target,
    active_backends,
    is_healthy,
    is_local_backend,
    second_choice,
    target_of,
    targets_by_slot,
)
from plait.apps.external import CAME_BY_TUNNEL, PUBLISHED_REPLY_MAC, is_forbidden
from plait.apps.floating_ips import PublicAddress, public_address
from plait.apps.ingress import delivery_instructions, enter_actions, ingress_target
from plait.apps.nat_exceptions import fragment_link
from plait.apps.qos import floating_ip_qos
from plait.apps.router_rules import NO_PORT
from plait.apps.service_connections import BALANCED, MARK_ACCEPTED, SYN_ACK
from plait.flows.actions import tunnel_to
from plait.flows.address_numbers import mac_number, packed, prefix_match
from plait.flows.flow import Flow, Group
from plait.flows.matches import CT_REPLY, ETH_TYPES, FRAGMENT, ICMP, NEW, l4_port_match, version_of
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
from plait.model.routing.external import Publication
from plait.model.security.policy import Protocol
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

_MARKER_BYTES = 5
_BALANCED_MATCH = {"ct_mark": (BALANCED, BALANCED)}
"""The match for a connection to a published service that has already been assigned a backend.

The lower 16 bits of `ct_mark` then hold the backend's slot.
"""
_EXTERNAL_BACKEND_MARK = 1 << 19
"""The `ct_mark` of connections that a published service forwards with SNAT to an external backend.

Flows recognize the backend's replies by this mark, and reverse their DNAT.
"""
_FIRST_PACKETS: tuple[tuple[Mapping[str, Value], HashFields, Priority, Priority], ...] = (
    ({}, "connection", EnterBackendTable.NEW, EnterSlotTable.INACTIVE_SLOT),
    (FRAGMENT, "source", EnterBackendTable.NEW_FRAGMENT, EnterSlotTable.INACTIVE_SLOT_FRAGMENT),
)
"""How a new connection to a published service is hashed to a slot: by default, and for IP fragments.

Each entry has the match for that kind of packet, the fields to hash, and two flow priorities: for the first
hash, and for the second hash if the first slot has no active backend. Fragments are hashed by source address,
because only the first one has L4 ports and all must reach the same backend.
"""
_CLEAR_IN_PORT = set_field("in_port", CONTROLLER & 0xFFFF)
"""The action that replaces `in_port`, so that a packet can leave by the switch port on which it arrived.

The new value is CONTROLLER and not 0: Open vSwitch drops a packet that the agent has injected if it passes
conntrack with `in_port` 0, because it can't find the packet's bridge.
"""


def publication_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that forward the published port `id`, an L4 port of an external IP, to an endpoint.

    Packets from outside get DNAT if the endpoint is local, and are tunnelled to its host otherwise. For a
    local endpoint, the flows also accept the packets and ICMP errors that other hosts have received and
    tunnelled here.
    """
    publication = lens.publication(id)
    if publication is None or publication.port is None:
        return
    external = lens.network(publication.network)
    if external is None or external.physical is None:
        return
    marker, target_port, local_host = marker_mac(publication.id), publication.target_port, lens.here()
    for target in publication.inside:
        port = lens.receiver(publication, target)
        if port is None or (endpoint := lens.endpoint(port)) is None or target not in endpoint.ips:
            continue
        receiver = _EndpointReceiver(
            external, endpoint, target, target_port, marker, bool(publication.floating)
        )
        public, network = (
            public_address(lens, publication, version_of(target)),
            lens.network(endpoint.network),
        )
        if public is not None and network is not None and (forward := receiver.path(lens)) is not None:
            # The packet must fit both the tunnel's MTU and that of the endpoint's network.
            tunnel_bytes = lens.tunnel_mtu_bytes(external) if endpoint.ofport is None else None
            mtu_check = enter_actions(lens, network, at_most_bytes=tunnel_bytes)
            yield from _port_match_flows(
                lens, publication, public, mtu_check, forward, external=external, network=network
            )
        is_single_host = local_host is not None and publication.host == local_host.name
        yield from receiver.tunnel_ingress_flows(lens, publication.protocol, only_errors=is_single_host)


def marker_mac(publication: str) -> int:
    """Return the marker, a source MAC, that tells a tunnel's far end which published port a packet is for.

    VXLAN carries no metadata, so that host selects the DNAT target by this MAC. It is a locally administered
    address, made from a digest of `publication`. That is the id of a port that is published for an endpoint.
    For a service, it is a string that identifies the service's port and the chosen backend.
    """
    digest = blake2b(publication.encode(), digest_size=_MARKER_BYTES).digest()
    return 0x02 << 8 * _MARKER_BYTES | int.from_bytes(digest, "big")


class _EndpointReceiver(NamedTuple):
    """An endpoint that receives a published port's traffic, by DNAT to its own `address` and L4 `port`.

    Clients arrive from the network `external`. If they arrive at another host, that host tunnels their
    packets with the source MAC `marker`, by which the endpoint's host selects this DNAT target. With
    `is_floating`, they connect to a floating IP, which another host may take over.
    """

    external: Network
    endpoint: ResolvedEndpoint
    address: str
    port: int
    marker: int
    is_floating: bool

    @property
    def _dnat(self) -> bytes:
        return nat("dst", first=packed(self.address), first_port=self.port)

    def path(self, lens: Lens, commit: bytes = b"") -> bytes | None:
        """Return the instructions that forward an external client's packet to a published port's endpoint.

        A local endpoint gets the packet after DNAT; a remote one's host gets it untranslated, by tunnel.
        `commit` has actions that run first, to record a service's choice of backend in conntrack. Return None
        while this host can't reach the endpoint.
        """
        if self.endpoint.ofport is not None:
            local = ingress_target(lens, self.endpoint, self.address, self.external)
            # Replies must stop returning to the host that had the address before.
            came_here = set_field("ct_mark", 0) if self.is_floating else b""
            return (
                None if local is None else delivery_instructions(local, self._dnat, came_here, before=commit)
            )
        host = lens.host(self.endpoint.host or "")
        if host is None or lens.is_confined():
            return None
        to_tunnel = apply(
            # Commit a clone: a packet that leaves conntrack must enter a table (`tracking.py`).
            clone(commit) if commit else b"",
            NETWORK.set(self.external.vni),
            set_field("eth_src", self.marker),
            tunnel_to(host.vtep),
        )
        return instructions(to_tunnel, goto(Table.TRANSPORT))

    def tunnel_ingress_flows(
        self, lens: Lens, protocol: Protocol, *, only_errors: bool = False
    ) -> Iterator[Flow]:
        """Yield the flows that DNAT clients' packets that other hosts tunnel here, if the endpoint is local.

        The flows match the external network and the marker. They also deliver ICMP errors about the
        endpoint's replies. With `only_errors` they deliver nothing else, which suffices if only this host
        publishes the port. `protocol` is the published port's: UDP over IPv6 needs further flows for "packet
        too big".
        """
        local, local_host = ingress_target(lens, self.endpoint, self.address, self.external), lens.here()
        if local is None or local_host is None:
            return
        version, marked = local.gateway.version, {**NETWORK.is_(self.external.vni), "eth_src": self.marker}
        if not only_errors:
            request = match(**marked, **FROM_TUNNEL.is_(1), eth_type=ETH_TYPES[version])
            yield EnterTable.FORWARDED_REQUEST.flow(request, goto(Table.ENTER_FIT))
            yield EnterFitTable.FORWARDED_REQUEST.flow(
                request, delivery_instructions(local, self._dnat, _record_ingress_host(local_host))
            )
        # ICMP errors about the endpoint's replies. The host that received an error has set the marker.
        error = match(**marked, **ICMP[version])
        yield EnterTable.FORWARDED_ERROR.flow(error, goto(Table.ENTER_FIT))
        if version == 6 and protocol is Protocol.UDP:
            yield from nat_exceptions.ingress_too_big_flows(marked, nat_zone(local.ofport), is_published=True)
        # Linux translates an ICMP error about a reply only with `commit`. An error opens no connection.
        yield EnterFitTable.FORWARDED_ERROR.flow(error, delivery_instructions(local, nat()))


def _record_ingress_host(local_host: LiveHost) -> bytes:
    """Return the `ct(exec)` actions that record which host has tunnelled an external client's packet here.

    They set `ct_mark`, and store the tunnel's source address in `ct_label`, so that replies return through
    that host. `local_host` determines whether that address is IPv4 or IPv6.
    """
    label = (
        move("tun_ipv6_src", "ct_label", 128) if local_host.vtep_is_v6 else move("tun_src", "ct_label", 32)
    )
    return set_field("ct_mark", CAME_BY_TUNNEL) + label


def _to_public(public: PublicAddress) -> dict[str, Value]:
    """Return the match for packets to `public`: the external address of a published port, and its MAC."""
    return {"eth_dst": mac_number(public.mac), **prefix_match(public.address, "dst")}


def _port_match_flows(
    lens: Lens,
    publication: Publication,
    public: PublicAddress,
    mtu_check: bytes,
    forward: bytes,
    *,
    external: Network,
    network: Network,
) -> Iterator[Flow]:
    """Yield the flows that match packets to the L4 port of `publication` at the external address `public`.

    In ENTER, the packets arrive in the network `external`. The actions `mtu_check` flag oversized ones and
    move all to `network`, the inside network whose MTU applies. ENTER_FIT matches them again there, and runs
    the instructions `forward`. IP fragments are matched by the port number that the agent has found and
    written into the register LINK.
    """
    protocol, number = publication.protocol, publication.number
    to_public = _to_public(public)
    priority = (
        EnterFitTable.PUBLISHED_PORT if publication.service is None else EnterFitTable.PUBLISHED_SERVICE
    )
    meter = floating_ip_qos(lens, publication.floating).ingress
    for to_port in (l4_port_match(protocol, "dst", number), LINK.is_(fragment_link(protocol.number, number))):
        ingress_match = match(**NETWORK.is_(external.vni), **to_public, **to_port)
        yield EnterTable.PUBLISHED_PORT.flow(
            ingress_match, instructions(meter, apply(mtu_check), goto(Table.ENTER_FIT))
        )
        yield priority.flow(match(**NETWORK.is_(network.vni), **to_public, **to_port), forward)


class _ExternalReceiver(NamedTuple):
    """An external backend of a published service, such as a server on the physical network.

    `actions` DNAT a client's packet to the backend, SNAT it to the published address so that replies return
    to this host, and send it towards the uplink.
    """

    actions: bytes

    def path(self, lens: Lens, commit: bytes = b"") -> bytes:
        """Return the instructions that forward a client's packet to a published service's external backend.

        The packet gets DNAT to the backend and SNAT to the published address, and leaves by the uplink.
        `commit` has actions that run first, to record the choice of backend in conntrack.
        """
        return apply(commit, self.actions)


class _PublishedService(NamedTuple):
    """One L4 `port` of a load-balanced `service`, exposed to clients on the network `external`.

    `number` is this host's id for that port, which flows match in the register SERVICE; it is not the TCP or
    UDP port number.
    """

    publication: Publication
    service: Service
    external: Network
    number: int
    port: ServicePort

    def targets(self, lens: Lens, address: str) -> Iterator[tuple[Backend, Target]]:
        """Yield each backend that serves the service's `port`, healthy or not, paired with its DNAT target.

        `address` only selects the IP version. Backends without an address of that version are left out.
        """
        for backend in lens.backends(self.service.id):
            if (target := target_of(backend, address, self.port)) is not None:
                yield backend, target

    def receiver(
        self, lens: Lens, backend: Backend, target: Target, public_ip: str
    ) -> _EndpointReceiver | _ExternalReceiver | None:
        """Return the receiver of a published service's packets for `backend`: an endpoint, if one is known.

        Otherwise a backend given by address is treated as external, and its packets get SNAT to `public_ip`,
        the published address. `target` is the backend's address and L4 port. Return None if the endpoint of a
        backend with a logical port is unknown, or if `_external_receiver` returns None.
        """
        receiver = self.endpoint_receiver(lens, backend, target)
        return (
            receiver
            if receiver or backend.port is not None
            else self._external_receiver(lens, target, public_ip)
        )

    def endpoint_receiver(self, lens: Lens, backend: Backend, target: Target) -> _EndpointReceiver | None:
        """Return the receiver for the endpoint that is `backend`, on any host; None if none is known.

        `target` is the backend's address and L4 port, for DNAT. The receiver's marker identifies the
        service's port and the backend.
        """
        publication, endpoint = (
            self.publication,
            address_backends.endpoint_for(lens, self.service, backend, target.address),
        )
        marker = marker_mac(
            f"{self.service.id}/{publication.protocol}/{publication.target_port}/{backend.key}"
        )
        return (
            None
            if endpoint is None
            else _EndpointReceiver(
                self.external, endpoint, target.address, target.port, marker, bool(publication.floating)
            )
        )

    def _external_receiver(self, lens: Lens, target: Target, source: str) -> _ExternalReceiver | None:
        """Return an external backend's receiver: DNAT to `target`, SNAT to the published address `source`.

        Return None if no router sends the backend's address to the published port's external network, if the
        conntrack zone of either translation is not allocated yet, or if `is_forbidden` blocks the target,
        such as this host's tunnel port.
        """
        external, floating = self.external, self.publication.floating
        floating_ip = None if floating is None else lens.floating(floating)
        snat_zone = lens.shared_zone(
            f"exit/{external.id}" if floating_ip is None else f"router/{floating_ip.router}"
        )
        dnat_zone = lens.shared_zone(f"translated/{external.id}")
        router = address_backends.egress_router(lens, self.service, target.address, external)
        if router is None or dnat_zone is None or snat_zone is None:
            return None
        if is_forbidden(lens, external, self.port.protocol, target.address, target.port):
            return None
        first_port, last_port = lens.snat_ports(external.id, floating)
        snat = nat("src", first=packed(source), first_port=first_port, last_port=last_port)
        return _ExternalReceiver(
            dec_ttl()
            + NETWORK.set(external.vni)
            + ROUTER.set(router.vni)
            + _CLEAR_IN_PORT
            + ct(
                nat("dst", first=packed(target.address), first_port=target.port), commit=True, zone=dnat_zone
            )
            + ct(
                set_field("ct_mark", _EXTERNAL_BACKEND_MARK),
                snat,
                commit=True,
                zone=snat_zone,
                table=Table.LEAVE,
            )
        )


def published_service_flows(lens: Lens, id: str) -> Iterator[Flow | Group]:
    """Yield the flows and groups that load-balance external clients of the published port `id` to backends.

    This host chooses a backend for each connection that it receives from outside. It also delivers to its
    local backends the packets that other hosts have load-balanced and tunnelled here.
    """
    publication = lens.publication(id)
    if publication is None or publication.service is None:
        return
    service, external = lens.service(publication.service), lens.network(publication.network)
    if service is None or external is None or external.physical is None:
        return
    wanted = publication.protocol, publication.target_port
    port = next((port for port in service.ports if (port.protocol, port.number) == wanted), None)
    number = None if port is None else lens.service_number(service.id, port.protocol, port.number)
    if port is None or number is None:
        return
    published = _PublishedService(publication, service, external, number, port)
    for version, address in {version_of(vip): vip for vip in service.ips}.items():
        yield from _ingress_host_flows(lens, published, version)
        for backend, target in published.targets(lens, address):
            receiver = published.endpoint_receiver(lens, backend, target)
            yield from receiver.tunnel_ingress_flows(lens, publication.protocol) if receiver else ()


def _ingress_host_flows(lens: Lens, published: _PublishedService, version: int) -> Iterator[Flow | Group]:
    """Yield the flows and groups that load-balance the external clients that arrive at this host's uplink.

    They match packets of the IP `version` to the external address and L4 port of `published`. The packets
    pass conntrack in the published zone, which stores each connection's backend, and go to that backend.
    Replies of local and remote backends pass the same zone before they leave, so that conntrack sees both
    directions. Yield nothing if this host does not serve that address.
    """
    publication, service, external, number, _ = published
    public = public_address(lens, publication, version)
    zone = lens.shared_zone(f"published/{external.id}")
    backends = lens.backends(service.id)
    network = _smallest_mtu_network(lens, service, backends) or lens.network(service.network)
    if public is None or zone is None or network is None:
        return
    in_external = NETWORK.is_(external.vni)
    mtu_check = enter_actions(lens, network, at_most_bytes=lens.tunnel_mtu_bytes(external))
    lookup = apply(SERVICE.set(number), LINK.set(0), ct(zone=zone, table=Table.ENTER_BACKEND))
    yield from _port_match_flows(
        lens, publication, public, mtu_check, lookup, external=external, network=network
    )
    # Replies pass conntrack, too. So do all fragments, because conntrack must see the whole datagram.
    from_port = l4_port_match(publication.protocol, "src", publication.number)
    track_reply = apply(ct(zone=zone, table=Table.LEAVE))
    from_tunnel = {**in_external, **FROM_TUNNEL.is_(1), "eth_dst": PUBLISHED_REPLY_MAC}
    replies = ExitTable.PUBLISHED_SERVICE_REPLY, ExitNewTable.PUBLISHED_SERVICE_REPLY
    accepts = ExitTable.PUBLISHED_SERVICE_ACCEPT, ExitNewTable.PUBLISHED_SERVICE_ACCEPT
    reply_kinds = [(replies, from_port, track_reply), (replies, FRAGMENT, track_reply)]
    if publication.protocol is Protocol.TCP:
        track_accept = apply(ct(MARK_ACCEPTED, commit=True, zone=zone, table=Table.LEAVE))
        reply_kinds.append((accepts, from_port | SYN_ACK, track_accept))
    for (remote, local), reply_fields, track in reply_kinds:
        from_public = {**prefix_match(public.address, "src"), **reply_fields}
        yield remote.flow(match(**from_tunnel, **from_public), track)
        yield local.flow(match(**in_external, **CT_REPLY, **from_public), track)
    yield from _backend_choice_flows(lens, published, backends, public, zone)
    if any(backend.port is None for backend in backends):
        yield from _external_reply_flows(lens, external, version, zone)


def _external_reply_flows(lens: Lens, external: Network, version: int, zone: int) -> Iterator[Flow]:
    """Yield the flows that reverse DNAT in external backends' replies to clients on the network `external`.

    In ENTER_BACKEND, they match `_EXTERNAL_BACKEND_MARK` on packets whose SNAT is already reversed. The
    replies then pass the published zone `zone` to LEAVE. In that zone a SYN-ACK marks its connection as
    accepted, so that a later reset does not count as a refusal. All published ports of `external` share these
    flows.
    """
    dnat_zone = lens.shared_zone(f"translated/{external.id}")
    if dnat_zone is None:
        return
    marked = {**NETWORK.is_(external.vni), "eth_type": ETH_TYPES[version], "ct_mark": _EXTERNAL_BACKEND_MARK}
    reverse_dnat = _CLEAR_IN_PORT + ct(nat(), zone=dnat_zone)
    yield EnterBackendTable.EXTERNAL_BACKEND_REPLY.flow(
        match(**marked), apply(reverse_dnat, ct(zone=zone, table=Table.LEAVE))
    )
    accepted = ct(MARK_ACCEPTED, commit=True, zone=zone, table=Table.LEAVE)
    yield EnterBackendTable.EXTERNAL_BACKEND_ACCEPT.flow(
        match(**marked, **SYN_ACK), apply(reverse_dnat, accepted)
    )


def _smallest_mtu_network(lens: Lens, service: Service, backends: tuple[Backend, ...]) -> Network | None:
    """Return the network with the smallest MTU among the networks of `backends`; None if none is known.

    A backend given by address counts with the network whose subnet has its address. An external one has none.
    """
    addresses = (address for backend in backends if backend.port is None for address in backend.ips)
    ids = {backend.network for backend in backends} | {
        address_backends.network_for(lens, service, address) for address in addresses
    }
    networks = [lens.network(id) for id in sorted(filter(None, ids))]
    known = [network for network in networks if network is not None]
    return min(known, key=lambda network: (lens.mtu_bytes(network) or 1 << 16, network.vni), default=None)


def _backend_choice_flows(
    lens: Lens, published: _PublishedService, backends: tuple[Backend, ...], public: PublicAddress, zone: int
) -> Iterator[Flow | Group]:
    """Yield the flows and groups that choose a backend for a published service's client, and forward to it.

    They match packets that have passed the published zone `zone`, from ENTER_BACKEND on. `backends` are all
    of the service's backends. A known connection goes to the backend in its `ct_label`, if that is healthy or
    draining, and to an active one otherwise. A new connection is hashed to a slot, whose backend is recorded
    in `zone`. If that backend is not active, a second hash chooses another.

    The flows match the external address `public`, because the service's port may also be published at a
    floating IP or on another external network, with other zones and tunnels.
    """
    address = public.address
    service_match = _to_public(public) | SERVICE.is_(published.number)
    by_mark = instructions(apply(move("ct_mark", LINK.field, 16)), goto(Table.ENTER_SLOT))
    yield EnterBackendTable.ESTABLISHED.flow(match(**service_match, **_BALANCED_MATCH), by_mark)
    receivers = [
        (backend, target, published.receiver(lens, backend, target, address))
        for backend, target in published.targets(lens, address)
    ]
    reachable = [
        backend for backend, _, receiver in receivers if backend.port is not None or receiver is not None
    ]
    if lens.is_confined():
        reachable = [backend for backend, _, receiver in receivers if receiver and receiver.path(lens)]
    active = _preferred_backends(lens, published.service, active_backends(lens, published.service, reachable))
    by_slot = targets_by_slot(backends, active, address, published.port)
    clients = client_table(published.service, published.port, backends, side="outside")
    yield from clients.flows(version_of(address))
    yield from _new_connection_flows(lens, published, by_slot, clients, public)
    paths: dict[int, bytes] = {}
    for backend, target, receiver in receivers:
        # Store the backend's first slot, not the hashed one, which may be lent to other backends for a while.
        record_backend = set_field("ct_mark", BALANCED | target.slot, BALANCED | 0xFFFF)
        record_backend += set_field("ct_label", label := marker_mac(backend.key))
        commit = clients.remember(target.slot) + ct(record_backend, commit=True, zone=zone)
        if receiver and target in by_slot and (path := receiver.path(lens, commit)) is not None:
            paths[target.slot] = path
        keeps_connections = backend.is_draining or is_healthy(lens, published.service, backend)
        established_path = receiver.path(lens) if receiver and keeps_connections else None
        if established_path is not None:
            yield EnterSlotTable.LABELLED.flow(match(**service_match, ct_label=label), established_path)
    paths, failover = with_failover(
        lens,
        backends,
        paths,
        slots=Table.ENTER_OTHER_SLOT,
        number=published.number,
        version=version_of(address),
        scope=_to_public(public),
    )
    yield from failover
    for slot, slot_target in enumerate(by_slot):
        if slot_target is not None and slot_target.slot in paths:
            yield EnterSlotTable.ACTIVE_SLOT.flow(
                match(**service_match, **LINK.is_(slot)), paths[slot_target.slot]
            )
    # Needed even if every slot is active: a connection may be marked with a higher slot that was removed.
    if by_slot:
        fallbacks = second_choice(published.service, published.port, by_slot)
        for packet_fields, fields, _, priority in _FIRST_PACKETS:
            choice = hash_action(published.service, published.port, len(fallbacks), basis=1, fields=fields)
            rehash = instructions(apply(choice, clients.enable_learning()), goto(Table.ENTER_OTHER_SLOT))
            yield priority.flow(match(**service_match, **packet_fields), rehash)
        for slot, target in enumerate(fallbacks):
            if (fallback_path := paths.get(target.slot)) is not None:
                yield EnterOtherSlotTable.SECOND_CHOICE.flow(
                    match(**service_match, **LINK.is_(slot)), fallback_path
                )


def _preferred_backends(lens: Lens, service: Service, active: list[Backend]) -> list[Backend]:
    """Return the backends to which this host sends a published service's new connections.

    These are all of `active`, or only those on this host if there are any and the service prefers local ones.
    """
    if service.orchestration is None or not service.orchestration.prefers_local:
        return active
    return [backend for backend in active if is_local_backend(lens, service, backend)] or active


def _new_connection_flows(
    lens: Lens,
    published: _PublishedService,
    by_slot: list[Target | None],
    clients: ClientTable,
    public: PublicAddress,
) -> Iterator[Flow | Group]:
    """Yield the flows and the select group that choose a slot for a published service's new connections.

    In ENTER_BACKEND, they match new connections to the service's port at the external address `public`, write
    a slot into the register LINK, and go to ENTER_SLOT. `by_slot` has each slot's DNAT target, or None if its
    backend is not active. With session affinity, the client's entry in `clients` overrides the hash. If
    `by_slot` is empty, the packet goes to the agent, which refuses it like a closed port.
    """
    publication, service, _, number, port = published
    version = version_of(public.address)
    new = _to_public(public) | SERVICE.is_(number) | NEW
    if not by_slot:
        yield EnterBackendTable.NO_BACKEND.flow(match(**new), NO_PORT)
        return
    for packet_fields, fields, priority, _ in _FIRST_PACKETS:
        choice = apply(first_choice(service, port, by_slot, fields=fields), clients.recall())
        yield priority.flow(match(**new, **packet_fields), instructions(choice, goto(Table.ENTER_SLOT)))
    select = select_group(
        lens, service, port, by_slot, slots=Table.ENTER_SLOT, number=number, version=version
    )
    # Another gateway host can take a floating IP over, and must choose the same backends.
    if select is not None and publication.floating is None:
        yield select
        yield EnterBackendTable.NEW_BY_GROUP.flow(match(**new), apply(group(select.id)))

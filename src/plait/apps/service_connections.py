"""Flows that all services share, for packets whose connection was looked up in the client's zone.

BACKEND   an answer of a client to itself              --> back to it, from the service's address
          a client's error, not translated yet         --> translated --> HAIRPIN
          known, or about a known connection           --> HAIRPIN
          new, and no flow of a service's takes it     --> LOCAL: pings are answered, the rest is refused
RESTORE   an error about a packet to a backend         --> about the one that the client sent

Answers of a service's backend: a client of this host gets them from the service's address.

RESTORE    from a backend's address and port   --> the client's connections (TCP: by HANDSHAKE)
           any fragment from the address       --> the same: a tracker has to see all of them

Packets that belong to no translated connection stay as they are, so the flows need not check the sender.
Backends that take no new connections keep their flows.

A connection directly to a backend's port is tracked, too (`direct_connections.py`). But towards an address
outside of the service's subnets, the same zone holds the connection of SNAT, which has the same addresses and
ports. There a direct SYN only replaces a closed connection to the service:

SERVICE    a SYN to such a backend             --> a copy, to the service --> the client's connections

A backend's refusal of a new TCP connection goes to the agent, which lets the client try once more.

    RESTORE      from a backend's TCP port --> HANDSHAKE
    HANDSHAKE    SYN-ACK --> marked as accepted --> DELIVER; RST-ACK --> conntrack --> REFUSAL
    REFUSAL      of a service's connection that was never accepted --> the agent
    LEAVE        the same for a published service, whose flows set the mark (`published.py`)

A server may close its port before its backend is drained: Docker, for one, reports a stop only after it has
sent the signal. The reset ends the connection in the tracker, so a repeated SYN is balanced anew
(`agent/punts/services.py`). Flows can't read sequence numbers. So a mark distinguishes a refusal from the
reset of an open connection, which must not depend on the agent.
"""

from collections.abc import Iterator
from itertools import product

from plait.apps.address_backends import network_for
from plait.apps.direct_connections import UNTRACKED_TO_EGRESS, after_the_tracker, to_backend
from plait.apps.tracking import ZONE_OF_TRANSLATED
from plait.flows.actions import SWAP_MACS, to_agent
from plait.flows.address_numbers import packed, prefix_match
from plait.flows.connection import State
from plait.flows.flow import Flow
from plait.flows.matches import (
    CT_REPLY,
    FRAGMENT,
    ICMP_ERRORS,
    IP_TYPES,
    NEW,
    SYN,
    UNFRAGMENTED,
    at_balanced_port,
    at_port,
    in_state,
    version_of,
)
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK, OUT_PORT
from plait.flows.tables.load_balancer import BackendTable, HairpinTable, ServiceTable
from plait.flows.tables.output import HandshakeTable, RefusalTable, RestoreTable
from plait.flows.tables.snat import LeaveTable
from plait.model.policy import Protocol
from plait.model.services import ANY_PORT, Service
from plait.model.view.lens import Lens
from plait.wire.internet import PROTO_TCP, TCP_ACK, TCP_RST, TCP_SYN
from plait.wire.openflow.actions import (
    apply,
    clone,
    ct,
    ct_clear,
    goto,
    instructions,
    load,
    move,
    nat,
    set_field,
)
from plait.wire.openflow.oxm import Value, match

_KNOWN = (
    State.ESTABLISHED,
    State.RELATED,
    # Committed by an earlier packet that has no answer yet.
    State.DESTINATION_TRANSLATED,
)
_TRANSLATED = State.SOURCE_TRANSLATED | State.DESTINATION_TRANSLATED
_UNTRANSLATED = State.TRACKED | State.RELATED, State.TRACKED | State.RELATED | State.REPLY | _TRANSLATED
"""An error about an answer, as a Linux kernel leaves it without `commit`."""

TURNED: tuple[bytes, ...] = (
    SWAP_MACS,
    move("in_port", OUT_PORT.field, 16),
    # A switch sends no packet back out of its in_port, so clear that.
    load("in_port", 0, 16, 0),
    # Twice in one zone: only what is forgotten is looked up again.
    ct_clear(),
)
"""Back to the port that it came in by; one more look at the tracker follows."""

_RESTORE = ct(nat(), zone=ZONE_OF_TRANSLATED, table=Table.DELIVER)
RESTORED = apply(_RESTORE)
BALANCED = 1 << 16
"""In the mark of a connection to a published service: it has a backend."""
_ACCEPTED = 1 << 18
"""In the mark of a connection to a service: its backend has answered the SYN with a SYN-ACK."""
MARK_ACCEPTED = set_field("ct_mark", _ACCEPTED, _ACCEPTED)

_REPLIES_BY_PORT = RestoreTable.BACKEND_REPLY, RestoreTable.BACKEND_ANY_PORT, RestoreTable.BACKEND_FRAGMENT
_REPLIES_BY_ADDRESS = (
    RestoreTable.ADDRESS_BACKEND_REPLY,
    RestoreTable.ADDRESS_BACKEND_ANY_PORT,
    RestoreTable.ADDRESS_BACKEND_FRAGMENT,
)

_MAX_COPIES = 32
"""Bounds the size of a flow, because any number of services may have one address as a backend."""

_FLAGS = TCP_SYN | TCP_RST | TCP_ACK
SYN_ACK: dict[str, Value] = {"ip_proto": PROTO_TCP, "tcp_flags": (TCP_SYN | TCP_ACK, _FLAGS)}
_RST_ACK: dict[str, Value] = {"ip_proto": PROTO_TCP, "tcp_flags": (TCP_RST | TCP_ACK, _FLAGS)}


def switch_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that depend on no service."""
    itself = apply(*TURNED, ct(nat(), zone=ZONE_OF_TRANSLATED, table=Table.DELIVER))
    for eth_type in IP_TYPES:
        ip = {"eth_type": eth_type}
        yield BackendTable.HAIRPIN_REPLY.flow(match(**ip, **CT_REPLY), itself)
        translated = apply(ct(nat(), commit=True, zone=ZONE_OF_TRANSLATED, table=Table.HAIRPIN))
        yield BackendTable.ICMP_ERROR.flow(match(**ip, ct_state=_UNTRANSLATED), translated)
        for state in _KNOWN:
            yield BackendTable.ESTABLISHED.flow(match(**ip, **in_state(state)), goto(Table.HAIRPIN))
        yield BackendTable.NO_BACKEND.flow(match(**ip, **NEW), goto(Table.LOCAL))
    yield from after_the_tracker(lens)
    for error in (*ICMP_ERRORS[4], *ICMP_ERRORS[6]):
        yield RestoreTable.ICMP_ERROR.flow(match(**error), RESTORED)


def networks_of_clients(lens: Lens, service: Service) -> Iterator[int]:
    """The VNIs of this host's networks whose endpoints reach the service."""
    for id in lens.joined(service.network):
        network = lens.network(id) if lens.takes_part(id) else None
        if network is not None:
            yield network.vni


def backend_reply_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """All of one endpoint, or of one backend by address, whichever services it is a backend of."""
    ports_of: dict[str, set[tuple[Protocol, int]]] = {}
    backends, vnis = lens.backends_at(id), set[int]()
    for backend in backends:
        service = lens.service(backend.service)
        if service is None:
            continue
        vnis.update(networks_of_clients(lens, service))
        versions = {":" in address for address in service.ips}
        # A container keeps its open connections when a newer one has moved the service to other targets.
        declared = () if backend.declared is None else backend.declared.ports
        served = {(each.protocol, each.target) for each in (*backend.served(service), *declared)}
        for address in (each for each in backend.ips if (":" in each) in versions):
            ports_of.setdefault(address, set()).update(served)
    # See `address_backends.py`. These flows are above those of another tenant's endpoint with the address.
    is_address = any(each.port is None for each in backends)
    one_port, any_port, fragment = _REPLIES_BY_ADDRESS if is_address else _REPLIES_BY_PORT
    forget = ct_clear() if is_address else b""
    restored = apply(forget, _RESTORE)
    handshake = instructions(apply(forget) if forget else b"", goto(Table.HANDSHAKE))
    for address, ports in ports_of.items():
        source = prefix_match(address, "src")
        for protocol, target in ports:
            answer = match(**source, **at_balanced_port(protocol, "src", target))
            onward = handshake if protocol is Protocol.TCP else restored
            yield (any_port if target == ANY_PORT else one_port).flow(answer, onward)
        yield fragment.flow(match(**source, **FRAGMENT), restored)
        if is_address:
            yield HairpinTable.ADDRESS_BACKEND.flow(
                match(**prefix_match(address, "dst")), UNTRACKED_TO_EGRESS
            )
            for error in ICMP_ERRORS[version_of(address)]:
                yield RestoreTable.ADDRESS_BACKEND_ERROR.flow(match(**error), restored)
            yield from _direct_to_address(lens, address)
        elif ports:
            yield from to_backend(lens, address, ports, vnis)


def _direct_to_address(lens: Lens, address: str) -> Iterator[Flow]:
    copies: dict[tuple[int, int], set[bytes]] = {}
    for backend in lens.backends_with(address):
        service, version = lens.service(backend.service), version_of(address)
        if service is None or not (own := [each for each in service.ips if version_of(each) == version]):
            continue
        vnis, served = set(networks_of_clients(lens, service)), backend.served(service)
        if network_for(lens, service, address) is not None:
            yield from to_backend(lens, address, {(each.protocol, each.target) for each in served}, vnis)
            continue
        to_service = set_field(f"ipv{version}_dst", int.from_bytes(packed(own[0])))
        for vni, port in product(vnis, (each for each in served if each.protocol is Protocol.TCP)):
            # A tracker removes a closed connection at a new SYN, and ignores the SYN of an open one.
            copy = clone(to_service, set_field("tcp_dst", port.number), ct(zone=ZONE_OF_TRANSLATED))
            copies.setdefault((vni, port.target), set()).add(copy)
    for (vni, target), actions in copies.items():
        to_port = {
            **NETWORK.is_(vni),
            **prefix_match(address, "dst"),
            **at_port(Protocol.TCP, "dst", target),
        }
        onward = instructions(apply(*sorted(actions)[:_MAX_COPIES]), goto(Table.EGRESS))
        yield ServiceTable.DIRECT_EXTERNAL_SYN.flow(match(**to_port, **UNFRAGMENTED, **SYN), onward)


def refusal_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that are the same on every host."""
    accepted = apply(ct(MARK_ACCEPTED, nat(), commit=True, zone=ZONE_OF_TRANSLATED, table=Table.DELIVER))
    look_up = apply(ct(nat(), zone=ZONE_OF_TRANSLATED, table=Table.REFUSAL))
    refusal = to_agent(Punt.BACKEND_REFUSAL)
    for eth_type in IP_TYPES:
        yield HandshakeTable.SYN_ACK.flow(match(eth_type=eth_type, **SYN_ACK), accepted)
        yield HandshakeTable.RST_ACK.flow(match(eth_type=eth_type, **_RST_ACK), look_up)
        yield HandshakeTable.OTHER.flow(match(eth_type=eth_type), RESTORED)
        published = match(eth_type=eth_type, **_RST_ACK, ct_mark=(BALANCED, BALANCED | _ACCEPTED))
        yield LeaveTable.BACKEND_REFUSAL.flow(published, refusal)
    refused = match(**in_state(State.REPLY | State.SOURCE_TRANSLATED), ct_mark=(0, _ACCEPTED))
    yield RefusalTable.NEVER_ACCEPTED.flow(refused, refusal)

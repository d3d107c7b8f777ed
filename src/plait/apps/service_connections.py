"""Load-balanced connections after their first packet: conntrack states, reverse DNAT, and refusals.

All services share the flows for packets that have passed conntrack in the client's NAT zone, the zone for the
translations of the client's switch port. By table:

    BACKEND   a reply of a client that is its own backend  --> back to it, from the service's address
              a client's untranslated ICMP error           --> translated --> HAIRPIN
              a known connection, or an error about one    --> HAIRPIN
              a new one that no service's flow matches     --> LOCAL: pings are answered, the rest is refused
    RESTORE   an ICMP error about a packet to a backend    --> rewritten to quote the client's original packet

A backend's replies to a local client get the service's address as their source:

    RESTORE   from a backend's address and port     --> conntrack in the client's zone (TCP: by HANDSHAKE)
              any fragment from a backend's address --> conntrack, too, which must see all fragments

Conntrack leaves packets of untranslated connections unchanged, so these flows need not check the sender.
Backends that take no new connections keep their flows.

A direct connection to a backend's own address and port is tracked, too (`direct_connections.py`). But for an
address outside the service's subnets, the client's zone also holds the SNAT connection, which has the same
addresses and ports. So a direct SYN to such a backend only clears a closed connection to the service:

    SERVICE   a SYN to an external backend --> a copy, addressed to the service --> conntrack

A backend's refusal of a new TCP connection goes to the agent, which lets the client try once more:

    RESTORE     from a backend's TCP port --> HANDSHAKE
    HANDSHAKE   SYN-ACK --> marked as accepted --> DELIVER; RST-ACK --> conntrack --> REFUSAL
    REFUSAL     a reset of a service's connection that was never accepted --> the agent
    LEAVE       the same for a published service, whose own flows set the mark (`published.py`)

A server may close its port before its backend is drained: Docker, for one, reports a stop only after it has
sent the signal. The reset ends the connection in conntrack, so a repeated SYN is balanced again
(`agent/punts/services.py`). Flows can't read sequence numbers. So a mark distinguishes a refusal from the
reset of an open connection, which must not depend on the agent.
"""

from collections.abc import Iterator
from itertools import product

from plait.apps.address_backends import network_for
from plait.apps.direct_connections import UNTRACKED_TO_EGRESS, direct_connection_flows, direct_hairpin_flows
from plait.apps.tracking import ZONE_OF_NAT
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
    balanced_port_match,
    in_state,
    l4_port_match,
    version_of,
)
from plait.flows.pipeline import Table
from plait.flows.punt import Punt
from plait.flows.registers import NETWORK, OUT_PORT
from plait.flows.tables.load_balancer import BackendTable, HairpinTable, ServiceTable
from plait.flows.tables.output import HandshakeTable, RefusalTable, RestoreTable
from plait.flows.tables.snat import LeaveTable
from plait.model.security.policy import Protocol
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

_KNOWN_STATES = (
    State.ESTABLISHED,
    State.RELATED,
    # Committed by an earlier packet that has no reply yet.
    State.DESTINATION_TRANSLATED,
)
_TRANSLATED = State.SOURCE_TRANSLATED | State.DESTINATION_TRANSLATED
_UNTRANSLATED_ERROR = State.TRACKED | State.RELATED, State.TRACKED | State.RELATED | State.REPLY | _TRANSLATED
"""The `ct_state` value and mask of a client's ICMP error to a virtual IP that conntrack has left without NAT.

Linux translates an error about a reply only in a `ct` action with `commit`, so it needs a second pass.
"""

HAIRPIN_ACTIONS: tuple[bytes, ...] = (
    SWAP_MACS,
    move("in_port", OUT_PORT.field, 16),
    # A switch sends no packet back out of its in_port, so clear that.
    load("in_port", 0, 16, 0),
    # A second lookup in the same zone happens only after the packet's conntrack state is cleared.
    ct_clear(),
)
"""The actions that turn a packet back to its sender, for a client that is load-balanced to itself.

They swap the MACs, select the input port for output, and clear the conntrack state for a second lookup.
"""

_RESTORE = ct(nat(), zone=ZONE_OF_NAT, table=Table.DELIVER)
REVERSE_DNAT = apply(_RESTORE)
"""The instructions that restore the virtual IP as the source of a backend's reply to a local client.

Conntrack translates the reply in the client's zone. The table DELIVER then outputs it to the client.
"""
BALANCED = 1 << 16
"""A flag in `ct_mark`: the connection to a published service has been assigned a backend."""
_ACCEPTED = 1 << 18
"""A flag in `ct_mark`: the backend has accepted a service's TCP connection with a SYN-ACK."""
MARK_ACCEPTED = set_field("ct_mark", _ACCEPTED, _ACCEPTED)

_REPLIES_BY_PORT = RestoreTable.BACKEND_REPLY, RestoreTable.BACKEND_ANY_PORT, RestoreTable.BACKEND_FRAGMENT
_REPLIES_BY_ADDRESS = (
    RestoreTable.ADDRESS_BACKEND_REPLY,
    RestoreTable.ADDRESS_BACKEND_ANY_PORT,
    RestoreTable.ADDRESS_BACKEND_FRAGMENT,
)

_MAX_COPIES = 32
"""The most copies of a SYN that one flow sends to conntrack, to clear closed connections to services.

A SYN to an external backend's own address is copied once for each service that has this backend. Any number
of services may have it, so the limit bounds the flow's size.
"""

_FLAGS = TCP_SYN | TCP_RST | TCP_ACK
SYN_ACK: dict[str, Value] = {"ip_proto": PROTO_TCP, "tcp_flags": (TCP_SYN | TCP_ACK, _FLAGS)}
_RST_ACK: dict[str, Value] = {"ip_proto": PROTO_TCP, "tcp_flags": (TCP_RST | TCP_ACK, _FLAGS)}


def switch_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the load balancer's flows that depend on no particular service or backend. `id` is unused.

    In BACKEND, they pass known connections and their ICMP errors to HAIRPIN, and return the replies of a
    client that is its own backend. A new connection without a backend goes to LOCAL, which answers pings and
    refuses the rest. In RESTORE, all ICMP errors pass conntrack to reverse their DNAT. The flows of
    `direct_hairpin_flows` are included.
    """
    hairpin_reply = apply(*HAIRPIN_ACTIONS, ct(nat(), zone=ZONE_OF_NAT, table=Table.DELIVER))
    for eth_type in IP_TYPES:
        ip = {"eth_type": eth_type}
        yield BackendTable.HAIRPIN_REPLY.flow(match(**ip, **CT_REPLY), hairpin_reply)
        translate_error = apply(ct(nat(), commit=True, zone=ZONE_OF_NAT, table=Table.HAIRPIN))
        yield BackendTable.ICMP_ERROR.flow(match(**ip, ct_state=_UNTRANSLATED_ERROR), translate_error)
        for state in _KNOWN_STATES:
            yield BackendTable.ESTABLISHED.flow(match(**ip, **in_state(state)), goto(Table.HAIRPIN))
        yield BackendTable.NO_BACKEND.flow(match(**ip, **NEW), goto(Table.LOCAL))
    yield from direct_hairpin_flows(lens)
    for error in (*ICMP_ERRORS[4], *ICMP_ERRORS[6]):
        yield RestoreTable.ICMP_ERROR.flow(match(**error), REVERSE_DNAT)


def client_vnis(lens: Lens, service: Service) -> Iterator[int]:
    """Yield the VNI of each network from which endpoints on this host can reach a service's virtual IP.

    These are the service's network and those that routers join to it, each only if it has a local port.
    """
    for id in lens.joined(service.network):
        network = lens.network(id) if lens.takes_part(id) else None
        if network is not None:
            yield network.vni


def backend_reply_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that restore the virtual IP as the source of one backend's replies to local clients.

    In RESTORE, they match packets from the backend's addresses and served L4 ports, and all fragments from
    those addresses. These pass conntrack in the client's NAT zone. Further flows handle direct connections to
    the backend, whose replies could be mistaken for a service's.

    `id` is the backend's logical port, or the comma-separated IP addresses of a backend given by address. The
    flows cover all services that have this backend.
    """
    ports_by_ip: dict[str, set[tuple[Protocol, int]]] = {}
    backends, vnis = lens.backends_at(id), set[int]()
    for backend in backends:
        service = lens.service(backend.service)
        if service is None:
            continue
        vnis.update(client_vnis(lens, service))
        versions = {":" in address for address in service.ips}
        # A container keeps its open connections when a newer one has moved the service to other targets.
        declared = () if backend.declared is None else backend.declared.ports
        served = {(port.protocol, port.target) for port in (*backend.served(service), *declared)}
        for address in (ip for ip in backend.ips if (":" in ip) in versions):
            ports_by_ip.setdefault(address, set()).update(served)
    # A backend by address needs its SNAT state cleared first (`address_backends.py`). Its flows have a higher
    # priority than those of another tenant's endpoint with the same address.
    is_address = any(backend.port is None for backend in backends)
    one_port, any_port, fragment = _REPLIES_BY_ADDRESS if is_address else _REPLIES_BY_PORT
    clear_state = ct_clear() if is_address else b""
    reverse_dnat = apply(clear_state, _RESTORE)
    handshake = instructions(apply(clear_state) if clear_state else b"", goto(Table.HANDSHAKE))
    for address, ports in ports_by_ip.items():
        source = prefix_match(address, "src")
        for protocol, target in ports:
            reply = match(**source, **balanced_port_match(protocol, "src", target))
            onward = handshake if protocol is Protocol.TCP else reverse_dnat
            yield (any_port if target == ANY_PORT else one_port).flow(reply, onward)
        yield fragment.flow(match(**source, **FRAGMENT), reverse_dnat)
        if is_address:
            yield HairpinTable.ADDRESS_BACKEND.flow(
                match(**prefix_match(address, "dst")), UNTRACKED_TO_EGRESS
            )
            for error in ICMP_ERRORS[version_of(address)]:
                yield RestoreTable.ADDRESS_BACKEND_ERROR.flow(match(**error), reverse_dnat)
            yield from _direct_address_flows(lens, address)
        elif ports:
            yield from direct_connection_flows(lens, address, ports, vnis)


def _direct_address_flows(lens: Lens, address: str) -> Iterator[Flow]:
    """Yield the flows in SERVICE for direct connections to `address`, that of a backend given by address.

    They cover local clients' packets to the L4 ports that the backend serves for any service. If the address
    is in a subnet that the service's network reaches, the connections are tracked in the client's NAT zone.
    Otherwise a TCP SYN goes on to EGRESS, and conntrack gets a copy that is readdressed to the service's
    virtual IP. That removes a closed connection to the service from the same source port, whose entry would
    translate the backend's replies.
    """
    copies: dict[tuple[int, int], set[bytes]] = {}
    for backend in lens.backends_with(address):
        service, version = lens.service(backend.service), version_of(address)
        if service is None or not (vips := [vip for vip in service.ips if version_of(vip) == version]):
            continue
        vnis, served = set(client_vnis(lens, service)), backend.served(service)
        if network_for(lens, service, address) is not None:
            yield from direct_connection_flows(
                lens, address, {(port.protocol, port.target) for port in served}, vnis
            )
            continue
        to_service = set_field(f"ipv{version}_dst", int.from_bytes(packed(vips[0])))
        for vni, port in product(vnis, (port for port in served if port.protocol is Protocol.TCP)):
            # Conntrack removes a closed connection at a new SYN, and ignores the SYN of an open one.
            copy = clone(to_service, set_field("tcp_dst", port.number), ct(zone=ZONE_OF_NAT))
            copies.setdefault((vni, port.target), set()).add(copy)
    for (vni, target), actions in copies.items():
        to_port = {
            **NETWORK.is_(vni),
            **prefix_match(address, "dst"),
            **l4_port_match(Protocol.TCP, "dst", target),
        }
        onward = instructions(apply(*sorted(actions)[:_MAX_COPIES]), goto(Table.EGRESS))
        yield ServiceTable.DIRECT_EXTERNAL_SYN.flow(match(**to_port, **UNFRAGMENTED, **SYN), onward)


def refusal_flows(lens: Lens, id: str) -> Iterator[Flow]:
    """Yield the flows that send a backend's refusal of a TCP connection to the agent, for a client's retry.

    In HANDSHAKE, a backend's TCP packets to local clients get reverse DNAT, and a SYN-ACK marks its
    connection as accepted. A refusal is an RST-ACK of a load-balanced connection without that mark. REFUSAL
    matches it for local clients, and LEAVE for those of a published service. The flows are the same on every
    host, and `id` is unused.
    """
    accepted = apply(ct(MARK_ACCEPTED, nat(), commit=True, zone=ZONE_OF_NAT, table=Table.DELIVER))
    track_reset = apply(ct(nat(), zone=ZONE_OF_NAT, table=Table.REFUSAL))
    refusal = to_agent(Punt.BACKEND_REFUSAL)
    for eth_type in IP_TYPES:
        yield HandshakeTable.SYN_ACK.flow(match(eth_type=eth_type, **SYN_ACK), accepted)
        yield HandshakeTable.RST_ACK.flow(match(eth_type=eth_type, **_RST_ACK), track_reset)
        yield HandshakeTable.OTHER.flow(match(eth_type=eth_type), REVERSE_DNAT)
        published = match(eth_type=eth_type, **_RST_ACK, ct_mark=(BALANCED, BALANCED | _ACCEPTED))
        yield LeaveTable.BACKEND_REFUSAL.flow(published, refusal)
    refused = match(**in_state(State.REPLY | State.SOURCE_TRANSLATED), ct_mark=(0, _ACCEPTED))
    yield RefusalTable.NEVER_ACCEPTED.flow(refused, refusal)

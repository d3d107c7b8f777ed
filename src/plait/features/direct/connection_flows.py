"""The transport `direct` where a host has one address only: each connection gets a number.

    10.0.0.2:40000 -> 10.0.0.3:443    is on the underlay    172.16.0.33:50002 -> 172.16.0.65:50002

    DIRECT        with a number --> rewritten, out; the first packets of TCP and UDP --> the agent
    DIRECT_FROM   with a number --> restored --> DIRECT_JOINED; messages, unknown numbers --> the agent

The agents agree on numbers (`numbering.py`). Other protocols take the tunnel, and so does
a TCP connection that began without a number.
"""

from collections.abc import Iterator
from typing import NamedTuple

from plait.features.direct.flows import here_of, shared_ranges
from plait.flows.actions import set_address
from plait.flows.address_numbers import mac_number, prefix_match
from plait.flows.flow import Flow, flow
from plait.flows.matches import ETH_TYPES, to_vtep
from plait.flows.pipeline import Table
from plait.flows.punt import UNDERLAY, Punt, punt
from plait.flows.registers import FROM_TUNNEL, NETWORK, SENDER
from plait.model.direct import CONNECTION_NUMBERS, MESSAGE_PORT, DirectConnection
from plait.model.entities import Network
from plait.model.view.direct import direct_address
from plait.model.view.lens import Lens
from plait.model.view.records import ResolvedEndpoint
from plait.wire.internet import ETHERNET_HEADER_BYTES, PROTO_TCP, PROTO_UDP, TCP_ACK, TCP_FIN, TCP_RST
from plait.wire.openflow.actions import WHOLE_PACKET, apply, goto, instructions, set_field
from plait.wire.openflow.oxm import Value, match

_PROTOCOLS = {"tcp": PROTO_TCP, "udp": PROTO_UDP}
_FIRST_PACKETS: tuple[dict[str, Value], ...] = (
    {"ip_proto": PROTO_TCP, "tcp_flags": (0, TCP_ACK | TCP_RST)},
    {"ip_proto": PROTO_UDP},
)
_ANY_NUMBER = CONNECTION_NUMBERS[0], 0x10000 - len(CONNECTION_NUMBERS)


class Rewrite(NamedTuple):
    """The packets of a connection in one direction, and the actions that rewrite them."""

    fields: dict[str, Value]
    actions: bytes


class Rewrites(NamedTuple):
    """Both directions of a connection, as this host sees them, and the VNI of the far endpoint's network."""

    outbound: Rewrite
    inbound: Rewrite
    far_vni: int


class _End(NamedTuple):
    endpoint: ResolvedEndpoint
    network: Network
    address: str


def host(lens: Lens, id: str) -> Iterator[Flow]:
    """The packets to and from another host that the agent gets. Those of strangers never reach it."""
    here = here_of(lens)
    if here is None or id == lens.here_is():
        return
    living, far = lens.host(id), lens.direct_link(id)
    if living is None or far is None:
        return
    unnumbered = punt(Punt.DIRECT_OPENING, WHOLE_PACKET)
    unknown = punt(Punt.DIRECT_NUMBER, WHOLE_PACKET, note=id.encode())
    message = punt(Punt.DIRECT_MESSAGE, WHOLE_PACKET, note=id.encode())
    for own, theirs in shared_ranges(here.link, far):
        if not own.numbers_connections(theirs) or here.leave(far, own.version) is None:
            continue
        to_host = {"eth_type": ETH_TYPES[own.version], **to_vtep(living.vtep)}
        for first in _FIRST_PACKETS:
            yield flow(Table.DIRECT, 110, match(**to_host, **first), apply(unnumbered))
        from_host = {**prefix_match(theirs.public, "src"), **prefix_match(own.own, "dst")}
        for name, protocol in _PROTOCOLS.items():
            numbered = match(**from_host, ip_proto=protocol, **{f"{name}_dst": _ANY_NUMBER})
            yield flow(Table.DIRECT_FROM, 110, numbered, apply(NETWORK.set(UNDERLAY), unknown))
        to_agent = match(**from_host, ip_proto=PROTO_UDP, udp_dst=MESSAGE_PORT)
        yield flow(Table.DIRECT_FROM, 110, to_agent, apply(NETWORK.set(UNDERLAY), message))


def connection(lens: Lens, id: str) -> Iterator[Flow]:
    """One connection. The agent is shown its end, to forget it sooner."""
    known = lens.direct_connection(id)
    rewrites = None if known is None or not known.has_flows else rewrites_of(lens, known)
    if known is None or rewrites is None:
        return
    out, back = rewrites.outbound, rewrites.inbound
    if known.is_tunnelled:
        yield flow(Table.DIRECT, 200, match(**out.fields), goto(Table.TRANSPORT))
        return
    onward = goto(Table.DIRECT_JOINED)
    yield flow(Table.DIRECT, 200, match(**out.fields), apply(out.actions))
    yield flow(Table.DIRECT_FROM, 200, match(**back.fields), instructions(apply(back.actions), onward))
    if known.ends.protocol == "tcp":
        shown = punt(Punt.DIRECT_CLOSING, ETHERNET_HEADER_BYTES, note=id.encode())
        for priority, flag in ((210, TCP_FIN), (220, TCP_RST)):
            closing = match(**out.fields, tcp_flags=(flag, flag))
            yield flow(Table.DIRECT, priority, closing, apply(shown, out.actions))
        reset = match(**back.fields, tcp_flags=(TCP_RST, TCP_RST))
        yield flow(Table.DIRECT_FROM, 220, reset, instructions(apply(back.actions, shown), onward))


def rewrites_of(lens: Lens, connection: DirectConnection) -> Rewrites | None:
    """Return the paths of a connection; None unless its endpoints and their hosts are as it began."""
    ends, version = connection.ends, connection.ends.version
    here, link = here_of(lens), lens.direct_link(connection.host)
    own, far = _end(lens, ends.own, version), _end(lens, ends.far, version)
    if here is None or link is None or own is None or far is None:
        return None
    ours, theirs, leave = here.link.range(version), link.range(version), here.leave(link, version)
    if ours is None or theirs is None or leave is None:
        return None
    if own.endpoint.ofport is None or far.endpoint.host != connection.host:
        return None
    inside = (own.address, ends.own_port), (far.address, ends.far_port)
    outside = (ours.own, connection.number), (theirs.public, connection.far_port)
    sent = {
        "in_port": own.endpoint.ofport,
        **NETWORK.is_(far.network.vni),
        **_between(ends.protocol, *inside),
    }
    restored = (
        _written(ends.protocol, *reversed(inside)),
        set_field("eth_src", mac_number(far.endpoint.mac)),
        set_field("eth_dst", mac_number(own.endpoint.mac)),
        NETWORK.set(own.network.vni) + SENDER.set(far.network.vni) + FROM_TUNNEL.set(1),
    )
    return Rewrites(
        Rewrite(sent, _written(ends.protocol, *outside) + leave),
        Rewrite(_between(ends.protocol, *reversed(outside)), b"".join(restored)),
        far.network.vni,
    )


def _end(lens: Lens, id: str, version: int) -> _End | None:
    endpoint = lens.endpoint(id)
    if endpoint is None:
        return None
    network, address = lens.network(endpoint.network), direct_address(endpoint, version)
    return (
        None
        if network is None or not network.is_direct or address is None
        else _End(endpoint, network, address)
    )


def _between(protocol: str, source: tuple[str, int], target: tuple[str, int]) -> dict[str, Value]:
    """Return the keywords of `match` for packets between two addresses with their ports."""
    ports = {"ip_proto": _PROTOCOLS[protocol], f"{protocol}_src": source[1], f"{protocol}_dst": target[1]}
    return {**prefix_match(source[0], "src"), **prefix_match(target[0], "dst"), **ports}


def _written(protocol: str, source: tuple[str, int], target: tuple[str, int]) -> bytes:
    """Return the actions that write them."""
    ends = (("src", source), ("dst", target))
    return b"".join(
        set_address(end, address) + set_field(f"{protocol}_{end}", port) for end, (address, port) in ends
    )

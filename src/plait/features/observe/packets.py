"""A tapped packet as a sample with its endpoints, and the real packet of a live trace.

The probe carries its token where an answer returns it: in a ping's data, in TCP's sequence number, in the
data of a datagram that an ICMP error quotes. No header field is borrowed, so it is treated like any packet.
"""

from ipaddress import ip_address
from typing import NamedTuple

from plait.apps.taps import Tap
from plait.flows.address_numbers import mac_number, packed
from plait.flows.packet import read, whole
from plait.flows.pipeline import Table
from plait.flows.registers import CAUSE, NETWORK, OUT_PORT, ROUTER, TAP
from plait.intent.lookup.names import record_key
from plait.model.entities import Endpoint, LiveHost, Network, Port
from plait.model.health.observation import Cause, End, Hop, LiveProbe, Reason, Sample, Verdict
from plait.model.routing.routers import Router
from plait.model.security.policy import Direction, Protocol
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.model.view.view import View
from plait.wire.conversation import Conversation, decode_any
from plait.wire.datagram import Datagram, encode_datagram, encode_opening, encode_ping
from plait.wire.internet import ECHO_REQUEST, ECHO_REQUEST_V6, TCP_ACK, TCP_SYN
from plait.wire.openflow.oxm import decode_match
from plait.wire.openflow.packets import PacketIn


class TappedPacket(NamedTuple):
    """A packet that a tap sent: its first bytes, its headers, and its registers and ports by name."""

    frame: bytes
    headers: Conversation
    fields: dict[str, int]

    @classmethod
    def of(cls, packet: PacketIn) -> "TappedPacket":
        """Raises MalformedMessage."""
        fields = {name: each for name, each in decode_match(packet.metadata).items() if isinstance(each, int)}
        return cls(packet.data, decode_any(packet.data), fields)

    @property
    def tap(self) -> int:
        return self.fields.get(TAP.field, 0)

    @property
    def cause(self) -> int:
        return read(self.fields, whole(CAUSE.field))


class EndpointIndex:
    """Finds the endpoints of packets. Its indexes are built on demand, and dropped when they are stale."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._networks: dict[int, str] = {}
        self._elsewhere: dict[str, dict[str, str]] = {}

    def changed(self, dirty: set[Key]) -> None:
        """Drop the indexes that these keys concern."""
        for key in dirty:
            if key.kind == "network":
                self._networks.clear()
            elif key.kind == "endpoints":
                self._elsewhere.pop(key.id, None)

    def sample(self, packet: TappedPacket, cause: Cause) -> Sample | None:
        """Return a packet's sample; None if it only repeats the receiver's security group verdict."""
        headers, fields = packet.headers, packet.fields
        sender = self._view.port_at(fields.get("in_port", 0))
        receiver = self._view.port_at(fields.get(OUT_PORT.field, 0)) if packet.tap & Tap.AT_RECEIVER else None
        if cause == Cause(Reason.NO_GROUP, Direction.INGRESS):
            endpoint = self._view.endpoint(receiver or "")
            if endpoint is None or endpoint.policy:
                return None
        vni = fields.get(NETWORK.field, 0)
        return Sample(
            verdict=Verdict.DROP if packet.tap & Tap.DROP else Verdict.ALLOW,
            cause=cause,
            protocol=headers.protocol,
            source=End(headers.source, headers.source_port, sender or self.holder(vni, headers.source)),
            destination=End(
                headers.destination,
                headers.destination_port,
                receiver or self.holder(vni, headers.destination),
            ),
            icmp_type=headers.icmp_type,
            tcp_flags=headers.tcp_flags,
        )

    def reports_to(self, project: str, port: str | None) -> bool:
        """Return whether the host of a port reports the port's verdicts to observers of `project`."""
        endpoint = self._view.endpoint(port or "")
        network = None if endpoint is None else self._view.get(Network, endpoint.network)
        is_ours = port is not None and record_key(Port, port) is not None  # Not one of a rack, by EVPN.
        return is_ours and network is not None and network.project == project and network.physical is None

    def holder(self, vni: int, address: str) -> str | None:
        """Return the port that an address means in the network with this VNI."""
        self._networks = self._networks or {each.vni: each.id for each in self._view.all(Network)}
        if vni not in self._networks:
            return None
        for network in (self._networks[vni], *Lens(self._view).joined(self._networks[vni])):
            if (endpoint := self._view.holder(network, address)) is not None:
                return endpoint.id
            if network not in self._elsewhere:
                members = self._view.members("endpoints", network).values()
                endpoints = (each for each in members if isinstance(each, Endpoint))
                self._elsewhere[network] = {ip: each.port for each in endpoints for ip in each.ips}
            if (port := self._elsewhere[network].get(address)) is not None:
                return port
        return None


def frame_of(probe: LiveProbe, port: Port) -> bytes:
    """Return the frame, as the endpoint at `port` would send it."""
    headers_bytes = (40 if ":" in probe.source else 20) + 8
    datagram = Datagram(
        mac_number(port.mac).to_bytes(6, "big"),
        mac_number(probe.next_hop).to_bytes(6, "big"),
        packed(probe.source),
        packed(probe.destination),
        probe.source_port,
        probe.number,
        _bytes(probe.token).ljust(probe.size_bytes - headers_bytes, b"\0"),
    )
    if probe.protocol is Protocol.TCP:
        return encode_opening(datagram, sequence=probe.token)
    return encode_datagram(datagram) if probe.protocol is Protocol.UDP else encode_ping(datagram)


def hop_of(view: View, project: str, probe: LiveProbe, packet: TappedPacket) -> Hop | None:
    """Return the place of the probe or its answer; None for any other packet."""
    is_answer = _is_answer(probe, packet)
    if is_answer is None:
        return None
    table, fields = packet.tap & 0xFF, packet.fields
    vni = fields.get(ROUTER.field)
    return Hop(
        table=table,
        is_answer=is_answer,
        is_from_port=view.port_at(fields.get("in_port", 0)) is not None,
        from_host=_host(view, fields.get("tun_src") or fields.get("tun_ipv6_src")),
        to_host=_host(view, fields.get("tun_dst") or fields.get("tun_ipv6_dst"))
        if table in (Table.DIRECT, Table.ENCAPSULATE)
        else None,
        router=next(
            (each.name for each in view.all(Router) if (each.vni, each.project) == (vni, project)), None
        ),
    )


def _is_answer(probe: LiveProbe, packet: TappedPacket) -> bool | None:
    headers = packet.headers
    if headers.protocol == Protocol.UDP and headers.destination_port == probe.source_port:
        # A server answers with any data.
        is_to_sender = headers.destination == probe.source
        return True if is_to_sender or headers.source == probe.destination else None
    if headers.protocol == Protocol.TCP and headers.tcp_flags != TCP_SYN:
        return True if headers.tcp_flags & TCP_ACK and _bytes(probe.token + 1) in packet.frame else None
    if _bytes(probe.token) not in packet.frame:
        return None
    if headers.icmp_type in (None, ECHO_REQUEST, ECHO_REQUEST_V6):
        return False
    # The sender has no socket for a server's datagram. Its error about that may quote the token, too.
    return None if headers.source == probe.source or headers.destination == probe.destination else True


def _bytes(token: int) -> bytes:
    return (token & 0xFFFFFFFF).to_bytes(4, "big")


def _host(view: View, vtep: int | None) -> str | None:
    """Return the name of the host at a tunnel's end, or else that address."""
    if not vtep:
        return None
    address = str(ip_address(vtep))
    return next((each.name for each in view.all(LiveHost) if each.vtep == address), address)

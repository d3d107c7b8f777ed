"""A tapped packet as a sample: its ends, and the endpoints that they belong to."""

from typing import NamedTuple

from plait.apps.taps import Tap
from plait.flows import bits
from plait.flows.registers import CAUSE, NETWORK, OUT_PORT, TAP
from plait.intent.lookup.names import record_key
from plait.model.entities import Endpoint, Network, Port
from plait.model.observation import Cause, End, Reason, Sample, Verdict
from plait.model.policy import Direction
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.model.view.view import View
from plait.wire.conversation import Conversation, decode_any
from plait.wire.openflow.oxm import decode_match
from plait.wire.openflow.packets import PacketIn


class Tapped(NamedTuple):
    """A packet that a tap sent: its first bytes, its headers, and its registers and ports by name."""

    frame: bytes
    headers: Conversation
    fields: dict[str, int]

    @classmethod
    def of(cls, packet: PacketIn) -> "Tapped":
        """Raises MalformedMessage."""
        fields = {name: each for name, each in decode_match(packet.metadata).items() if isinstance(each, int)}
        return cls(packet.data, decode_any(packet.data), fields)

    @property
    def tap(self) -> int:
        return self.fields.get(TAP.field, 0)

    @property
    def cause(self) -> int:
        return bits.read(self.fields, bits.whole(CAUSE.field))


class Endpoints:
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

    def sample(self, packet: Tapped, cause: Cause) -> Sample | None:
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
            source=End(headers.source, headers.source_port, sender or self._holder(vni, headers.source)),
            destination=End(
                headers.destination,
                headers.destination_port,
                receiver or self._holder(vni, headers.destination),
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

    def _holder(self, vni: int, address: str) -> str | None:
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

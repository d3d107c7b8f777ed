"""A packet's path between hosts: the flows of the sender's host, a tunnel, the flows of the next host. Pure.

Where addresses are translated, hosts remember connections as their switches do: send a packet and its answer
through the same simulated hosts, tracked.
"""

import re
from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from plait.compile import Compiler, compile_all
from plait.diagnose.hooks import FEATURE_DIAGNOSIS
from plait.flows import reasons
from plait.flows.address_numbers import mac_number
from plait.flows.alias import SERVICES_OFPORT
from plait.flows.connection import FIRST, State
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.pipeline import UNFOLLOWED, Table, table_name
from plait.flows.registers import OUT_PORT, TUNNEL_PORT
from plait.flows.trace import Answered, Delivered, Dropped, Punted, Sent, Step, Switch, Trace
from plait.flows.tracker import Ends, Tracker, ends_of
from plait.model.entities import Endpoint, LiveHost, Network, Transport, TransportChoice
from plait.model.networks.segments import DirectLink
from plait.model.routing.routers import Router
from plait.model.view.direct import direct_address
from plait.model.view.records import Attachment, Tunnels, Uplinks
from plait.model.view.router_peers import gateway_hosts
from plait.model.view.view import View
from plait.wire.internet import ETH_IPV6
from plait.wire.openflow.text import instructions_text, match_text

_PORT_NUMBER = re.compile(
    r"(?:(?<=\bin_port=)|(?<=\boutput:))\d+\b"
    rf"|(?<=\bset_field:)0x[0-9a-f]+(?=->(?:{OUT_PORT.field}|{TUNNEL_PORT.field})\b)"
)
"""The places in a flow's text that name a port of the switch: matches, outputs, and two registers."""
_FOR_ITS_HOST = "it is for the host's own services: these answer DNS queries and run health checks"


class Conditions(NamedTuple):
    """The parts of a packet's path that flows don't decide; see `Switch.trace`.

    `state`: the packet's state in its connection. `link`: the link that it takes where a hash chooses.
    `is_tracked`: conntrack remembers and translates its connection, and `state` is ignored.
    """

    state: State = FIRST
    link: int = 0
    is_tracked: bool = False


UNTRACKED, TRACKED = Conditions(), Conditions(is_tracked=True)


class SimulatedHost:
    """One host, simulated from its view: its flows are compiled, and a simulated switch runs them."""

    def __init__(self, view: View) -> None:
        self.view = view
        self.notes = [note for feature in FEATURE_DIAGNOSIS for note in feature.complete(view)]
        self.compiler: Compiler = compile_all(view)
        tunnels = view.get(Tunnels, "") or Tunnels()
        self._tunnels = dict(tunnels.ofports)
        self.transports = {
            ofport: transport for transport in Transport for ofport in tunnels.all_of(transport)
        }
        self.ports = {attachment.ofport: attachment.port for attachment in view.all(Attachment)}
        uplinks = view.get(Uplinks, "")
        self._uplinks = dict(uplinks.ofports) if uplinks is not None else {}
        self._tracker = Tracker()
        self._switch = Switch(
            (Flow(key, entry.instructions) for key, entry in self.compiler.flows.items()),
            (entry.group for entry in self.compiler.groups.values()),
            self.transports,
            unfollowed=UNFOLLOWED,
        )

    def from_port(self, port: str, packet: Packet, conditions: Conditions = UNTRACKED) -> Trace:
        """Trace a packet that the endpoint at `port` sends."""
        attachment = self.view.get(Attachment, port)
        return self._trace(0 if attachment is None else attachment.ofport, packet, conditions)

    def from_tunnel(
        self, tunnel: "Crossing", packet: Packet, conditions: Conditions, vtep: str = ""
    ) -> Trace:
        """Trace a packet that arrives from another host, whose underlay address is `vtep`."""
        ofport = self._tunnels.get(tunnel.transport.tunnel, 0)
        tun_src = int(IPv4Address(vtep)) if "." in vtep else 0
        return self._trace(ofport, packet, conditions, tun_id=tunnel.vni, tun_src=tun_src)

    def from_uplink(self, segment: str, packet: Packet, conditions: Conditions = TRACKED) -> Trace:
        """Trace a packet that arrives from a physical network."""
        return self._trace(self._uplinks.get(segment, 0), packet, conditions)

    def _trace(self, ofport: int, packet: Packet, conditions: Conditions, **tunnel: int) -> Trace:
        state, link, is_tracked = conditions
        tracker = self._tracker if is_tracked else None
        return self._switch.trace(packet, ofport, state=state, link=link, tracker=tracker, **tunnel)

    def segment_of(self, network: Network) -> str:
        """Return the segment by which this host is on a network; "" if it has no uplink to one."""
        return (self.view.get(Uplinks, "") or Uplinks()).segment(network) or ""

    def hosts_on_wire(self, segment: str, packet: Packet) -> tuple[tuple[str, Network], ...]:
        """Return the other hosts with an endpoint on a physical network that a packet there is for, and the
        network."""
        fields = packet.fields
        requested = str(IPv4Address(fields.get("arp_tpa", 0))), str(IPv6Address(fields.get("nd_target", 0)))
        networks = {
            endpoint.host: network
            for network in self.view.all(Network)
            if segment in network.segments
            for endpoint in self.view.members("endpoints", network.id).values()
            if isinstance(endpoint, Endpoint) and endpoint.host != self.view.host
            if mac_number(endpoint.mac) == fields["eth_dst"] or not set(requested).isdisjoint(endpoint.ips)
        }
        return tuple(sorted(networks.items()))

    def texts(self, flow: Flow, name_of: Callable[[str], str]) -> tuple[str, str]:
        """Return match and actions as text, with names instead of the made-up port numbers.

        `name_of` names a port by its id.
        """

        def port_name(number: re.Match[str]) -> str:
            ofport = int(number[0], 0)
            port = self.ports.get(ofport)
            return str(self.transports.get(ofport, number[0])) if port is None else name_of(port)

        texts = match_text(flow.match), instructions_text(flow.instructions)
        match, actions = (_PORT_NUMBER.sub(port_name, text) for text in texts)
        return match, actions

    def return_port(self, port: str, packet: Packet) -> str | None:
        """Return the port by which a packet leaves a function that it enters at `port`, if any."""
        return next(
            filter(None, (feature.return_port(self.view, port, packet) for feature in FEATURE_DIAGNOSIS)),
            None,
        )

    def drop_reason(self, trace: Trace, table: int) -> str:
        """Return a feature's reason for a drop in a table; "" if none has one."""
        flows = (step.flow for step in trace.steps if step.table == table and step.flow)
        explanations = (
            feature.drop_reason(self.view, flow, self.compiler.flows[flow.key].owner)
            for flow in flows
            if not flow.instructions
            for feature in FEATURE_DIAGNOSIS
        )
        return next(filter(None, explanations), "")

    def uplink_at(self, ofport: int) -> str | None:
        """Return the physical network behind a port number of the switch."""
        return next((name for name, number in self._uplinks.items() if number == ofport), None)

    @property
    def vtep(self) -> str:
        """This host's underlay address; "" if it is not alive."""
        host = self.view.get(LiveHost, self.view.host)
        return "" if host is None else host.vtep

    def host_at(self, vtep: IPv4Address | IPv6Address) -> str | None:
        """Return the living host that has an underlay address."""
        return next((host.name for host in self.view.all(LiveHost) if ip_address(host.vtep) == vtep), None)


class Crossing(msgspec.Struct, frozen=True):
    """A tunnel from one host to another; `host` None: no living host has the address `vtep`.

    With the transport `direct`, `vtep` is the address that stands in for the receiver.
    """

    transport: TransportChoice
    vni: int
    vtep: str
    host: str | None


class Leg(msgspec.Struct, frozen=True):
    """The path through one host; `crossing` is the tunnel that the packet arrived by, if any, and `segment`
    the physical network.

    `links`: the number of links that a hash chose from, for each such choice. `packets`: the packet as it
    arrived, and its copies as they left. `member_port`: the port of a function that it came back by.
    """

    host: str
    steps: tuple[Step, ...]
    crossing: Crossing | None
    links: tuple[int, ...] = ()
    packets: tuple[Packet, ...] = ()
    segment: str = ""
    member_port: str = ""

    @property
    def translations(self) -> tuple[tuple[Ends, Ends], ...]:
        """Return source and target before and after, for each copy that was translated."""
        pairs = ((ends_of(self.packets[0].fields), ends_of(packet.fields)) for packet in self.packets[1:])
        return tuple((before, after) for before, after in pairs if before.protocol and before != after)


class Delivery(msgspec.Struct, frozen=True):
    """A port that the packet was delivered to."""

    host: str
    port: str


class Departure(msgspec.Struct, frozen=True):
    """A packet that went outside: the host, the physical network, and the packet as it left."""

    host: str
    physical: str
    packet: Packet

    def __str__(self) -> str:
        return f"it leaves by host {self.host!r} for {self.physical!r}, as {address_of(self.packet, 'src')}"


class Loss(msgspec.Struct, frozen=True):
    """A copy of the packet that was dropped: the host, the table, and the reason."""

    host: str
    table: str
    reason: str

    def __str__(self) -> str:
        return f"dropped in {self.table.upper()} on {self.host}: {self.reason}"


class Path(msgspec.Struct):
    """The whole path.

    `answer`: the packet that a switch sent back to the sender instead. `received`: the packet as it reached
    each of the `arrivals`. `handed_over`: the tunnels to routers elsewhere, learned by BGP.
    """

    legs: tuple[Leg, ...] = ()
    arrivals: tuple[Delivery, ...] = ()
    losses: tuple[Loss, ...] = ()
    answer: Packet | None = None
    received: tuple[Packet, ...] = ()
    departures: tuple[Departure, ...] = ()
    handed_over: tuple[Crossing, ...] = ()


def address_of(packet: Packet, end: str) -> str:
    """Return the IP address at an end (src, dst) of a packet, canonical."""
    if packet.fields.get("eth_type") == ETH_IPV6:
        return str(IPv6Address(packet.fields.get(f"ipv6_{end}", 0)))
    return str(IPv4Address(packet.fields.get(f"ipv4_{end}", 0)))


def trace_path(
    simulate: Callable[[str], SimulatedHost],
    host: str,
    port: str,
    packet: Packet,
    conditions: Conditions = UNTRACKED,
) -> Path:
    """Trace a packet that the endpoint at `port` of `host` sends; `simulate` returns a host by its name."""
    walk, near = _PathWalk(simulate, conditions), simulate(host)
    walk.add_leg(near, packet, near.from_port(port, packet, conditions), None)
    return walk.path


def trace_from_outside(
    simulate: Callable[[str], SimulatedHost], host: str, physical: str, packet: Packet
) -> Path:
    """Trace a packet that arrives at `host` from a physical network; its connection is tracked."""
    walk, near = _PathWalk(simulate, TRACKED), simulate(host)
    walk.add_leg(near, packet, near.from_uplink(physical, packet), None)
    return walk.path


class _PathWalk:
    """Follows a packet from host to host, and fills in its `path`."""

    def __init__(self, simulate: Callable[[str], SimulatedHost], conditions: Conditions) -> None:
        self._simulate = simulate
        self._conditions = conditions
        self.path = Path()

    def add_leg(
        self,
        simulated: SimulatedHost,
        packet: Packet,
        trace: Trace,
        crossing: Crossing | None,
        segment: str = "",
        member_port: str = "",
    ) -> None:
        """Add one host's part of the path, and trace on at the hosts that the packet was sent to."""
        host = simulated.view.host
        # Underlay addresses are no translation: the receiver's host restores the packet.
        direct = restore_direct_packet(simulated.view, simulated.compiler, trace)
        sent_on = tuple(end.packet for end in trace.ends if isinstance(end, Delivered | Sent))
        onward = sent_on if direct is None else (direct.packet,)
        self.path.legs += (
            Leg(host, trace.steps, crossing, trace.links, (packet, *onward), segment, member_port),
        )
        last = table_name(trace.steps[-1].table)
        for end in trace.ends:
            match end:
                case Delivered(_, sent) if direct is not None:
                    self._cross_directly(direct, sent)
                case Punted() if direct is not None:
                    self._cross_numbered(direct)
                case Delivered(ofport, sent):
                    port, physical = simulated.ports.get(ofport), simulated.uplink_at(ofport)
                    if physical is not None:
                        self._put_on_wire(simulated, physical, sent)
                    elif ofport == SERVICES_OFPORT:
                        self.path.losses += (Loss(host, last, _FOR_ITS_HOST),)
                    elif port is None:
                        self.path.losses += (Loss(host, last, f"no port is plugged in at {ofport}"),)
                    elif (return_port := simulated.return_port(port, sent)) is not None:
                        # Trace on as if the function returned the packet as it is.
                        self.add_leg(
                            simulated,
                            sent,
                            simulated.from_port(return_port, sent, self._conditions),
                            None,
                            member_port=return_port,
                        )
                    else:
                        self.path.arrivals += (Delivery(host, port),)
                        self.path.received += (sent,)
                case Answered(packet):
                    self.path.answer = packet
                case Punted(userdata):
                    self.path.losses += (Loss(host, last, reasons.of_punt(userdata)),)
                case Dropped(table, reason):
                    reason = simulated.drop_reason(trace, table) or reason
                    self.path.losses += (Loss(host, table_name(table), reason),)
                case Sent():
                    self._cross_tunnel(simulated, end)

    def _put_on_wire(self, simulated: SimulatedHost, segment: str, sent: Packet) -> None:
        """Trace on at the hosts whose endpoints it is for; for all others it has left."""
        hosts = simulated.hosts_on_wire(segment, sent)
        if not hosts:
            self.path.departures += (Departure(simulated.view.host, segment, sent),)
        for host, network in hosts:
            far = self._simulate(host)
            # Something outside joins the segments of a network.
            there = far.segment_of(network)
            trace = far.from_uplink(there, sent, self._conditions)
            self.add_leg(far, sent, trace, None, there)

    def _cross_directly(self, direct: "Restored", sent: Packet) -> None:
        far = self._simulate(direct.host)
        arriving = Packet({**sent.fields, "eth_dst": mac_number(direct.link.mac)}, sent.size_bytes)
        trace = far.from_uplink(direct.link.physical, arriving, self._conditions)
        self.add_leg(far, direct.packet, trace, direct.crossing)

    def _cross_numbered(self, direct: "Restored") -> None:
        """Only agents know numbers. From L2 on, the packet meets the flows that one from a tunnel meets."""
        far = self._simulate(direct.host)
        trace = far.from_tunnel(direct.crossing, direct.packet, self._conditions)
        self.add_leg(far, direct.packet, replace(trace, steps=trace.steps[1:]), direct.crossing)

    def _cross_tunnel(self, simulated: SimulatedHost, sent: Sent) -> None:
        vtep = (IPv6Address if sent.is_v6 else IPv4Address)(sent.vtep)
        crossing = Crossing(
            TransportChoice(simulated.transports[sent.ofport]),
            sent.tun_id,
            str(vtep),
            simulated.host_at(vtep),
        )
        of_vni = (router for router in simulated.view.all(Router) if router.vni == crossing.vni)
        # The same VNI reaches the router's gateway hosts, for packets that leave by them.
        if any(crossing.host not in gateway_hosts(router) for router in of_vni):
            self.path.handed_over += (crossing,)
            return
        if crossing.host is None:
            reason = f"no living host has the address {vtep}"
            self.path.losses += (Loss(simulated.view.host, "encapsulate", reason),)
            return
        far = self._simulate(crossing.host)
        trace = far.from_tunnel(crossing, sent.packet, self._conditions, simulated.vtep)
        self.add_leg(far, sent.packet, trace, crossing)


class Restored(NamedTuple):
    """A packet that leaves without a tunnel, as the receiver's `host`, which has this `link`, restores it."""

    host: str
    link: DirectLink
    crossing: Crossing
    packet: Packet


def restore_direct_packet(view: View, compiler: Compiler, trace: Trace) -> Restored | None:
    """Return the packet that a host sends without a tunnel; None if it takes another path.

    The first packet of a connection that gets a number ends at the agent, which sends it on.
    """
    end = trace.ends[-1]
    if trace.steps[-1].table != Table.DIRECT or not isinstance(end, Delivered | Punted):
        return None
    # The last flows are those of L2, DIRECT_SENDER and DIRECT; the endpoints own the first two.
    owners = (compiler.flows[step.flow.key].owner.id for step in trace.steps[-3:-1] if step.flow)
    receiver, sender = (endpoint for id in owners if (endpoint := view.endpoint(id)))
    fields, host = dict(end.packet.fields), receiver.host or ""
    version = 4 if "ipv4_dst" in fields else 6
    for side, endpoint in (("src", sender), ("dst", receiver)):
        fields[f"ipv{version}_{side}"] = int(ip_address(direct_address(endpoint, version) or 0))
        fields[f"eth_{side}"] = mac_number(endpoint.mac)
    link, network = view.direct_links[host], view.get(Network, receiver.network)
    theirs = link.range(version)
    if theirs is None or network is None:
        return None
    address = theirs.public if isinstance(end, Punted) else theirs.address(receiver.direct_number)
    crossing = Crossing(TransportChoice.DIRECT, network.vni, address, host)
    return Restored(host, link, crossing, Packet(fields, end.packet.size_bytes))

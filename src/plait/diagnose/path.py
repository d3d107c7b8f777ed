"""A packet's path between hosts: the flows of the sender's host, a tunnel, the flows of the next host. Pure.

Where addresses are translated, hosts remember connections as their switches do: send a packet and its answer
through the same sites, tracked.
"""

import re
from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address, ip_address

import msgspec

from plait import features
from plait.compile import Compiler, compile_all
from plait.diagnose.direct import Restored, restored
from plait.flows import reasons
from plait.flows.address_numbers import mac_number
from plait.flows.alias import SERVICES_OFPORT
from plait.flows.connection import FIRST, State
from plait.flows.flow import Flow
from plait.flows.packet import Packet
from plait.flows.pipeline import UNFOLLOWED, table_name
from plait.flows.registers import OUT_PORT, TUNNEL_PORT
from plait.flows.trace import Answered, Delivered, Dropped, Punted, Sent, Step, Switch, Trace
from plait.flows.tracker import Ends, Tracker, ends_of
from plait.model.entities import Endpoint, LiveHost, Network, Transport, TransportChoice
from plait.model.routers import Router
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


class Site:
    """One host, simulated from its view: its flows are compiled, and a simulated switch runs them."""

    def __init__(self, view: View) -> None:
        self.view = view
        self.compiler: Compiler = compile_all(view)
        tunnels = view.get(Tunnels, "") or Tunnels()
        self._tunnels = dict(tunnels.ofports)
        self._transports = {ofport: each for each in Transport for ofport in tunnels.all_of(each)}
        self._ports = {each.ofport: each.port for each in view.all(Attachment)}
        uplinks = view.get(Uplinks, "")
        self._uplinks = dict(uplinks.ofports) if uplinks is not None else {}
        self._tracker = Tracker()
        self._switch = Switch(
            (Flow(key, entry.instructions) for key, entry in self.compiler.flows.items()),
            (entry.group for entry in self.compiler.groups.values()),
            self._transports,
            unfollowed=UNFOLLOWED,
        )

    def from_port(
        self, port: str, packet: Packet, *, state: State = FIRST, link: int = 0, is_tracked: bool = False
    ) -> Trace:
        """Trace a packet that the endpoint at `port` sends; see `Switch.trace`.

        `is_tracked`: conntrack remembers and translates its connection, and `state` is ignored.
        """
        attachment = self.view.get(Attachment, port)
        ofport = 0 if attachment is None else attachment.ofport
        tracker = self._tracker if is_tracked else None
        return self._switch.trace(packet, ofport, state=state, link=link, tracker=tracker)

    def from_tunnel(
        self,
        transport: Transport,
        vni: int,
        packet: Packet,
        *,
        state: State = FIRST,
        link: int = 0,
        is_tracked: bool = False,
        vtep: str = "",
    ) -> Trace:
        """Trace a packet that arrives from another host, whose underlay address is `vtep`."""
        ofport = self._tunnels.get(transport, 0)
        tracker = self._tracker if is_tracked else None
        tun_src = int(IPv4Address(vtep)) if "." in vtep else 0
        return self._switch.trace(
            packet, ofport, tun_id=vni, tun_src=tun_src, state=state, link=link, tracker=tracker
        )

    def from_uplink(
        self, segment: str, packet: Packet, *, state: State = FIRST, link: int = 0, is_tracked: bool = True
    ) -> Trace:
        """Trace a packet that arrives from a physical network."""
        ofport = self._uplinks.get(segment, 0)
        tracker = self._tracker if is_tracked else None
        return self._switch.trace(packet, ofport, state=state, link=link, tracker=tracker)

    def segment_of(self, network: Network) -> str:
        """Return the segment by which this host is on a network; "" if it has no uplink to one."""
        return (self.view.get(Uplinks, "") or Uplinks()).segment(network) or ""

    def hosts_on_wire(self, segment: str, packet: Packet) -> tuple[tuple[str, Network], ...]:
        """Return the other hosts with an endpoint on a physical network that a packet there is for, and the
        network."""
        fields = packet.fields
        question = str(IPv4Address(fields.get("arp_tpa", 0))), str(IPv6Address(fields.get("nd_target", 0)))
        found = {
            endpoint.host: network
            for network in self.view.all(Network)
            if segment in network.segments
            for endpoint in self.view.members("endpoints", network.id).values()
            if isinstance(endpoint, Endpoint) and endpoint.host != self.view.host
            if mac_number(endpoint.mac) == fields["eth_dst"] or not set(question).isdisjoint(endpoint.ips)
        }
        return tuple(sorted(found.items()))

    def texts(self, flow: Flow, name_of: Callable[[str], str]) -> tuple[str, str]:
        """Return match and actions as text, with names instead of the made-up port numbers.

        `name_of` names a port by its id.
        """

        def named(found: re.Match[str]) -> str:
            ofport = int(found[0], 0)
            port = self.port_at(ofport)
            return str(self._transports.get(ofport, found[0])) if port is None else name_of(port)

        texts = match_text(flow.match), instructions_text(flow.instructions)
        match, actions = (_PORT_NUMBER.sub(named, text) for text in texts)
        return match, actions

    def port_at(self, ofport: int) -> str | None:
        return self._ports.get(ofport)

    def return_port(self, port: str, packet: Packet) -> str | None:
        """Return the port by which a packet leaves a function that it enters at `port`, if any."""
        return next(
            filter(None, (each.return_port(self.view, port, packet) for each in features.DIAGNOSIS)), None
        )

    def uplink_at(self, ofport: int) -> str | None:
        """Return the physical network behind a port number of the switch."""
        return next((name for name, number in self._uplinks.items() if number == ofport), None)

    @property
    def vtep(self) -> str:
        """This host's underlay address; "" if it is not alive."""
        host = self.view.get(LiveHost, self.view.host)
        return "" if host is None else host.vtep

    def transport_at(self, ofport: int) -> Transport:
        return self._transports[ofport]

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
        pairs = ((ends_of(self.packets[0].fields), ends_of(each.fields)) for each in self.packets[1:])
        return tuple((before, after) for before, after in pairs if before.protocol and before != after)


class Arrival(msgspec.Struct, frozen=True):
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


class Path(msgspec.Struct, frozen=True):
    """The whole path.

    `answer`: the packet that a switch sent back to the sender instead. `received`: the packet as it reached
    each of the `arrivals`. `handed_over`: the tunnels to routers elsewhere, learned by BGP.
    """

    legs: tuple[Leg, ...]
    arrivals: tuple[Arrival, ...]
    losses: tuple[Loss, ...]
    answer: Packet | None
    received: tuple[Packet, ...] = ()
    departures: tuple[Departure, ...] = ()
    handed_over: tuple[Crossing, ...] = ()


def address_of(packet: Packet, end: str) -> str:
    """Return the IP address at an end (src, dst) of a packet, canonical."""
    if packet.fields.get("eth_type") == ETH_IPV6:
        return str(IPv6Address(packet.fields.get(f"ipv6_{end}", 0)))
    return str(IPv4Address(packet.fields.get(f"ipv4_{end}", 0)))


def trace_path(
    site_of: Callable[[str], Site],
    host: str,
    port: str,
    packet: Packet,
    *,
    state: State = FIRST,
    link: int = 0,
    is_tracked: bool = False,
) -> Path:
    """Trace a packet that the endpoint at `port` of `host` sends; `site_of` returns the site of a host.

    `state`: the packet's state in its connection, unless that is tracked. `link`: the link that it takes
    where a hash chooses from several.
    """
    walk = _Walk(site_of, state, link, is_tracked=is_tracked)
    near = site_of(host)
    trace = near.from_port(port, packet, state=state, link=link, is_tracked=is_tracked)
    walk.take(near, packet, trace, None)
    return walk.path()


def trace_from_outside(
    site_of: Callable[[str], Site], host: str, physical: str, packet: Packet, *, link: int = 0
) -> Path:
    """Trace a packet that arrives at `host` from a physical network; its connection is tracked."""
    walk = _Walk(site_of, FIRST, link, is_tracked=True)
    site = site_of(host)
    walk.take(site, packet, site.from_uplink(physical, packet, link=link), None)
    return walk.path()


def _crossing(direct: Restored) -> Crossing:
    return Crossing(TransportChoice.DIRECT, direct.vni, direct.address, direct.host)


class _Walk:
    def __init__(self, site_of: Callable[[str], Site], state: State, link: int, *, is_tracked: bool) -> None:
        self._site_of = site_of
        self._state = state
        self._link = link
        self._is_tracked = is_tracked
        self._received: list[Packet] = []
        self._departures: list[Departure] = []
        self._handed_over: list[Crossing] = []
        self.legs: list[Leg] = []
        self.arrivals: list[Arrival] = []
        self.losses: list[Loss] = []
        self.answer: Packet | None = None

    def path(self) -> Path:
        """Return the whole path."""
        return Path(
            tuple(self.legs),
            tuple(self.arrivals),
            tuple(self.losses),
            self.answer,
            tuple(self._received),
            tuple(self._departures),
            tuple(self._handed_over),
        )

    def take(
        self,
        site: Site,
        packet: Packet,
        trace: Trace,
        crossing: Crossing | None,
        segment: str = "",
        member_port: str = "",
    ) -> None:
        """Add one host's part of the path, and trace on at the hosts that the packet was sent to."""
        host = site.view.host
        # Underlay addresses are no translation: the receiver's host restores the packet.
        direct = restored(site.view, site.compiler, trace)
        sent_on = tuple(end.packet for end in trace.ends if isinstance(end, Delivered | Sent))
        onward = sent_on if direct is None else (direct.packet,)
        self.legs.append(
            Leg(host, trace.steps, crossing, trace.links, (packet, *onward), segment, member_port)
        )
        last = table_name(trace.steps[-1].table)
        for end in trace.ends:
            match end:
                case Delivered(_, sent) if direct is not None:
                    self._cross_directly(direct, sent)
                case Punted() if direct is not None:
                    self._cross_numbered(direct)
                case Delivered(ofport, sent):
                    port, physical = site.port_at(ofport), site.uplink_at(ofport)
                    if physical is not None:
                        self._put_on_wire(site, physical, sent)
                    elif ofport == SERVICES_OFPORT:
                        self.losses.append(Loss(host, last, _FOR_ITS_HOST))
                    elif port is None:
                        self.losses.append(Loss(host, last, f"no port is plugged in at {ofport}"))
                    elif (exit := site.return_port(port, sent)) is not None:
                        self._pass_function(site, exit, sent)
                    else:
                        self.arrivals.append(Arrival(host, port))
                        self._received.append(sent)
                case Answered(packet):
                    self.answer = packet
                case Punted(userdata):
                    self.losses.append(Loss(host, last, reasons.of_punt(userdata)))
                case Dropped(table, reason):
                    self.losses.append(Loss(host, table_name(table), reason))
                case Sent():
                    self._cross(site, end)

    def _pass_function(self, site: Site, exit: str, sent: Packet) -> None:
        """Trace on as if the function returned the packet as it is."""
        trace = site.from_port(exit, sent, state=self._state, link=self._link, is_tracked=self._is_tracked)
        self.take(site, sent, trace, None, member_port=exit)

    def _put_on_wire(self, site: Site, segment: str, sent: Packet) -> None:
        """Trace on at the hosts whose endpoints it is for; for all others it has left."""
        hosts = site.hosts_on_wire(segment, sent)
        if not hosts:
            self._departures.append(Departure(site.view.host, segment, sent))
        for host, network in hosts:
            far = self._site_of(host)
            # Something outside joins the segments of a network.
            there = far.segment_of(network)
            trace = far.from_uplink(
                there, sent, state=self._state, link=self._link, is_tracked=self._is_tracked
            )
            self.take(far, sent, trace, None, there)

    def _cross_directly(self, direct: Restored, sent: Packet) -> None:
        far = self._site_of(direct.host)
        arriving = Packet({**sent.fields, "eth_dst": mac_number(direct.link.mac)}, sent.size_bytes)
        trace = far.from_uplink(
            direct.link.physical, arriving, state=self._state, link=self._link, is_tracked=self._is_tracked
        )
        self.take(far, direct.packet, trace, _crossing(direct))

    def _cross_numbered(self, direct: Restored) -> None:
        """Only agents know numbers. From L2 on, the packet meets the flows that one from a tunnel meets."""
        far = self._site_of(direct.host)
        trace = far.from_tunnel(
            TransportChoice.DIRECT.tunnel,
            direct.vni,
            direct.packet,
            state=self._state,
            link=self._link,
            is_tracked=self._is_tracked,
        )
        self.take(
            far, direct.packet, msgspec.structs.replace(trace, steps=trace.steps[1:]), _crossing(direct)
        )

    def _cross(self, site: Site, sent: Sent) -> None:
        vtep = (IPv6Address if sent.is_v6 else IPv4Address)(sent.vtep)
        crossing = Crossing(
            TransportChoice(site.transport_at(sent.ofport)), sent.tun_id, str(vtep), site.host_at(vtep)
        )
        of_vni = (router for router in site.view.all(Router) if router.vni == crossing.vni)
        # The same VNI reaches the router's gateway hosts, for packets that leave by them.
        if any(crossing.host not in gateway_hosts(router) for router in of_vni):
            self._handed_over.append(crossing)
            return
        if crossing.host is None:
            self.losses.append(Loss(site.view.host, "encapsulate", f"no living host has the address {vtep}"))
            return
        far = self._site_of(crossing.host)
        trace = far.from_tunnel(
            crossing.transport.tunnel,
            crossing.vni,
            sent.packet,
            state=self._state,
            link=self._link,
            is_tracked=self._is_tracked,
            vtep=site.vtep,
        )
        self.take(far, sent.packet, trace, crossing)

"""Would a packet arrive, and its answer return, and if not, why not? Asked by names, from the store alone.

The trace does as an endpoint does: it first asks for the next hop's MAC, then sends the packet; the receiver
answers likewise. Obstacles outside of the flows (not bound, not up, host not alive, no route) come first.

On the path to a service or to the outside, addresses are translated: hosts remember the connection, and the
backend or the outside host answers the packet as it received it.

A client outside does the same: it asks for the target's MAC, sends the packet, and gets the answer.
"""

from collections.abc import Mapping
from ipaddress import ip_address

from msgspec.structs import replace

from plait.diagnose import remedy
from plait.diagnose.connection import first_packet
from plait.diagnose.ends import Ends, Pair
from plait.diagnose.from_outside import Entering, enter, outside_ends
from plait.diagnose.hooks import FEATURE_DIAGNOSIS
from plait.diagnose.path import Departure, Path, address_of
from plait.diagnose.question import NOTHING, AgentKnowledge, QuestionRecords
from plait.diagnose.service import backend_addresses
from plait.diagnose.targets import Target, no_common_version
from plait.diagnose.to_outside import Leaving, leave, same_family
from plait.diagnose.tracing import (
    MAC_OUTSIDE,
    Probe,
    ProbeKind,
    TraceVerdict,
    Tracing,
    answered_mac,
    neighbour_request_text,
)
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number, multicast_mac
from plait.flows.connection import ANSWER, FIRST, State
from plait.flows.packet import Packet
from plait.intent.lookup.stored_view import Stored
from plait.model.compose.applications import project_option
from plait.model.entities import DEFAULT_PROJECT, Network, Port
from plait.model.health.fault_kinds import START_HOST
from plait.model.messages import first_of
from plait.model.view.packet_path import FirstHop, PacketPath
from plait.model.view.records import Neighbour
from plait.store.api import Store
from plait.wire.internet import ETHERNET_HEADER_BYTES


async def trace(
    store: Store,
    project: str,
    source: str,
    target: str,
    probe: Probe,
    *,
    knowledge: AgentKnowledge = NOTHING,
) -> TraceVerdict:
    """Send `probe` from a port or container to another, a service, another name or an address.

    Raises NotFound, Invalid, StoreError.
    """
    ends = Ends(store, project, knowledge)
    pairs = await ends.pairs(source, target)
    verdicts = [await _trace_pair(await ends.records(pair.sender), pair, probe) for pair in pairs]
    reasons = [
        "" if verdict.is_well else verdict.reason or "its answer does not come back" for verdict in verdicts
    ]
    shown = min(verdicts, key=lambda verdict: not verdict.is_well)
    return replace(shown, notes=(*shown.notes, *ends.notes(reasons)))


async def _trace_pair(records: QuestionRecords, pair: Pair, probe: Probe) -> TraceVerdict:
    sender, resolved = pair
    if resolved.port is not None:
        await records.read_ports([resolved.port])
    target_ips = resolved.service.ips if resolved.service is not None else ()
    if resolved.port is not None:
        target_ips = records.stored.ips_of(resolved.port)
    address = resolved.address or next(
        (ip for ip in target_ips if same_family(sender.ips, ip) is not None), ""
    )
    resolved = replace(resolved, address=address)
    source_ip = same_family(sender.ips, address) if address else None
    if resolved.service is not None:
        await records.read_service(resolved.service.id)
        for backend_ip in backend_addresses(records.stored, resolved.service, address) if source_ip else ():
            await records.read_path(sender, source_ip or "", backend_ip)
    elif source_ip is not None and ip_address(address).is_multicast:
        await records.read_subscribers(sender)
    elif source_ip is not None:
        holders = await records.read_path(sender, source_ip, address)
        resolved = replace(resolved, port=resolved.port or next(iter(holders), None))
        is_unknown = not holders and records.stored.subnet_with(sender.network, address) is not None
        if is_unknown or any(port.has_unknown_addresses for port in records.stored.ports.values()):
            await records.read_subscribers(sender)  # Requests may be flooded.
    await records.read_snat_addresses()
    is_ours = await records.is_ours_outside(address) if address else False
    if is_ours and source_ip is not None:
        # At an address of the sender's own host a packet comes in without having left.
        await enter(records, Entering(source_ip, address, probe.protocol, probe.number))
    unready = await records.unready()
    tracing = _FromInside(records.stored, unready, sender, resolved, probe, is_ours_outside=is_ours)
    verdict = tracing.run()
    for feature in FEATURE_DIAGNOSIS:
        tracing.note(*await feature.trace_notes(records.store, sender, resolved.port))
    return verdict


class _FromInside(Tracing):
    """A packet of an endpoint, and its answer."""

    def __init__(
        self,
        stored: Stored,
        unready: Mapping[str, str],
        source: Port,
        resolved: Target,
        probe: Probe,
        *,
        is_ours_outside: bool,
    ) -> None:
        self._unready = unready
        self._source = source
        self._target, self._service, self._address = resolved.port, resolved.service, resolved.address
        self._is_ours_outside = is_ours_outside
        self._is_across_vrf = False
        verdict = TraceVerdict(
            stored=stored, source=source, target=self._target, address=self._address, service=self._service
        )
        super().__init__(verdict, probe, is_tracked=self._service is not None)
        self.note(resolved.note)

    def run(self) -> TraceVerdict:
        """Check all obstacles outside of the flows, then send the packet, then its answer."""
        self._verdict.reason = self._not_ready(self._source) or self._send()
        return self._verdict

    def _not_ready(self, port: Port) -> str:
        return self._unready.get(port.id, "")

    # -- there

    def _send(self) -> str:
        if not self._address:
            return no_common_version(self._source, self._target or self._service)
        source_ip = same_family(self._source.ips, self._address)
        if source_ip is None:
            version = ip_address(self._address).version
            return f"port {self._source.name!r} has no IPv{version} address: give it one"
        if ip_address(self._address).is_multicast:
            return self._send_to(multicast_mac(self._address), source_ip)
        hop, routing = self._check.route_packet(self._source, source_ip, self._address)
        if routing.is_outside and self._target is None and self._service is None:
            leaving = self._add_outside_neighbour(source_ip, self._address, routing)
            self.note(leaving.reason, leaving.note)
        for backend_ip in backend_addresses(self._stored, self._service, source_ip) if self._service else ():
            onward = self._check.to_address(self._source, hop, backend_ip)
            if onward.is_outside:
                self._add_outside_neighbour(source_ip, backend_ip, onward)
        if hop.reason or (hop.gateway is None and not hop.machine and self._is_elsewhere()):
            # Seen as a packet, too, so that it is sure that nothing gets through.
            if self._target is not None:
                self._send_to(mac_number(self._target.mac), source_ip)
            return self._explain_no_first_hop(hop)
        self._note_route(hop, routing)
        if hop.is_port:
            self._target = next(iter(self._check.holders(routing.hops)), None)
        elif hop.machine and self._target is not None:
            self._is_across_vrf = (
                routing.hops == ((self._target.network, self._address),) and self._is_elsewhere()
            )
            self._is_tracked |= self._is_across_vrf
        mac = self._resolve_next_hop(self._source, source_ip, hop, self._address)
        if mac is None:
            return self._explain_unanswered(hop)
        if self._probe.kind is ProbeKind.ARP:
            self._verdict.is_delivered = True
            return ""
        return self._send_to(mac, source_ip) or self._send_back(source_ip)

    def _add_outside_neighbour(self, source_ip: str, target: str, routing: PacketPath) -> Leaving:
        """Give hosts a MAC for the next hop outside, because no record has it."""
        assert routing.router is not None
        self._is_tracked = True
        leaving = leave(self._stored, self._source, source_ip, target, routing.router)
        gateway = routing.router.gateway
        if gateway is not None and leaving.next_hop:
            self._stored.neighbours += (Neighbour(gateway.network, leaving.next_hop, MAC_OUTSIDE),)
        return leaving

    def _is_elsewhere(self) -> bool:
        return self._target is not None and self._target.network != self._source.network

    def _explain_no_first_hop(self, hop: FirstHop) -> str:
        here = self._source.network
        if any(interface.network == here for interface in self._stored.interfaces):
            return (
                hop.reason
                or f"{self._address} means another endpoint in network {self._network_name(here)!r}"
            )
        if self._target is None:
            return self._explain_no_holder()
        self._verdict.remedy = remedy.join(self._stored, self._source, self._target)
        locations = ", ".join(
            f"{port.name!r} is in {self._network_name(port.network)!r}"
            for port in (self._source, self._target)
        )
        return f"networks are isolated: {locations}, and nothing joins them"

    def _network_name(self, id: str) -> str:
        return self._stored.name_of("network", id)

    def _note_route(self, hop: FirstHop, routing: PacketPath) -> None:
        self.note(hop.note)
        if len(routing.hops) > 1:
            hops = ", ".join(address for _, address in routing.hops)
            self.note(f"one of several next hops ({hops}), chosen by a hash: the path of one is shown")

    def _explain_unanswered(self, hop: FirstHop) -> str:
        if self._target is not None and self._target.id == self._source.id:
            return f"{self._address} is the sender's own address: it never leaves the endpoint"
        if hop.gateway is not None:
            return f"no host answers for the gateway {hop.gateway.address}: {self._last.path.losses[0]}"
        if self._target is not None:
            return self._not_ready(self._target) or str(self._last.path.losses[0])
        if arrivals := self._last.path.arrivals:
            flooded = ", ".join(
                first_of([repr(self._stored.name_of("station", arrival.port)) for arrival in arrivals], 4)
            )
            self.note(f"the request is flooded to ports with unknown addresses, which may answer: {flooded}")
        return self._explain_no_holder(hop.machine)

    def _explain_no_holder(self, address: str = "") -> str:
        network = self._network_name(self._source.network)
        command = f"plait port list --network {network}{project_option(self._source.project)}"
        self._verdict.remedy = f"'{command}' shows the addresses that are there"
        return f"no port in network {network!r} has the address {address or self._address}"

    def _send_to(self, mac: int, source_ip: str) -> str:
        """Send the packet itself; a reason if it does not arrive where it should."""
        path = self._send_from(
            self._source,
            f"{self._probe.name} {source_ip} to {self._address}",
            self._probe.packet(mac_number(self._source.mac), mac, source_ip, self._address),
        )
        if any(leg.member_port for leg in path.legs):
            self.note("functions are assumed to forward it; a hash decides which of their members does")
        if self._target is not None and self._is_across_vrf and path.departures:
            if why := self._not_ready(self._target):
                return why
            path = self._across_vrf(path, self._target, FIRST)
        if path.departures or path.handed_over:
            self._verdict.is_delivered = True
            return ""
        wanted = None if self._target is None else self._target.id
        if path.answer is not None or any(wanted in (None, arrival.port) for arrival in path.arrivals):
            self._verdict.is_delivered = True
            return ""
        if path.arrivals:
            others = ", ".join(
                repr(self._stored.name_of("station", arrival.port)) for arrival in path.arrivals
            )
            return f"it reaches {others} instead"
        if self._target is not None and (why := self._not_ready(self._target)):
            return why
        self._verdict.remedy = self._remedy(source_ip)
        return self._explain_loss()

    def _across_vrf(self, sent: Path, receiver: Port, state: State) -> Path:
        """Send a packet that has left to a port in another network of the VRF, as the router outside does."""
        packet, host = sent.departures[0].packet, receiver.host or ""
        macs = {"eth_src": mac_number(MAC_OUTSIDE), "eth_dst": mac_number(receiver.mac)}
        segment = self._simulate_host(host).segment_of(self._stored.networks[receiver.network])
        what = f"{address_of(packet, 'src')} to {address_of(packet, 'dst')}, from the router outside"
        return self._send_in(host, segment, what, Packet({**packet.fields, **macs}, packet.size_bytes), state)

    def _remedy(self, source_ip: str) -> str:
        """Return the remedy for the packet that was dropped."""
        last = self._last
        if self._is_denied and self._service is not None:
            asked = f"{self._source.name} {self._service.name} --port {self._probe.number}"
            project = project_option(self._source.project)
            return f"'plait why {asked}{project}' shows the rules that each backend has"
        attempt = first_packet(source_ip, self._address, self._probe.protocol, self._probe.number)
        if self._is_denied:
            judgements = self._check.request(self._source, attempt).judgements
            return remedy.allow_first(self._stored, judgements, attempt)
        network = self._stored.networks[(self._target or self._source).network]
        view = self._verdict.hosts[self._source.host or ""].view
        mtu_bytes = view.mtu_bytes(network)
        if mtu_bytes is not None and (last.packet.size_bytes or 0) - ETHERNET_HEADER_BYTES > mtu_bytes:
            return f"network {network.name!r} carries up to {mtu_bytes} bytes: give the endpoint this MTU"
        _, routing = self._check.route_packet(self._source, source_ip, self._address)
        return "" if routing.router is None or not routing.reason else remedy.route(routing, self._address)

    # -- and back

    def _send_back(self, source_ip: str) -> str:
        """Send the target's answer; return the reason if it is dropped."""
        sent = self._last
        if sent.path.answer is not None:
            self._verdict.is_answered = True
            return ""
        if sent.path.departures:
            return self._answer_from_outside(sent.path.departures[0])
        if self._is_tracked:
            path = self._answer_received(sent.path)
            if self._is_across_vrf and not isinstance(path, str) and path.departures:
                path = self._across_vrf(path, self._source, ANSWER)
            return path if isinstance(path, str) else self._check_answer(path)
        answerer = self._target
        if answerer is None or self._address not in self._stored.ips_of(answerer):
            self.note("it is forwarded from there; its answer is not known")
            return ""
        path = self._send_answer(answerer, sent.packet, self._address, source_ip)
        if isinstance(path, str):
            return path
        self._verdict.is_answered = any(arrival.port == self._source.id for arrival in path.arrivals)
        return "" if self._verdict.is_answered else self._explain_lost_answer(path)

    def _answer_from_outside(self, departure: Departure) -> str:
        """Send the answer of an outside host to the packet that left."""
        self.note(str(departure))
        if self._is_ours_outside:
            again = f"plait trace --from-outside {address_of(departure.packet, 'src')} {self._address}"
            self.note(f"that address belongs to this cluster, so the packet enters again: see '{again}'")
            return ""
        return self._check_answer(self._answer_departed(departure))

    def _check_answer(self, path: Path) -> str:
        """Return why no answer reached the sender from the address that it asked; "" if one did."""
        for arrival, packet in zip(path.arrivals, path.received, strict=True):
            if arrival.port == self._source.id:
                seen_as = address_of(packet, "src")
                if seen_as == self._address:
                    self._verdict.is_answered = True
                    return ""
                return f"its answer comes back as one of {seen_as}, which it did not ask"
        return self._explain_lost_answer(path)

    def _explain_lost_answer(self, answer: Path) -> str:
        why = self._explain_loss() if answer.losses else "it reaches another port"
        return f"its answer does not come back: {why}"


async def trace_in(
    store: Store, client: str, address: str, probe: Probe, *, project: str = DEFAULT_PROJECT
) -> TraceVerdict:
    """Send `probe` from `client` outside to an address there. Raises Invalid, StoreError."""
    records = QuestionRecords(store)
    asked = Entering(*outside_ends(client, address), probe.protocol, probe.number, project)
    entering = await enter(records, asked)
    await records.read_snat_addresses()
    return _FromOutside(records.stored, entering, probe).run()


class _FromOutside(Tracing):
    """A packet from outside: in by the host that answers for its target, to the endpoint; and its answer."""

    def __init__(self, stored: Stored, entering: Entering, probe: Probe) -> None:
        verdict = TraceVerdict(
            stored=stored,
            client=entering.client,
            target=entering.port,
            address=entering.address,
            service=None if entering.served is None else entering.served.state.service,
        )
        super().__init__(verdict, probe, is_tracked=True)
        if (link := entering.on_link) is not None:
            translation = f"translates {entering.address} to {link.address}, its switch's address"
            self.note(f"host {entering.host!r} {translation}")
            entering = replace(entering, client=link.client, address=link.address)
            self._probe = replace(probe, number=link.number)
        self._entering = entering
        networks = (network for network in stored.networks.values() if network.physical is not None)
        self._external = next((network for network in networks if network.name == entering.network), None)
        self._last_hop = "" if self._external is None else _last_hop(stored, self._external, entering.client)
        if self._external is not None:
            service = verdict.service
            backends = [] if service is None else backend_addresses(stored, service, entering.client)
            hops = {_last_hop(stored, self._external, address) for address in (entering.client, *backends)}
            statics = (route for router in stored.routers.values() for route in router.routes if backends)
            hops.update(hop for route in statics for hop in route.next_hops)
            stored.neighbours = tuple(
                Neighbour(self._external.id, hop, MAC_OUTSIDE) for hop in sorted(hops) if hop
            )

    def run(self) -> TraceVerdict:
        """Send the packet, then its answer."""
        verdict, arrival, attempt = self._verdict, self._entering.arrival, self._entering.attempt
        verdict.reason = self._send()
        is_denied = not verdict.is_delivered and verdict.passages and self._is_denied
        if is_denied and arrival is not None and attempt is not None:
            verdict.remedy = remedy.allow_first(self._stored, [arrival.judgement], attempt)
        return verdict

    def _send(self) -> str:
        """A reason if it does not arrive, or its answer not come back."""
        entering, external = self._entering, self._external
        host = entering.host
        here = self._stored.hosts.get(host)
        segment = None if external is None or here is None else external.segment_at(here.uplinks)
        if segment is None:
            return entering.reason or f"host {host!r} is not alive: {START_HOST}"
        if here is not None and entering.address in here.addresses:  # The switch never sees it.
            self._verdict.is_delivered = not entering.reason
            return entering.reason
        asked = entering.next_hop or entering.address
        request = packets.request(MAC_OUTSIDE, self._last_hop or entering.client, asked)
        description = neighbour_request_text(asked)
        mac = answered_mac(self._send_in(host, segment, description, request))
        if mac is None:
            return entering.reason or f"no host answers for {asked}: {self._explain_loss()}"
        if self._probe.kind is ProbeKind.ARP:
            self._verdict.is_delivered = True
            return ""
        packet = self._probe.packet(mac_number(MAC_OUTSIDE), mac, entering.client, entering.address)
        what = f"{self._probe.name} {entering.client} to {entering.address}, from outside"
        path = self._send_in(host, segment, what, packet)
        if path.answer is not None:
            self._verdict.is_delivered = self._verdict.is_answered = True
            return ""
        if not path.arrivals and not path.departures:
            return entering.reason or self._explain_loss()
        self._verdict.is_delivered = True
        return self._return_answer(path)

    def _return_answer(self, sent: Path) -> str:
        """Send what the endpoint, or a backend outside, answers to what it received."""
        path = self._answer_received(sent) if sent.arrivals else self._answer_departed(sent.departures[0])
        if isinstance(path, str):
            return path
        if not path.departures:
            return f"its answer does not come back: {self._explain_loss()}"
        departure = path.departures[0]
        seen_as = address_of(departure.packet, "src")
        if seen_as != self._entering.address:
            return f"its answer comes back as one of {seen_as}, which was not asked"
        self.note(f"its answer leaves by host {departure.host!r}")
        self._verdict.is_answered = True
        return ""


def _last_hop(stored: Stored, external: Network, client: str) -> str:
    """Return the last hop before the host: the client itself, if it is on the external network."""
    if stored.subnet_with(external.id, client) is not None:
        return client
    version = ip_address(client).version
    of_network = stored.subnets_of(external.id)
    return next((subnet.gateway or "" for subnet in of_network if subnet.version == version), "")

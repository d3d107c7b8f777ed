"""Would a packet arrive, and its answer return, and if not, why not? Asked by names, from the store alone.

The trace does as an endpoint does: it first asks for the next hop's MAC, then sends the packet; the receiver
answers likewise. Obstacles outside of the flows (not bound, not up, host not alive, no route) come first.

On the path to a service or to the outside, addresses are translated: hosts remember the connection, and the
backend or the outside host answers the packet as it received it.
"""

from collections.abc import Mapping, Sequence
from ipaddress import ip_address

import msgspec

from plait import features
from plait.diagnose import remedy
from plait.diagnose.agent_knowledge import NOTHING, AgentKnowledge
from plait.diagnose.connection import ConnectionCheck
from plait.diagnose.from_outside import Asked, enter
from plait.diagnose.passages import MAC_OUTSIDE, Passage, Passages
from plait.diagnose.path import Departure, Path, Site, address_of
from plait.diagnose.probe import Kind, Probe
from plait.diagnose.question import QuestionRecords, same_family
from plait.diagnose.targets import Target
from plait.diagnose.to_outside import leave
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number, multicast_mac
from plait.flows.connection import ANSWER
from plait.intent.lookup import names
from plait.intent.lookup.stored_view import Stored
from plait.model.entities import Port
from plait.model.services import Service
from plait.model.view.records import Neighbour
from plait.model.view.way import FirstHop, Way
from plait.store.api import Store
from plait.wire.internet import ETHERNET_HEADER_BYTES


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """The answer. `reason`: why the packet is not delivered; `way_out`: the remedy, if one is known; `notes`:
    remarkable facts in any case; `sites`: the hosts passed.

    `source` None: it comes from outside, from the address `client`.
    `is_answered`: whether an answer would come back; None: none is to be expected, or it is not known from
    whom.
    """

    source: Port | None
    client: str = ""
    target: Port | None
    address: str
    service: Service | None
    is_delivered: bool
    is_answered: bool | None
    reason: str
    way_out: str = ""
    notes: tuple[str, ...]
    passages: tuple[Passage, ...]
    sites: Mapping[str, Site]
    stored: Stored

    @property
    def is_well(self) -> bool:
        """Whether everything gets to where it should."""
        return self.is_delivered and self.is_answered is not False


async def trace(
    store: Store,
    project: str,
    source: str,
    target: str,
    probe: Probe,
    *,
    knowledge: AgentKnowledge = NOTHING,
) -> Verdict:
    """Send `probe` from port `source` to `target`: a port, a service, another name, an address.

    Raises NotFound, Invalid, StoreError.
    """
    sender = (await names.resolve(store, Port, project, source))[0]
    records = QuestionRecords(store, knowledge)
    await records.at([sender])
    resolved = await records.resolved(project, sender, target)
    if resolved.port is not None:
        await records.at([resolved.port])
    has = resolved.service.ips if resolved.service is not None else ()
    if resolved.port is not None:
        has = records.stored.ips_of(resolved.port)
    address = resolved.address or next((each for each in has if same_family(sender, each) is not None), "")
    resolved = msgspec.structs.replace(resolved, address=address)
    own = same_family(sender, address) if address else None
    if resolved.service is not None:
        await records.service(resolved.service.id)
    elif own is not None and ip_address(address).is_multicast:
        await records.subscribers(sender)
    elif own is not None:
        holders = await records.between(sender, own, address)
        resolved = msgspec.structs.replace(resolved, port=resolved.port or next(iter(holders), None))
    await records.outside()
    is_ours = await records.is_ours_outside(address) if address else False
    if is_ours and own is not None:
        # At an address of the sender's own host a packet comes in without having left.
        asked = Asked(client=own, address=address, protocol=probe.protocol, number=probe.number)
        await enter(store, records, asked)
    unready = await records.unready()
    notes = [
        note for each in features.DIAGNOSIS for note in await each.trace_notes(store, sender, resolved.port)
    ]
    stored = records.stored
    return _Tracing(stored, unready, sender, resolved, probe, is_ours_outside=is_ours).verdict(notes)


class _Tracing:
    """One question, with all that was read for it. Pure."""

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
        self._stored = stored
        self._unready = unready
        self._check = ConnectionCheck(stored, {})
        self._source = source
        self._target = resolved.port
        self._service = resolved.service
        self._address = resolved.address
        self._probe = probe
        self._is_ours_outside = is_ours_outside
        self._passages = Passages(stored, is_tracked=resolved.service is not None)
        self._notes = [resolved.note] if resolved.note else []
        self._is_delivered = False
        self._is_answered: bool | None = None
        self._way_out = ""

    def verdict(self, more_notes: Sequence[str]) -> Verdict:
        """Check all obstacles outside of the flows, then send the packet, then its answer."""
        reason = self._not_ready(self._source) or self._no_address() or self._send()
        return Verdict(
            source=self._source,
            target=self._target,
            address=self._address,
            service=self._service,
            is_delivered=self._is_delivered,
            is_answered=self._is_answered,
            reason=reason,
            way_out=self._way_out,
            notes=tuple(dict.fromkeys((*self._notes, *more_notes))),
            passages=tuple(self._passages.made),
            sites=self._passages.sites,
            stored=self._stored,
        )

    def _not_ready(self, port: Port) -> str:
        return self._unready.get(port.id, "")

    # -- there

    def _no_address(self) -> str:
        """Why there is no address to send to; "" where there is one."""
        if self._address:
            return ""
        if self._target is None:
            name = "" if self._service is None else self._service.name
            return f"port {self._source.name!r} and service {name!r} have no addresses of the same IP version"
        pair = f"{self._source.name!r} and {self._target.name!r}"
        return f"ports {pair} have no addresses of the same IP version"

    def _send(self) -> str:
        own = same_family(self._source, self._address)
        if own is None:
            version = ip_address(self._address).version
            return f"port {self._source.name!r} has no IPv{version} address: give it one"
        if ip_address(self._address).is_multicast:
            return self._send_to(multicast_mac(self._address), own)
        hop, way = self._check.places(self._source, own, self._address)
        if way.is_outside and self._target is None and self._service is None:
            self._add_outside_neighbour(own, way)
        if hop.reason or (hop.gateway is None and not hop.machine and self._is_elsewhere()):
            # Seen as a packet, too, so that it is sure that nothing gets through.
            if self._target is not None:
                self._send_to(mac_number(self._target.mac), own)
            return self._no_first_hop(hop)
        self._add_notes(hop, way)
        mac = self._passages.ask(self._source, own, hop, self._address)
        if mac is None:
            return self._unanswered(hop)
        if self._probe.kind is Kind.ARP:
            self._is_delivered = True
            return ""
        return self._send_to(mac, own) or self._send_back(own)

    def _add_outside_neighbour(self, own: str, way: Way) -> None:
        """Give hosts a MAC for the next hop outside, because no record has it."""
        assert way.router is not None
        self._passages.is_tracked = True
        leaving = leave(self._stored, self._source, own, self._address, way.router)
        gateway = way.router.gateway
        if gateway is not None and leaving.next_hop:
            self._stored.neighbours = (Neighbour(gateway.network, leaving.next_hop, MAC_OUTSIDE),)
        self._notes += [each for each in (leaving.reason, leaving.note) if each]

    def _is_elsewhere(self) -> bool:
        return self._target is not None and self._target.network != self._source.network

    def _no_first_hop(self, hop: FirstHop) -> str:
        here = self._source.network
        if any(each.network == here for each in self._stored.interfaces):
            return hop.reason or f"{self._address} means another endpoint in network {self._network(here)!r}"
        if self._target is None:
            return self._no_holder()
        self._way_out = remedy.join(self._stored, self._source, self._target)
        places = ", ".join(
            f"{port.name!r} is in {self._network(port.network)!r}" for port in (self._source, self._target)
        )
        return f"networks are isolated: {places}, and nothing joins them"

    def _network(self, id: str) -> str:
        return self._stored.name_of("network", id)

    def _add_notes(self, hop: FirstHop, way: Way) -> None:
        if hop.note:
            self._notes.append(hop.note)
        if len(way.hops) > 1:
            hops = ", ".join(address for _, address in way.hops)
            self._notes.append(
                f"one of several next hops ({hops}), chosen by a hash: the path of one is shown"
            )

    def _unanswered(self, hop: FirstHop) -> str:
        if self._target is not None and self._target.id == self._source.id:
            return f"{self._address} is the sender's own address: it never leaves the endpoint"
        if hop.gateway is not None:
            return (
                f"no host answers for the gateway {hop.gateway.address}: {self._passages.last.path.losses[0]}"
            )
        if self._target is not None:
            return self._not_ready(self._target) or str(self._passages.last.path.losses[0])
        return self._no_holder()

    def _no_holder(self) -> str:
        network = self._network(self._source.network)
        self._way_out = f"'plait port list --network {network}' shows the addresses that are there"
        return f"no port in network {network!r} has the address {self._address}"

    def _send_to(self, mac: int, own: str) -> str:
        """Send the packet itself; a reason if it does not arrive where it should."""
        path = self._passages.send(
            self._source,
            f"{self._probe.name} {own} to {self._address}",
            self._probe.packet(mac_number(self._source.mac), mac, own, self._address),
        )
        if any(leg.member_port for leg in path.legs):
            self._notes.append(
                "functions are assumed to forward it; a hash decides which of their members does"
            )
        if path.departures or path.handed_over:
            self._is_delivered = True
            return ""
        wanted = None if self._target is None else self._target.id
        if path.answer is not None or any(wanted in (None, arrival.port) for arrival in path.arrivals):
            self._is_delivered = True
            return ""
        if path.arrivals:
            others = ", ".join(repr(self._stored.name_of("station", each.port)) for each in path.arrivals)
            return f"it reaches {others} instead"
        if self._target is not None and (why := self._not_ready(self._target)):
            return why
        self._way_out = self._remedy(own)
        return self._passages.loss()

    def _remedy(self, own: str) -> str:
        """Return the remedy for the packet that was dropped."""
        last = self._passages.last
        if self._passages.is_denied and self._service is not None:
            asked = f"{self._source.name} {self._service.name} --port {self._probe.number}"
            return f"'plait why {asked}' shows the rules that each backend has"
        attempt = self._probe.attempt(own, self._address)
        if self._passages.is_denied:
            judgements = self._check.request(self._source, attempt).judgements
            return remedy.allow_first(self._stored, judgements, attempt)
        network = self._stored.networks[(self._target or self._source).network]
        view = self._passages.sites[self._source.host or ""].view
        mtu_bytes = view.mtu_bytes(network)
        if mtu_bytes is not None and (last.packet.size_bytes or 0) - ETHERNET_HEADER_BYTES > mtu_bytes:
            return f"network {network.name!r} carries up to {mtu_bytes} bytes: give the endpoint this MTU"
        _, way = self._check.places(self._source, own, self._address)
        return "" if way.router is None or not way.reason else remedy.route(way, self._address)

    # -- and back

    def _send_back(self, own: str) -> str:
        """Send the target's answer; return the reason if it is dropped."""
        sent = self._passages.last
        if sent.path.answer is not None:
            self._is_answered = True
            return ""
        if sent.path.departures:
            return self._answer_from_outside(sent.path.departures[0])
        if self._passages.is_tracked:
            return self._answer_to_translated(sent.path)
        answerer = self._target
        if answerer is None or self._address not in self._stored.ips_of(answerer):
            self._notes.append("it is forwarded from there; its answer is not known")
            return ""
        self._is_answered = False
        hop, way = self._check.places(answerer, self._address, own)
        if hop.reason:
            return f"its answer does not come back: {hop.reason}"
        self._add_notes(hop, way)
        mac = self._passages.ask(answerer, self._address, hop, own)
        if mac is None:
            return f"its answer does not come back: {self._passages.last.path.losses[0]}"
        answer = packets.answer(sent.packet, mac_number(answerer.mac), mac)
        path = self._passages.send(answerer, f"answer {self._address} to {own}", answer, ANSWER)
        if any(arrival.port == self._source.id for arrival in path.arrivals):
            self._is_answered = True
            return ""
        why = self._passages.loss() if path.losses else "it reaches another port"
        return f"its answer does not come back: {why}"

    def _answer_to_translated(self, sent: Path) -> str:
        """Send what a backend answers to what it received."""
        received = sent.received[0]
        answerer = self._stored.ports[sent.arrivals[0].port]
        own, asker = address_of(received, "dst"), address_of(received, "src")
        if self._service is not None:
            self._notes.append(f"sent to backend {answerer.name!r} ({own}): a hash decides which one it is")
        self._is_answered = False
        hop, way = self._check.places(answerer, own, asker)
        if hop.reason:
            return f"its answer does not come back: {hop.reason}"
        self._add_notes(hop, way)
        mac = self._passages.ask(answerer, own, hop, asker)
        if mac is None:
            return f"its answer does not come back: {self._passages.last.path.losses[0]}"
        answer = packets.answer(received, mac_number(answerer.mac), mac)
        return self._came_back(self._passages.send(answerer, f"answer {own} to {asker}", answer, ANSWER))

    def _answer_from_outside(self, departure: Departure) -> str:
        """Send the answer of an outside host to the packet that left."""
        sent = departure.packet
        seen_as = address_of(sent, "src")
        self._notes.append(str(departure))
        if self._is_ours_outside:
            again = f"plait trace --from-outside {seen_as} {self._address}"
            self._notes.append(
                f"that address belongs to this cluster, so the packet enters again: see '{again}'"
            )
            return ""
        self._is_answered = False
        answer = packets.answer(sent, sent.fields["eth_dst"], sent.fields["eth_src"])
        what = f"answer {self._address} to {seen_as}, from outside"
        path = self._passages.send_in(departure.host, departure.physical, what, answer, ANSWER)
        return self._came_back(path)

    def _came_back(self, path: Path) -> str:
        """Return why no answer reached the sender from the address that it asked; "" if one did."""
        for arrival, packet in zip(path.arrivals, path.received, strict=True):
            if arrival.port == self._source.id:
                seen_as = address_of(packet, "src")
                if seen_as == self._address:
                    self._is_answered = True
                    return ""
                return f"its answer comes back as one of {seen_as}, which it did not ask"
        why = self._passages.loss() if path.losses else "it reaches another port"
        return f"its answer does not come back: {why}"

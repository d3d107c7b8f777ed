"""A packet from outside: in by the host that answers for its target, to the endpoint; and its answer.

As out there: first the question for the target's MAC, then the packet; the endpoint answers what it received.
"""

from ipaddress import ip_address

import msgspec

from plait.diagnose import remedy
from plait.diagnose.connection import ConnectionCheck
from plait.diagnose.from_outside import Asked, Entering, enter
from plait.diagnose.passages import MAC_OUTSIDE, Passages, answered_mac, question_text
from plait.diagnose.path import Path, address_of
from plait.diagnose.probe import Kind, Probe
from plait.diagnose.question import QuestionRecords
from plait.diagnose.to_outside import external_subnet
from plait.diagnose.trace import Verdict
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.connection import ANSWER
from plait.intent.lookup.stored_view import Stored
from plait.model import spelling
from plait.model.checks import Invalid
from plait.model.entities import Network
from plait.model.view.records import Neighbour
from plait.store.api import Store


async def trace_in(store: Store, client: str, address: str, probe: Probe) -> Verdict:
    """Send `probe` from `client` outside to an address there. Raises Invalid, StoreError."""
    ends = spelling.address(client), spelling.address(address)
    if ends[0].version != ends[1].version:
        raise Invalid(
            f"{client} and {address} have different IP versions: choose two addresses of one version"
        )
    records = QuestionRecords(store)
    asked = Asked(client=str(ends[0]), address=str(ends[1]), protocol=probe.protocol, number=probe.number)
    entering = await enter(store, records, asked)
    await records.outside()
    if (link := entering.on_link) is None:
        return _TracingIn(records.stored, entering, probe).verdict()
    behind = msgspec.structs.replace(entering, client=link.client, address=link.address)
    verdict = _TracingIn(records.stored, behind, msgspec.structs.replace(probe, number=link.number)).verdict()
    note = f"host {entering.host!r} translates {entering.address} to {link.address}, its switch's address"
    return msgspec.structs.replace(
        verdict, client=entering.client, address=entering.address, notes=(note, *verdict.notes)
    )


class _TracingIn:
    """One question, with all that was read for it. Pure."""

    def __init__(self, stored: Stored, entering: Entering, probe: Probe) -> None:
        self._entering = entering
        self._probe = probe
        networks = (each for each in stored.networks.values() if each.physical is not None)
        self._external = next((each for each in networks if each.name == entering.network), None)
        self._gateway = "" if self._external is None else _gateway(stored, self._external, entering.client)
        if self._external is not None and self._gateway:
            stored.neighbours = (Neighbour(self._external.id, self._gateway, MAC_OUTSIDE),)
        self._stored = stored
        self._passages = Passages(stored, is_tracked=True)
        self._notes: list[str] = []
        self._is_delivered = False
        self._is_answered: bool | None = None

    def verdict(self) -> Verdict:
        """Send, then answer."""
        entering = self._entering
        served = entering.served
        reason = self._send()
        return Verdict(
            source=None,
            client=entering.client,
            target=entering.port,
            service=None if served is None else served.state.service,
            address=entering.address,
            is_delivered=self._is_delivered,
            is_answered=self._is_answered,
            reason=reason,
            way_out=self._remedy(),
            notes=tuple(dict.fromkeys(self._notes)),
            passages=tuple(self._passages.made),
            sites=self._passages.sites,
            stored=self._stored,
        )

    def _send(self) -> str:
        """A reason if it does not arrive, or its answer not come back."""
        entering, external = self._entering, self._external
        host = entering.host
        here = self._stored.hosts.get(host)
        segment = None if external is None or here is None else external.segment_at(here.uplinks)
        if segment is None:
            return entering.reason or f"host {host!r} is not alive: start its agent"
        if here is not None and entering.address in here.addresses:  # The switch never sees it.
            self._is_delivered = not entering.reason
            return entering.reason
        asking = packets.request(MAC_OUTSIDE, self._gateway or entering.client, entering.address)
        question = question_text(entering.address)
        mac = answered_mac(self._passages.send_in(host, segment, question, asking))
        if mac is None:
            return entering.reason or f"no host answers for {entering.address}: {self._passages.loss()}"
        if self._probe.kind is Kind.ARP:
            self._is_delivered = True
            return ""
        packet = self._probe.packet(mac_number(MAC_OUTSIDE), mac, entering.client, entering.address)
        what = f"{self._probe.name} {entering.client} to {entering.address}, from outside"
        path = self._passages.send_in(host, segment, what, packet)
        if path.answer is not None:
            self._is_delivered = self._is_answered = True
            return ""
        if not path.arrivals:
            return entering.reason or self._passages.loss()
        self._is_delivered = True
        return self._answer(path)

    def _remedy(self) -> str:
        """Return the command that lets it in where a rule or default denied it."""
        arrival, attempt = self._entering.arrival, self._entering.attempt
        if self._is_delivered or not self._passages.made or not self._passages.is_denied:
            return ""
        if arrival is None or attempt is None or arrival.judgement.is_allowed:
            return ""
        return remedy.allow(self._stored, arrival.judgement, attempt)

    def _answer(self, sent: Path) -> str:
        """Send what the endpoint answers to what it received."""
        received = sent.received[0]
        answerer = self._stored.ports[sent.arrivals[0].port]
        own, asker = address_of(received, "dst"), address_of(received, "src")
        if self._entering.served is not None:
            self._notes.append(f"sent to backend {answerer.name!r} ({own}): a hash decides which one it is")
        self._is_answered = False
        hop, _ = ConnectionCheck(self._stored, {}).places(answerer, own, asker)
        if hop.reason:
            return f"its answer does not come back: {hop.reason}"
        mac = self._passages.ask(answerer, own, hop, asker)
        if mac is None:
            return f"its answer does not come back: {self._passages.last.path.losses[0]}"
        answer = packets.answer(received, mac_number(answerer.mac), mac)
        path = self._passages.send(answerer, f"answer {own} to {asker}", answer, ANSWER)
        if not path.departures:
            return f"its answer does not come back: {self._passages.loss()}"
        departure = path.departures[0]
        seen_as = address_of(departure.packet, "src")
        if seen_as != self._entering.address:
            return f"its answer comes back as one of {seen_as}, which was not asked"
        self._notes.append(f"its answer leaves by host {departure.host!r}")
        self._is_answered = True
        return ""


def _gateway(stored: Stored, external: Network, client: str) -> str:
    """Return the last hop before the host: the client itself, if it is on the external network."""
    if external_subnet(stored, external.id, client) is not None:
        return client
    version = ip_address(client).version
    of_network = (each for each in stored.subnets.values() if each.network == external.id)
    return next((each.gateway or "" for each in of_network if each.version == version), "")

"""The packets of one question, each with its path, and the hosts that they passed."""

from collections.abc import Mapping

import msgspec

from plait.diagnose.explanation import Remark, explain
from plait.diagnose.path import Path, Site, trace_from_outside, trace_path
from plait.flows import packet as packets
from plait.flows.address_numbers import mac_number
from plait.flows.connection import FIRST, State
from plait.flows.packet import Packet
from plait.intent.lookup.stored_view import Stored
from plait.model.entities import Port
from plait.model.view.way import FirstHop

MAC_OUTSIDE = "02:00:00:00:00:fe"
"""Stands in for the MAC of the next hop outside, which only ARP and ND would show."""


class Passage(msgspec.Struct, frozen=True):
    """One packet's path. `what` describes the packet, `remarks` the decisions about it.

    `sender` is the id of the port that it came from ("": outside), `state` what it was in its connection.
    """

    what: str
    packet: Packet
    path: Path
    sender: str
    state: State
    remarks: tuple[Remark, ...]


class Passages:
    """Sends one packet after the other. With `is_tracked`, hosts remember connections, and translate."""

    def __init__(self, stored: Stored, *, is_tracked: bool) -> None:
        self.stored = stored
        self.is_tracked = is_tracked
        self.made: list[Passage] = []
        self._sites: dict[str, Site] = {}

    @property
    def sites(self) -> Mapping[str, Site]:
        """The hosts passed."""
        return self._sites

    @property
    def last(self) -> Passage:
        return self.made[-1]

    def send(self, sender: Port, what: str, packet: Packet, state: State = FIRST) -> Path:
        """Send a packet from the endpoint at a port."""
        path = trace_path(
            self._site, sender.host or "", sender.id, packet, state=state, is_tracked=self.is_tracked
        )
        return self._note(what, packet, path, sender.id, state)

    def send_in(self, host: str, physical: str, what: str, packet: Packet, state: State = FIRST) -> Path:
        """Send a packet from outside to a host."""
        path = trace_from_outside(self._site, host, physical, packet)
        return self._note(what, packet, path, "", state)

    def ask(self, asker: Port, own: str, hop: FirstHop, address: str) -> int | None:
        """The MAC that an endpoint learns of its first hop, if any."""
        asked = (hop.machine or address) if hop.gateway is None else hop.gateway.address
        path = self.send(asker, question_text(asked), packets.request(asker.mac, own, asked))
        # A machine that Plait does not know may answer, and any MAC will do for it.
        return mac_number(MAC_OUTSIDE) if path.departures else answered_mac(path)

    @property
    def is_denied(self) -> bool:
        """Whether a rule or default denied the last packet."""
        return any(each.is_denied for each in self.last.remarks)

    def loss(self) -> str:
        """Where the last packet was lost: by the rule that denied it, if one did."""
        denials = [f"{each.text}, on {each.host}" for each in self.last.remarks if each.is_denied]
        return denials[-1] if denials else str(self.last.path.losses[-1])

    def _note(self, what: str, packet: Packet, path: Path, sender: str, state: State) -> Path:
        remarks = explain(path, self._site, self.stored, sender)
        self.made.append(Passage(what, packet, path, sender, state, remarks))
        return path

    def _site(self, host: str) -> Site:
        if host not in self._sites:
            self._sites[host] = Site(self.stored.view(host))
        return self._sites[host]


def question_text(asked: str) -> str:
    """Return the text of the query for the MAC of an address."""
    name = "neighbour solicitation" if ":" in asked else "ARP request"
    return f"{name}: who has {asked}?"


def answered_mac(path: Path) -> int | None:
    """Return the MAC in the answer to such a query, if there was one."""
    if path.answer is None:
        return None
    return path.answer.fields.get("arp_sha") or path.answer.fields.get("nd_tll")

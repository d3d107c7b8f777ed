"""Packets that miss a postponed flow while a switch is filled: the flows of their receiver are sent next.

See `reconcile/refill.py`. ARP and ND requests are repeated then; other packets are lost.
"""

from plait.agent.engine import Engine
from plait.agent.punts.punted import Onward, Punted
from plait.agent.punts.repeated_requests import RepeatedRequests
from plait.apps import l2, neighbour, resolve
from plait.flows.pipeline import Table
from plait.wire.errors import MalformedMessage
from plait.wire.internet import ETH_IPV6, ETHERNET_HEADER_BYTES
from plait.wire.resolution import decode_question


class MissedFlows:
    """Moves the flows that packets have missed to the front of the queue."""

    def __init__(self, engine: Engine, requests: RepeatedRequests) -> None:
        self._engine = engine
        self._requests = requests

    def hasten(self, punted: Punted) -> Onward | None:
        compiler = self._engine.compiler
        missed = compiler.flows.get(_missed_key(punted))
        if missed is None:
            return None
        self._engine.switch.hasten(compiler.made_by(missed.owner))
        return self._requests.answer(punted) if punted.table == Table.RESOLVE else None


def _missed_key(punted: Punted) -> bytes:
    """Return the key of the flow that would have forwarded the packet, if its receiver is known."""
    if len(punted.frame) < ETHERNET_HEADER_BYTES:
        raise MalformedMessage("frame", 0, "shorter than its header")
    if punted.table == Table.RESOLVE:
        return resolve.answers(punted.vni, decode_question(punted.frame))[0]
    if punted.table == Table.L2:
        return l2.ways(punted.vni, punted.frame[:6].hex(":"))[0]
    if int.from_bytes(punted.frame[12:14], "big") == ETH_IPV6:
        return neighbour.key_of(punted.vni, 6, punted.next_hop_v6)
    return neighbour.key_of(punted.vni, 4, punted.next_hop)

"""ARP requests and solicitations that arrive before the flows with their answers: repeated for the endpoint.

    RESOLVE has no answer --> held --> a flow that answers is confirmed --> the question enters CLASSIFY again

The repeated question passes all flows, port security included, as if the endpoint had sent it again itself.
"""

from time import monotonic

from plait.agent.engine import Engine
from plait.agent.part import ConnectionPart
from plait.agent.punts.dispatch import Onward, Punted
from plait.apps import l2, resolve
from plait.flows.pipeline import Table
from plait.model.view.records import Key
from plait.protocols.unanswered import Question, Unanswered
from plait.wire.errors import MalformedMessage
from plait.wire.internet import ETH_IPV6, ETHERNET_HEADER_BYTES
from plait.wire.openflow.actions import resubmit
from plait.wire.resolution import decode_question


class RepeatedRequests(ConnectionPart):
    """Holds unanswered requests, and repeats them when the switch has their answers."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._unanswered = Unanswered()

    def answer(self, punted: Punted) -> Onward | None:
        """Hold the question, unless its answer was being sent to the switch while it was asked."""
        question = Question(
            punted.ofport, resolve.responder_keys(punted.vni, decode_question(punted.frame)), punted.frame
        )
        if self._has_answer(question):
            return _resubmitted(question)
        self._unanswered.hold(question, monotonic())
        return None

    def hasten(self, punted: Punted) -> Onward | None:
        """Send the receiver's flows next, for a packet that misses them while a switch is filled.

        See `reconcile/refill.py`. ARP and ND requests are repeated then; other packets are lost.
        """
        compiler = self._engine.compiler
        missed = compiler.flows.get(_missed_key(punted))
        if missed is None:
            return None
        self._engine.switch.hasten(compiler.made_by(missed.owner))
        return self.answer(punted) if punted.table == Table.RESOLVE else None

    def answerable(self) -> list[Onward]:
        """Return the questions to repeat, now that the switch has confirmed flows."""
        if not self._unanswered:
            return []
        return [_resubmitted(question) for question in self._unanswered.take(self._has_answer, monotonic())]

    def _has_answer(self, question: Question) -> bool:
        flows = self._engine.compiler.flows
        owners = [flows[key].owner for key in question.answers if key in flows]
        return any(map(self._is_ready, owners))

    def _is_ready(self, owner: Key) -> bool:
        """Whether the switch can deliver a packet to the endpoint with the address."""
        owners = [owner]
        if owner.kind == "service":
            # Backends are added once their service is there, and without any it refuses connections.
            if not self._engine.view.members("backends", owner.id):
                return False
            owners.append(Key("backends", owner.id))
        return all(self._engine.switch.in_step(self._engine.compiler.made_by(owner)) for owner in owners)


def _resubmitted(question: Question) -> Onward:
    return Onward(question.frame, resubmit(Table.CLASSIFY), question.ofport)


def _missed_key(punted: Punted) -> bytes:
    """Return the key of the flow that would have forwarded the packet, if its receiver is known."""
    if len(punted.frame) < ETHERNET_HEADER_BYTES:
        raise MalformedMessage("frame", 0, "shorter than its header")
    if punted.table == Table.RESOLVE:
        return resolve.responder_keys(punted.vni, decode_question(punted.frame))[0]
    if punted.table == Table.L2:
        return l2.forwarding_keys(punted.vni, punted.frame[:6].hex(":"))[0]
    if int.from_bytes(punted.frame[12:14], "big") == ETH_IPV6:
        return resolve.next_hop_key(punted.vni, 6, punted.next_hop_v6)
    return resolve.next_hop_key(punted.vni, 4, punted.next_hop)

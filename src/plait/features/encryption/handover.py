"""The handover of a pair of hosts to the detour and back, while one changes its key. No sockets, no clock.

                 packets take the main device                      packets take the detour
    needed       ASKING for the other's key, OPENING  --rule 1-->  HOLDING
    not needed   CLOSED                               <--rule 3--  CLOSING

A pair needs the detour while the record of either host has a `detour_key`. Each end works in rounds: it reads
its devices and routes, takes one `step`, and asks the other end for its stance.

Rule 1: divert after a question has passed the detour, and the other end needs it, too.
Rule 2: replace a key only while both ends hold. The other end names the key that it holds for, and holds
until its main device has the successor.
Rule 3: return after a question has passed the main device with the new keys.
Rule 4: remove the peer after both ends were closed in one round, because then neither can divert.
Rule 5: one end leads, and probes a device first, when the other end is ready for the handshake. A handshake
that is early is repeated only after 5 s, and two that cross can leave one direction without a session.
"""

from enum import StrEnum

import msgspec

from plait.model.checks import Invalid
from plait.model.underlay.mesh import MeshHost, public_key


class Phase(StrEnum):
    """A step of the handover."""

    ASKING = "asking"
    OPENING = "opening"
    HOLDING = "holding"
    CLOSING = "closing"
    CLOSED = "closed"

    @property
    def is_needed(self) -> bool:
        return self in (Phase.ASKING, Phase.OPENING, Phase.HOLDING)

    @property
    def is_diverted(self) -> bool:
        return self in (Phase.HOLDING, Phase.CLOSING)


class HandoverState(msgspec.Struct, frozen=True):
    """One end's answer to the other: the public key of its detour, and the other's key that may change."""

    phase: Phase = Phase.CLOSED
    detour_key: str = ""
    holds_for: str = ""

    def __str__(self) -> str:
        return f"{self.phase} {self.detour_key} {self.holds_for}".strip()


def parse_stance(text: str) -> HandoverState | None:
    """Return the stance in another host's answer; None if it is malformed."""
    phase, *keys = text.split(" ")
    try:
        return HandoverState(Phase(phase), *map(public_key, keys[:2]))
    except (ValueError, Invalid):
        return None


class HandoverReply(msgspec.Struct, frozen=True, kw_only=True):
    """The other end's stance in the last round, this end's phase then, and whether a probe has passed."""

    stance: HandoverState
    asked_in: Phase
    has_passed: bool = False

    def passed_in(self, phase: Phase) -> bool:
        return self.has_passed and self.asked_in is phase


class PairEnd(msgspec.Struct, frozen=True):
    """One end of a pair, as its kernel has it: the peer of the detour ("" for none), and the route."""

    peer_key: str = ""
    is_diverted: bool = False


def is_needed(here: MeshHost, there: MeshHost) -> bool:
    """Return whether the pair needs the detour."""
    return bool(here.detour_key or there.detour_key)


def step(here: MeshHost, there: MeshHost, end: PairEnd, reply: HandoverReply | None) -> PairEnd:
    """Return this end as it has to be now."""
    if is_needed(here, there):
        # The store comes first: the thief of a key that is being replaced could answer, too.
        key = there.detour_key or (reply.stance.detour_key if reply else "") or end.peer_key
        if not key or key != end.peer_key:
            return PairEnd(key)
        is_open = reply is not None and reply.passed_in(Phase.OPENING) and reply.stance.phase.is_needed
        return PairEnd(key, end.is_diverted or is_open)
    if reply is not None and reply.passed_in(Phase.CLOSING):
        return PairEnd(end.peer_key)
    return PairEnd() if reply is not None and reply.asked_in is reply.stance.phase is Phase.CLOSED else end


def may_probe(phase: Phase, other: HandoverState | None, *, leads: bool) -> bool:
    """Return whether to ask by the device that packets are to take next; `other` None: it is silent."""
    if phase not in (Phase.OPENING, Phase.CLOSING):
        return False
    return other is None or other.phase.is_diverted != phase.is_diverted or (leads and other.phase is phase)


def stance_of(here: MeshHost, there: MeshHost, end: PairEnd, *, detour_key: str) -> HandoverState:
    """Return this end's answer until its next step."""
    if not is_needed(here, there):
        return HandoverState(Phase.CLOSING if end.is_diverted else Phase.CLOSED)
    if not end.is_diverted:
        return HandoverState(Phase.OPENING if end.peer_key else Phase.ASKING, detour_key)
    return HandoverState(Phase.HOLDING, detour_key, there.public_key if there.detour_key else "")


def is_held(here: MeshHost, reply: HandoverReply) -> bool:
    """Return whether this host's key may change, as far as this pair is concerned."""
    return reply.asked_in is Phase.HOLDING and reply.stance.holds_for == here.public_key

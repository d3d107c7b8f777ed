"""Flows that all services share, for packets whose connection was looked up in the client's zone.

BACKEND   an answer of a client to itself              --> back to it, from the service's address
          a client's error, not translated yet         --> translated --> HAIRPIN
          known, or about a known connection           --> HAIRPIN
          new, and no flow of a service's takes it     --> LOCAL: pings are answered, the rest is refused
RESTORE   an error about a packet to a backend         --> about the one that the client sent
"""

from collections.abc import Iterator

from plait.apps.tracking import ZONE_OF_TRANSLATED
from plait.flows.actions import SWAP_MACS
from plait.flows.connection import State
from plait.flows.flow import Flow, flow
from plait.flows.matches import ANSWERING, ICMP_ERRORS, IP_TYPES, NEW, in_state
from plait.flows.pipeline import Table
from plait.flows.registers import OUT_PORT
from plait.model.view.lens import Lens
from plait.wire.openflow.actions import apply, ct, ct_clear, goto, load, move, nat
from plait.wire.openflow.oxm import match

KNOWN_PRIORITY = 200
NEW_PRIORITY = 100
_NEW_TO_NOBODY_PRIORITY = 50

_KNOWN = (
    State.ESTABLISHED,
    State.RELATED,
    # Committed by an earlier packet that has no answer yet.
    State.DESTINATION_TRANSLATED,
)
_TRANSLATED = State.SOURCE_TRANSLATED | State.DESTINATION_TRANSLATED
_UNTRANSLATED = State.TRACKED | State.RELATED, State.TRACKED | State.RELATED | State.REPLY | _TRANSLATED
"""An error about an answer, as a Linux kernel leaves it without `commit`."""

TURNED: tuple[bytes, ...] = (
    SWAP_MACS,
    move("in_port", OUT_PORT.field, 16),
    # A switch sends no packet back out of its in_port, so clear that.
    load("in_port", 0, 16, 0),
    # Twice in one zone: only what is forgotten is looked up again.
    ct_clear(),
)
"""Back to the port that it came in by; one more look at the tracker follows."""

RESTORED = apply(ct(nat(), zone=ZONE_OF_TRANSLATED, table=Table.DELIVER))


def switch(lens: Lens, id: str) -> Iterator[Flow]:
    """The same on every host."""
    yield from _FLOWS


def _flows() -> Iterator[Flow]:
    itself = apply(*TURNED, ct(nat(), zone=ZONE_OF_TRANSLATED, table=Table.DELIVER))
    for eth_type in IP_TYPES:
        ip = {"eth_type": eth_type}
        yield flow(Table.BACKEND, KNOWN_PRIORITY + 10, match(**ip, **ANSWERING), itself)
        translated = apply(ct(nat(), commit=True, zone=ZONE_OF_TRANSLATED, table=Table.HAIRPIN))
        yield flow(Table.BACKEND, KNOWN_PRIORITY + 5, match(**ip, ct_state=_UNTRANSLATED), translated)
        for state in _KNOWN:
            yield flow(Table.BACKEND, KNOWN_PRIORITY, match(**ip, **in_state(state)), goto(Table.HAIRPIN))
        yield flow(Table.BACKEND, _NEW_TO_NOBODY_PRIORITY, match(**ip, **NEW), goto(Table.LOCAL))
    for error in (*ICMP_ERRORS[4], *ICMP_ERRORS[6]):
        yield flow(Table.RESTORE, 100, match(**error), RESTORED)


_FLOWS: tuple[Flow, ...] = tuple(_flows())

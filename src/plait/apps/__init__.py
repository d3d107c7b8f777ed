"""Network functions, by topic: pure generators from what a lens shows to flows and groups.

An app runs once for each thing of its kind (an endpoint, a network, a router, …); what it asks the
lens for is recorded, so that it runs again when, and only when, something of that changes. It never deletes:
what it no longer yields is gone. `catalogue.py` lists all apps.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from plait.flows.flow import Flow, Group, Meter
from plait.model.view.lens import Lens
from plait.model.view.records import KeyKind

Produce = Callable[[Lens, str], Iterator[Flow | Group | Meter]]


class App(NamedTuple):
    """A network function: for each thing of `kind`, `produce(lens, id)` yields what the switch shall have.

    `is_local`: it yields nothing for endpoints on other hosts, so it is not run for them.
    """

    number: int
    name: str
    kind: KeyKind
    produce: Produce
    is_local: bool = False


class PortTap(NamedTuple):
    """A feature's copies of the packets of local ports. Both functions take a port's id."""

    on_send: Callable[[Lens, str], bytes]
    """Returns the actions for a packet that the port sends, before any table judges the packet."""
    has_copies: Callable[[Lens, str], bool]
    """Returns whether packets of the port are copied, in either direction."""

"""The type of an app: a function that yields the flows, groups and meters of one owner."""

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

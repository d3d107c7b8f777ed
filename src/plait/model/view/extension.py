"""The declaration of a kind of record in a view, and the interface by which a feature extends views."""

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from plait.model.collectors import Collector
from plait.model.entities import Port
from plait.model.numbers import Space
from plait.model.view.records import Key, KeyKind, ViewRecord

if TYPE_CHECKING:
    from plait.model.view.lens import Lens
    from plait.model.view.view import View


class ViewKind(NamedTuple):
    """How a view, and the agent's state cache, keep the records of a type."""

    key: KeyKind | None
    """The kind of the key that a change marks as dirty; None if apps read only the resolved endpoint."""
    cached_as: str = ""
    """The name in the state cache, which must never change; "" if the record is not saved."""
    sets: Callable[..., Iterable[Key]] | None = None
    """Yields the sets that a record is in (`indexes.py`)."""
    owns_flows: bool = False
    is_of_endpoint: bool = False
    """The record is a part of a `ResolvedEndpoint`, and has its port's id."""
    is_own: bool = False
    """Only this host has the record, so it can't be read from the store again."""
    ports: Callable[..., Iterable[tuple[str, str]]] | None = None
    """Yields network and id of the ports that a record sends packets to. They are needed in advance."""


class Numbering(NamedTuple):
    """A space of numbers that a host assigns (`numbering.py`)."""

    touching: set[KeyKind]
    """The kinds of keys whose change may change the owners."""
    space: str
    numbers: Space
    owners: Callable[["View"], Iterable[str]]


class ViewExtension:
    """A feature's part of a host's view. All methods are pure, and contribute nothing by default."""

    owning_sets: tuple[KeyKind, ...] = ()
    """The sets that own flows."""
    port_sets: tuple[KeyKind, ...] = ()
    """The sets, by port id, whose ports may change the result of `networks`."""
    forwarding_sets: tuple[KeyKind, ...] = ()
    """The sets, by port id, of the ports that forward the frames of others."""
    numberings: tuple[Numbering, ...] = ()

    def __init__(self, kinds: Mapping[type[ViewRecord], ViewKind]) -> None:
        self.kinds = kinds

    def networks(self, view: "View") -> Iterable[str]:
        """Return the further networks whose endpoints this host sends packets to."""
        return ()

    def collectors(self, view: "View") -> Iterable[Collector]:
        """Return the collectors that this host needs tunnels to."""
        return ()

    def meters(self, view: "View") -> Iterable[str]:
        """Return the owners of its meters. Their records have to be in a set of the kind "limited"."""
        return ()

    def on_link(self, lens: "Lens", port: Port) -> Iterable[str]:
        """Return the addresses at which the host answers a local port; DHCP gives it routes to them."""
        return ()

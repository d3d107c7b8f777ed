"""The mirrors that concern this host's ports. Pure."""

from collections.abc import Iterator

from plait.model.entities import Port
from plait.model.mirrors import Collector, Mirroring
from plait.model.view.records import KeyKind
from plait.model.view.view import View


def mirrorings(view: View, kind: KeyKind, id: str) -> list[Mirroring]:
    """Return the members of a set of the view, sorted."""
    return [each for _, each in sorted(view.members(kind, id).items()) if isinstance(each, Mirroring)]


def copying(view: View, port: Port) -> list[Mirroring]:
    """Return the mirrors that have a port as a source, by itself or by its network, each once."""
    named = (each for id in (port.id, port.network) for each in mirrorings(view, "mirrors of", id))
    here = (each for each in named if each.network == port.network and each.may_copy(port))
    return list({each.mirror: each for each in here}.values())


def is_tapped(view: View, port: Port) -> bool:
    """Whether a port is a source or the target of a mirror."""
    return bool(view.members("mirrors to", port.id) or copying(view, port))


def has_source_here(view: View, mirroring: Mirroring) -> bool:
    """Whether a port that is bound to this host may be a source."""
    here = view.members("ports of network", mirroring.network)
    return any(each.port in here if each.port else here for each in mirroring.sources)


def target_networks(view: View) -> Iterator[str]:
    """Yield the networks of the ports that this host sends copies to."""
    return (each.target.network for each in _sending(view) if each.target is not None)


def collectors(view: View) -> set[Collector]:
    """Return the collectors that this host sends copies to."""
    return {tunnel for each in _sending(view) if (tunnel := each.tunnel) is not None}


def _sending(view: View) -> Iterator[Mirroring]:
    return (each for each in view.all(Mirroring) if has_source_here(view, each))

"""The mirrors that concern this host's ports. Pure."""

from collections.abc import Iterator

from plait.features import FeatureKey
from plait.features.mirrors.model import MIRRORS_ON, Mirroring
from plait.model.entities import Port
from plait.model.underlay.collectors import Collector
from plait.model.view.kinds import ViewExtension, ViewKind
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.model.view.view import View

MIRROR = FeatureKey("mirror")
"""The sets of each mirror's parts, which own its flows."""
_OF_SOURCE, _TO_TARGET = FeatureKey("mirrors of"), FeatureKey("mirrors to")


def parts_of(lens: Lens, mirror: str) -> list[Mirroring]:
    """Return the parts of a mirror that this host knows, sorted."""
    return list(lens.sorted_members(Mirroring, Key(MIRROR, mirror)))


def mirrors_of(lens: Lens, id: str) -> list[Mirroring]:
    """Return the mirrors that have a local port as a source, by itself or by its network, each once."""
    port = lens.port(id)
    if port is None or not lens.members(MIRRORS_ON, port.network):
        return []
    named = (
        each for of in (id, port.network) for each in lens.sorted_members(Mirroring, Key(_OF_SOURCE, of))
    )
    here = (each for each in named if each.network == port.network and each.may_copy(port))
    return list({each.mirror: each for each in here}.values())


def is_tapped(view: View, port: Port) -> bool:
    """Return whether a local port is a source or the target of a mirror."""
    return bool(view.members(_TO_TARGET, port.id) or mirrors_of(Lens(view), port.id))


def has_source_here(view: View | Lens, mirroring: Mirroring) -> bool:
    """Return whether a port that is bound to this host may be a source."""
    here = view.members("ports of network", mirroring.network)
    return any(each.port in here if each.port else here for each in mirroring.sources)


def _sending(view: View) -> Iterator[Mirroring]:
    return (each for each in view.all(Mirroring) if has_source_here(view, each))


def _sets(mirroring: Mirroring) -> Iterator[Key]:
    yield Key(MIRROR, mirroring.mirror)
    yield Key(MIRRORS_ON, mirroring.network)
    yield from (Key(_OF_SOURCE, each.id) for each in mirroring.sources)
    if mirroring.target is not None:
        yield Key(_TO_TARGET, mirroring.target.port)


def _target(mirroring: Mirroring) -> Iterator[tuple[str, str]]:
    if mirroring.target is not None:
        yield mirroring.target.network, mirroring.target.port


class _Mirrors(ViewExtension):
    owning_sets = (MIRROR,)
    port_sets = (_OF_SOURCE,)

    def networks(self, view: View) -> Iterator[str]:
        return (each.target.network for each in _sending(view) if each.target is not None)

    def collectors(self, view: View) -> Iterator[Collector]:
        return (tunnel for each in _sending(view) if (tunnel := each.tunnel) is not None)


EXTENSION = _Mirrors({Mirroring: ViewKind(FeatureKey("mirroring"), "mirroring", _sets, ports=_target)})

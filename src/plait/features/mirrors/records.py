"""The records of mirrors in the store.

mirror/<m>/info      a mirror
net/<n>/mirror/<m>   the part of a mirror that concerns a network, for the agents that follow the network
"""

from collections.abc import Iterator, Sequence

from plait.features.mirrors.model import MIRRORS_ON, Mirror, Mirroring
from plait.intent.commit.transactions import updated
from plait.store import keys
from plait.store.api import Revision, Write
from plait.store.kinds import BUNDLED, COPY, INTENT, RecordKind
from plait.store.relations import Derived


def _derived(mirror: Mirror) -> Derived:
    """Its VNI, its parts below their networks, and its uses of ports and networks."""
    yield keys.vni(mirror.vni), mirror.id
    yield from ((MIRRORING.key(each.network, mirror.id), each) for each in mirror.mirrorings())
    yield from ((keys.used(each.id, Mirror.kind, mirror.id), mirror.id) for each in mirror.tapped)


def _needs(mirror: Mirror) -> Iterator[str]:
    for each in mirror.tapped:
        yield keys.port(each.network, each.port) if each.port else keys.network(each.network)


def _release(mirror: Mirror, deleted: str, revision: Revision) -> Sequence[Write]:
    return updated(mirror, mirror.without(deleted), revision)[1]


MIRROR = RecordKind(
    keys.ROOT + "mirror/{id}/info",
    INTENT | BUNDLED,
    Mirror,
    names="mirror",
    derived=_derived,
    needs=_needs,
    used_as=Mirror.kind,
    release=_release,
)
MIRRORING = RecordKind(
    keys.NETWORKS + "{network}/mirror/{mirror}",
    COPY | BUNDLED,
    Mirroring,
    view_id="{network}/{mirror}",
    view_set=MIRRORS_ON,
)
KINDS = MIRROR, MIRRORING

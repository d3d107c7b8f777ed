"""The records of BGP neighbours in the store. Every agent follows all of them."""

from plait.features.border.model import BgpNeighbour
from plait.store import keys
from plait.store.kinds import BUNDLED, OBJECT, RecordKind

neighbour_key = keys.KeyPattern[str]("bgp/neighbor/{address}")
NEIGHBOURS = neighbour_key.prefix()

KINDS = (RecordKind(neighbour_key.pattern, OBJECT | BUNDLED, BgpNeighbour, view_id="{address}"),)

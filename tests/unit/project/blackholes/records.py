"""A blackhole is stored below its network, so that all hosts on the network read it."""

from typing import ClassVar

from plait.features import FeatureKey
from plait.model.entities import Entity
from plait.store import keys
from plait.store.kinds import INTENT, RecordKind

OF_NETWORK = FeatureKey("blackholes")


class Blackhole(Entity, frozen=True, kw_only=True, gc=False):
    kind: ClassVar[str] = "blackhole"

    network: str
    address: str

    @property
    def id(self) -> str:
        return f"{self.network}/{self.address}"


KINDS = [
    RecordKind(
        keys.NETWORKS + "{network}/blackhole/{address}",
        INTENT,
        Blackhole,
        view_id="{network}/{address}",
        view_set=OF_NETWORK,
    )
]

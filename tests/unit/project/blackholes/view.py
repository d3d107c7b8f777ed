"""A host's view has the blackholes of each network as a set."""

from plait.features.blackholes.records import OF_NETWORK, Blackhole

from plait.features import FeatureKey
from plait.model.view.kinds import ViewExtension, ViewKind
from plait.model.view.records import Key

EXTENSION = ViewExtension(
    {
        Blackhole: ViewKind(
            FeatureKey("blackhole"), "blackhole", lambda each: iter([Key(OF_NETWORK, each.network)])
        )
    }
)

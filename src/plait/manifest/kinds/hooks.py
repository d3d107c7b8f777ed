"""The features' additions to the files of `plait apply`."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from plait.features import MANIFEST, PORT_FIELDS, Hook, Placed

if TYPE_CHECKING:
    from plait.manifest.kinds.objects import AnnexFields, ManifestObject

FEATURE_MANIFEST: "Hook[Sequence[Placed[type[ManifestObject]]]]" = Hook(MANIFEST)
FEATURE_PORT_FIELDS: "Hook[type[AnnexFields]]" = Hook(PORT_FIELDS)

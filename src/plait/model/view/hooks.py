"""The features' additions to a host's view."""

from typing import TYPE_CHECKING

from plait.features import VIEW, Hook

if TYPE_CHECKING:
    from plait.model.view.kinds import ViewExtension

FEATURE_VIEW: "Hook[ViewExtension]" = Hook(VIEW)

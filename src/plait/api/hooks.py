"""The features' additions to the API."""

from typing import TYPE_CHECKING

from plait.features import API, Hook

if TYPE_CHECKING:
    from plait.api.resource import ApiExtension

FEATURE_API: "Hook[ApiExtension]" = Hook(API)

"""The features' additions to the core's flows."""

from typing import TYPE_CHECKING

from plait.features import PORT_TAPS, Hook

if TYPE_CHECKING:
    from plait.apps import PortTap

FEATURE_PORT_TAPS: "Hook[PortTap]" = Hook(PORT_TAPS)

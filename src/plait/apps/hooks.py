"""The hook by which features, such as port mirroring, add packet copies to the flows of local ports."""

from typing import TYPE_CHECKING

from plait.features import PORT_TAPS, Hook

if TYPE_CHECKING:
    from plait.apps import PortTap

FEATURE_PORT_TAPS: "Hook[PortTap]" = Hook(PORT_TAPS)

"""The options of a controller."""

from dataclasses import dataclass
from pathlib import Path

from plait.agent.options.services import ImageLabels
from plait.model.cluster.pool import OPENFLOW_PORT, OVSDB_PORT

AUTHORITY_FOLDER = Path("/etc/plait/pool")
SOCKET_FOLDER = Path("/run/plait-controller")
LEASE_TTL_S = 10.0
GRACE_S = 15.0
"""Longer than Open vSwitch's maximum reconnect delay of 8 s."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ControllerOptions:
    """See `plait controller --help`."""

    name: str
    store: str
    address: str
    listen: str
    openflow_port: int = OPENFLOW_PORT
    ovsdb_port: int = OVSDB_PORT
    authority: Path = AUTHORITY_FOLDER
    sockets: Path = SOCKET_FOLDER
    lease_ttl_s: float = LEASE_TTL_S
    grace_s: float = GRACE_S
    dns_zone: str = "plait.internal"
    dns_upstreams: tuple[str, ...] = ()
    image_labels: ImageLabels = ImageLabels.REFUSE

"""The parts that a driver has beyond OVSDB and OpenFlow, if it runs on its host's machine."""

from collections.abc import Sequence
from dataclasses import dataclass

from plait.agent.host_uplink.uplink import HostUplink
from plait.agent.part import Part
from plait.agent.switch.host_services import HostServicesPlace


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """The machine's `parts`, and those of them that other parts call directly; None: it has no such part."""

    parts: Sequence[Part] = ()
    rundir: str | None = None
    """The folder of the switch's control socket."""
    services: HostServicesPlace | None = None
    host_uplink: HostUplink | None = None

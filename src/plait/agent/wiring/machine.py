"""The interface between a driver and its host's machine."""

from collections import Counter
from collections.abc import Mapping
from typing import Any

from plait.agent.api.calls import Handler
from plait.agent.frontend import Runs
from plait.agent.host_uplink.uplink import HostUplink
from plait.agent.shares.budgets import Budgets
from plait.agent.switch.database import Mesh, Services
from plait.agent.switch.junctions import Junctions
from plait.dns.protocol import Report
from plait.model.entities import LiveHost
from plait.net.vswitch import Underlay


class Machine:
    """A driver's interface to its host's machine. This base class does nothing.

    `rundir`: the folder of the switch's control socket; None: it is out of reach. `services`, `junctions`,
    `mesh` and `host_uplink`: see `SwitchDatabase`. `budgets`: the ports' frame rate limits.
    """

    rundir: str | None = None
    services: Services | None = None
    junctions: Junctions | None = None
    mesh: Mesh | None = None
    host_uplink: HostUplink | None = None
    budgets: Budgets | None = None

    def parts(self) -> tuple[Runs, ...]:
        """Return the parts that run beside the driver's."""
        return ()

    def handlers(self) -> Mapping[str, Handler]:
        """Return the calls that it answers beside the driver's."""
        return {}

    # -- the driver reports

    def appear(self, here: LiveHost, underlay: Underlay) -> LiveHost:
        """Use the bridge, which runs now; return the host's record with the machine's part of it."""
        return here

    def use_uplinks(self, devices: Mapping[str, int]) -> None:
        """Use these devices of uplinks, which have these MTUs."""

    def use_ports(self, devices: Mapping[str, str | None]) -> None:
        """Note the devices by which the switch has these ports (ids) now; None: it has the port no more."""

    async def prepare(self) -> None:
        """Prepare a switch that has no flows yet."""

    def confirmed(self) -> None:
        """Follow flows that the switch has confirmed, before other hosts learn of them."""

    def connections_deleted(self) -> None:
        """Forget the connections that the tracker has forgotten."""

    def allow_writes(self, is_allowed: bool) -> None:
        """Write records under the host's name, or stop it."""

    def serving(self, counts: str) -> None:
        """Note that the switch has all flows; `counts` is a line for people."""

    def stuck(self, reason: str) -> None:
        """Note a problem that only a change of the host solves."""

    # -- the driver asks

    @property
    def are_cached_behind(self) -> bool:
        """Whether flows that the switch has cached may be older than the last change."""
        return False

    @property
    def has_fast_path(self) -> bool:
        """Whether the packets of new endpoints may go past the switch."""
        return False

    def names_report(self) -> Report:
        """Return the counters of DNS queries."""
        return Report()

    def fast_path_report(self) -> dict[str, Any]:
        return {"state": "off"}

    async def decided_past(self) -> tuple[Counter[str], Counter[str]]:
        """Return packets that went past the switch, and their bytes, by the rules that decided on them."""
        return Counter(), Counter()

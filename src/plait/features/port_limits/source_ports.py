"""A warning before SNAT runs out of source ports, on the kernel's datapath.

All connections from one translated address to one destination need different source ports, and a closed one
keeps its port until the tracker forgets it. The tracker is read only while it has enough entries to fill a
range, and then for a fiftieth of the time at most.
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_address
from time import monotonic

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.flows.zones import FIRST_SHARED_ZONE
from plait.model.health.faults import Fault, FaultKind
from plait.model.routing.host_uplink import HAIRPIN_PORTS, PROXY
from plait.model.view.lens import Lens
from plait.net.host_uplink.ruleset import OWN_PORTS
from plait.net.netfilter import conntrack
from plait.net.netfilter.conntrack import SourceNat

_NEAR = 0.6
"""The kernel tries 248 ports from uneven random starts, so it can fail once two thirds of a range are taken.
Source: `nf_nat_l4proto_unique_tuple`."""
_MASQUERADE_PORTS = range(1024, 65536)
"""The kernel's choice if a rule names no range. Source: net/netfilter/nf_nat_core.c."""
_PROXY = {ip_address(address).packed for address in PROXY.values()}
_SHORTEST_PAUSE_S, _PAUSE_FACTOR = 2.0, 50

FEW_SOURCE_PORTS = FaultKind(
    "snat-ports-near-limit",
    "SNAT has used most of its {ports} source ports for connections from {source} to {destination}",
    "let the clients reuse their connections, or spread them over more addresses or ports",
    is_warning=True,
)


class SourcePorts(Part):
    """Counts the connections of each range while `note_total` finds that one may be nearly full."""

    only_observes = True

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._may_be_full = asyncio.Event()

    def note_total(self, entries: int) -> None:
        """Note the number of all entries in the kernel's tracker."""
        if entries >= _NEAR * min(len(HAIRPIN_PORTS), self._ports_of_switch()):
            self._may_be_full.set()
        else:
            self._may_be_full.clear()
            self._engine.faults.clear(FEW_SOURCE_PORTS.code)

    async def run(self) -> None:
        while await self._may_be_full.wait():
            began, ports = monotonic(), self._ports_of_switch()
            with suppress(OSError):  # `ConnectionLimits` reports a tracker that can't be read.
                faults = await asyncio.to_thread(list, nearly_full(conntrack.source_nat(), ports))
                self._engine.faults.set(FEW_SOURCE_PORTS.code, *faults)
            await asyncio.sleep(max(_PAUSE_FACTOR * (monotonic() - began), _SHORTEST_PAUSE_S))

    def _ports_of_switch(self) -> int:
        """Return the size of the switch's narrowest range. Published ports can cut it."""
        view = self._engine.view
        networks = {"", *(key.partition("/")[0] for key in view.sets("published high"))}
        return min(last - first + 1 for first, last in map(Lens(view).snat_ports, networks))


def nearly_full(connections: Iterable[SourceNat], ports_of_switch: int) -> Iterator[Fault]:
    """Yield a warning for each range of which these connections hold most ports."""
    used = Counter((each.path, _range_size(each, ports_of_switch)) for each in connections)
    for (path, ports), count in used.items():
        if count >= _NEAR * ports:
            source, address = ip_address(path.source), ip_address(path.destination)
            destination = f"{address} port {path.destination_port}"
            yield FEW_SOURCE_PORTS(ports=f"{ports:,}", source=source, destination=destination)


def _range_size(connection: SourceNat, ports_of_switch: int) -> int:
    """Return the size of the range of a connection's port: see `apps/snat.py` and `Ruleset._sources`."""
    if connection.path.zone >= FIRST_SHARED_ZONE:
        return ports_of_switch
    is_as_gateway = not connection.path.zone and connection.has_dnat and connection.path.source not in _PROXY
    ranges = (HAIRPIN_PORTS, OWN_PORTS) if is_as_gateway else ()
    return len(next((ports for ports in ranges if connection.port in ports), _MASQUERADE_PORTS))

"""Reports the confined hosts whose packets the switch refuses (`apps/screen.py`).

An honest host's packet may arrive just before its permit, or just after its end. So a packet counts only if
no permit for its source has changed within `SETTLE_S` around it.
"""

import asyncio
from collections.abc import Mapping
from ipaddress import ip_address
from math import inf
from time import monotonic

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.apps.screen import Permit, permits
from plait.flows.punt import Punt
from plait.model.cluster.grants import Confinement
from plait.model.entities import Network
from plait.model.health import fault_kinds
from plait.model.health.faults import Fault
from plait.model.routing.routers import Router
from plait.model.view.lens import Lens
from plait.model.view.records import Key
from plait.runtime.tasks import wait_at_most
from plait.wire.internet import ETH_IPV4, ETH_IPV6

SETTLE_S = 2.0
REPORTED_S = 600.0
"""How long a host is reported after its last such packet."""
_SOURCES = {ETH_IPV4: slice(26, 30), ETH_IPV6: slice(22, 38)}


class ScreenedPackets(Part):
    """Keeps a warning for each such host, with its last packet."""

    only_observes = True

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._permits: set[Permit] = set()
        self._reads: set[Key] = set()
        self._changed_at: dict[tuple[int, str], float] = {}
        self._suspects: dict[tuple[str, int, str], float] = {}
        self._reported: dict[str, tuple[float, Fault]] = {}
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty)
        self._read_permits()

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.SCREENED: self._note}

    async def run(self) -> None:
        """Run for ever."""
        while True:
            await wait_at_most(self._wake, REPORTED_S / 10 if self._reported else None)
            self._wake.clear()
            suspects, self._suspects = self._suspects, {}
            await asyncio.sleep(SETTLE_S)
            for (host, vni, source), at in suspects.items():
                if self._changed_at.get((vni, source), -inf) < at - SETTLE_S and (to := self._name_of(vni)):
                    packets = f"packets from {source} to {to}" if source else f"frames without IP to {to}"
                    self._reported[host] = at, fault_kinds.UNGRANTED_PACKETS(host=host, packets=packets)
            self._report()

    def _report(self) -> None:
        since, confined = monotonic() - REPORTED_S, self._engine.view.ids(Confinement)
        self._reported = {
            host: last for host, last in self._reported.items() if last[0] > since and host in confined
        }
        self._engine.faults.set("packets of confined hosts", *(fault for _, fault in self._reported.values()))

    def _name_of(self, vni: int) -> str:
        """Return "" for a VNI that this host drops from all hosts, such as that of a network it has left."""
        view = self._engine.view
        known: list[Network | Router] = [*view.all(Network), *view.all(Router)]
        return next((f"{owner.kind} {owner.name!r}" for owner in known if owner.vni == vni), "")

    def _note(self, punted: Punted) -> None:
        place = _SOURCES.get(int.from_bytes(punted.frame[12:14], "big"))
        source = str(ip_address(punted.frame[place])) if place and len(punted.frame) >= place.stop else ""
        self._suspects[punted.note.decode(errors="replace"), punted.question, source] = monotonic()
        self._wake.set()

    def _on_dirty(self, dirty: set[Key]) -> None:
        if not self._reads.isdisjoint(dirty):
            self._read_permits()
            self._report()

    def _read_permits(self) -> None:
        lens, now, before = Lens(self._engine.view), monotonic(), self._permits
        self._permits = {
            permit
            for host, confinement in lens.members("confinements", "").items()
            if isinstance(confinement, Confinement) and confinement.mesh_address and host != lens.here_is()
            for permit in permits(lens, confinement)
        }
        self._reads = lens.reads
        self._changed_at = {source: at for source, at in self._changed_at.items() if at > now - 4 * SETTLE_S}
        self._changed_at |= {(permit.vni, permit.source): now for permit in before ^ self._permits}

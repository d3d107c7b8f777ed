"""Echoes through the border's tunnels, because a BGP session does not show that VXLAN passes.

    this agent --echo, in a shared VNI--> the far switch's flow --back--> this agent

The far agent takes no part, so its restart loses no echo.

Rule 1: only a VTEP whose own route has the target `ECHOES` gets an echo. All others are unchecked.
Rule 2: an echo needs a VNI that this host announces, too, because the far switch admits it in no other.
Rule 3: only rounds that this host's switch has confirmed count.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any

from plait.agent.engine import Engine
from plait.agent.faults import first_faults
from plait.agent.part import Addition, Part
from plait.agent.punts.dispatch import Punted, PuntService
from plait.agent.switch.access import SwitchLink
from plait.features.border import faults
from plait.features.border.model import Border
from plait.features.border.view import BORDER, shared_network, shared_router
from plait.flows.actions import tunnel_to
from plait.flows.punt import Punt
from plait.model.entities import LiveHost
from plait.model.health.faults import Fault
from plait.model.routing.border import ForeignVtep
from plait.model.routing.route_targets import ECHOES
from plait.model.view.lens import Lens
from plait.model.view.view import View
from plait.net.ovs.openflow_link import SwitchRefused, SwitchUnavailable
from plait.protocols.unanswered_probes import UnansweredProbes
from plait.reach.api import all_upgraded
from plait.runtime.tasks import next_tick
from plait.wire.openflow.actions import output, set_field
from plait.wire.tunnel_probe import encode_echo

ROUND_S, ROUNDS = 2.0, 12
"""A VTEP is reported after 24 s. The routes of a dead host end sooner, and a switch restarts sooner."""
AT_ONCE = 16
"""A round probes so many VTEPs in turn, and as many whose last echo is missing."""


def echoing_vteps(view: View, announced: Collection[int]) -> dict[str, list[int]]:
    """Return the VTEPs that return echoes, each with its VNIs among those that this host has `announced`."""
    lens, vnis = Lens(view), defaultdict(list)
    for foreign in (foreign for foreign in view.all(ForeignVtep) if ECHOES in foreign.targets):
        shared = shared_network(lens, foreign.segment) or shared_router(lens, foreign.segment)
        if shared is not None and shared[1].vni in announced:
            vnis[foreign.vtep].append(shared[1].vni)
    return dict(vnis)


class BorderProbes(Part):
    """Probes the VTEPs of other clusters. The speaker sets `announced`, the VNIs of this host's routes."""

    only_observes = True

    def __init__(self, engine: Engine, switch: SwitchLink) -> None:
        self.announced: Collection[int] = ()
        self._engine = engine
        self._switch = switch
        self._probes = UnansweredProbes[str](ROUNDS)
        self._turn = 0
        self._faults: list[Fault] = []
        self._border_changed = engine.wakes_on(BORDER)

    def punts(self) -> Mapping[Punt, PuntService]:
        return {Punt.FOREIGN_ECHO: self._receive}

    def _receive(self, punted: Punted) -> None:
        self._probes.answered(punted.vtep)

    def additions(self) -> Mapping[str, Addition]:
        return {"status": self._add_vteps}

    async def _add_vteps(self, request: dict[str, Any], answer: dict[str, Any]) -> None:
        """Add the VTEPs that are probed, the others, and the faults, for `plait doctor`."""
        view = self._engine.view
        if vteps := {foreign.vtep for foreign in view.all(ForeignVtep)}:
            probed = echoing_vteps(view, self.announced)
            answer["border"] = {
                "probed": sorted(probed),
                "unchecked": sorted(vteps - probed.keys()),
                "faults": [(fault.kind.code, fault.text, fault.remedy) for fault in self._faults],
            }

    async def run(self) -> None:
        await self._engine.gate.opened()
        while True:
            self._border_changed.clear()
            await self.round()
            has_border = self._engine.view.get(Border, "") is not None
            await (next_tick(ROUND_S) if has_border else self._border_changed.wait())

    async def round(self) -> None:
        """Report the VTEPs that have missed the former rounds, and send the echoes of the next one."""
        view = self._engine.view
        border, vnis = view.get(Border, ""), echoing_vteps(view, self.announced)
        silent = sorted(vnis.keys() & self._probes.silent)
        self._faults = []
        if border is not None and silent and all_upgraded(view.all(LiveHost)):
            found = (faults.TUNNELS_SILENT(vtep=vtep, address=border.vtep) for vtep in silent)
            self._faults = first_faults(found, faults.MAX_OF_KIND)
        self._engine.faults.set("border probes", *self._faults)
        self._turn += 1
        vteps = sorted(vnis)
        chosen = [vtep for vtep in self._probes.suspects if vtep in vnis][:AT_ONCE]
        chosen += (vteps[(self._turn * AT_ONCE + step) % len(vteps)] for step in range(AT_ONCE) if vteps)
        if border is not None and chosen and (switch := self._switch.connection) is not None:
            self._probes.sent(chosen)
            with suppress(SwitchUnavailable, SwitchRefused):
                for vtep in dict.fromkeys(chosen):
                    vni = vnis[vtep][self._turn % len(vnis[vtep])]
                    actions = tunnel_to(vtep) + set_field("tun_id", vni) + output(border.ofport)
                    await switch.packet_out(encode_echo(""), actions)
                await switch.barrier()
                return
        self._probes.sent(())

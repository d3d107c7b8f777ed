"""The machine of a host without an agent, limited to what OpenFlow can do."""

from msgspec.structs import replace

from plait.agent.frontend import Runs
from plait.agent.resolver.options import settings_of
from plait.agent.wiring.driver import Driver
from plait.agent.wiring.machine import Machine
from plait.controller.names import Names
from plait.controller.neighbours import TunnelNeighbours
from plait.dns.protocol import Report
from plait.flows.punt import Punt
from plait.model.entities import LiveHost
from plait.net.vswitch import Underlay
from plait.net.vswitch.types import USERSPACE


class FarMachine(Machine):
    """Answers DNS queries, and resolves the neighbours of tunnels; `AgentlessHost.lacks` names the rest."""

    def __init__(self, driver: Driver) -> None:
        outlet = driver.packets.outlet
        self._is_userspace = driver.config.datapath == USERSPACE
        self._neighbours = TunnelNeighbours(driver.engine, outlet, driver.address)
        self._names = Names(driver.engine, outlet, settings_of(driver.config), driver.ask.names.answer)
        driver.packets.punts.serve(Punt.NAME, self._names.answer)

    def parts(self) -> tuple[Runs, ...]:
        return (self._names, self._neighbours) if self._is_userspace else (self._names,)

    def appear(self, here: LiveHost, underlay: Underlay) -> LiveHost:
        return replace(here, fast_path="off")

    async def prepare(self) -> None:
        self._neighbours.forget()

    def confirmed(self) -> None:
        self._neighbours.check()

    def names_report(self) -> Report:
        return self._names.report

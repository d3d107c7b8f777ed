"""The machine of a host without an agent, limited to what OpenFlow can do."""

from plait.agent.machine import Machine
from plait.agent.part import Part
from plait.agent.resolver.options import settings_of
from plait.agent.wiring.driver import Driver
from plait.controller.names import Names
from plait.controller.neighbours import TunnelNeighbours
from plait.net.vswitch.types import USERSPACE


def far_machine(driver: Driver) -> Machine:
    """Return the parts for DNS queries and tunnels' neighbours; `AgentlessHost.lacks` names the rest."""
    names = Names(driver.engine, driver.switch, settings_of(driver.config), driver.ask.names.answer)
    parts: list[Part] = [names]
    if driver.config.datapath == USERSPACE:
        parts.append(TunnelNeighbours(driver.engine, driver.switch, driver.vtep.address))
    return Machine(parts=parts, names_report=lambda: names.report)

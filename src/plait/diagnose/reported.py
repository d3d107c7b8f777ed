"""Faults on a connection's path that no record of intent shows: agents see them, and report them. Pure."""

from collections.abc import Mapping

from plait.model.entities import Health, Port
from plait.model.external import silent_gateway


class Reports:
    """The reports in the health of some hosts. Each method returns one with its remedy, or ""."""

    def __init__(self, healths: Mapping[str, Health]) -> None:
        self._healths = healths

    def of_container(self, port: Port, fault: str) -> str:
        """The container at a port has this fault. Its name is the port's first alias."""
        return self._find(port.host or "", f"container {(*port.aliases, port.name)[0]!r} {fault}")

    def of_gateway(self, host: str, network: str, address: str) -> str:
        """The gateway of an external network, by its name, does not answer a host."""
        found = self._find(host, silent_gateway(address, network))
        return found and f"on host {host!r}, {found}"

    def _find(self, host: str, beginning: str) -> str:
        health = self._healths.get(host)
        if health is None:
            return ""
        states = (each for _, state in health.components for each in state.split("; "))
        reports = (*states, *(each.text for each in health.problems))
        return next((each for each in reports if each.startswith(beginning)), "")

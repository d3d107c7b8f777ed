"""Report the machines that are configured with an address which port security refuses.

Rule 1: only ARP and neighbour discovery count, because their source is an address that the guest has. Other
packets may be forwarded ones, such as those that the NAT of a guest's own containers lets slip.
Rule 2: the report is a notice, and keeps its first address. So no guest degrades the cluster, or keeps the
store busy.
Rule 3: a link-local address does not count, because a guest takes one by itself while it waits for DHCP.
Rule 4: a cloud's guest is not reported. Only its tenant can correct it, and could displace other notices.
"""

import asyncio
from ipaddress import ip_address
from time import monotonic

from plait.agent.engine import Engine
from plait.agent.part import Part
from plait.model.compose.applications import project_option
from plait.model.entities import Port
from plait.model.health import fault_kinds
from plait.model.networks.addresses import is_host_mac
from plait.model.routing.topology import span
from plait.model.view.records import Key
from plait.runtime.tasks import wait_until
from plait.wire.internet import ETH_ARP, ETH_IPV6

REPORTED_S = 600.0
"""How long a machine is reported after its last such packet."""
_OF_DISCOVERY = bytes((58, 255))
"""Next header and hop limit of neighbour discovery (RFC 4861, 7.1.1)."""


class StaticAddresses(Part):
    """Keeps a notice for each such port, until the port has the address or its machine stops."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._refused: dict[str, tuple[str, float]] = {}
        """By port id: the address, and when its notice ends."""
        self._wake = asyncio.Event()
        engine.on_dirty(self._on_dirty)

    def note(self, port: Port, address: str, frame: bytes, now: float) -> None:
        """Note the beginning of a frame that port security has dropped for its source address."""
        eth_type = int.from_bytes(frame[12:14], "big")
        is_request = eth_type == ETH_ARP or (eth_type == ETH_IPV6 and frame[20:22] == _OF_DISCOVERY)
        if not (is_request and _is_of_machine(port)) or ip_address(address).is_link_local:
            return
        if not self._lacks(port.id, address):
            return
        if (known := self._refused.get(port.id)) is None or known[0] == address:
            self._refused[port.id] = address, now + REPORTED_S
        if known is None:
            self._wake.set()

    async def run(self) -> None:
        """Run for ever."""
        while True:
            self._wake.clear()
            self.report(monotonic())
            await wait_until(self._wake, min((until for _, until in self._refused.values()), default=None))

    def report(self, now: float) -> None:
        """Replace the notices by those that still hold."""
        self._refused = {
            id: (address, until)
            for id, (address, until) in self._refused.items()
            if now < until and self._lacks(id, address)
        }
        notices = (
            fault_kinds.STATIC_ADDRESS(
                id=id,
                port=port.name,
                address=address,
                own=", ".join(port.ips),
                options=project_option(port.project),
            )
            for id, (address, _) in self._refused.items()
            if (port := self._engine.view.get(Port, id)) is not None
        )
        self._engine.faults.set("addresses of machines", *notices)

    def _on_dirty(self, dirty: set[Key]) -> None:
        if self._refused and any(key.id in self._refused for key in dirty):
            self._wake.set()

    def _lacks(self, id: str, address: str) -> bool:
        """Whether a port is plugged in here, and may not send from an address."""
        endpoint = self._engine.view.endpoint(id)
        if endpoint is None or endpoint.ofport is None or not endpoint.security or address in endpoint.ips:
            return False
        return not any(span(prefix).covers(span(address)) for prefix, _ in endpoint.pairs)


def _is_of_machine(port: Port) -> bool:
    """Plait itself configures the addresses of containers, devices and hosts."""
    is_configured = port.stack or port.workload or port.pod or port.is_auxiliary or is_host_mac(port.mac)
    return not is_configured and port.tenant is None

"""The messages between the two halves of the host uplink: by calls in an agent, or by a relay's channel."""

from collections.abc import Callable, Collection, Sequence
from typing import Protocol

import msgspec

from plait.agent.host_uplink.desired import DesiredUplink
from plait.agent.host_uplink.missed_rules import ContainerSubnet
from plait.agent.host_uplink.ports import Refusal
from plait.model.health.faults import Fault
from plait.model.routing.host_uplink import Listener


class Order(msgspec.Struct, frozen=True, kw_only=True):
    """The whole state that a machine is to have. `desired` None: no host uplink.

    `routing`: a number that rises with each new choice of routed subnets.
    """

    desired: DesiredUplink | None
    is_userspace: bool = False
    routing: int = 0
    container_subnets: tuple[ContainerSubnet, ...] = ()


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The state that a machine has. `versions`: the IP versions in which it can have the host uplink.

    `is_linked` None: not known yet. `links_changed_at`: a time of the machine's own clock. `routing`: that of
    the last order whose rules are written.

    The sets have ids of published ports. Plait's own rules have those that are `translated`, and they are
    `applied` once other firewalls are open. `applied` is None until an order is in force.
    `warnings`: above all, what the host's firewall blocks or misses.
    """

    versions: tuple[int, ...]
    fault: str = ""
    is_linked: bool | None = None
    addresses: tuple[str, ...] = ()
    link_local: tuple[str, ...] = ()
    links_changed_at: float = 0
    routing: int = 0
    held: frozenset[str] = frozenset()
    refused: dict[str, Refusal] = {}
    translated: frozenset[str] = frozenset()
    applied: frozenset[str] | None = None
    warnings: tuple[Fault, ...] = ()


class Machine(Protocol):
    """The machine's half. `report` is None until it has answered. Its coroutines raise OSError."""

    on_report: Callable[[], None]

    @property
    def report(self) -> Report | None: ...

    def obey(self, order: Order) -> None:
        """Keep this order in force from now on."""

    async def reached_otherwise(self) -> list[str]:
        """Return the host's addresses and routes on other devices."""

    async def port_refusal(self, listeners: Sequence[Listener], engines: Collection[str]) -> Refusal | None:
        """See `HeldPorts.refusal`."""

    async def run(self) -> None:
        """Work until cancelled."""

"""Session affinity: the switch remembers the slot of each client's backend.

    a new connection --> a slot, by a hash of the client --> AFFINITY: the client's remembered slot instead
    a backend that was not recalled --> REMEMBER: the switch adds the client's flow to AFFINITY

A remembered slot is only a first choice, like the hash: the slot's own flow decides whether its backend takes
connections. So the agent never reads or repairs AFFINITY. The switch removes a client's flow after the
service's timeout, and all of them with the flows of REMEMBER. Source: ovs-actions(7), "learn".
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple
from zlib import crc32

from plait.flows.flow import Flow
from plait.flows.matches import ETH_TYPES
from plait.flows.pipeline import Table
from plait.flows.registers import CLIENTS, LINK
from plait.flows.tables.load_balancer import AffinityTable, RememberTable
from plait.model.services import Affinity, Backend, Service, ServicePort
from plait.wire.openflow.actions import Bits, apply, resubmit
from plait.wire.openflow.learning import DELETE_LEARNED, learn, learned_load, learned_match
from plait.wire.openflow.oxm import match

MAX_CLIENTS = 4096
"""The clients in one `ClientTable`. Further ones get their backend by the hash alone."""


class ClientTable(NamedTuple):
    """The remembered clients of a service. With the `number` 0 there are none, and all actions are empty."""

    number: int = 0
    timeout_s: int = 0

    def recall(self) -> bytes:
        """Return the actions that replace LINK with the client's slot, if it has one."""
        return self.choose_anew() + resubmit(Table.AFFINITY) if self.number else b""

    def choose_anew(self) -> bytes:
        """Return the action after which `remember` takes effect."""
        return CLIENTS.set(self.number) if self.number else b""

    def remember(self, slot: int) -> bytes:
        """Return the actions that store the client's slot.

        They skip a recalled slot, because each learned flow makes the switch revalidate its cache.
        """
        return LINK.set(slot) + resubmit(Table.REMEMBER) if self.number else b""

    def flows(self, version: int) -> Iterator[Flow]:
        """Yield the flow that learns the clients of an IP version."""
        if not self.number:
            return
        source = Bits(f"ipv{version}_src", 0, 32 if version == 4 else 128)
        clients, slot = Bits(CLIENTS.field, 0, 32), Bits(LINK.field, 0, 32)
        learned = learn(
            learned_match(Bits("eth_type", 0, 16), ETH_TYPES[version]),
            learned_match(clients, clients),
            learned_match(source, source),
            learned_load(slot, slot),
            learned_load(clients, 0),
            table=Table.AFFINITY,
            priority=AffinityTable.LEARNED_CLIENT.number,
            cookie=self.number,
            idle_timeout_s=self.timeout_s,
            flags=DELETE_LEARNED,
            limit=MAX_CLIENTS,
        )
        chosen = match(eth_type=ETH_TYPES[version], **CLIENTS.is_(self.number))
        yield RememberTable.NEW_CLIENT.flow(chosen, apply(learned))


def client_table(
    service: Service, port: ServicePort, backends: Iterable[Backend], *, side: str
) -> ClientTable:
    """Return the table of a port. Each `side` has its own, so that clients outside can't fill the other.

    The ports that all backends serve share a table, so that a client has one backend for all of them.
    """
    if not service.is_sticky(port):
        return ClientTable()
    taking = (each for each in backends if not each.is_draining)
    is_shared = service.affinity is Affinity.CLIENT and all(each.target(port) for each in taking)
    name = f"{service.id} {side} {service.affinity_s}" + (
        "" if is_shared else f" {port.number}/{port.protocol}"
    )
    return ClientTable(crc32(name.encode()) | 1 << 31, service.affinity_s)

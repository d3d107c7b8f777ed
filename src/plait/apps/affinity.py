"""Session affinity: the switch learns which backend slot each client uses.

    a new connection --> a slot, by a hash of its source --> AFFINITY: the client's learned slot replaces it
    a slot that is not from AFFINITY --> REMEMBER: the switch adds a flow for the client to AFFINITY

A learned slot is only a first choice, like the hash: the slot's own flow decides whether its backend takes
new connections. So the agent never reads or repairs AFFINITY. The switch removes a client's flow after the
service's idle timeout, and all clients' flows together with the flows of REMEMBER that learned them. Source:
ovs-actions(7), "learn".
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
"""The most clients that the switch learns for one `ClientTable`.

Further clients get their backend by the hash alone.
"""


class ClientTable(NamedTuple):
    """A service's session affinity table: the flows in AFFINITY that map client addresses to backend slots.

    `number` identifies the table in the register CLIENTS, and `timeout_s` is the flows' idle timeout. With
    `number` 0 there is no affinity, and all methods return no actions or flows.
    """

    number: int = 0
    timeout_s: int = 0

    def recall(self) -> bytes:
        """Return the actions that replace LINK with the client's learned slot, if AFFINITY has one."""
        return self.enable_learning() + resubmit(Table.AFFINITY) if self.number else b""

    def enable_learning(self) -> bytes:
        """Return the action that sets CLIENTS, so that a later `remember` learns the client's slot.

        A match in AFFINITY clears the register again.
        """
        return CLIENTS.set(self.number) if self.number else b""

    def remember(self, slot: int) -> bytes:
        """Return the actions that make the switch learn `slot` as the client's backend slot.

        Nothing is learned if the slot came from AFFINITY, because each learned flow makes the switch
        revalidate its datapath cache.
        """
        return LINK.set(slot) + resubmit(Table.REMEMBER) if self.number else b""

    def flows(self, version: int) -> Iterator[Flow]:
        """Yield the flow of REMEMBER that learns each new client's backend slot, for one IP version.

        The learned flow in AFFINITY matches the client's source address, and loads the slot into LINK.
        """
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
        new_client = match(eth_type=ETH_TYPES[version], **CLIENTS.is_(self.number))
        yield RememberTable.NEW_CLIENT.flow(new_client, apply(learned))


def client_table(
    service: Service, port: ServicePort, backends: Iterable[Backend], *, side: str
) -> ClientTable:
    """Return the session affinity table of a service's port; a disabled one if the port has no affinity.

    Each `side`, "inside" or "outside", has its own table, so that external clients can't fill that of
    internal ones. If the whole service has affinity, the ports that all backends serve share a table, so that
    a client has one backend for all these ports.
    """
    if not service.is_sticky(port):
        return ClientTable()
    not_draining = (backend for backend in backends if not backend.is_draining)
    is_shared = service.affinity is Affinity.CLIENT and all(backend.target(port) for backend in not_draining)
    name = f"{service.id} {side} {service.affinity_s}" + (
        "" if is_shared else f" {port.number}/{port.protocol}"
    )
    return ClientTable(crc32(name.encode()) | 1 << 31, service.affinity_s)

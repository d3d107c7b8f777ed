"""Session affinity: the switch learns which backend of a service each client address uses.

A *slot* is one share of a service's new connections, and belongs to one backend.
AFFINITY and REMEMBER are OpenFlow tables.

    a new connection --> a slot, by a hash of its source --> AFFINITY: the client's learned slot replaces it
    a slot that a hash has chosen --> REMEMBER: the switch adds a flow for the client to AFFINITY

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
"""The most client addresses that the switch learns in one session affinity table of a service.

Further clients get their backend by the hash of their address alone.
"""


class ClientTable(NamedTuple):
    """A service's session affinity table: learned flows that map each client's address to its backend.

    All services' flows are in the OpenFlow table AFFINITY, and match `number` in the register CLIENTS to stay
    apart. `timeout_s` is their idle timeout. With `number` 0 there is no affinity, and all methods return no
    actions or flows.
    """

    number: int = 0
    timeout_s: int = 0

    def recall(self) -> bytes:
        """Return the actions that send a returning client's new connection to its previous backend.

        They look up the source address among the learned flows. A match overwrites the hashed slot in the
        register LINK.
        """
        return self.enable_learning() + resubmit(Table.AFFINITY) if self.number else b""

    def enable_learning(self) -> bytes:
        """Return the action that enables learning, by writing this table's number into the register CLIENTS.

        A later `remember` learns the client only while the register has that number. A learned flow clears
        the register when it matches, so that a known client is not learned again.
        """
        return CLIENTS.set(self.number) if self.number else b""

    def remember(self, slot: int) -> bytes:
        """Return the actions that make the switch learn `slot` for the packet's source address.

        `slot` belongs to the chosen backend, which then gets the client's later connections. Nothing is
        learned if a learned flow has chosen the backend, because each `learn` makes the switch revalidate its
        datapath cache.
        """
        return LINK.set(slot) + resubmit(Table.REMEMBER) if self.number else b""

    def flows(self, version: int) -> Iterator[Flow]:
        """Yield the flow in REMEMBER that learns new clients of this table, for one IP version.

        It matches this table's number in the register CLIENTS, and adds a flow to AFFINITY. That flow matches
        the client's source address, and loads the client's slot into the register LINK.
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
    """Return the session affinity table of a service's L4 `port`; a disabled one if the port has no affinity.

    `side` is where the clients are: "inside" or "outside" the cluster. Each side has its own table, so that
    external clients can't fill that of internal ones. If the whole service has affinity, the ports that all
    of its `backends` serve share a table, so that a client has one backend for all these ports. Draining
    backends don't count for this. Any other port has its own table.
    """
    if not service.is_sticky(port):
        return ClientTable()
    not_draining = (backend for backend in backends if not backend.is_draining)
    is_shared = service.affinity is Affinity.CLIENT and all(backend.target(port) for backend in not_draining)
    name = f"{service.id} {side} {service.affinity_s}" + (
        "" if is_shared else f" {port.number}/{port.protocol}"
    )
    return ClientTable(crc32(name.encode()) | 1 << 31, service.affinity_s)
